"""Running coroutines in virtual time, where hours of timers take milliseconds."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from sim.env import SimEnv
from sim.faults import Faults, no_faults
from sim.loop import SimLoop
from sim.net import Net

T = TypeVar("T")


class World:
    """A simulated loop with a network, seeded randomness and per-node environments."""

    def __init__(self, loop: SimLoop, seed: int, faults: Faults) -> None:
        self.loop = loop
        self.faults = faults
        self.rng = random.Random(seed)
        self.net = Net(loop, random.Random(seed + 1), faults)

    def env(self) -> SimEnv:
        return SimEnv(self.loop, random.Random(self.rng.getrandbits(64)))


def run(
    work: Callable[[World], Coroutine[Any, Any, T]], *, seed: int = 1, faults: Faults | None = None
) -> T:
    """Run `work(world)` and return its result, failing if any callback raised."""
    loop = SimLoop()
    asyncio.set_event_loop(loop)
    try:
        result = loop.run_until_complete(work(World(loop, seed, faults or no_faults())))
        assert not loop.failures, loop.failures[0]
        return result
    finally:
        loop.shut_down()
        asyncio.set_event_loop(None)
