"""What root does in somebody's cloud leaves nothing that its owner cannot read."""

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

import cli.cloud.status  # noqa: F401 - while this checkout can be read
from cli.cloud import compute_prerequisites
from cli.cloud.up import command_line_for
from cli.main import RootRequired, main
from cli.options import data_option
from cli.ownership import check_ours, hand_over
from core.errors import Refused
from core.installation import IDENTITY, Installation
from core.real import check_writable, make_directory, write_durably
from tests.unit.cli.test_install import made

SOMEBODY = 65534

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root makes files of root's")


@pytest.fixture
def installation(tmp_path: Path) -> Installation:
    """Somebody's cloud, down."""
    made = Installation(tmp_path / "cloud")
    made.run.mkdir(parents=True)
    (made.data / "config.json").write_text("{}")
    os.chown(made.data, SOMEBODY, SOMEBODY)
    return made


@contextlib.contextmanager
def somebody() -> Iterator[None]:
    os.seteuid(SOMEBODY)
    try:
        yield
    finally:
        os.seteuid(0)


def test_what_daemons_may_read_at_once_is_the_owners_from_the_beginning(
    installation: Installation,
) -> None:
    """A key that root rotates, say, in a directory that root has made."""
    make_directory(installation.keys)
    write_durably(installation.keys / "1", b"key")
    assert {path.stat().st_uid for path in installation.keys.parent.rglob("*")} == {SOMEBODY}


def test_a_command_of_roots_leaves_nothing_of_roots(
    installation: Installation, tmp_path: Path
) -> None:
    """But for files elsewhere, to which links lead."""
    other = tmp_path / "other"
    other.write_text("")
    (installation.run / "link").symlink_to(other)
    (installation.run / "name").hardlink_to(other)
    (installation.run / "index").write_text("")
    CliRunner().invoke(main, ["status", "--data", str(installation.data)])
    assert (installation.run / "index").stat().st_uid == SOMEBODY
    assert (installation.run / "link").lstat().st_uid == SOMEBODY
    assert other.stat().st_uid == 0


def test_a_place_that_the_ring_alone_calls_a_device_keeps_its_owners(tmp_path: Path) -> None:
    """Whoever may change the ring, also on another machine, would give away what is root's there."""
    device, home = tmp_path / "disk", tmp_path / "home"
    for one in (device, home):
        one.mkdir()
    cloud = made(tmp_path / "cloud", str(device), str(home))
    name = cloud.config().installation
    (device / IDENTITY).write_text(f'{{"device": 0, "installation": "{name}"}}')
    for one in (device, home):
        (one / "key").touch()
        os.chown(one, SOMEBODY, SOMEBODY)
    os.chown(cloud.data, SOMEBODY, SOMEBODY)
    hand_over(cloud)
    assert [(one / "key").stat().st_uid for one in (device, home)] == [SOMEBODY, 0]


def test_who_cannot_go_on_without_root_is_told_so(
    installation: Installation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a power cut of a cloud that root ran, or while it runs: in one line, before anything is started or asked."""
    installation.pid_file.write_text("1\n")
    monkeypatch.setattr(os, "geteuid", lambda: SOMEBODY)
    with pytest.raises(Refused, match="sudo"):
        check_ours(installation)
    done = CliRunner().invoke(main, ["status", "--data", str(installation.data)])
    assert (done.exit_code, len(done.output.splitlines())) == (1, 1)
    monkeypatch.undo()
    hand_over(installation)
    monkeypatch.setattr(os, "geteuid", lambda: SOMEBODY)
    check_ours(installation)


def test_whoever_started_it_with_sudo_is_told_to_stop_it_so(
    installation: Installation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Credentials are the owner's without."""
    monkeypatch.setenv("SUDO_USER", "nobody")
    command = command_line_for(installation)
    assert command("down").startswith("sudo ")
    assert not command("env").startswith("sudo ")
    os.chown(installation.data, 0, 0)  # made in /srv, say
    assert command("env").startswith("sudo ")


def test_advice_names_the_command_as_the_path_has_it(
    installation: Installation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also where that is a link to the program, which has gone on with `sudo` by its own name."""
    program = tmp_path / "program"
    program.touch(0o755)
    (tmp_path / "ringstack").symlink_to(program)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("SUDO_USER", "nobody")
    monkeypatch.setattr("sys.argv", [str(program)])
    assert command_line_for(installation)("nat on").startswith("sudo ringstack nat on")


def test_a_disk_that_the_daemons_could_not_write_to_is_refused() -> None:
    """Mounted by root, say, for the cloud of somebody else."""
    check_writable(Path("/usr"))
    with somebody(), pytest.raises(Refused, match="chown"):
        check_writable(Path("/usr"))


def test_what_is_roots_is_told_in_one_line(tmp_path: Path) -> None:
    """Not in thirty."""
    tmp_path.chmod(0o700)
    with somebody():
        done = CliRunner().invoke(main, ["status", "--data", str(tmp_path / "cloud")])
    assert done.exit_code == 1
    assert "sudo ringstack status" in done.output
    assert len(done.output.splitlines()) == 1


def test_a_command_for_roots_cloud_goes_on_with_sudo(
    installation: Installation, tmp_path: Path
) -> None:
    """The same words, for the same cloud; where there is no `sudo`, the reason is told."""
    installation.pid_file.write_text("1\n")
    words = [
        "-c",
        f"import os, cli.main; os.geteuid = lambda: {SOMEBODY}; cli.main.main()",
        "status",
    ]

    def call() -> subprocess.CompletedProcess[str]:
        shell = {"PATH": str(tmp_path), "RINGSTACK_DATA": str(installation.data)}
        return subprocess.run(
            [sys.executable, *words], env=shell, capture_output=True, text=True, check=False
        )

    assert "call this with `sudo`" in call().stderr
    (tmp_path / "sudo").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (tmp_path / "sudo").chmod(0o755)
    cloud = f"RINGSTACK_DATA={installation.data}"
    assert call().stdout.splitlines() == ["env", cloud, sys.executable, *words]


def test_a_device_that_root_makes_is_the_owners(tmp_path: Path) -> None:
    """Who starts the cloud without root afterwards would lack it. A directory that was there stays whose it is."""
    cloud, new, old = made(tmp_path / "cloud", "1"), tmp_path / "new", tmp_path / "old"
    os.chown(cloud.data, SOMEBODY, SOMEBODY)
    old.mkdir()
    for path in (new, old):
        words = ["ring", "add", "--data", str(cloud.data), "--path", str(path)]
        assert CliRunner().invoke(main, words).exit_code == 0
    assert (new.stat().st_uid, old.stat().st_uid) == (SOMEBODY, 0)


@pytest.mark.parametrize("stamp", [".ready", ".ready-dev"])
def test_what_root_installs_in_somebodys_clone_is_theirs(tmp_path: Path, stamp: str) -> None:
    """After `sudo make setup`, `make dev` and `pip install` work without."""
    for name in ("requirements.txt", "requirements-dev.txt", "pyproject.toml"):
        (tmp_path / name).touch()
    (tmp_path / "setup.sh").write_text('#!/bin/sh\nmkdir -p "$2/lib"\n')
    (tmp_path / "setup.sh").chmod(0o755)
    os.chown(tmp_path, SOMEBODY, SOMEBODY)
    rules = Path(__file__).parents[3] / "Makefile"
    subprocess.run(["make", "-f", rules, f".venv/{stamp}"], cwd=tmp_path, check=True)
    assert {one.stat().st_uid for one in tmp_path.glob(".venv/*")} == {SOMEBODY}


def test_advice_names_a_command_that_sudo_finds() -> None:
    """Its path has no `ringstack` before `make install`."""
    with somebody():
        advice = compute_prerequisites.missing()
    program = shlex.split(advice.split("`sudo ")[1].rstrip("`"))[0]
    assert shutil.which(program, path=str(compute_prerequisites.INSTALLED.parent))


@pytest.mark.parametrize("whose", ["pid", "directory", "parent", "link"])
def test_nobody_becomes_root_unasked_in_a_place_of_another_users(
    installation: Installation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, whose: str
) -> None:
    """Who makes `/tmp/cloud` before it is named would have root work in it, and follow his links."""
    installation.pid_file.write_text("1\n")
    (link := tmp_path / "link").symlink_to(installation.data)
    places = {"pid": installation.pid_file, "directory": installation.data}
    os.lchown({**places, "parent": tmp_path, "link": link}[whose], 4242, 4242)
    monkeypatch.setattr(os, "geteuid", lambda: SOMEBODY)
    with pytest.raises(Refused, match="another user") as told:
        check_ours(Installation(link))
    assert not isinstance(told.value, RootRequired)


def test_a_tilde_is_the_callers_home_with_sudo_too(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shells leave that of `--data=~/cloud` as it is, and the command goes on with the same words."""

    @click.command()
    @data_option
    def where(data: Path) -> None:
        click.echo(data)

    monkeypatch.setenv("SUDO_USER", "nobody")
    home = pwd.getpwnam("nobody").pw_dir
    assert CliRunner().invoke(where, ["--data=~/cloud"]).output == f"{home}/cloud\n"


def test_root_follows_no_link_in_the_place_of_a_temporary_file(
    installation: Installation, tmp_path: Path
) -> None:
    """Its name can be guessed, and what root writes in somebody's directory becomes his."""
    precious = tmp_path / "shadow"
    precious.write_text("root's")
    guessed = f".config.json.{os.getpid()}-{threading.get_native_id()}.tmp"
    (installation.data / guessed).symlink_to(precious)
    write_durably(installation.data / "config.json", b"new")
    assert (precious.read_text(), precious.stat().st_uid) == ("root's", 0)
    assert (installation.data / "config.json").read_text() == "new"
