"""Contract tests for points in memory and on the ring, at each storage stage."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from core.errors import Refused
from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.points import MemoryPoints, Points
from ringstack.services.telemetry.store.points import RingPoints
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES, LocalCluster
from tests.support.services.identity_harness import FakeClockEnv

A, B, C = (f"{letter * 8}-0000-4000-8000-{letter * 12}" for letter in "abc")
DAY_S = 86_400
Maintenance = Callable[[], Awaitable[Any]]
Work = Callable[[Points, Maintenance], Coroutine[Any, Any, Any]]


async def no_maintenance() -> None:
    """Do nothing, so that written points stay in their current stage."""


@pytest.fixture(params=["memory", "log", "blocks", "merged", "reopened", "cluster"])
def on_points(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[Work], Any]:
    """Run a coroutine with a points store and a callback that seals, merges or reopens it."""

    async def on_ring(work: Work, store: Any) -> Any:
        points = RingPoints(FakeClockEnv(), store)

        async def run_maintenance() -> None:
            if request.param != "log":
                await points.compactor.seal()
            if request.param in {"merged", "cluster"}:
                await points.compactor.merge()
            if request.param == "reopened":
                points.__init__(FakeClockEnv(), store)  # type: ignore[misc]

        return await work(points, run_maintenance)

    async def on_cluster(work: Work) -> Any:
        async with LocalCluster(tmp_path) as local:
            return await on_ring(work, local.store)

    def run(work: Work) -> Any:
        if request.param == "memory":
            return asyncio.run(work(MemoryPoints(), no_maintenance))
        if request.param == "cluster":
            return asyncio.run(on_cluster(work))
        return asyncio.run(on_ring(work, MemoryStore(FakeClockEnv().wall_us, POLICIES)))

    return run


def make_points(
    timestamps: list[int], values: list[float] | None = None, keep_s: int = DAY_S
) -> Incoming:
    return Incoming(timestamps, values or [float(timestamp) for timestamp in timestamps], keep_s)


async def read(points: Points, *metrics: str, **limits: int) -> dict[str, list[tuple[int, float]]]:
    series_by_metric = await points.read(metrics, **limits)
    return {
        metric: list(zip(series.timestamps.tolist(), series.values.tolist(), strict=True))
        for metric, series in series_by_metric.items()
    }


def test_points_are_read_in_time_order(on_points: Any) -> None:
    async def work(points: Points, between: Maintenance) -> None:
        await points.write({A: make_points([3, 1]), B: make_points([7])})
        await between()
        await points.write({A: make_points([2, -5])})
        await between()
        assert await read(points, A, C) == {A: [(-5, -5.0), (1, 1.0), (2, 2.0), (3, 3.0)]}

    on_points(work)


def test_later_write_of_same_timestamp_wins(on_points: Any) -> None:
    async def work(points: Points, between: Maintenance) -> None:
        await points.write({A: make_points([1, 2, 2], [1, 2, 3])})
        await between()
        await points.write({A: make_points([1], [9])})
        assert await read(points, A) == {A: [(1, 9.0), (2, 3.0)]}
        await between()
        assert await read(points, A) == {A: [(1, 9.0), (2, 3.0)]}

    on_points(work)


def test_range_includes_start_and_excludes_end(on_points: Any) -> None:
    async def work(points: Points, between: Maintenance) -> None:
        await points.write({A: make_points([1, 2, 3, 4])})
        await between()
        assert await read(points, A, start_ns=2, stop_ns=4) == {A: [(2, 2.0), (3, 3.0)]}
        assert await read(points, A, start_ns=5) == {}

    on_points(work)


def test_deleted_metric_stays_deleted_and_can_be_rewritten(on_points: Any) -> None:
    async def work(points: Points, between: Maintenance) -> None:
        await points.write({A: make_points([1]), B: make_points([1])})
        await between()
        await points.delete([A, C])
        assert await read(points, A, B) == {B: [(1, 1.0)]}
        await between()
        assert await points.metric_ids() == [B]
        await points.write({A: make_points([2])})
        await between()
        assert await read(points, A) == {A: [(2, 2.0)]}

    on_points(work)


def test_newest_point_has_latest_timestamp(on_points: Any) -> None:
    async def work(points: Points, between: Maintenance) -> None:
        await points.write({A: make_points([5]), B: make_points([1])})
        await between()
        await points.write({A: make_points([4]), B: make_points([2])})
        await between()
        assert await points.newest([A, B, C]) == {A: 5, B: 2}

    on_points(work)


def test_metrics_are_listed_in_pages(on_points: Any) -> None:
    async def work(points: Points, between: Maintenance) -> None:
        names = [f"{number:08x}-0000-4000-8000-000000000000" for number in range(9)]
        await points.write({metric: make_points([1]) for metric in names[::2]})
        await between()
        await points.write({metric: make_points([1]) for metric in names[1::2]})
        await points.delete([names[3]])
        remaining = [*names[:3], *names[4:]]
        assert await points.metric_ids(limit=2) == remaining[:2]
        assert await points.metric_ids(remaining[1], 4) == remaining[2:6]
        assert await points.metric_ids(remaining[5]) == remaining[6:]

    on_points(work)


def test_special_float_values_are_preserved(on_points: Any) -> None:
    async def work(points: Points, between: Maintenance) -> None:
        values = [math.inf, -math.inf, -0.0, 5e-324, math.nan]
        await points.write({A: make_points([1, 2, 3, 4, 5], values)})
        await between()
        series = (await points.read([A]))[A]
        assert series.values.tobytes() == np.array(values).tobytes()

    on_points(work)


def test_long_series_is_read_completely(on_points: Any) -> None:
    async def work(points: Points, between: Maintenance) -> None:
        times = list(range(0, 40_000_000, 1000))
        await points.write({A: make_points(times), B: make_points(times[:1])})
        await between()
        await points.write({A: make_points([1, 39_999_999])})
        await between()
        series = (await points.read([A], start_ns=500))[A]
        assert series.timestamps.tolist() == [*sorted({*times[1:], 39_999_999})]

    on_points(work)


def test_concurrent_writers_all_succeed(on_points: Any) -> None:
    async def work(points: Points, between: Maintenance) -> None:
        await asyncio.gather(*(points.write({A: make_points([number])}) for number in range(20)))
        await between()
        assert len((await points.read([A]))[A].timestamps) == 20

    on_points(work)


def test_invalid_points_are_rejected() -> None:
    points = RingPoints(FakeClockEnv(), MemoryStore(FakeClockEnv().wall_us, POLICIES))
    for metric, incoming in [
        ("../manifest", make_points([1])),
        (A, Incoming([1 << 63], [1.0], 1)),
        (A, Incoming([1, 2], [1.0], 1)),
        (A, Incoming([1], [1.0], -1)),
    ]:
        with pytest.raises(Refused):
            asyncio.run(points.write({metric: incoming}))
