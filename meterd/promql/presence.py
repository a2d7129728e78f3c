"""Which series have a sample within some time, found by reading as little as can be."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from meterd.points import END_NS, Points

MS_NS = 1_000_000
HOUR_NS = 3_600_000 * MS_NS
SERIES_AT_ONCE = 200


class PresenceQuery(msgspec.Struct, frozen=True):
    """Metrics, and two instants that both belong to the time."""

    metric_ids: list[str]
    start_ms: int = 0
    end_ms: int = END_NS // MS_NS


async def present(points: Points, request: Any) -> list[str]:
    """Those that have a point then, in the same order."""
    asked = msgspec.convert(request, PresenceQuery)
    start_ns, stop_ns = max(asked.start_ms * MS_NS, 0), min((asked.end_ms + 1) * MS_NS, END_NS)
    found: set[str] = set()
    for at in range(0, len(asked.metric_ids), SERIES_AT_ONCE):
        newest = await points.newest(asked.metric_ids[at : at + SERIES_AT_ONCE])
        found |= {name for name, last in newest.items() if start_ns <= last < stop_ns}
        later = {name for name, last in newest.items() if last >= stop_ns}
        found |= await _with_points(points, later, start_ns, stop_ns)
        await asyncio.sleep(0)
    return [name for name in asked.metric_ids if name in found]


async def _with_points(points: Points, names: set[str], start_ns: int, stop_ns: int) -> set[str]:
    """From the end back, in ever longer pieces: most have one in the first."""
    left, width_ns = set(names), HOUR_NS
    while left and stop_ns > start_ns:
        low_ns = max(start_ns, stop_ns - width_ns)
        left -= (await points.read(left, low_ns, stop_ns)).keys()
        stop_ns, width_ns = low_ns, 2 * width_ns
    return names - left
