"""Tests that aggregation matches Gnocchi 4.7.1 exactly, however points are read."""

from __future__ import annotations

import asyncio
import json
import math
import random
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from core.errors import Refused
from ringstack.services.telemetry.aggregates import operations as worked_out
from ringstack.services.telemetry.aggregates.buckets import METHODS, aggregate_series
from ringstack.services.telemetry.aggregates.grid import build_grid, trim_to_overlap
from ringstack.services.telemetry.aggregates.operations import Grid, Unaggregable, evaluate
from ringstack.services.telemetry.aggregates.reading import (
    VALUES_MAX,
    ReadRequest,
    Window,
    aggregate_metrics,
)
from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.metrics import archive_policy, operations
from ringstack.services.telemetry.points import MemoryPoints, Series

RESULTS = json.loads(Path(__file__).with_name("gnocchi_results.json").read_text())
KEYS = [["a", "mean"], ["b", "mean"], ["c", "max"]]
SECOND = 10**9
HOUR = 3600 * SECOND


def equal_with_nan(first: Any, other: Any) -> bool:
    if isinstance(first, list):
        return len(first) == len(other) and all(map(equal_with_nan, first, other))
    return first == other or (math.isnan(first) and math.isnan(other))


def series(*pairs: tuple[int, float]) -> Series:
    times, values = zip(*pairs, strict=True)
    return Series(np.array(times, np.int64), np.array(values, np.float64))


@pytest.mark.parametrize(("step", "method", "times", "values", "result"), RESULTS["buckets"])
def test_buckets_match_gnocchi(
    step: Any, method: str, times: Any, values: Any, result: Any
) -> None:
    buckets = aggregate_series(Series(np.array(times), np.array(values, np.float64)), step, method)
    assert equal_with_nan([buckets.timestamps.tolist(), buckets.values.tolist()], result)


@pytest.mark.parametrize(("tree", "times", "values", "result"), RESULTS["operations"])
def test_operations_match_gnocchi(tree: Any, times: Any, values: Any, result: Any) -> None:
    grid = Grid(60 * SECOND, np.array(times), np.array(values, np.float64))
    evaluated = evaluate(tree, grid, KEYS)
    numbers = np.asarray(evaluated.values, np.float64).tolist()
    assert equal_with_nan([evaluated.times.tolist(), numbers, evaluated.joined], result)


def test_every_operation_that_the_api_accepts_is_implemented() -> None:
    assert set(worked_out.BINARY) == operations.BINARY
    assert set(worked_out.UNARY) | {"rateofchange", "rateofchangesec"} == operations.UNARY
    assert set(operations.PLAIN) == set(worked_out.CROSS_METRIC_METHODS)
    assert set(METHODS) == archive_policy.PLAIN


@pytest.mark.parametrize("method", ["mean", "rate:mean", "last", "rate:max"])
def test_reading_in_chunks_gives_the_same_result(method: str) -> None:
    chance = random.Random(method)
    times = sorted(chance.sample(range(40 * 86_400), 3000))
    values = [chance.random() for _ in times]
    points = MemoryPoints()
    timestamps = [time * SECOND for time in times]
    asyncio.run(points.write({"m": Incoming(timestamps, values, 1 << 40)}))
    (chunked,) = asyncio.run(
        aggregate_metrics(points, [ReadRequest("m", method, None)], HOUR, Window())
    )
    expected = aggregate_series(series(*zip(timestamps, values, strict=True)), HOUR, method)
    assert chunked.timestamps.tolist() == expected.timestamps.tolist()
    assert chunked.values.tolist() == expected.values.tolist()


def test_only_the_timespan_before_the_newest_point_is_returned() -> None:
    points = MemoryPoints()
    timestamps = [hour * HOUR for hour in range(10)]
    asyncio.run(points.write({"m": Incoming(timestamps, [1.0] * 10, 1 << 40)}))
    (buckets,) = asyncio.run(
        aggregate_metrics(points, [ReadRequest("m", "mean", 3 * HOUR)], HOUR, Window())
    )
    assert [time // HOUR for time in buckets.timestamps.tolist()] == [7, 8, 9]


def test_window_starts_on_a_step_and_excludes_its_end() -> None:
    points = MemoryPoints()
    timestamps = [HOUR // 2 * half for half in range(10)]
    asyncio.run(points.write({"m": Incoming(timestamps, [1.0] * 10, 1 << 40)}))
    window = Window(HOUR + 5, 3 * HOUR)
    (buckets,) = asyncio.run(
        aggregate_metrics(points, [ReadRequest("m", "count", None)], HOUR, window)
    )
    assert [time // HOUR for time in buckets.timestamps.tolist()] == [1, 2]
    assert buckets.values.tolist() == [2.0, 2.0]


def test_too_many_values_are_rejected() -> None:
    points, count = MemoryPoints(), VALUES_MAX + 1
    timestamps = list(range(0, count * SECOND, SECOND))
    asyncio.run(points.write({"m": Incoming(timestamps, [1.0] * count, 1 << 40)}))
    with pytest.raises(Refused, match="shorter time"):
        asyncio.run(aggregate_metrics(points, [ReadRequest("m", "mean", None)], SECOND, Window()))


def test_metrics_must_have_the_requested_overlap() -> None:
    all_series = [series((0, 1), (1, 1), (2, 1)), series((1, 5), (2, 5), (3, 5), (4, 5))]
    grid = build_grid(all_series, 1, None)
    assert trim_to_overlap(grid, 100, open_start=True, open_end=True).times.tolist() == [1, 2]
    assert trim_to_overlap(grid, 40, open_start=False, open_end=False).times.tolist() == [
        0,
        1,
        2,
        3,
        4,
    ]
    with pytest.raises(Unaggregable, match=r"Less than 50\.0+% .* \(40\.00%\)"):
        trim_to_overlap(grid, 50, open_start=False, open_end=False)


@pytest.mark.parametrize(
    ("fill", "second"),
    [("ffill", [None, 5, 5]), ("full_ffill", [5, 5, 5]), ("bfill", [5, 5, None]), (0.0, [0, 5, 0])],
)
def test_gaps_are_filled_as_requested(fill: Any, second: Any) -> None:
    grid = build_grid([series((0, 1), (1, 1), (2, 1)), series((1, 5))], 1, fill)
    filled = [None if math.isnan(value) else value for value in grid.values[:, 1].tolist()]
    assert filled == second


def test_evaluation_can_be_interrupted_before_each_operation() -> None:
    grid = Grid(1, np.arange(9), np.ones((9, 1)))
    tree = ["abs", ["rolling", "median", 2, ["rolling", "median", 2, ["metric", *KEYS[0]]]]]
    checkpoints: list[None] = []
    evaluate(tree, grid, KEYS[:1], lambda: checkpoints.append(None))
    assert len(checkpoints) == 3
