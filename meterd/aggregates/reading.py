"""Metrics in steps of time, from their points: read in pieces, so that memory is bounded however long the time is."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from core.errors import Refused
from meterd.aggregates.buckets import RATE, aggregated, start
from meterd.aggregates.offload import run_in_thread
from meterd.points import NOTHING, Points, Series, merged

HOUR_NS = 3_600_000_000_000
POINTS_AIM = 200_000  # in one piece, of all metrics together
METRICS_AT_ONCE = 50
VALUES_MAX = 2_000_000


class ReadRequest(NamedTuple):
    """A metric and how it is asked for; `timespan` back from its newest point, ns, is all that is shown."""

    metric_id: str
    method: str
    timespan: int | None


class Window(NamedTuple):
    """Between two instants, ns since 1970 UTC, the second not included; without one, as far as there are points."""

    start: int | None = None
    stop: int | None = None


def bounds(one: ReadRequest, newest: int, step: int, window: Window) -> tuple[int, int]:
    """From which step on, and to the end of which, a metric is shown."""
    last = start(newest, step)
    low = 0 if one.timespan is None else max(0, last - one.timespan + step)
    if window.start is not None:
        low = max(low, start(window.start, step))
    high = last + step
    if window.stop is not None:
        high = min(high, start(window.stop - 1, step) + step)
    return start(low + step - 1, step), high


async def in_steps(
    points: Points, wanted: Sequence[ReadRequest], step: int, window: Window
) -> list[Series]:
    """Each metric in steps of so many ns. Raises Refused when that is too much for one answer."""
    found: list[Series] = []
    count = 0
    for at in range(0, len(wanted), METRICS_AT_ONCE):
        some = await _some(points, wanted[at : at + METRICS_AT_ONCE], step, window)
        count += sum(len(one.timestamps) for one in some)
        _check(count)
        found += some
    return found


def _check(count: int) -> None:
    if count > VALUES_MAX:
        told = f"More than {VALUES_MAX} measures: ask for a shorter time or a coarser granularity"
        raise Refused("TooMany", told)


async def _some(
    points: Points, wanted: Sequence[ReadRequest], step: int, window: Window
) -> list[Series]:
    """A few metrics, from their newest points back: how dense they are tells how much to read next.

    What has been read of a metric waits until the point before it is known, because the first step's rate needs it.
    """
    names = sorted({one.metric_id for one in wanted})
    newest = await points.newest(names)
    shown = [
        bounds(one, newest[one.metric_id], step, window) if one.metric_id in newest else (0, 0)
        for one in wanted
    ]
    there = [(low, high) for low, high in shown if low < high]
    if not there:
        return [NOTHING] * len(wanted)
    begin, at = min(low for low, _ in there), max(high for _, high in there)
    parts: list[list[Series]] = [[] for _ in wanted]
    waiting: dict[str, Series] = {}

    async def settle(before: Mapping[str, Series], names: Iterable[str]) -> None:
        """Make steps of what waits."""
        series = {name: waiting.pop(name) for name in names if name in waiting}
        for number, one in enumerate(wanted):
            if one.metric_id in series:
                some = await _aggregated(
                    series[one.metric_id], before.get(one.metric_id), one, step
                )
                parts[number].append(_cut(some, *shown[number]))
        _check(sum(len(one.timestamps) for several in parts for one in several))

    width = HOUR_NS
    while at > begin:
        low = max(begin, start(at - width, step))
        piece = await points.read(names, low, at)
        await settle(piece, piece)
        waiting |= piece
        held = sum(len(one.timestamps) for one in piece.values())
        width = max(HOUR_NS, (at - low) * POINTS_AIM // max(held, POINTS_AIM // 4))
        at = low
    is_rated = any(one.method.startswith(RATE) for one in wanted)
    near = max(0, begin - max(HOUR_NS, 2 * step))
    await settle(await points.read(names, near, begin) if is_rated else {}, names)
    return [_joined(several[::-1]) for several in parts]


def _last(series: Series) -> Series:
    return Series(series.timestamps[-1:], series.values[-1:])


async def _aggregated(series: Series, before: Series | None, one: ReadRequest, step: int) -> Series:
    if before is not None and one.method.startswith(RATE):
        series = merged(_last(before), series.timestamps, series.values)
    return await run_in_thread(len(series.timestamps), aggregated, series, step, one.method)


def _cut(series: Series, low: int, high: int) -> Series:
    first, end = np.searchsorted(series.timestamps, (low, high))
    return Series(series.timestamps[first:end], series.values[first:end])


def _joined(parts: Sequence[Series]) -> Series:
    if not parts:
        return NOTHING
    return Series(
        np.concatenate([one.timestamps for one in parts]),
        np.concatenate([one.values for one in parts]),
    )
