"""Reading of aggregated metrics in chunks, so that memory stays bounded."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from core.errors import Refused
from ringstack.services.telemetry.aggregates.buckets import RATE, aggregate_series, start
from ringstack.services.telemetry.aggregates.offload import run_in_thread
from ringstack.services.telemetry.points import EMPTY_SERIES, Points, Series, between, merged

HOUR_NS = 3_600_000_000_000
POINTS_PER_CHUNK = 200_000  # Target number of points per chunk, over all metrics.
METRICS_PER_BATCH = 50
VALUES_MAX = 2_000_000


class ReadRequest(NamedTuple):
    """Metric, aggregation method and timespan to read.

    `timespan` limits the result to that many nanoseconds before the newest point.
    """

    metric_id: str
    method: str
    timespan: int | None


class Window(NamedTuple):
    """Half-open time range in nanoseconds since 1970 UTC. None means unbounded."""

    start: int | None = None
    stop: int | None = None


def bounds(request: ReadRequest, newest: int, step: int, window: Window) -> tuple[int, int]:
    """Return the start of the first step and the end of the last step to report."""
    last = start(newest, step)
    low = 0 if request.timespan is None else max(0, last - request.timespan + step)
    if window.start is not None:
        low = max(low, start(window.start, step))
    high = last + step
    if window.stop is not None:
        high = min(high, start(window.stop - 1, step) + step)
    return start(low + step - 1, step), high


async def aggregate_metrics(
    points: Points, requests: Sequence[ReadRequest], step: int, window: Window
) -> list[Series]:
    """Aggregate each metric to `step` nanoseconds, or raise Refused if too large."""
    results: list[Series] = []
    count = 0
    for at in range(0, len(requests), METRICS_PER_BATCH):
        batch = await _aggregate_batch(points, requests[at : at + METRICS_PER_BATCH], step, window)
        count += sum(len(series.timestamps) for series in batch)
        _check_value_count(count)
        results += batch
    return results


def _check_value_count(count: int) -> None:
    if count > VALUES_MAX:
        message = (
            f"More than {VALUES_MAX} measures: request a shorter time range or a coarser "
            "granularity"
        )
        raise Refused("TooMany", message)


async def _aggregate_batch(
    points: Points, requests: Sequence[ReadRequest], step: int, window: Window
) -> list[Series]:
    """Aggregate a batch of metrics, reading their points in chunks from newest to oldest.

    The number of points in one chunk determines the time range of the next, so that chunks have a
    similar size. A chunk is aggregated only after the next older chunk has been read, because a
    rate needs the point just before the chunk.
    """
    metric_ids = sorted({request.metric_id for request in requests})
    newest = await points.newest(metric_ids)
    ranges = [
        bounds(request, newest[request.metric_id], step, window)
        if request.metric_id in newest
        else (0, 0)
        for request in requests
    ]
    nonempty_ranges = [(low, high) for low, high in ranges if low < high]
    if not nonempty_ranges:
        return [EMPTY_SERIES] * len(requests)
    begin, at = min(low for low, _ in nonempty_ranges), max(high for _, high in nonempty_ranges)
    parts: list[list[Series]] = [[] for _ in requests]
    pending: dict[str, Series] = {}

    async def flush_pending(before: Mapping[str, Series], metric_ids: Iterable[str]) -> None:
        """Aggregate the pending chunks of the named metrics."""
        series = {name: pending.pop(name) for name in metric_ids if name in pending}
        for number, request in enumerate(requests):
            if request.metric_id in series:
                steps = await _aggregate_chunk(
                    series[request.metric_id], before.get(request.metric_id), request, step
                )
                parts[number].append(between(steps, *ranges[number]))
        _check_value_count(
            sum(len(part.timestamps) for metric_parts in parts for part in metric_parts)
        )

    width = HOUR_NS
    while at > begin:
        low = max(begin, start(at - width, step))
        chunks = await points.read(metric_ids, low, at)
        await flush_pending(chunks, chunks)
        pending |= chunks
        point_count = sum(len(chunk.timestamps) for chunk in chunks.values())
        width = max(
            HOUR_NS, (at - low) * POINTS_PER_CHUNK // max(point_count, POINTS_PER_CHUNK // 4)
        )
        at = low
    has_rate = any(request.method.startswith(RATE) for request in requests)
    lookback_start = max(0, begin - max(HOUR_NS, 2 * step))
    await flush_pending(
        await points.read(metric_ids, lookback_start, begin) if has_rate else {}, metric_ids
    )
    return [_concatenate(metric_parts[::-1]) for metric_parts in parts]


def _last(series: Series) -> Series:
    return Series(series.timestamps[-1:], series.values[-1:])


async def _aggregate_chunk(
    series: Series, before: Series | None, request: ReadRequest, step: int
) -> Series:
    if before is not None and request.method.startswith(RATE):
        series = merged(_last(before), series.timestamps, series.values)
    return await run_in_thread(
        len(series.timestamps), aggregate_series, series, step, request.method
    )


def _concatenate(parts: Sequence[Series]) -> Series:
    if not parts:
        return EMPTY_SERIES
    return Series(
        np.concatenate([part.timestamps for part in parts]),
        np.concatenate([part.values for part in parts]),
    )
