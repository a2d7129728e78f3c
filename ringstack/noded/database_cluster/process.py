"""A child process for etcd, Patroni or HAProxy, and the removal of processes that outlived one."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
import signal
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from core.errors import Corrupt
from core.installation import Installation
from core.runtime.command import PATH
from core.runtime.daemon_state import DaemonState
from ringstack.noded.database_cluster.configuration import POSTGRESQL_DATA
from ringstack.noded.database_cluster.layout import PATRONI
from ringstack.noded.database_cluster.record import read_record
from ringstack.noded.database_cluster.seat_files import Account, seat_directory

log = logging.getLogger("ringstack.database_cluster")

POLL_S = 0.05
KILL_TIMEOUT_S = 5.0
FAST_SHUTDOWN_S = 15.0
READ_BYTES = 1 << 16
PROBLEM = re.compile(r'\b(WARNING|ALERT|ERROR|CRITICAL|FATAL|PANIC)\b|"level":"(warn|error|fatal)')


class Child:
    """A program that runs as `account`, and whose output goes to this process's log.

    If this process is killed, the program receives `orphan_signal`.
    """

    def __init__(
        self,
        command: Sequence[str],
        account: Account,
        *,
        orphan_signal: str = "KILL",
        pass_fds: Sequence[int] = (),
    ) -> None:
        user = [f"--reuid={account.user}", f"--regid={account.group}", "--clear-groups"]
        prefix = ["setpriv", *([] if os.geteuid() else user), "--no-new-privs"]
        self._output, writer = os.pipe()
        self._pending = b""
        try:
            self._process = subprocess.Popen(  # noqa: S603
                [*prefix, f"--pdeathsig={orphan_signal}", "--", *command],
                stdin=subprocess.DEVNULL,
                stdout=writer,
                stderr=writer,
                env={"PATH": PATH, "LC_ALL": "C.UTF-8", "HOME": "/nonexistent"},
                cwd="/",
                pass_fds=pass_fds,
                start_new_session=True,
            )
        finally:
            os.close(writer)
        asyncio.get_running_loop().add_reader(self._output, self._log_output)

    def _log_output(self) -> None:
        data = os.read(self._output, READ_BYTES)
        *lines, self._pending = (self._pending + (data or b"\n")).split(b"\n")
        for line in filter(None, lines):
            text = line.decode(errors="replace")
            log.log(logging.WARNING if PROBLEM.search(text) else logging.INFO, "%s", text)
        if not data:
            asyncio.get_running_loop().remove_reader(self._output)
            os.close(self._output)

    @property
    def status(self) -> int | None:
        """The exit status, or None while the program runs."""
        return self._process.poll()

    def handles(self, number: int) -> bool:
        """Return True if the program has installed a handler for a signal."""
        with contextlib.suppress(OSError):
            for line in Path(f"/proc/{self._process.pid}/status").read_text().splitlines():
                if line.startswith("SigCgt:"):
                    return bool(int(line.split()[1], 16) >> (number - 1) & 1)
        return False

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the program has exited."""
        self._process.send_signal(number)

    async def wait(self, timeout_s: float) -> bool:
        """Wait for the program to exit, and return False on timeout."""
        for _ in range(round(timeout_s / POLL_S)):
            if self.status is not None:
                break
            await asyncio.sleep(POLL_S)
        return self.status is not None

    async def stop(self, grace_s: float) -> None:
        """Send SIGTERM, and kill the program's process group after `grace_s` seconds."""
        if grace_s:
            self.send_signal(signal.SIGTERM)
            await self.wait(grace_s)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        await self.wait(KILL_TIMEOUT_S)


async def kill_leftovers(*arguments: str) -> None:
    """Kill every process whose command line ends with `arguments`, and its process group."""
    ending = b"".join(b"\0" + os.fsencode(argument) for argument in arguments) + b"\0"
    for process in _processes():
        with contextlib.suppress(OSError):
            if (process / "cmdline").read_bytes().endswith(ending):
                log.warning("killing process %s of an earlier start", process.name)
                pid = int(process.name)
                os.kill(-pid if os.getpgid(pid) == pid else pid, signal.SIGKILL)
    await asyncio.sleep(POLL_S)


async def stop_postgresql(data: Path) -> bool:
    """Stop the server of a data directory, and return False if one of its processes remains.

    The postmaster outlives Patroni, and its own children outlive a killed postmaster.
    """
    for number, timeout_s in ((signal.SIGINT, FAST_SHUTDOWN_S), (signal.SIGKILL, KILL_TIMEOUT_S)):
        parents = _server_processes(data)
        for pid, parent in parents.items():
            if number == signal.SIGKILL or parent not in parents:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
        for _ in range(round(timeout_s / (4 * POLL_S))):
            if not _server_processes(data):
                return True
            await asyncio.sleep(4 * POLL_S)
    return False


def program_pids(installation: Installation, state: DaemonState) -> list[int]:
    """Return the PIDs of a daemon's children. For Patroni, PostgreSQL's processes are included."""
    pids: list[int] = []
    with contextlib.suppress(OSError):
        pids += map(int, Path(f"/proc/{state.pid}/task/{state.pid}/children").read_text().split())
    with contextlib.suppress(OSError, Corrupt):
        if state.name == PATRONI and (record := read_record(installation)) and record.directory:
            pids += _server_processes(seat_directory(installation, record) / POSTGRESQL_DATA)
    return pids


def _server_processes(data: Path) -> dict[int, int]:
    """Return the parent PID of each process of a PostgreSQL server, by PID."""
    parents, directory = {}, str(data.resolve())
    for process in _processes():
        with contextlib.suppress(OSError):
            name, _, fields = (process / "stat").read_bytes().partition(b" (")[2].rpartition(b") ")
            if name == b"postgres":
                cwd = str((process / "cwd").readlink()).removesuffix(" (deleted)")
                if cwd == directory:
                    parents[int(process.name)] = int(fields.split()[1])
    return parents


def _processes() -> Iterator[Path]:
    return (entry for entry in Path("/proc").iterdir() if entry.name.isdecimal())
