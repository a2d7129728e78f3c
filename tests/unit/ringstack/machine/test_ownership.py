"""Tests that commands run by root leave files readable by the cloud's owner."""

from __future__ import annotations

import contextlib
import os
import pwd
import shlex
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from core.errors import Refused
from core.installation import IDENTITY, Installation
from core.real import check_writable, make_directory, write_durably
from ringstack.cli.cloud import status as cloud_status  # noqa: F401 - while this checkout can be read
from ringstack.cli.cloud.up import command_line_for
from ringstack.cli.main import main
from ringstack.cli.options import data_option
from ringstack.machine import compute_prerequisites
from ringstack.machine.ownership import check_ownership, restore_owner
from ringstack.machine.privileges import RootRequired
from tests.unit.ringstack.cli.installations import install_cloud

OWNER_UID = 65534

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root makes files of root's")


@pytest.fixture
def installation(tmp_path: Path) -> Installation:
    """Return a stopped cloud that belongs to an unprivileged user."""
    cloud = Installation(tmp_path / "cloud")
    cloud.run.mkdir(parents=True)
    (cloud.data / "config.json").write_text("{}")
    os.chown(cloud.data, OWNER_UID, OWNER_UID)
    return cloud


@contextlib.contextmanager
def as_unprivileged_user() -> Iterator[None]:
    os.seteuid(OWNER_UID)
    try:
        yield
    finally:
        os.seteuid(0)


def test_files_written_by_root_belong_to_the_owner_immediately(
    installation: Installation,
) -> None:
    """Daemons may read them at any time, such as a key that root has just rotated."""
    make_directory(installation.keys)
    write_durably(installation.keys / "1", b"key")
    assert {path.stat().st_uid for path in installation.keys.parent.rglob("*")} == {OWNER_UID}


def test_root_command_leaves_no_root_owned_files(
    installation: Installation, tmp_path: Path
) -> None:
    """Files outside the cloud that are reached through links keep their owner."""
    other = tmp_path / "other"
    other.write_text("")
    (installation.run / "link").symlink_to(other)
    (installation.run / "name").hardlink_to(other)
    (installation.run / "index").write_text("")
    CliRunner().invoke(main, ["status", "--data", str(installation.data)])
    assert (installation.run / "index").stat().st_uid == OWNER_UID
    assert (installation.run / "link").lstat().st_uid == OWNER_UID
    assert other.stat().st_uid == 0


def test_directory_without_device_identity_is_not_handed_over(tmp_path: Path) -> None:
    """Editing the ring, even remotely, must not transfer ownership of root's files."""
    device, home = tmp_path / "disk", tmp_path / "home"
    for directory in (device, home):
        directory.mkdir()
    cloud = install_cloud(tmp_path / "cloud", str(device), str(home))
    name = cloud.config().installation
    (device / IDENTITY).write_text(f'{{"device": 0, "installation": "{name}"}}')
    for directory in (device, home):
        (directory / "key").touch()
        os.chown(directory, OWNER_UID, OWNER_UID)
    os.chown(cloud.data, OWNER_UID, OWNER_UID)
    restore_owner(cloud)
    assert [(directory / "key").stat().st_uid for directory in (device, home)] == [OWNER_UID, 0]


def test_root_owned_state_gives_a_one_line_sudo_hint(
    installation: Installation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens while root runs the cloud, or after it lost power."""
    installation.pid_file.write_text("1\n")
    monkeypatch.setattr(os, "geteuid", lambda: OWNER_UID)
    with pytest.raises(Refused, match="sudo"):
        check_ownership(installation)
    result = CliRunner().invoke(main, ["status", "--data", str(installation.data)])
    assert (result.exit_code, len(result.output.splitlines())) == (1, 1)
    monkeypatch.undo()
    restore_owner(installation)
    monkeypatch.setattr(os, "geteuid", lambda: OWNER_UID)
    check_ownership(installation)


def test_advice_uses_sudo_if_cloud_was_started_with_it(
    installation: Installation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The owner does not need sudo for `env`."""
    monkeypatch.setenv("SUDO_USER", "nobody")
    command = command_line_for(installation)
    assert command("down").startswith("sudo ")
    assert not command("env").startswith("sudo ")
    os.chown(installation.data, 0, 0)  # For example, a cloud created in /srv.
    assert command("env").startswith("sudo ")


def test_advice_uses_the_command_name_on_the_path(
    installation: Installation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That name may be a symlink to the program, which re-ran itself with sudo."""
    program = tmp_path / "program"
    program.touch(0o755)
    (tmp_path / "ringstack").symlink_to(program)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("SUDO_USER", "nobody")
    monkeypatch.setattr("sys.argv", [str(program)])
    assert command_line_for(installation)("nat on").startswith("sudo ringstack nat on")


def test_unwritable_disk_is_rejected() -> None:
    """An example is a disk that root mounted for another user's cloud."""
    check_writable(Path("/usr"))
    with as_unprivileged_user(), pytest.raises(Refused, match="chown"):
        check_writable(Path("/usr"))


def test_permission_error_is_reported_in_one_line(tmp_path: Path) -> None:
    tmp_path.chmod(0o700)
    with as_unprivileged_user():
        result = CliRunner().invoke(main, ["status", "--data", str(tmp_path / "cloud")])
    assert result.exit_code == 1
    assert "sudo ringstack status" in result.output
    assert len(result.output.splitlines()) == 1


def test_command_for_root_cloud_reruns_with_sudo(
    installation: Installation, tmp_path: Path
) -> None:
    """It keeps its arguments and data directory. Without sudo, it prints the reason."""
    installation.pid_file.write_text("1\n")
    arguments = [
        "-c",
        f"import os, ringstack.cli.main as cli; os.geteuid = lambda: {OWNER_UID}; cli.main()",
        "status",
    ]

    def call() -> subprocess.CompletedProcess[str]:
        environment = {"PATH": str(tmp_path), "RINGSTACK_DATA": str(installation.data)}
        return subprocess.run(
            [sys.executable, *arguments],
            env=environment,
            capture_output=True,
            text=True,
            check=False,
        )

    assert "run this command with `sudo`" in call().stderr
    (tmp_path / "sudo").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (tmp_path / "sudo").chmod(0o755)
    cloud = f"RINGSTACK_DATA={installation.data}"
    assert call().stdout.splitlines() == ["env", cloud, sys.executable, *arguments]


def test_device_created_by_root_belongs_to_the_cloud_owner(tmp_path: Path) -> None:
    """A later start without root needs it. An existing directory keeps its owner."""
    cloud, new, old = install_cloud(tmp_path / "cloud", "1"), tmp_path / "new", tmp_path / "old"
    os.chown(cloud.data, OWNER_UID, OWNER_UID)
    old.mkdir()
    for path in (new, old):
        arguments = ["ring", "add", "--data", str(cloud.data), "--path", str(path)]
        assert CliRunner().invoke(main, arguments).exit_code == 0
    assert (new.stat().st_uid, old.stat().st_uid) == (OWNER_UID, 0)


@pytest.mark.parametrize("stamp", [".ready", ".ready-dev"])
def test_venv_installed_by_root_belongs_to_the_clone_owner(tmp_path: Path, stamp: str) -> None:
    """After `sudo make setup`, `make dev` and `pip install` must work without sudo."""
    (tmp_path / "requirements").mkdir()
    for name in ("requirements/runtime.txt", "requirements/dev.txt", "pyproject.toml"):
        (tmp_path / name).touch()
    (tmp_path / "setup.sh").write_text('#!/bin/sh\nmkdir -p "$2/lib"\n')
    (tmp_path / "setup.sh").chmod(0o755)
    os.chown(tmp_path, OWNER_UID, OWNER_UID)
    makefile = Path(__file__).parents[4] / "Makefile"
    subprocess.run(["make", "-f", makefile, f".venv/{stamp}"], cwd=tmp_path, check=True)
    assert {entry.stat().st_uid for entry in tmp_path.glob(".venv/*")} == {OWNER_UID}


def test_advice_names_a_command_on_sudos_path() -> None:
    """Before `make install`, sudo's PATH does not contain `ringstack`."""
    with as_unprivileged_user():
        advice = compute_prerequisites.missing_reason()
    program = shlex.split(advice.split("`sudo ")[1].rstrip("`"))[0]
    assert shutil.which(program, path=str(compute_prerequisites.INSTALLED_COMMAND.parent))


@pytest.mark.parametrize("whose", ["pid", "directory", "parent", "link"])
def test_no_automatic_sudo_in_another_users_directory(
    installation: Installation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, whose: str
) -> None:
    """An attacker could create `/tmp/cloud` first and make root follow its links."""
    installation.pid_file.write_text("1\n")
    (link := tmp_path / "link").symlink_to(installation.data)
    paths = {"pid": installation.pid_file, "directory": installation.data}
    os.lchown({**paths, "parent": tmp_path, "link": link}[whose], 4242, 4242)
    monkeypatch.setattr(os, "geteuid", lambda: OWNER_UID)
    with pytest.raises(Refused, match="another user") as raised:
        check_ownership(Installation(link))
    assert not isinstance(raised.value, RootRequired)


def test_tilde_expands_to_the_sudo_callers_home(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shells do not expand `--data=~/cloud`, so it reaches the re-run command as is."""

    @click.command()
    @data_option
    def where(data: Path) -> None:
        click.echo(data)

    monkeypatch.setenv("SUDO_USER", "nobody")
    home = pwd.getpwnam("nobody").pw_dir
    assert CliRunner().invoke(where, ["--data=~/cloud"]).output == f"{home}/cloud\n"


def test_root_does_not_follow_symlink_at_temporary_file(
    installation: Installation, tmp_path: Path
) -> None:
    """The name is guessable, and the written file is handed to the directory's owner."""
    protected_file = tmp_path / "shadow"
    protected_file.write_text("root's")
    guessed = f".config.json.{os.getpid()}-{threading.get_native_id()}.tmp"
    (installation.data / guessed).symlink_to(protected_file)
    write_durably(installation.data / "config.json", b"new")
    assert (protected_file.read_text(), protected_file.stat().st_uid) == ("root's", 0)
    assert (installation.data / "config.json").read_text() == "new"
