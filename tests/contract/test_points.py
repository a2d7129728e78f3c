"""Points on the ring behave as those in memory: one suite for both, at every stage of their life."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from core.errors import Refused
from meterd.contract import Incoming
from meterd.points import MemoryPoints, Points
from meterd.store.points import RingPoints
from tests.model.memory_store import MemoryStore
from tests.support.identity_harness import FakeClockEnv
from tests.support.local_cluster import POLICIES, LocalCluster

A, B, C = (f"{letter * 8}-0000-4000-8000-{letter * 12}" for letter in "abc")
DAY_S = 86_400
Between = Callable[[], Awaitable[Any]]
Work = Callable[[Points, Between], Coroutine[Any, Any, Any]]


async def nothing() -> None:
    """What is written stays where it is."""


@pytest.fixture(params=["memory", "log", "blocks", "merged", "reopened", "cluster"])
def on_points(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[Work], Any]:
    """Runs a coroutine with points, and with what happens to them meanwhile."""

    async def on_ring(work: Work, store: Any) -> Any:
        points = RingPoints(FakeClockEnv(), store)

        async def between() -> None:
            if request.param != "log":
                await points.upkeep.seal()
            if request.param in {"merged", "cluster"}:
                await points.upkeep.merge()
            if request.param == "reopened":
                points.__init__(FakeClockEnv(), store)  # type: ignore[misc]

        return await work(points, between)

    async def on_cluster(work: Work) -> Any:
        async with LocalCluster(tmp_path) as local:
            return await on_ring(work, local.store)

    def run(work: Work) -> Any:
        if request.param == "memory":
            return asyncio.run(work(MemoryPoints(), nothing))
        if request.param == "cluster":
            return asyncio.run(on_cluster(work))
        return asyncio.run(on_ring(work, MemoryStore(FakeClockEnv().wall_us, POLICIES)))

    return run


def some(timestamps: list[int], values: list[float] | None = None, keep_s: int = DAY_S) -> Incoming:
    return Incoming(timestamps, values or [float(one) for one in timestamps], keep_s)


async def read(points: Points, *metrics: str, **limits: int) -> dict[str, list[tuple[int, float]]]:
    found = await points.read(metrics, **limits)
    return {
        one: list(zip(series.timestamps.tolist(), series.values.tolist(), strict=True))
        for one, series in found.items()
    }


def test_points_come_back_in_order_whenever_they_arrived(on_points: Any) -> None:
    async def work(points: Points, between: Between) -> None:
        await points.write({A: some([3, 1]), B: some([7])})
        await between()
        await points.write({A: some([2, -5])})
        await between()
        assert await read(points, A, C) == {A: [(-5, -5.0), (1, 1.0), (2, 2.0), (3, 3.0)]}

    on_points(work)


def test_the_later_write_of_an_instant_wins(on_points: Any) -> None:
    async def work(points: Points, between: Between) -> None:
        await points.write({A: some([1, 2, 2], [1, 2, 3])})
        await between()
        await points.write({A: some([1], [9])})
        assert await read(points, A) == {A: [(1, 9.0), (2, 3.0)]}
        await between()
        assert await read(points, A) == {A: [(1, 9.0), (2, 3.0)]}

    on_points(work)


def test_a_range_has_its_start_and_not_its_end(on_points: Any) -> None:
    async def work(points: Points, between: Between) -> None:
        await points.write({A: some([1, 2, 3, 4])})
        await between()
        assert await read(points, A, start_ns=2, stop_ns=4) == {A: [(2, 2.0), (3, 3.0)]}
        assert await read(points, A, start_ns=5) == {}

    on_points(work)


def test_what_is_forgotten_does_not_come_back_and_may_begin_anew(on_points: Any) -> None:
    async def work(points: Points, between: Between) -> None:
        await points.write({A: some([1]), B: some([1])})
        await between()
        await points.forget([A, C])
        assert await read(points, A, B) == {B: [(1, 1.0)]}
        await between()
        assert await points.metric_ids() == [B]
        await points.write({A: some([2])})
        await between()
        assert await read(points, A) == {A: [(2, 2.0)]}

    on_points(work)


def test_the_newest_point_is_the_last_in_time(on_points: Any) -> None:
    async def work(points: Points, between: Between) -> None:
        await points.write({A: some([5]), B: some([1])})
        await between()
        await points.write({A: some([4]), B: some([2])})
        await between()
        assert await points.newest([A, B, C]) == {A: 5, B: 2}

    on_points(work)


def test_metrics_are_listed_in_pages(on_points: Any) -> None:
    async def work(points: Points, between: Between) -> None:
        names = [f"{number:08x}-0000-4000-8000-000000000000" for number in range(9)]
        await points.write({one: some([1]) for one in names[::2]})
        await between()
        await points.write({one: some([1]) for one in names[1::2]})
        await points.forget([names[3]])
        left = [*names[:3], *names[4:]]
        assert await points.metric_ids(limit=2) == left[:2]
        assert await points.metric_ids(left[1], 4) == left[2:6]
        assert await points.metric_ids(left[5]) == left[6:]

    on_points(work)


def test_any_number_is_a_value(on_points: Any) -> None:
    async def work(points: Points, between: Between) -> None:
        values = [math.inf, -math.inf, -0.0, 5e-324, math.nan]
        await points.write({A: some([1, 2, 3, 4, 5], values)})
        await between()
        series = (await points.read([A]))[A]
        assert series.values.tobytes() == np.array(values).tobytes()

    on_points(work)


def test_a_long_series_is_whole(on_points: Any) -> None:
    async def work(points: Points, between: Between) -> None:
        times = list(range(0, 40_000_000, 1000))
        await points.write({A: some(times), B: some(times[:1])})
        await between()
        await points.write({A: some([1, 39_999_999])})
        await between()
        found = (await points.read([A], start_ns=500))[A]
        assert found.timestamps.tolist() == [*sorted({*times[1:], 39_999_999})]

    on_points(work)


def test_writers_at_the_same_time_all_succeed(on_points: Any) -> None:
    async def work(points: Points, between: Between) -> None:
        await asyncio.gather(*(points.write({A: some([number])}) for number in range(20)))
        await between()
        assert len((await points.read([A]))[A].timestamps) == 20

    on_points(work)


def test_what_is_no_point_is_refused() -> None:
    points = RingPoints(FakeClockEnv(), MemoryStore(FakeClockEnv().wall_us, POLICIES))
    for metric, incoming in [
        ("../manifest", some([1])),
        (A, Incoming([1 << 63], [1.0], 1)),
        (A, Incoming([1, 2], [1.0], 1)),
        (A, Incoming([1], [1.0], -1)),
    ]:
        with pytest.raises(Refused):
            asyncio.run(points.write({metric: incoming}))
