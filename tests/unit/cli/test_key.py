"""`ringstack key`: the cloud's own master key without a running cloud; named ones need one."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from cli.cloud.init_data_dir import install
from cli.main import main
from core.auth import keyring
from core.installation import Installation
from core.real import RealEnv


@pytest.fixture
def cloud(tmp_path: Path) -> Installation:
    made = Installation(tmp_path / "data")
    install(made, devices=("1",), listen="127.0.0.1", object_port=1, api_port=2, proxy_count=1)
    return made


def test_no_rotation_removes_a_version(cloud: Installation) -> None:
    """Objects that it sealed must open for ever."""
    keyring.create(cloud.object_keys, RealEnv())
    for _ in range(8):
        result = CliRunner().invoke(main, ["key", "rotate", "--data", str(cloud.data)])
        assert result.exit_code == 0, result.output
    assert "version 9" in result.output
    assert sorted(keyring.numbered(cloud.object_keys)) == list(range(10))


def test_a_node_without_keys_makes_none(cloud: Installation) -> None:
    """They would open nothing that others have sealed."""
    result = CliRunner().invoke(main, ["key", "rotate", "--data", str(cloud.data)])
    assert result.exit_code == 1
    assert not cloud.object_keys.exists()


def test_named_keys_need_a_running_cloud(cloud: Installation) -> None:
    """They are in its store."""
    result = CliRunner().invoke(main, ["key", "create", "k", "--data", str(cloud.data)])
    assert result.exit_code == 1
    assert "not running" in result.output
