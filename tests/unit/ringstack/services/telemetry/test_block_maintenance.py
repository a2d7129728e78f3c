"""Tests of compaction: sealing the log, merging blocks and deleting old data."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

import numpy as np

from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.points import END_NS, Series
from ringstack.services.telemetry.store import ACCOUNT
from ringstack.services.telemetry.store.block import BlockWriter, Index
from ringstack.services.telemetry.store.manifest import Manifest
from ringstack.services.telemetry.store.merging import first_run_to_merge, parts_of
from ringstack.services.telemetry.store.points import RingPoints
from store.record import ListQuery
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.support.services.identity_harness import FakeClockEnv

A, B = "a0000000-0000-4000-8000-000000000000", "b0000000-0000-4000-8000-000000000000"
SECOND_NS = 10**9
DAY_S = 86_400


class Harness:
    """An in-memory object store and the `RingPoints` instances that use it."""

    def __init__(self) -> None:
        self.env = FakeClockEnv()
        self.store = MemoryStore(self.env.wall_us, POLICIES)
        self.points = self.open()

    def open(self) -> RingPoints:
        return RingPoints(self.env, self.store)

    async def write(self, metric: str, seconds: range, keep_s: int = DAY_S) -> None:
        random = Random(seconds.start)
        times = [second * SECOND_NS for second in seconds]
        values = [random.random() for _ in seconds]
        await self.points.write({metric: Incoming(times, values, keep_s)})

    async def seal(self) -> None:
        await self.points.compactor.seal()
        await self.points.compactor.merge()

    async def manifest(self) -> Manifest:
        return (await self.points._journal.current()).manifest

    async def names(self, prefix: str) -> list[str]:
        page = await self.store.list_objects(ACCOUNT, "points", ListQuery(prefix=prefix))
        return [row.name for row in page.rows]

    async def seconds(self, metric: str = A) -> list[int]:
        series = (await self.points.read([metric])).get(metric)
        return (
            []
            if series is None
            else [timestamp // SECOND_NS for timestamp in series.timestamps.tolist()]
        )


def run(work: Callable[[Harness], Coroutine[Any, Any, None]]) -> None:
    asyncio.run(work(Harness()))


def test_reader_sees_points_sealed_and_trimmed_from_the_log() -> None:
    async def work(harness: Harness) -> None:
        await harness.write(A, range(1))
        reader = harness.open()
        await reader.read([A])
        await harness.write(A, range(1, 2))
        await harness.seal()
        harness.env.advance(7200)
        await harness.points.compactor.clean_up()
        assert len((await reader.read([A]))[A].timestamps) == 2

    run(work)


def test_deleted_metric_stays_deleted_while_old_blocks_have_it() -> None:
    async def work(harness: Harness) -> None:
        await harness.write(A, range(5000))
        await harness.seal()
        await harness.points.delete([A])
        await harness.write(B, range(10))
        await harness.seal()
        await harness.write(B, range(10, 20))
        await harness.seal()
        assert [len(run.blocks) for run in (await harness.manifest()).runs] == [1, 1]
        assert await harness.seconds(A) == []
        assert await harness.points.metric_ids() == [B]

    run(work)


def test_number_of_runs_stays_small() -> None:
    async def work(harness: Harness) -> None:
        max_runs = 0
        for number in range(100):
            await harness.write(A, range(20 * number, 20 * number + 20))
            await harness.seal()
            max_runs = max(max_runs, len((await harness.manifest()).runs))
        assert max_runs <= 5
        assert await harness.seconds() == list(range(2000))

    run(work)


def test_merge_drops_points_past_their_retention() -> None:
    async def work(harness: Harness) -> None:
        await harness.write(A, range(100))
        await harness.seal()
        await harness.write(A, range(100, 200), keep_s=120)
        await harness.seal()
        assert await harness.seconds() == list(range(79, 200))

    run(work)


def test_future_point_does_not_expire_other_points() -> None:
    """This simulates a clock that was briefly wrong."""

    async def work(harness: Harness) -> None:
        now_s = harness.env.wall_us() // 1_000_000
        await harness.write(A, range(now_s - 100, now_s))
        await harness.seal()
        await harness.write(A, range(now_s + 10 * DAY_S, now_s + 10 * DAY_S + 50))
        await harness.seal()
        assert len((await harness.manifest()).runs) == 1
        assert len(await harness.seconds()) == 150

    run(work)


def test_replaced_objects_are_deleted_after_a_grace_period() -> None:
    async def work(harness: Harness) -> None:
        for start in (0, 100):
            await harness.write(A, range(start, start + 100))
            await harness.seal()
        for seconds, blocks, entries in ((1, 3, 2), (7200, 1, 1)):
            harness.env.advance(seconds)
            await harness.points.compactor.clean_up()
            assert len(await harness.names("block/")) == blocks
            assert len(await harness.names("log/")) == entries

    run(work)


def test_idle_process_finds_blocks_merged_by_another() -> None:
    """This holds even if nothing has been written since the merge."""

    async def work(harness: Harness) -> None:
        await harness.write(A, range(50_000))
        await harness.seal()
        await harness.write(A, range(50_000, 80_000))
        idle_processes = [harness.open() for _ in range(3)]
        for idle_process in idle_processes:
            await idle_process.read([B])
        await harness.seal()
        harness.env.advance(7200)
        await harness.points.compactor.clean_up()
        assert len(await harness.names("block/")) == 1
        assert len((await idle_processes[0].read([A]))[A].timestamps) == 80_000
        assert (await idle_processes[1].newest([A]))[A] == 79_999 * SECOND_NS
        assert await idle_processes[2].metric_ids() == [A]

    run(work)


def test_concurrent_seals_do_not_duplicate_points() -> None:
    async def work(harness: Harness) -> None:
        await harness.write(A, range(10))
        other = harness.open()
        sealed = await asyncio.gather(harness.points.compactor.seal(), other.compactor.seal())
        assert sorted(sealed) == [False, True]
        assert (
            sum(block.points for run in (await harness.manifest()).runs for block in run.blocks)
            == 10
        )
        for points in (harness.points, other):
            assert len((await points.read([A]))[A].timestamps) == 10

    run(work)


def series_of(count: int, first: int = 0) -> Series:
    times = np.arange(first, first + count) * SECOND_NS
    return Series(times, np.random.default_rng(first).random(count))


def test_blocks_are_size_limited_and_deterministic() -> None:
    def written() -> list[bytes]:
        writer = BlockWriter(bytes_max=500_000)
        for number in range(4):
            writer.add(bytes([number]) * 16, 9, series_of(50_000), is_reset=False)
        writer.finish()
        assert sum(block.points for block in writer.finished) == 200_000
        return [block.body for block in writer.finished]

    bodies = written()
    assert bodies == written()
    assert len(bodies) > 2
    assert max(len(body) for body in bodies) <= 500_000


def test_long_series_is_merged_in_contiguous_parts() -> None:
    writer = BlockWriter()
    for first in (0, 100_000, 50_000):
        writer.add(bytes(16), 10**6, series_of(60_000, first), is_reset=False)
    writer.finish()
    (block,) = writer.finished
    row = Index(block.body[-block.index_bytes :], "block").find(bytes(16))
    assert row is not None
    parts = list(parts_of(bytes(16), 10**6, row.chunks, END_NS, is_reset=False, points=40_000))
    assert len(parts) > 3
    assert all(old.stop == new.start for old, new in itertools.pairwise(parts))
    for part in parts:
        assert sum(chunk.points for chunk in row.chunks if part.overlaps(chunk)) < 80_000


def test_each_run_stays_much_larger_than_all_newer_runs() -> None:
    assert first_run_to_merge([]) is None
    assert first_run_to_merge([1]) is None
    assert first_run_to_merge([100, 10]) is None
    assert first_run_to_merge([100, 10, 10]) == 1
    assert first_run_to_merge([30, 10, 10]) == 0
