"""Lookup of the series that have a sample in a time range, with minimal reads."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from ringstack.services.telemetry.points import END_NS, Points

MS_NS = 1_000_000
HOUR_NS = 3_600_000 * MS_NS
SERIES_PER_BATCH = 200


class PresenceQuery(msgspec.Struct, frozen=True):
    """Metric IDs and a time range that includes both ends."""

    metric_ids: list[str]
    start_ms: int = 0
    end_ms: int = END_NS // MS_NS


async def present(points: Points, request: Any) -> list[str]:
    """Return the IDs of the metrics with a point in the range, in request order."""
    query = msgspec.convert(request, PresenceQuery)
    start_ns, stop_ns = max(query.start_ms * MS_NS, 0), min((query.end_ms + 1) * MS_NS, END_NS)
    present_ids: set[str] = set()
    for at in range(0, len(query.metric_ids), SERIES_PER_BATCH):
        newest = await points.newest(query.metric_ids[at : at + SERIES_PER_BATCH])
        present_ids |= {name for name, last in newest.items() if start_ns <= last < stop_ns}
        later = {name for name, last in newest.items() if last >= stop_ns}
        present_ids |= await _with_points(points, later, start_ns, stop_ns)
        await asyncio.sleep(0)
    return [name for name in query.metric_ids if name in present_ids]


async def _with_points(
    points: Points, metric_ids: set[str], start_ns: int, stop_ns: int
) -> set[str]:
    """Return the metrics with a point in the range.

    The search runs backwards in doubling intervals, because most metrics have a point in the first
    interval.
    """
    remaining, width_ns = set(metric_ids), HOUR_NS
    while remaining and stop_ns > start_ns:
        low_ns = max(start_ns, stop_ns - width_ns)
        remaining -= (await points.read(remaining, low_ns, stop_ns)).keys()
        stop_ns, width_ns = low_ns, 2 * width_ns
    return metric_ids - remaining
