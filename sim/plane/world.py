"""Environment of simulated control plane processes: time, network, disk and faults."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

import xxhash

from sim.loop import NODE
from sim.plane.database import Connection
from sim.plane.faults import Faults
from sim.plane.loop import ProcessLoop
from sim.plane.net import ProcessNet


class ScheduledKill(NamedTuple):
    """A plan to kill a process when it reaches its database commit number `commit`.

    The process dies after the commit if `after_commit` is true, and before it otherwise.
    """

    commit: int
    after_commit: bool


class World:
    """Shared environment of one simulation run."""

    def __init__(self, loop: ProcessLoop, rng: random.Random, faults: Faults) -> None:
        self.loop, self.rng = loop, rng
        self.net = ProcessNet(loop, rng, faults.network)
        self.faults = faults
        self.commits: Counter[str] = Counter()  # Commit counts by process.
        self.scheduled_kills: dict[str, ScheduledKill] = {}  # Scheduled kills by process.
        self.extra_delays: dict[
            str, float
        ] = {}  # Extra seconds for the next call whose name contains the key.
        self.trace = xxhash.xxh3_128()
        self.log: list[str] | None = None
        # Violations of invariants that must hold even transiently.
        self.violations: list[str] = []
        self._connections: dict[str, list[Connection]] = {}

    def set_faults(self, faults: Faults) -> None:
        """Switch to new fault settings."""
        self.faults, self.net.faults = faults, faults.network

    def note(self, *parts: object) -> None:
        """Add an event to the trace, which is used to compare two runs of a seed."""
        line = f"{self.loop.now:.6f} {NODE.get()} " + " ".join(map(str, parts))
        self.trace.update(line.encode())
        self.log_detail(line)

    def log_detail(self, line: str) -> None:
        """Add a line to the readable log, if logging is enabled."""
        if self.log is not None:
            self.log.append(line)

    def connect(self, path: str) -> Connection:
        """Open a database connection for the current process.

        This implements `core.sql.sqlite.Connect`.
        """
        process = NODE.get()
        opened = Connection(path, lambda commit: self._commit(process, commit), self.rng.random)
        self._connections.setdefault(process, []).append(opened)
        return opened

    async def _commit(self, process: str, commit: Callable[[], Any]) -> Any:
        """Commit after a simulated disk delay, killing the process if that is scheduled."""
        try:
            await asyncio.sleep(0.0002 + 0.003 * self.rng.random())
        except asyncio.CancelledError:
            commit()  # The commit was already in flight.
            raise
        self.commits[process] += 1
        scheduled_kill = self.scheduled_kills.get(process)
        if scheduled_kill is None or scheduled_kill.commit != self.commits[process]:
            return commit()
        if scheduled_kill.after_commit:
            commit()
        self.kill(process)
        return await self.loop.create_future()  # The killed process never resumes.

    async def pause(self, call_name: str) -> None:
        """Sleep to simulate the latency of a call to storage or a host.

        The delay is at most 10 ms, or occasionally up to 40 s with the `late` fault. A scenario can
        add a one-time delay for `call_name` in `extra_delays`.
        """
        for text in [text for text in self.extra_delays if text in call_name]:
            await asyncio.sleep(self.extra_delays.pop(text))
        late = self.rng.random() < self.faults.late / 2
        await asyncio.sleep(40 * self.rng.random() if late else 0.01 * self.rng.random())

    def kill(self, process: str) -> None:
        """Kill a process like SIGKILL, rolling back transactions and closing connections."""
        if process in self.loop.dead:
            return
        self.note("killed", process)
        self.loop.kill(process)
        self.scheduled_kills.pop(process, None)
        for connection in self._connections.pop(process, []):
            connection.stop()
        self.net.cut_node(process)
