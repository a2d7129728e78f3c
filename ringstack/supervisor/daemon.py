"""One supervised daemon: its specification, process and log file."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import socket
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import BinaryIO, NamedTuple

import msgspec

from core.errors import RingstackError
from core.installation import Installation
from core.observability import log_files
from core.runtime.daemon_log import LOG_FILE
from core.runtime.daemon_state import WAITING, DaemonState
from core.runtime.parent_death import ALIVE_FD, LISTEN_FD, PARENT
from ringstack.apid.services import COMPUTE
from ringstack.supervisor import hang_detection

log = logging.getLogger("ringstack.supervisor")

READY_TIMEOUT_S = 60.0
BUSY_START_FACTOR = 5
STOP_TIMEOUT_S = 15.0
RESTART_WAIT_S = 10.0
LAB_DIRECTORY = "lab"  # The files of `ringstack baremetal lab`, in the data directory.
CLEANUP_TIMEOUT_S = 90.0  # Allows for the minute that guests have to shut down.
MALLOC_LOW_MEMORY = {  # glibc allocator settings that minimize memory use. See mallopt(3).
    "MALLOC_ARENA_MAX": "1",
    "MALLOC_TRIM_THRESHOLD_": "1000000",
    "MALLOC_MMAP_THRESHOLD_": "262144",
}
# Allocator settings for daemons that move data. `core.runtime.malloc_tuning` releases their memory.
MALLOC_HIGH_THROUGHPUT = {
    # One arena lets reader threads reuse memory that the event loop has freed.
    "MALLOC_ARENA_MAX": "1",
    "MALLOC_TRIM_THRESHOLD_": "33554432",
    "MALLOC_MMAP_THRESHOLD_": "16777216",
}


class DaemonSpec(NamedTuple):
    """Specification of one supervised daemon.

    Attributes:
        name: The daemon's name.
        order: Daemons with a lower order start first and stop last.
        arguments: The module and its arguments.
        listens: The shared listening socket to inherit: "object", "api", "metrics" or "".
        late: If True, the daemon starts after the others are ready, and startup does not wait for
            it.
        cleanup: The module and arguments to run after the final stop.
        low_memory: If True, the daemon returns freed memory immediately, which is too slow for
            daemons that move data.
        stop_order: Among daemons of the same `order`, those with a lower value stop first.
        replays_log: If True, log recovery may take any time and does not block startup.
        is_optional: If True, the node starts even if this daemon fails to start.
        stop_timeout_s: The time between SIGTERM and SIGKILL, if it exceeds `STOP_TIMEOUT_S`.
        database: The database URL, if the daemon must restart when the URL changes.
        on_demand: If True, the supervisor holds the daemon's Unix socket, and starts the daemon at
            the first connection. Until then, the daemon is not listed in the state file.
        starts_early: If True, the daemon loads its code while those of a lower order start.
    """

    name: str
    order: int
    arguments: tuple[str, ...]
    listens: str = ""
    late: bool = False
    cleanup: tuple[str, ...] = ()
    low_memory: bool = False
    stop_order: int = (
        # Stops after same-order daemons with a lower value, which send it their final counters.
        0
    )
    replays_log: bool = False
    is_optional: bool = False
    stop_timeout_s: float = 0.0
    database: str = ""
    on_demand: bool = False
    starts_early: bool = False


class Daemon:
    """One supervised process."""

    def __init__(self, spec: DaemonSpec, installation: Installation) -> None:
        self.spec = spec
        self.state = DaemonState(spec.name, 0, {}, 0, ready=False, module=spec.arguments[0])
        self._installation = installation
        self._process: asyncio.subprocess.Process | None = None
        self.stopping = False
        self.is_restarting = False  # True if `restart` has caused the exit, which is not a crash.
        self.listener: socket.socket | None = None
        self._heartbeat_fd = -1
        self._has_heartbeat = True  # True if a heartbeat arrived since the last check.
        self._silent_s = 0.0
        self._last_written = (
            False,
            False,
            False,
            "",
        )  # The fields of `state` that were last written.
        self._report_reader: asyncio.Task[None] | None = None

    async def start(self, timeout_s: float = READY_TIMEOUT_S) -> bool:
        """Start the daemon and wait for its ready report.

        Return False if the start failed. A daemon that is still recovering a long log counts as
        started. The report pipe stays open after the timeout, because a slow daemon would exit if
        its report had no reader.
        """
        reader, writer = os.pipe()
        heartbeat_writer = self._listen_for_heartbeats()
        inherited = [
            writer,
            heartbeat_writer,
            *([] if self.listener is None else [self.listener.fileno()]),
        ]
        with self._open_log() as log_file:
            self._process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-m",
                *self.spec.arguments,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log_file,
                stderr=log_file,
                env={
                    **os.environ,
                    "RINGSTACK_READY_FD": str(writer),
                    ALIVE_FD: str(heartbeat_writer),
                    LISTEN_FD: "" if self.listener is None else str(self.listener.fileno()),
                    LOG_FILE: str(self._log_path()),
                    PARENT: str(os.getpid()),
                    **(MALLOC_LOW_MEMORY if self.spec.low_memory else MALLOC_HIGH_THROUGHPUT),
                },
                pass_fds=inherited,
            )
        os.close(writer)
        os.close(heartbeat_writer)
        if self.stopping:  # `stop` ran before the process existed.
            self._process.kill()
        self.state.pid = self._process.pid
        self.state.ready, self.state.starting = False, True
        self.state.waiting_for = ""
        reported = asyncio.Event()
        self._report_reader = asyncio.create_task(self._read_reports(reader, reported))
        # On a slow or emulated CPU, a daemon that is still computing gets more time.
        for _ in range(1 if self.spec.replays_log else BUSY_START_FACTOR):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await reported.wait()
            if reported.is_set() or hang_detection.RUNNING not in thread_states(self.state.pid):
                break
        if reported.is_set():
            return self.state.ready or bool(self.state.waiting_for)
        reason = (
            "is replaying its log or waiting for its disk"
            if self.spec.replays_log
            else "is not ready"
        )
        log.warning("%s is still starting: it %s", self.spec.name, reason)
        return self.spec.replays_log

    async def _read_reports(self, reader: int, reported: asyncio.Event) -> None:
        """Read the daemon's startup messages from the pipe `reader`, and update `state`.

        Set the event `reported` when the daemon is ready, reports that it is waiting for a
        dependency, or closes the pipe.
        """
        try:
            async for line in read_lines(reader):
                if line.startswith(WAITING):
                    self.state.waiting_for = line.removeprefix(WAITING).decode().strip()
                    log.warning("%s is waiting for %s", self.spec.name, self.state.waiting_for)
                    reported.set()
                    continue
                ports = msgspec.json.decode(line, type=dict[str, int])
                self.state.served = ports.pop("served", 0)
                self.state.refused = ports.pop("refused", 0)
                self.state.ports = ports
                self.state.ready, self.state.waiting_for = True, ""
        finally:
            self.state.starting = False
            reported.set()

    def _listen_for_heartbeats(self) -> int:
        """Create the heartbeat pipe and return the write end for the new process."""
        self._stop_listening()
        self._heartbeat_fd, heartbeat_writer = os.pipe()
        asyncio.get_running_loop().add_reader(self._heartbeat_fd, self._on_heartbeat)
        self._has_heartbeat, self._silent_s = True, 0.0
        return heartbeat_writer

    def _on_heartbeat(self) -> None:
        self._has_heartbeat = True
        # End of file means that the process has exited.
        if not os.read(self._heartbeat_fd, 4096):
            self._stop_listening()

    def _stop_listening(self) -> None:
        if self._heartbeat_fd >= 0:
            asyncio.get_running_loop().remove_reader(self._heartbeat_fd)
            os.close(self._heartbeat_fd)
            self._heartbeat_fd = -1

    def check_heartbeat(self, elapsed_s: float) -> bool:
        """Check the heartbeat and kill the daemon if it hangs, so that it restarts.

        `elapsed_s` is the nominal interval between checks. The time without a heartbeat is summed
        from these intervals and not read from a clock, so suspending the machine does not look like
        a hang.

        Returns:
            True if the daemon's state, as `ringstack status` shows it, has changed.
        """
        had_heartbeat, self._has_heartbeat = self._has_heartbeat, self._heartbeat_fd < 0
        self._silent_s = 0.0 if had_heartbeat else self._silent_s + elapsed_s
        self.state.silent = self.state.ready and self._silent_s >= hang_detection.SILENT_S
        if self._silent_s >= hang_detection.SILENT_S:
            self._kill_if_hung()
        state, previous = self.state, self._last_written
        self._last_written = (state.ready, state.starting, state.silent, state.waiting_for)
        return previous != self._last_written

    def _kill_if_hung(self) -> None:
        process = self._process
        if process is None or process.returncode is not None:
            return
        threads = thread_states(process.pid)
        is_loading = self.state.starting and hang_detection.RUNNING in threads
        if hang_detection.is_hung(
            self._silent_s / (BUSY_START_FACTOR if is_loading else 1), threads
        ):
            log.error("%s is unresponsive; restarting it", self.spec.name)
            process.kill()

    def _log_path(self) -> Path:
        return self._installation.logs / f"{self.spec.name}.log"

    def _open_log(self) -> BinaryIO:
        """Open the daemon's log, and rotate it if it is full.

        A daemon that crashes during every start never rotates its own log.
        """
        path = self._log_path()
        fd = log_files.open_for_append(path)
        with contextlib.suppress(OSError, RingstackError):
            settings = self._installation.config().log
            log_files.rotate_output(path, settings, time.time_ns() // 1000, (fd,))
        return os.fdopen(fd, "ab")

    async def wait(self) -> int:
        """Wait for the process to exit and return its exit status."""
        assert self._process is not None
        return await self._process.wait()

    async def stop(self) -> None:
        """Send SIGTERM, and SIGKILL after the spec's timeout."""
        self.stopping = True
        await self._terminate()

    async def restart(self) -> None:
        """End the process, and wait up to `RESTART_WAIT_S` seconds until its successor is ready.

        A daemon that is not running reads the new settings when the supervisor starts it.
        """
        process = self._process
        if process is None or process.returncode is not None:
            return
        self.is_restarting = True
        await self._terminate()
        deadline = time.monotonic() + RESTART_WAIT_S
        while self._process is process or self.state.starting:
            if self.stopping or time.monotonic() > deadline:
                return
            await asyncio.sleep(0.05)

    async def _terminate(self) -> None:
        if self._process is None or self._process.returncode is not None:
            return
        self._process.send_signal(signal.SIGCONT)
        self._process.terminate()
        try:
            async with asyncio.timeout(max(STOP_TIMEOUT_S, self.spec.stop_timeout_s)):
                await self._process.wait()
        except TimeoutError:
            log.error("%s did not stop and was killed", self.spec.name)
            self._process.kill()
            await self._process.wait()

    async def clean_up(self) -> None:
        """Run the daemon's cleanup command, if it has one, after the daemon's final stop.

        The command stops resources that outlive a restart of the daemon, such as guests.
        """
        lab = self._installation.data / LAB_DIRECTORY
        if self.spec.name == COMPUTE and lab.is_dir():
            await self._run_cleanup("ringstack.baremetal_lab.machines", str(lab))
        if self.spec.cleanup:
            await self._run_cleanup(*self.spec.cleanup)

    async def _run_cleanup(self, *command: str) -> None:
        with self._open_log() as log_file:
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-m", *command, stdout=log_file, stderr=log_file
            )
        try:
            async with asyncio.timeout(CLEANUP_TIMEOUT_S):
                if await process.wait():
                    log.error("cleanup of %s failed: see its log", self.spec.name)
        except TimeoutError:
            log.error("cleanup of %s timed out", self.spec.name)
            process.kill()


def thread_states(pid: int) -> str:
    """Return the proc(5) state letter of each thread of a process."""
    states = ""
    for stat in Path(f"/proc/{pid}/task").glob("*/stat"):
        with contextlib.suppress(OSError):
            states += stat.read_text().rpartition(") ")[2][:1]
    return states


async def read_lines(fd: int) -> AsyncIterator[bytes]:
    """Yield the lines written to a pipe, and close the pipe at its end."""
    loop = asyncio.get_running_loop()
    stream = asyncio.StreamReader()
    transport, _ = await loop.connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(stream), os.fdopen(fd, "rb", 0)
    )
    try:
        async for line in stream:
            yield line
    finally:
        transport.close()
