"""Tests of `ringstack encryption-key`. Only named keys need a running cloud."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from core.auth import keyring
from core.installation import Installation
from core.real import RealEnv
from ringstack.cli.main import main
from ringstack.machine.init_data_dir import install


@pytest.fixture
def cloud(tmp_path: Path) -> Installation:
    installation = Installation(tmp_path / "data")
    install(
        installation, devices=("1",), listen="127.0.0.1", object_port=1, api_port=2, proxy_count=1
    )
    return installation


def test_rotation_keeps_all_key_versions(cloud: Installation) -> None:
    """Objects encrypted with any version must remain readable."""
    keyring.create(cloud.object_keys, RealEnv())
    for _ in range(8):
        result = CliRunner().invoke(main, ["encryption-key", "rotate", "--data", str(cloud.data)])
        assert result.exit_code == 0, result.output
    assert "version 9" in result.output
    assert sorted(keyring.key_paths(cloud.object_keys)) == list(range(10))


def test_rotate_does_not_create_keys_on_a_node_without_any(cloud: Installation) -> None:
    """New keys could not decrypt the objects that other nodes encrypted."""
    result = CliRunner().invoke(main, ["encryption-key", "rotate", "--data", str(cloud.data)])
    assert result.exit_code == 1
    assert not cloud.object_keys.exists()


def test_named_keys_need_a_running_cloud(cloud: Installation) -> None:
    """Named keys are stored in the cloud's object store."""
    result = CliRunner().invoke(main, ["encryption-key", "create", "k", "--data", str(cloud.data)])
    assert result.exit_code == 1
    assert "not running" in result.output
