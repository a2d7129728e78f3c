"""Concurrency test with many clients, three compacting processes and a flaky store.

Every read must see all acknowledged writes and deletions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import pytest

from core.errors import Corrupt, RingstackError, Unavailable, UnknownOutcome
from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.store.points import RingPoints
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.support.services.identity_harness import FakeClockEnv

CLIENTS, ROUNDS = 5, 25


class SingleThreadEnv(FakeClockEnv):
    """Environment without threads, so that each seed gives a deterministic history."""

    async def offload(self, function: Callable[[], Any], *, idle: bool = False) -> Any:
        del idle
        return function()


class FlakyStore:
    """Store wrapper that reorders replies and fails some calls before or after effect."""

    def __init__(self, store: MemoryStore, random: Random) -> None:
        self._store = store
        self._random = random

    def __getattr__(self, name: str) -> Any:
        inner = getattr(self._store, name)
        if not asyncio.iscoroutinefunction(inner):
            return inner

        async def call(*arguments: Any, **options: Any) -> Any:
            for _ in range(self._random.randrange(6)):
                await asyncio.sleep(0)
            chance = self._random.random()
            if chance < 0.02:
                raise Unavailable("Trouble")
            result = await inner(*arguments, **options)
            for _ in range(self._random.randrange(6)):
                await asyncio.sleep(0)
            if chance > 0.98:
                raise UnknownOutcome("Trouble")
            return result

        return call


async def retry_until_available(operation: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
    while True:
        try:
            return await operation(*arguments)
        except Unavailable:
            await asyncio.sleep(0)


async def run_client(random: Random, processes: list[RingPoints], number: int) -> None:
    """Run one client that writes, deletes and checks its own metric."""
    metric = f"{number:08x}-0000-4000-8000-000000000000"
    expected: dict[int, float] = {}
    for value in range(ROUNDS):
        if random.random() < 0.1:
            await retry_until_available(random.choice(processes).delete, [metric])
            expected.clear()
        times = [random.randrange(40) for _ in range(3)]
        written = {metric: Incoming(times, [float(value)] * 3, 1000)}
        await retry_until_available(random.choice(processes).write, written)
        expected |= dict.fromkeys(times, float(value))
        series = (await retry_until_available(random.choice(processes).read, [metric]))[metric]
        actual = dict(zip(series.timestamps.tolist(), series.values.tolist(), strict=True))
        assert actual == expected


async def run_compaction(
    random: Random, env: FakeClockEnv, points: RingPoints, stop: asyncio.Event
) -> None:
    """Run the daemon's compaction steps at random, much more often than usual."""
    while not stop.is_set():
        compactor = points.compactor
        env.advance(random.randrange(300))
        try:
            await random.choice(
                [compactor.seal, compactor.seal, compactor.merge, compactor.clean_up]
            )()
        except Corrupt:
            raise
        except RingstackError:
            await asyncio.sleep(0)


@pytest.mark.parametrize("seed", range(8))
def test_every_process_sees_all_acknowledged_writes(seed: int) -> None:
    async def work() -> None:
        env, random = SingleThreadEnv(), Random(seed)
        store: Any = FlakyStore(MemoryStore(env.wall_us, POLICIES), random)
        processes = [RingPoints(env, store) for _ in range(3)]
        stop = asyncio.Event()
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            for points in processes:
                group.create_task(run_compaction(random, env, points, stop))
            try:
                await asyncio.gather(
                    *(run_client(random, processes, client) for client in range(CLIENTS))
                )
            finally:
                stop.set()

    asyncio.run(work())
