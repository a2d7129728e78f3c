"""Samples and statistics from points, in the meter daemon: one metric at a time, so memory is bounded however many there are."""

from __future__ import annotations

import asyncio
import heapq
import math
from collections.abc import AsyncIterator, Iterator
from typing import Any

import msgspec
import numpy as np

from core.errors import Refused
from meterd.aggregates.offload import run_in_thread
from meterd.points import NOTHING, Points, Series
from meterd.samples.messages import Figures, Newest, Summed

POINTS_MAX = 10_000_000  # that statistics are made of
ROWS_MAX = 10_000  # of statistics
PERIOD_COST = 100  # one takes as long as so many points, and each point may have its own


async def newest(points: Points, request: Any) -> list[tuple[int, str, float]]:
    """Instant, metric and value of so many points, the newest first."""
    asked = msgspec.convert(request, Newest)
    found: list[tuple[int, str, float]] = []
    last = await points.newest(asked.metric_ids)
    for name in sorted(last, key=last.__getitem__, reverse=True):
        start_ns = found[-1][0] if len(found) == asked.limit else asked.start_ns
        if last[name] < start_ns:
            break
        one = (await points.read([name], start_ns, asked.stop_ns)).get(name, NOTHING)
        times, values = (column[-asked.limit :].tolist() for column in one)
        own = [(time, name, value) for time, value in zip(times, values, strict=True)]
        found = heapq.nlargest(asked.limit, found + own)
        await asyncio.sleep(0)
    return found


async def statistics(points: Points, request: Any) -> list[tuple[int, int, Figures]]:
    """For each group and period that has points: the group's number, the period's start, and its figures. Raises Refused."""
    asked = msgspec.convert(request, Summed)
    origin_ns = asked.start_ns
    if asked.period_ns and not origin_ns:  # periods begin with the first sample
        firsts = [int(one.timestamps[0]) async for _, one in _each(points, asked)]
        origin_ns = min(firsts, default=0)
    found: dict[tuple[int, int], Figures] = {}
    async for group, one in _each(points, asked):
        periods = _periods(one, origin_ns, asked.period_ns)
        size = len(one.values) * (PERIOD_COST if asked.period_ns else 1)
        for start_ns, figures in await run_in_thread(size, list, periods):
            before = found.get((group, start_ns))
            found[group, start_ns] = figures if before is None else _joined(before, figures)
        _check(len(found))
    return [(*key, found[key]) for key in sorted(found)]


def _check(rows: int) -> None:
    if rows > ROWS_MAX:
        told = f"More than {ROWS_MAX} periods: ask for a shorter time, or for longer ones."
        raise Refused("TooMany", told)


async def _each(points: Points, asked: Summed) -> AsyncIterator[tuple[int, Series]]:
    count = 0
    for name, group in asked.groups.items():
        one = (await points.read([name], asked.start_ns, asked.stop_ns)).get(name, NOTHING)
        count += len(one.values)
        if count > POINTS_MAX:
            raise Refused("TooMany", f"More than {POINTS_MAX} samples: ask for a shorter time.")
        if len(one.values):
            yield group, one
        await asyncio.sleep(0)


def _periods(one: Series, origin_ns: int, period_ns: int) -> Iterator[tuple[int, Figures]]:
    """Figures of one metric by the starts of periods; without periods all are of one."""
    times, values = one
    numbers = (times - origin_ns) // period_ns if period_ns else np.zeros(len(times), np.int64)
    starts = np.flatnonzero(np.diff(numbers, prepend=-1)).tolist()
    _check(len(starts))
    for low, high in zip(starts, [*starts[1:], len(times)], strict=True):
        some, span = values[low:high], (int(times[low]), int(times[high - 1]))
        several = some.sum(), some.min(), some.max(), some.var() * len(some)
        total, least, most, squares = map(float, several)
        figures = Figures(len(some), total, least, most, squares, *span)
        yield origin_ns + int(numbers[low]) * period_ns, figures


def _joined(a: Figures, b: Figures) -> Figures:
    """Of both together; squares as Chan, Golub and LeVeque (1979) add them."""
    count = a.samples + b.samples
    apart = a.total / a.samples - b.total / b.samples
    squares = math.fsum((a.squares, b.squares, apart * apart * a.samples * b.samples / count))
    span = min(a.first_ns, b.first_ns), max(a.last_ns, b.last_ns)
    return Figures(
        count, a.total + b.total, min(a.least, b.least), max(a.most, b.most), squares, *span
    )
