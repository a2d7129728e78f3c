"""`Env` for simulated processes: skewed clock, seeded randomness and no threads."""

from __future__ import annotations

import asyncio
import random
from array import array
from collections.abc import Callable
from typing import TypeVar

from sim.loop import SimLoop

T = TypeVar("T")
EPOCH_US = 1_700_000_000_000_000


class SimCounters:
    """A table of change counters, as `core.env.SharedCounters` specifies."""

    owner = 1

    def __init__(self, handle: str, count: int) -> None:
        self.handle = handle
        self.words = array("Q", bytes(8 * count))
        self.words[0] = self.owner

    def increment(self, word: int) -> None:
        """Add 1 to a word."""
        self.words[word] += 1

    def is_owner_alive(self) -> bool:
        """Return True, because `SimEnv.on_exit` closes the tables of a process that has ended."""
        return True

    def close(self) -> None:
        """Invalidate the table."""
        self.words[0] = 0


class SimEnv:
    """Clock and random source of one node.

    `skew_us` is added to the true time. `tables` holds the change counters of all processes that
    can share them, by handle.
    """

    def __init__(
        self,
        loop: SimLoop,
        rng: random.Random,
        skew_us: int = 0,
        tables: dict[str, SimCounters] | None = None,
    ) -> None:
        self._tables = tables
        self._own_tables: list[SimCounters] = []
        self._loop = loop
        self._rng = rng
        self.skew_us = skew_us

    def wall_us(self) -> int:
        """Return this node's virtual wall clock time in microseconds."""
        return EPOCH_US + int(self._loop.now * 1e6) + self.skew_us

    def cpu_s(self) -> float:
        """Return zero, because computation takes no virtual time."""
        return 0.0

    def random_bytes(self, count: int) -> bytes:
        """Return `count` seeded random bytes."""
        return self._rng.randbytes(count)

    def random(self) -> float:
        """Return a uniform random number in [0, 1)."""
        return self._rng.random()

    async def offload(self, function: Callable[[], T], *, idle: bool = False) -> T:
        """Run the function inline after one event loop iteration."""
        del idle
        await asyncio.sleep(0)
        return function()

    def yield_cpu(self) -> None:
        """Do nothing, because every simulated process has its own CPU."""

    async def open_shared(self, path: str) -> None:
        """Return None, because every simulated process runs on its own machine."""
        del path

    def share_memory(self, size: int) -> None:
        """Return None, because simulated processes cannot share memory."""
        del size

    def open_memory(self, handle: str) -> None:
        """Return None, because simulated processes cannot share memory."""
        del handle

    def share_counters(self, count: int) -> SimCounters | None:
        """Create a table of counters, or return None if this process cannot share one."""
        if self._tables is None:
            return None
        table = SimCounters(str(len(self._tables)), count)
        self._tables[table.handle] = table
        self._own_tables.append(table)
        return table

    def open_counters(self, handle: str) -> SimCounters | None:
        """Return another process's table."""
        return None if self._tables is None else self._tables[handle]

    def on_exit(self) -> None:
        """Invalidate the counter tables of a process that has ended, as the kernel does."""
        while self._own_tables:
            self._own_tables.pop().close()
