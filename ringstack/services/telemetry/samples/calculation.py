"""Calculation of samples and statistics in the meter daemon.

Metrics are read one at a time, so memory use does not grow with their number.
"""

from __future__ import annotations

import asyncio
import heapq
import math
from collections.abc import AsyncIterator, Iterator
from typing import Any

import msgspec
import numpy as np

from core.errors import Refused
from ringstack.services.telemetry.aggregates.offload import run_in_thread
from ringstack.services.telemetry.points import EMPTY_SERIES, Points, Series
from ringstack.services.telemetry.samples.messages import (
    NewestRequest,
    PointStatistics,
    StatisticsRequest,
)

POINTS_MAX = 10_000_000  # Maximum number of points in one statistics request.
ROWS_MAX = 10_000  # Maximum number of statistics rows.
# Cost of one period, expressed in points. In the worst case, each point has its own period.
PERIOD_COST = 100


async def newest(points: Points, request: Any) -> list[tuple[int, str, float]]:
    """Return up to `limit` points as (timestamp, metric ID, value), newest first."""
    query = msgspec.convert(request, NewestRequest)
    newest_points: list[tuple[int, str, float]] = []
    last = await points.newest(query.metric_ids)
    for name in sorted(last, key=last.__getitem__, reverse=True):
        start_ns = newest_points[-1][0] if len(newest_points) == query.limit else query.start_ns
        if last[name] < start_ns:
            break
        series = (await points.read([name], start_ns, query.stop_ns)).get(name, EMPTY_SERIES)
        times, values = (column[-query.limit :].tolist() for column in series)
        metric_points = [(time, name, value) for time, value in zip(times, values, strict=True)]
        newest_points = heapq.nlargest(query.limit, newest_points + metric_points)
        await asyncio.sleep(0)
    return newest_points


async def statistics(points: Points, request: Any) -> list[tuple[int, int, PointStatistics]]:
    """Return (group number, period start, statistics) for each period that has points.

    Raises:
        Refused: There are too many points or periods.
    """
    query = msgspec.convert(request, StatisticsRequest)
    origin_ns = query.start_ns
    # Without a start time, the periods begin at the first sample.
    if query.period_ns and not origin_ns:
        firsts = [int(series.timestamps[0]) async for _, series in _iter_series(points, query)]
        origin_ns = min(firsts, default=0)
    totals: dict[tuple[int, int], PointStatistics] = {}
    async for group, series in _iter_series(points, query):
        periods = _periods(series, origin_ns, query.period_ns)
        size = len(series.values) * (PERIOD_COST if query.period_ns else 1)
        for start_ns, stats in await run_in_thread(size, list, periods):
            before = totals.get((group, start_ns))
            totals[group, start_ns] = stats if before is None else _merge_statistics(before, stats)
        _check_period_count(len(totals))
    return [(*key, totals[key]) for key in sorted(totals)]


def _check_period_count(rows: int) -> None:
    if rows > ROWS_MAX:
        message = f"More than {ROWS_MAX} periods: request a shorter time range or a longer period."
        raise Refused("TooMany", message)


async def _iter_series(
    points: Points, query: StatisticsRequest
) -> AsyncIterator[tuple[int, Series]]:
    count = 0
    for name, group in query.groups.items():
        series = (await points.read([name], query.start_ns, query.stop_ns)).get(name, EMPTY_SERIES)
        count += len(series.values)
        if count > POINTS_MAX:
            message = f"More than {POINTS_MAX} samples: request a shorter time range."
            raise Refused("TooMany", message)
        if len(series.values):
            yield group, series
        await asyncio.sleep(0)


def _periods(
    series: Series, origin_ns: int, period_ns: int
) -> Iterator[tuple[int, PointStatistics]]:
    """Yield the start and statistics of each period of one metric.

    If `period_ns` is 0, all points form one period.
    """
    times, values = series
    numbers = (times - origin_ns) // period_ns if period_ns else np.zeros(len(times), np.int64)
    starts = np.flatnonzero(np.diff(numbers, prepend=-1)).tolist()
    _check_period_count(len(starts))
    for low, high in zip(starts, [*starts[1:], len(times)], strict=True):
        part, span = values[low:high], (int(times[low]), int(times[high - 1]))
        aggregates = part.sum(), part.min(), part.max(), part.var() * len(part)
        total, minimum, maximum, squares = map(float, aggregates)
        stats = PointStatistics(len(part), total, minimum, maximum, squares, *span)
        yield origin_ns + int(numbers[low]) * period_ns, stats


def _merge_statistics(a: PointStatistics, b: PointStatistics) -> PointStatistics:
    """Merge two summaries with the parallel variance formula of Chan, Golub and LeVeque."""
    count = a.samples + b.samples
    mean_delta = a.total / a.samples - b.total / b.samples
    between = mean_delta * mean_delta * a.samples * b.samples / count
    squares = math.fsum((a.squares, b.squares, between))
    extremes = min(a.minimum, b.minimum), max(a.maximum, b.maximum)
    span = min(a.first_ns, b.first_ns), max(a.last_ns, b.last_ns)
    return PointStatistics(count, a.total + b.total, *extremes, squares, *span)
