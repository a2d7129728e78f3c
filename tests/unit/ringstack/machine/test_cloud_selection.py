"""Tests of selecting the default cloud, and of installing it as a service."""

from __future__ import annotations

import os
import pwd
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from core.errors import Conflict, Refused
from ringstack.cli.cloud.systemd import install_all, uninstall_all, unit_text, warnings
from ringstack.cli.main import main
from ringstack.machine import locate_data_dir
from tests.support.running_cloud import RunningCloud


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an empty home directory on a machine without a cloud."""
    monkeypatch.setenv("HOME", str(tmp_path / "me"))
    monkeypatch.setattr(locate_data_dir, "SYSTEM_DATA_DIR_FILE", tmp_path / "machine")
    for name in ("XDG_CONFIG_HOME", "RINGSTACK_DATA", "SUDO_USER"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path / "me"


def create_data_dir(data: Path) -> Path:
    data.mkdir(parents=True)
    (data / "config.json").write_text("{}")
    return data


def test_the_home_cloud_takes_precedence_over_the_installed_cloud(
    home: Path, tmp_path: Path
) -> None:
    home_data = home / ".local/share/ringstack"
    assert locate_data_dir.default_data() == home_data
    installed = create_data_dir(tmp_path / os.fsdecode(b"gro\xdf"))
    locate_data_dir.SYSTEM_DATA_DIR_FILE.write_bytes(os.fsencode(f"{installed}\n"))
    assert locate_data_dir.default_data() == installed
    create_data_dir(home_data)
    assert locate_data_dir.default_data() == home_data


def test_default_cloud_depends_on_environment_and_sudo_user(
    home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Root prefers its own cloud, then the sudo caller's, which is also the default."""
    caller_data = tmp_path / "ann/.local/share/ringstack"
    monkeypatch.setenv("SUDO_USER", "ann")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    account = pwd.struct_passwd(("ann", "x", 7, 7, "", str(tmp_path / "ann"), "/bin/sh"))
    monkeypatch.setattr(pwd, "getpwnam", lambda _: account)
    assert locate_data_dir.default_data() == caller_data
    root_data = create_data_dir(home / ".local/share/ringstack")
    assert locate_data_dir.default_data() == root_data
    shutil.rmtree(root_data)
    create_data_dir(caller_data)
    assert locate_data_dir.default_data() == caller_data
    monkeypatch.setenv("RINGSTACK_DATA", str(tmp_path / "other"))
    result = CliRunner().invoke(main, ["env"])
    assert str(tmp_path / "other") in result.output
    assert "--data DIR" in result.output


@pytest.mark.slow
def test_starting_another_cloud_does_not_change_the_default(home: Path, tmp_path: Path) -> None:
    installed = create_data_dir(tmp_path / "installed")
    locate_data_dir.SYSTEM_DATA_DIR_FILE.write_text(f"{installed}\n")
    scratch = RunningCloud(tmp_path / "scratch")
    try:
        output = scratch.up("--devices", "1")
    finally:
        scratch.end()
    assert locate_data_dir.default_data() == installed
    assert not home.exists()
    assert f"down --data {scratch.data}" in output


def test_install_creates_a_systemd_service(tmp_path: Path) -> None:
    """It runs as root, which servers need.

    Installing is idempotent and does not replace another program of the same name.
    """
    data, root, program = (
        create_data_dir(tmp_path / "a 100% cloud"),
        tmp_path / "root",
        tmp_path / "program",
    )
    for _ in range(2):
        install_all(root, program, data)
    assert (root / "usr/local/bin/ringstack").readlink() == program
    unit = (root / "etc/systemd/system/ringstack.service").read_text()
    assert f'up --data "{tmp_path}/a 100%% cloud"' in unit
    assert {"Type=notify", "KillMode=mixed"} <= set(unit.splitlines())
    assert "User=" not in unit
    pointer_file = root / "etc/ringstack/data"
    assert pointer_file.read_text() == f"{data}\n"
    assert (pointer_file.stat().st_mode & 0o777, pointer_file.parent.stat().st_mode & 0o777) == (
        0o644,
        0o755,
    )
    (root / "usr/local/bin/ringstack").unlink()
    (root / "usr/local/bin/ringstack").write_text("another")
    with pytest.raises(Conflict, match="another program"):
        install_all(root, program, data)
    with pytest.raises(Refused):
        unit_text(program, Path("/srv/x\nExecStart=/bin/sh"))


def test_uninstall_removes_the_installed_files_and_keeps_the_data(tmp_path: Path) -> None:
    data, root = create_data_dir(tmp_path / "cloud"), tmp_path / "root"
    install_all(root, tmp_path / "program", data)
    assert f"{data}: the data and the keys remain here" in uninstall_all(root)
    assert [path for path in root.rglob("*") if path.is_symlink() or path.is_file()] == []
    assert (data / "config.json").exists()
    assert "nothing to remove" in uninstall_all(root)[0]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives a directory to somebody else")
def test_warning_names_the_user_able_to_modify_roots_program(tmp_path: Path) -> None:
    """The installed command is a link into the clone that it was installed from."""
    assert warnings(tmp_path / "bin/ringstack") == []
    os.chown(tmp_path, 65534, 65534)
    assert pwd.getpwuid(65534).pw_name in warnings(tmp_path / "bin/ringstack")[0]
