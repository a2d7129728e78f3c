"""Crash and failure tests of the meter daemon at every call to the store.

Acknowledged points must be stored exactly once, and work must continue.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

import pytest

from core.errors import Unavailable, UnknownOutcome
from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.points import MemoryPoints, Points
from ringstack.services.telemetry.store import ACCOUNT
from ringstack.services.telemetry.store.points import RingPoints
from store.record import ListQuery
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.support.services.identity_harness import FakeClockEnv

METRICS = [f"{number}0000000-0000-4000-8000-000000000000" for number in range(6)]


class SimulatedCrash(BaseException):
    """Simulated process death, which production code must not catch."""


class FaultyStore:
    """Store wrapper that fails one call, before or after it takes effect.

    After a simulated death, all further calls fail too.
    """

    def __init__(
        self, store: MemoryStore, number: int, end: type[BaseException], *, after: bool
    ) -> None:
        self._store = store
        self._number = number
        self._end = end
        self._after = after
        self._calls = 0
        self.ended = False

    def __getattr__(self, name: str) -> Any:
        inner = getattr(self._store, name)
        if not asyncio.iscoroutinefunction(inner):
            return inner

        async def call(*arguments: Any, **options: Any) -> Any:
            self._calls += 1
            is_failing_call = self._calls == self._number
            if (is_failing_call and not self._after) or (
                self.ended and self._end is SimulatedCrash
            ):
                self.ended = True
                raise self._end("Trouble")
            try:
                return await inner(*arguments, **options)
            finally:
                if is_failing_call:
                    self.ended = True
                    raise self._end("Trouble")

        return call


def point_at(second: int, value: float = 0.0) -> Incoming:
    return Incoming([second * 10**9], [value], 10**6)


async def run_workload(points: RingPoints, env: FakeClockEnv, perform: Callable[..., Any]) -> None:
    """Run a short workload that covers all operations of the daemon."""
    for second in range(6):
        await perform(
            points.write, {METRICS[second % 3]: point_at(second), METRICS[3]: point_at(second, 1.0)}
        )
        if second % 2:
            await perform(points.compactor.seal)
            await perform(points.compactor.merge)
        if second == 3:
            await perform(points.delete, [METRICS[0]])
            env.advance(7200)
            await perform(points.compactor.clean_up)
    await perform(points.compactor.seal)
    await perform(points.compactor.merge)
    env.advance(7200)
    await perform(points.compactor.clean_up)


async def read_all(points: Points) -> dict[str, Any]:
    series = await points.read(METRICS)
    return {
        metric_id: (series[metric_id].timestamps.tolist(), series[metric_id].values.tolist())
        for metric_id in series
    }


async def check_failure_at(number: int, end: type[BaseException], *, after: bool) -> bool:
    """Fail call `number` of the workload, restart, and check the stored points.

    Return False if the workload has fewer calls.
    """
    env, model = FakeClockEnv(), MemoryPoints()
    memory = MemoryStore(env.wall_us, POLICIES)
    store = FaultyStore(memory, number, end, after=after)
    in_doubt: list[tuple[str, Any]] = []

    async def done(verb: Any, *arguments: Any) -> None:
        """Run an operation, retrying once if it raises Unavailable."""
        in_doubt[:] = [(verb.__name__, arguments)] if arguments else []
        try:
            await verb(*arguments)
        except Unavailable:
            await verb(*arguments)
        in_doubt.clear()
        if arguments:
            await getattr(model, verb.__name__)(*arguments)

    with contextlib.suppress(SimulatedCrash, BaseExceptionGroup):
        await run_workload(RingPoints(env, store), env, done)
    points = RingPoints(env, memory)
    assert in_doubt or await read_all(points) == await read_all(model)
    for verb, pending_arguments in in_doubt:
        await getattr(points, verb)(*pending_arguments)
        await getattr(model, verb)(*pending_arguments)
    assert await read_all(points) == await read_all(model)
    await points.compactor.seal()
    await points.compactor.merge()
    env.advance(7200)
    await points.compactor.clean_up()
    assert await read_all(RingPoints(env, memory)) == await read_all(model)
    await check_no_leaked_objects(points, memory)
    return store.ended


async def check_no_leaked_objects(points: RingPoints, memory: MemoryStore) -> None:
    """Assert that only the referenced blocks, the log's end and the manifest remain."""
    page = await memory.list_objects(ACCOUNT, "points", ListQuery())
    names = {row.name for row in page.rows}
    manifest = (await points._journal.current()).manifest
    assert {
        object_name for object_name in names if object_name.startswith("block/")
    } == manifest.names()
    assert len([object_name for object_name in names if object_name.startswith("log/")]) <= 1


@pytest.mark.parametrize("after", [False, True])
@pytest.mark.parametrize("end", [SimulatedCrash, UnknownOutcome])
def test_no_acknowledged_point_is_lost_at_any_failure_point(
    end: type[BaseException], *, after: bool
) -> None:
    async def work() -> int:
        number = 1
        while await check_failure_at(number, end, after=after):
            number += 1
        return number

    assert asyncio.run(work()) > 60


class PausingStore:
    """Store wrapper that pauses before the next call of one method until it is woken."""

    def __init__(self, store: MemoryStore, verb: str) -> None:
        self._store = store
        self._verb = verb
        self.asleep, self.woken = asyncio.Event(), asyncio.Event()

    def __getattr__(self, name: str) -> Any:
        inner = getattr(self._store, name)
        if name != self._verb:
            return inner

        async def call(*arguments: Any, **options: Any) -> Any:
            self.asleep.set()
            await self.woken.wait()
            return await inner(*arguments, **options)

        return call


def test_paused_writer_rewrites_its_entry_after_the_log_was_trimmed() -> None:
    async def work() -> None:
        env = FakeClockEnv()
        memory = MemoryStore(env.wall_us, POLICIES)
        other, reader = RingPoints(env, memory), RingPoints(env, memory)
        await other.write({METRICS[0]: point_at(1)})
        await reader.read(METRICS)
        store = PausingStore(memory, "put_bytes")
        paused_process = RingPoints(env, store)
        writing = asyncio.create_task(paused_process.write({METRICS[1]: point_at(2)}))
        await store.asleep.wait()
        for second in range(3, 6):
            await other.write({METRICS[0]: point_at(second)})
        await other.compactor.seal()
        env.advance(7200)
        await other.compactor.clean_up()
        store.woken.set()
        await writing
        for points in (reader, other, paused_process, RingPoints(env, memory)):
            stored = await read_all(points)
            assert [len(times) for times, _ in stored.values()] == [4, 1]

    asyncio.run(work())


def test_paused_sealer_does_not_reference_deleted_blocks() -> None:
    async def work() -> None:
        env = FakeClockEnv()
        memory = MemoryStore(env.wall_us, POLICIES)
        other = RingPoints(env, memory)
        await other.write({METRICS[0]: point_at(1)})
        store = PausingStore(memory, "put_object")
        paused_process = RingPoints(env, store)
        sealing = asyncio.create_task(paused_process.compactor.seal())
        await store.asleep.wait()
        env.advance(7200)
        await other.compactor.clean_up()
        store.woken.set()
        assert not await sealing
        assert list(await read_all(RingPoints(env, memory))) == METRICS[:1]

    asyncio.run(work())
