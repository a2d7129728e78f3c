"""Tests of a data directory: its files, its secrets and PID file validation."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from core.errors import Corrupt, NotFound
from core.installation import CONFIG, SECRETS, Installation
from ringstack.machine.init_data_dir import install, new_secrets


@pytest.fixture
def installation(tmp_path: Path) -> Installation:
    installation = Installation(tmp_path / "cloud")
    install(
        installation,
        devices=("2",),
        listen="127.0.0.1",
        object_port=8080,
        api_port=5000,
        proxy_count=1,
    )
    return installation


def test_installation_does_not_exist_before_the_first_start(tmp_path: Path) -> None:
    """The error message names the command to run."""
    installation = Installation(tmp_path / "cloud")
    assert not installation.exists
    assert installation.supervisor_pid() is None
    with pytest.raises(NotFound, match="ringstack up"):
        installation.config()


def test_settings_and_secrets_are_read_back(installation: Installation) -> None:
    """Only the owner can read the secrets."""
    assert installation.exists
    assert installation.config().node
    assert len(installation.secrets().cluster_key) == 32
    assert (installation.data / SECRETS).stat().st_mode & 0o077 == 0
    assert installation.data.stat().st_mode & 0o077 == 0


def test_secrets_readable_by_others_are_rejected(installation: Installation) -> None:
    """Another user may already have copied them."""
    (installation.data / SECRETS).chmod(0o640)
    with pytest.raises(Corrupt, match="chmod 600"):
        installation.secrets()


@pytest.mark.parametrize("text", [b"", b"{", b"[]", b'{"unknown": 1}', b"\xff"])
def test_error_names_the_damaged_file(installation: Installation, text: bytes) -> None:
    """An unknown key also counts as damage, because that setting would have no effect."""
    (installation.data / CONFIG).write_bytes(text)
    with pytest.raises(Corrupt, match=CONFIG):
        installation.config()


def test_no_two_installations_share_a_secret() -> None:
    """No secret has a default value."""
    first, second = new_secrets(), new_secrets()
    for field in ("cluster_key", "token_key", "access_key", "secret_key", "key"):
        assert getattr(first, field) != getattr(second, field)
    assert first.secret_key not in repr(msgspec.structs.replace(first, secret_key=""))


def test_pid_is_accepted_only_for_this_clouds_supervisor(installation: Installation) -> None:
    """After a restart, a stale PID file may name another cloud's supervisor."""
    script = "import sys; sys.stdin.read()"
    for arguments, is_supervisor in (
        (["ringstack.supervisor", "--data", str(installation.data)], True),
        (["cli.supervisor", "--data", str(installation.data)], True),
        (["ringstack.supervisor", "--data", "/somewhere/else"], False),
        (["ringstack.supervisor", "--data", str(installation.data) + "2"], False),
        (["other", "--data", str(installation.data)], False),
    ):
        command = [sys.executable, "-c", script, *arguments]
        with subprocess.Popen(command, stdin=subprocess.PIPE) as process:
            installation.pid_file.write_text(f"{process.pid}\n")
            while b"stdin" not in Path(f"/proc/{process.pid}/cmdline").read_bytes():
                os.sched_yield()
            assert (installation.supervisor_pid() == process.pid) == is_supervisor
    assert installation.supervisor_pid() is None
    installation.pid_file.write_text("not a number")
    assert installation.supervisor_pid() is None
