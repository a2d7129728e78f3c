"""Disk usage growth rate and the estimated time until the disks are full. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

GROWTH_WINDOW_S = 30 * 86_400.0  # The window over which the growth rate is computed.
HISTORY_MIN_S = 86_400.0  # The minimum history needed to compute a rate.


class Point(NamedTuple):
    """A sample of used and free space."""

    wall_us: int
    used_bytes: int
    free_bytes: int


def growth_rate(points: Sequence[Point]) -> float | None:
    """Return the recent growth in bytes per second, by least squares.

    Return None if the history is too short. Pure.
    """
    if not points:
        return None
    last_us = points[-1].wall_us
    recent = [point for point in points if last_us - point.wall_us <= GROWTH_WINDOW_S * 1e6]
    if last_us - recent[0].wall_us < HISTORY_MIN_S * 1e6:
        return None
    times = [(point.wall_us - last_us) / 1e6 for point in recent]
    mean_s, mean = sum(times) / len(recent), sum(point.used_bytes for point in recent) / len(recent)
    variance_sum = sum((time_s - mean_s) ** 2 for time_s in times)
    pairs = zip(times, recent, strict=True)
    return (
        sum((time_s - mean_s) * (point.used_bytes - mean) for time_s, point in pairs) / variance_sum
    )


def full_in_s(points: Sequence[Point]) -> float | None:
    """Return the seconds until the disks are full at last month's growth rate.

    Return None if usage is not growing or the rate is unknown. Pure.
    """
    rate = growth_rate(points)
    return points[-1].free_bytes / rate if rate is not None and rate > 0 else None


def render_usage(points: Sequence[Point], points_max: int = 60) -> dict[str, Any]:
    """Render the usage history and forecast for the API.

    The history has at most `points_max` evenly spaced points, including the newest. Pure.
    """
    step = max(1, -(-len(points) // points_max))
    left = full_in_s(points)
    return {
        "history": [list(point) for point in points[::-1][::step][::-1]],
        "full_in_s": None if left is None else round(left),
    }
