"""Tests of `status`, `logs` and `down` on a missing or partly running cloud."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from computed.fakehost import check_permissions
from core.errors import Refused
from core.installation import Installation
from core.runtime import netns
from core.runtime.daemon_state import STOPPED, DaemonState
from ringstack.apid.operate.processes import helper_processes, processes, pss_bytes
from ringstack.cli.cloud.up import log_tail
from ringstack.cli.main import main
from ringstack.machine.init_data_dir import install
from ringstack.supervisor.daemon import DaemonSpec
from ringstack.supervisor.main import Supervisor
from tests.unit.ringstack.cli.installations import install_cloud


def invoke(*arguments: str, exit_code: int = 0) -> str:
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code == exit_code, result.output
    return result.output


def test_stopped_cloud_is_reported_as_not_running(tmp_path: Path) -> None:
    """This covers `status` in text and JSON, and `down`."""
    data = str(tmp_path / "none")
    assert "ringstack up" in invoke("status", "--data", data)
    assert json.loads(invoke("status", "--data", data, "--json")) == {
        "running": False,
        "processes": [],
    }
    assert invoke("down", "--data", data) == "not running\n"


def test_state_file_of_a_dead_supervisor_is_ignored(tmp_path: Path) -> None:
    """No process keeps that file up to date."""
    installation = Installation(tmp_path)
    installation.run.mkdir()
    state = DaemonState("objectd-0", os.getpid(), {}, 0, ready=True)
    installation.state_file.write_bytes(msgspec.json.encode([state]))
    installation.pid_file.write_text(f"{os.getpid()}\n")
    assert processes(installation) == []


def test_memory_is_the_proportional_set_size() -> None:
    """Shared pages count once across processes, and an exited process counts as 0."""
    assert pss_bytes(os.getpid()) > 1024 * 1024
    assert pss_bytes(2**30) == 0


@pytest.mark.parametrize("command", ["status", "env", "logs", "down", "doctor", "up"])
def test_every_command_has_short_help(command: str) -> None:
    """The help text mentions the `--data` option."""
    text = invoke(command, "--help")
    assert "--data" in text
    assert len(text.partition("\n  Example:")[0].splitlines()) < 30


SLOW_EXIT_SCRIPT = """
import os, signal, sys, time
def end(*_):
    os.unlink(sys.argv[3])
    time.sleep(0.2)
    sys.exit()
signal.signal(signal.SIGTERM, end)
print(flush=True)
signal.pause()
"""


def test_down_waits_for_the_last_process_to_exit(tmp_path: Path) -> None:
    """This is needed for `ringstack down && umount` to work."""
    installation = Installation(tmp_path)
    install(
        installation,
        devices=("1",),
        listen="127.0.0.1",
        object_port=1,
        api_port=2,
        proxy_count=1,
    )
    installation.run.mkdir(exist_ok=True)
    arguments = [
        "-c",
        SLOW_EXIT_SCRIPT,
        "ringstack.supervisor",
        str(tmp_path),
        str(installation.pid_file),
    ]
    with subprocess.Popen([sys.executable, *arguments], stdout=subprocess.PIPE) as last:
        assert last.stdout is not None
        last.stdout.readline()
        installation.pid_file.write_text(f"{last.pid}\n")
        assert invoke("down", "--data", str(tmp_path)) == "stopped\n"
        assert last.poll() == 0


def test_sbin_directories_are_added_to_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`su` keeps the user's PATH, so installed system tools would appear missing."""
    monkeypatch.setenv("PATH", "/home/ann/bin:/usr/bin:/bin")
    invoke("status", "--data", str(tmp_path))
    assert os.environ["PATH"] == "/home/ann/bin:/usr/bin:/bin:/usr/local/sbin:/usr/sbin:/sbin"


def test_failed_start_shows_only_the_failed_daemons_logs(tmp_path: Path) -> None:
    """Other daemons' logs are omitted, and a daemon without a log is still named."""
    installation = Installation(tmp_path)
    installation.logs.mkdir()
    (installation.logs / "apid.log").write_text("1\n2\n3\nthe database is newer\n")
    (installation.logs / "blockd.log").write_text("of last week\n")
    lines = log_tail(installation, ["apid", "proxy-0"]).splitlines()
    assert lines == [
        "  apid.log: 2",
        "  apid.log: 3",
        "  apid.log: the database is newer",
        "  proxy-0 did not become ready and logged nothing; see supervisor.log",
        f"Full logs are in {installation.logs}.",
    ]


def test_supervisor_names_daemons_that_do_not_serve(tmp_path: Path) -> None:
    """A daemon with no usable device is listed, but one not yet started is not."""
    specs = [DaemonSpec(name, 0, ("none",)) for name in ("well", "gone", "empty", "later")]
    supervisor = Supervisor(Installation(tmp_path), specs)
    for daemon, ready, served, refused in zip(
        supervisor.daemons[:3], (True, False, True), (1, 0, 0), (1, 0, 2), strict=True
    ):
        daemon.state.pid, daemon.state.ready = 1, ready
        daemon.state.served, daemon.state.refused = served, refused
    assert supervisor.unready_daemons() == ["gone", "empty"]


@contextlib.contextmanager
def fake_process(name: str, *arguments: str, code: str = "") -> Iterator[int]:
    """Start a process with this command line, let it run `code`, and yield its PID."""
    command = [name, "-c", f"import os\n{code}\nprint(flush=True)\nos.read(0, 1)", *arguments]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, executable=sys.executable, stdin=pipe, stdout=pipe) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield process.pid


def test_running_cloud_is_found_through_any_path_to_it(tmp_path: Path) -> None:
    """A cloud moved while running is not reported as stopped. A copy is separate."""
    installation = Installation(tmp_path / "cloud")
    installation.run.mkdir(parents=True)
    (tmp_path / "link").symlink_to(installation.data)
    arguments = ("ringstack.supervisor", "--data", str(installation.data))
    with fake_process(
        "python", *arguments, code=f"lock = open('{installation.run}/lock', 'w')"
    ) as pid:
        installation.pid_file.write_text(f"{pid}\n")
        shutil.copytree(installation.data, tmp_path / "copy")
        for name, runs in (("link", True), ("copy/../cloud", True), ("copy", False)):
            output = invoke("status", "--json", "--data", str(tmp_path / name))
            assert json.loads(output)["running"] == runs
        moved = installation.data.rename(tmp_path / "moved")
        for command in ("down", "up"):
            assert "move it back" in invoke(command, "--data", str(moved), exit_code=1)


def test_helper_process_is_listed_once(tmp_path: Path) -> None:
    """Its children, and helpers of a cloud with a similar path, are not listed."""
    data = tmp_path / "cloud"
    fork = "if not os.fork(): os.read(0, 1); os._exit(0)"
    with (
        fake_process("libvirtd", f"{data}/libvirtd.pid", code=fork) as pid,
        fake_process("libvirtd", f"{data}-2/libvirtd.pid"),
    ):
        assert helper_processes(Installation(data)) == [("libvirtd", pid)]


def test_in_memory_hosts_require_the_supervisors_user(tmp_path: Path) -> None:
    installation = install_cloud(tmp_path / "cloud", "1")
    with fake_process("python", "ringstack.supervisor", "--data", str(installation.data)) as pid:
        installation.pid_file.write_text(f"{pid}\n")
        check_permissions(installation, os.geteuid())
        with pytest.raises(Refused, match="sudo"):
            check_permissions(installation, os.geteuid() + 1)


def test_supervisor_stopped_during_startup_reports_no_failure(tmp_path: Path) -> None:
    installation = install_cloud(tmp_path / "cloud", "1")
    reader, writer = os.pipe()

    async def stopped() -> None:
        supervisor = Supervisor(installation, [DaemonSpec("slow", 0, ("timeit", "-h"))])
        asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGTERM)
        await supervisor.run(writer)

    asyncio.run(stopped())
    with os.fdopen(reader, "rb") as pipe:
        assert pipe.read() == STOPPED


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="makes a namespace")
def test_down_cleans_up_after_a_killed_supervisor(tmp_path: Path) -> None:
    """Guests and networks outlive the supervisor, and nothing else would stop them."""
    installation = install_cloud(tmp_path / "cloud", "1")
    host = netns.host_namespace(installation)
    asyncio.run(netns.ensure(host))
    try:
        assert invoke("down", "--data", str(installation.data)).endswith("stopped\n")
        assert not netns.list_namespaces(host)
    finally:
        for name in netns.list_namespaces(host):
            asyncio.run(netns.remove(name))
    assert invoke("down", "--data", str(installation.data)) == "not running\n"
