"""Tests of `ringstack token-key`, which rotates and lists token keys."""

from __future__ import annotations

import json
from pathlib import Path

from click.testing import CliRunner

from core.auth import keyring
from core.installation import Installation
from core.real import RealEnv
from ringstack.cli.main import main
from ringstack.machine.init_data_dir import install


def run(*arguments: str) -> str:
    result = CliRunner().invoke(main, list(arguments))
    assert result.exit_code == 0, result.output
    return result.output


def test_keys_rotate_and_are_listed(tmp_path: Path) -> None:
    """The listing shows numbers and roles, but never the key material."""
    cloud = Installation(tmp_path / "data")
    install(
        cloud, devices=("1",), listen="127.0.0.1", object_port=1, api_port=2, proxy_count=1
    )  # fmt: skip
    keyring.create(cloud.keys, RealEnv())
    data = ("--data", str(cloud.data))
    assert "key 2 now encrypts tokens; 3 keys are retained" in run("token-key", "rotate", *data)
    rows = json.loads(run("token-key", "list", "--json", *data))
    assert [(row["number"], row["role"]) for row in rows] == [
        (0, "staged"),
        (1, "secondary"),
        (2, "primary"),
    ]
    listing = run("token-key", "list", *data)
    for path in keyring.key_paths(cloud.keys).values():
        assert path.read_text().strip() not in listing
    for _ in range(5):
        run("token-key", "rotate", "--keep", "3", *data)
    assert sorted(keyring.key_paths(cloud.keys)) == [0, 6, 7]


def test_rotate_without_a_cloud_fails(tmp_path: Path) -> None:
    """No directory is created."""
    result = CliRunner().invoke(main, ["token-key", "rotate", "--data", str(tmp_path / "none")])
    assert result.exit_code == 1
    assert not (tmp_path / "none").exists()
