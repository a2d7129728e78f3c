"""The daemons of a test cloud, which are forks of one process that has imported their code.

A restart therefore costs no imports, which makes a reset fast. The parent holds the listening
sockets, so the addresses stay the same. It must not start threads, because it forks.
"""

from __future__ import annotations

import argparse
import contextlib
import gc
import importlib
import multiprocessing
import os
import select
import signal
import socket
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from multiprocessing.process import BaseProcess

import msgspec

from blockd.operations import filesystems
from computed import fakehost
from core.errors import Unavailable
from core.installation import TEST_CLOUD_MODULE, Installation
from core.observability.log_files import open_for_append
from core.real import write_durably
from core.runtime import daemon
from core.runtime.daemon_log import LOG_FILE
from core.runtime.daemon_state import DaemonState
from core.runtime.parent_death import LISTEN_FD, exit_with_parent
from core.sql.sqlite import SqliteConnection
from objectd import main as objectd
from proxy import main as proxy
from ringstack.apid import main as apid
from ringstack.apid.services import SERVICES
from ringstack.services.load_balancer.agent import simulated as balancers
from ringstack.services.managed_guests import simulated as guests
from ringstack.testing.faults import FaultRules

HOST_COUNT = 2  # A migration needs a second host.
READY_TIMEOUT_S = 300.0
LOG_TAIL_CHARS = 2000
LATE_MODULES = {
    "blockd": "blockd.agent.main",
    "meterd": "ringstack.services.telemetry.main",
    "queued": "ringstack.services.queues.main",
    "noded": "ringstack.noded.main",
}
Serve = Callable[[], Awaitable[None]]


def skip_slow_disk_work() -> None:
    """Disable disk syncs, and the formatting of ephemeral disks, in this process and its forks.

    This replaces functions on purpose. A setting could be applied to a real cloud by mistake.
    """
    os.fsync = os.fdatasync = lambda fd: None  # noqa: ARG005
    filesystems.COMMANDS.update(dict.fromkeys(filesystems.COMMANDS, ("true",)))


class Daemons:
    """All daemons of a test cloud. `listeners` holds the client sockets by daemon name."""

    def __init__(
        self, installation: Installation, listeners: Mapping[str, socket.socket], token: str
    ) -> None:
        self._installation, self._listeners, data = installation, listeners, installation.data
        self._processes: list[BaseProcess] = []
        for service in SERVICES:
            service.load()
        late: dict[str, Serve] = {
            name: partial(importlib.import_module(module).serve, data)
            for name, module in LATE_MODULES.items()
        }
        late["proxy-0"] = partial(proxy.serve, data, 0, FaultRules(data, token))
        late["hosts"] = partial(
            fakehost.serve,
            argparse.Namespace(
                data=data,
                host="",
                count=HOST_COUNT,
                vcpus=4096,
                memory_mb=1 << 23,
                never_converge=False,
            ),
            lambda link, host, _: balancers.run_forever(link, host),
            lambda link, _, hypervisor: guests.run_forever(link, hypervisor),
        )
        self._stages: list[dict[str, Serve]] = [
            {"objectd-0": partial(objectd.serve, data, "objectd-0")},
            {"apid": partial(apid.serve, data, partial(SqliteConnection, durable=False))},
            late,
        ]

    def start(self) -> None:
        """Start the daemons and wait until they are ready, or raise Unavailable."""
        gc.freeze()  # A collection in a fork would copy every shared page.
        states = []
        for stage in self._stages:
            started = [self._fork(name, serve) for name, serve in stage.items()]
            states += [self._wait_until_ready(*pair) for pair in started]
        write_durably(self._installation.state_file, msgspec.json.encode(states))

    def _fork(self, name: str, serve: Serve) -> tuple[BaseProcess, int]:
        reader, writer = os.pipe()
        log_path, parent = self._installation.logs / f"{name}.log", str(os.getpid())

        def run() -> None:
            exit_with_parent(parent, signal.SIGKILL)  # A suspended process cannot handle SIGTERM.
            log_fd = open_for_append(log_path)
            os.dup2(log_fd, 1)
            os.dup2(log_fd, 2)
            os.environ.update({daemon.READY_FD: str(writer), LOG_FILE: str(log_path)})
            if name in self._listeners:
                os.environ[LISTEN_FD] = str(self._listeners[name].detach())
            daemon.run(serve)

        process = multiprocessing.get_context("fork").Process(target=run, name=name)
        process.start()
        self._processes.append(process)
        os.close(writer)
        return process, reader

    def _wait_until_ready(self, process: BaseProcess, reader: int) -> DaemonState:
        with os.fdopen(reader, "rb") as pipe:
            report = pipe.readline() if select.select([pipe], [], [], READY_TIMEOUT_S)[0] else b""
        ports = msgspec.json.decode(report) if report.startswith(b"{") else None
        if ports is None or ports.pop("refused", 0):
            raise self._failure(process, "did not start")
        served = ports.pop("served", 0)
        return DaemonState(
            process.name, process.pid or 0, ports, 0, True, served, module=TEST_CLOUD_MODULE
        )

    def _failure(self, process: BaseProcess, event: str) -> Unavailable:
        text = (self._installation.logs / f"{process.name}.log").read_text(errors="replace")
        return Unavailable("DaemonFailed", f"{process.name} {event}:\n{text[-LOG_TAIL_CHARS:]}")

    def check(self) -> None:
        """Raise Unavailable if a daemon has exited. A restart would hide that from the tests."""
        for process in self._processes:
            if process.exitcode is not None:
                raise self._failure(process, f"exited with status {process.exitcode}")

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Suspend all daemons, so that their files are as consistent as after a crash."""
        self.check()
        pids = [process.pid for process in self._processes if process.pid]
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
                os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            yield
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    def kill(self) -> None:
        """End all daemons at once, because their data is about to be deleted."""
        for process in self._processes:
            process.kill()
        while self._processes:
            self._processes.pop().join()
