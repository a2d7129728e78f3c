"""Tests of detecting and restarting hung daemons."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from core.installation import Installation
from core.runtime.daemon import send_heartbeats
from core.runtime.parent_death import ALIVE_FD
from ringstack.supervisor import hang_detection
from ringstack.supervisor.daemon import Daemon, DaemonSpec, thread_states


@pytest.mark.parametrize(
    ("silent_s", "threads", "hung"),
    [
        (hang_detection.HUNG_S, "SS", True),
        (hang_detection.HUNG_S, "T", True),
        (hang_detection.HUNG_S - 1, "SS", False),
        (10 * hang_detection.HUNG_S, "SD", False),
        (10 * hang_detection.HUNG_S, "t", False),
        (hang_detection.HUNG_S, "SR", False),
        (hang_detection.BUSY_HUNG_S, "SR", True),
    ],
)
def test_disk_wait_and_computation_do_not_count_as_hung(
    silent_s: float, threads: str, hung: bool
) -> None:
    """A new process would wait for the same disk, and a debugged one is never killed."""
    assert hang_detection.is_hung(silent_s, threads) == hung


@contextlib.contextmanager
def python_daemon(directory: Path, name: str, text: str) -> Iterator[Daemon]:
    """Yield a Daemon that runs the given Python source."""
    (directory / "logs").mkdir()
    (directory / f"{name}.py").write_text(text)
    path = os.environ.get("PYTHONPATH", "")
    os.environ["PYTHONPATH"] = f"{directory}:{path}"
    try:
        yield Daemon(DaemonSpec("one", 0, (name,)), Installation(directory))
    finally:
        os.environ["PYTHONPATH"] = path


def test_slow_daemon_can_report_ready_after_start_timeout(tmp_path: Path) -> None:
    """Otherwise, on an overloaded machine, it would crash whenever it reports ready."""
    text = (
        "import os, sys\n"
        f"open({str(tmp_path / 'go')!r}).read()\n"
        "os.write(int(os.environ['RINGSTACK_READY_FD']), b'{}')\n"
    )
    os.mkfifo(tmp_path / "go")

    async def work(daemon: Daemon) -> None:
        assert not await daemon.start(0.01)
        (tmp_path / "go").write_text("")
        assert await daemon.wait() == 0
        assert daemon._report_reader is not None
        await daemon._report_reader
        assert daemon.state.ready

    with python_daemon(tmp_path, "slow", text) as daemon:
        asyncio.run(work(daemon))


def test_stopped_process_is_detected_and_killed(tmp_path: Path) -> None:
    """A process that sends heartbeats is never killed, however often it is polled."""
    text = (
        "import os\n"
        "os.write(int(os.environ['RINGSTACK_READY_FD']), b'{}')\n"
        "os.close(int(os.environ['RINGSTACK_READY_FD']))\n"
        f"while True:\n os.write(int(os.environ['{ALIVE_FD}']), b'.')\n"
    )

    async def work(daemon: Daemon) -> None:
        assert await daemon.start()
        assert daemon.check_heartbeat(
            hang_detection.CHECK_INTERVAL_S
        )  # Becoming ready counts as a state change.
        for _ in range(100):
            while not daemon._has_heartbeat:
                await asyncio.sleep(0.001)
            assert not daemon.check_heartbeat(hang_detection.HUNG_S)
        os.kill(daemon.state.pid, signal.SIGSTOP)
        while thread_states(daemon.state.pid) != "T":
            await asyncio.sleep(0.001)
        await asyncio.sleep(0.01)  # Let its last heartbeats be read.
        daemon.check_heartbeat(hang_detection.CHECK_INTERVAL_S)
        assert daemon.check_heartbeat(hang_detection.SILENT_S)
        assert daemon.state.silent
        daemon.check_heartbeat(hang_detection.HUNG_S)
        assert await daemon.wait() == -signal.SIGKILL

    with python_daemon(tmp_path, "speaking", text) as daemon:
        asyncio.run(work(daemon))


def test_heartbeats_do_not_block_on_a_full_pipe() -> None:
    """A daemon must not wait for a supervisor that has stopped reading."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, bytes(4096))
    os.environ[ALIVE_FD] = str(writer)

    async def work() -> None:
        heartbeat_task = asyncio.create_task(send_heartbeats())
        await asyncio.sleep(0)
        assert not heartbeat_task.done()
        heartbeat_task.cancel()

    asyncio.run(work())
    assert ALIVE_FD not in os.environ
    os.close(reader)
    os.close(writer)
