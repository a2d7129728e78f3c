"""`Env` for simulated processes: skewed clock, seeded randomness and no threads."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import TypeVar

from sim.loop import SimLoop

T = TypeVar("T")
EPOCH_US = 1_700_000_000_000_000


class SimEnv:
    """Clock and random source of one node.

    `skew_us` is added to the true time.
    """

    def __init__(self, loop: SimLoop, rng: random.Random, skew_us: int = 0) -> None:
        self._loop = loop
        self._rng = rng
        self.skew_us = skew_us

    def wall_us(self) -> int:
        """Return this node's virtual wall clock time in microseconds."""
        return EPOCH_US + int(self._loop.now * 1e6) + self.skew_us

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

    def open_shared(self, path: str) -> None:
        """Return None, because every simulated process runs on its own machine."""
        del path

    def share_memory(self, size: int) -> None:
        """Return None, because simulated processes cannot share memory."""
        del size

    def open_memory(self, handle: str) -> None:
        """Return None, because simulated processes cannot share memory."""
        del handle
