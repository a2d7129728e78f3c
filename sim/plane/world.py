"""What processes of a simulated control plane live in: time, network, disk, and what can happen to each of them."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

import xxhash

from sim.loop import NODE
from sim.plane.database import Connection, path_of
from sim.plane.faults import Faults
from sim.plane.loop import ProcessLoop
from sim.plane.net import ProcessNet


class Death(NamedTuple):
    """A process dies at its commit of this number, after that or, if it is not `kept`, before."""

    commit: int
    kept: bool


class World:
    """One history's."""

    def __init__(self, loop: ProcessLoop, rng: random.Random, faults: Faults) -> None:
        self.loop, self.rng = loop, rng
        self.net = ProcessNet(loop, rng, faults.network)
        self.faults = faults
        self.commits: Counter[str] = Counter()  # by process
        self.deaths: dict[str, Death] = {}  # that are to come, by process
        self.slow: dict[
            str, float
        ] = {}  # seconds that the next call with this text in its name takes
        self.trace = xxhash.xxh3_128()
        self.log: list[str] | None = None
        self.wrong: list[str] = []  # what must not happen even in passing
        self._connections: dict[str, list[Connection]] = {}

    def become(self, faults: Faults) -> None:
        """From now on these faults."""
        self.faults, self.net.faults = faults, faults.network

    def note(self, *what: object) -> None:
        """Add to the history, by which two runs of a seed are compared."""
        line = f"{self.loop.now:.6f} {NODE.get()} " + " ".join(map(str, what))
        self.trace.update(line.encode())
        self.remember(line)

    def remember(self, line: str) -> None:
        """For whoever reads the history."""
        if self.log is not None:
            self.log.append(line)

    async def connect(self, url: str) -> Connection:
        """`core.sql.database.Connect` of the process that runs."""
        process = NODE.get()
        opened = await Connection(
            path_of(url), lambda commit: self._commit(process, commit), self.rng.random
        )
        self._connections.setdefault(process, []).append(opened)
        return opened

    async def _commit(self, process: str, commit: Callable[[], Any]) -> Any:
        """Take a moment for the disk, and die here if that is to be."""
        try:
            await asyncio.sleep(0.0002 + 0.003 * self.rng.random())
        except asyncio.CancelledError:
            commit()  # it was on its way
            raise
        self.commits[process] += 1
        death = self.deaths.get(process)
        if death is None or death.commit != self.commits[process]:
            return commit()
        if death.kept:
            commit()
        self.kill(process)
        return await self.loop.create_future()  # nobody goes on here

    async def pause(self, what: str) -> None:
        """What is outside takes a moment, sometimes half a minute, or as long as a story says."""
        for text in [text for text in self.slow if text in what]:
            await asyncio.sleep(self.slow.pop(text))
        late = self.rng.random() < self.faults.late / 2
        await asyncio.sleep(40 * self.rng.random() if late else 0.01 * self.rng.random())

    def kill(self, process: str) -> None:
        """SIGKILL: nothing of it runs any more, its transactions are undone, its connections end."""
        if process in self.loop.dead:
            return
        self.note("killed", process)
        self.loop.kill(process)
        self.deaths.pop(process, None)
        for connection in self._connections.pop(process, []):
            connection.stop()
        self.net.cut_node(process)
