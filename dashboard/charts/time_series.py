"""Line charts of measurements over time. Pure.

Every chart is 600 wide and 100 high regardless of its scale. Time runs to the right.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

WIDTH, HEIGHT = 600.0, 100.0
GAP_STEPS = 3  # A gap longer than this many steps breaks the line.

Point = tuple[float, float]  # Seconds since 1970 UTC, and a value.


class Curve(NamedTuple):
    """SVG path of a series, with its formatted latest and maximum values."""

    name: str
    path: str
    now: str
    maximum: str


class Chart(NamedTuple):
    """Curves that share one scale from zero to `top`."""

    title: str
    top: str
    curves: tuple[Curve, ...]


def rounded_up(value: float) -> float:
    """Round up to 1, 2 or 5 times a power of ten, for the top of a scale."""
    if value <= 0:
        return 1.0
    power: float = 10.0 ** math.floor(math.log10(value))
    return next(step * power for step in (1, 2, 5, 10) if step * power >= value * 0.999999)


def path_of(
    points: Sequence[Point], start_s: float, end_s: float, step_s: float, top: float
) -> str:
    """Return an SVG path through the points, broken where measurements are missing.

    An isolated point becomes a short line so that it is visible.
    """
    runs, previous_s = list[list[str]](), -math.inf
    for time_s, value in points:
        x = WIDTH * (time_s - start_s) / max(end_s - start_s, 1)
        y = HEIGHT - HEIGHT * min(max(value / top, 0), 1)
        if time_s - previous_s > GAP_STEPS * step_s:
            runs.append([])
        runs[-1].append(f"{x:.1f} {y:.1f}")
        previous_s = time_s
    return "".join(f"M{'L'.join(run)}{'' if len(run) > 1 else 'm-8 0h16'}" for run in runs)


def chart_of(
    title: str,
    lines: Sequence[tuple[str, Sequence[Point]]],
    span: tuple[float, float, float],
    format_value: Callable[[float], str],
    *,
    top: float = 0,
) -> Chart | None:
    """Return a chart of named series, or None if they have no points.

    `span` is (start, end, step) in seconds. `format_value` converts a value to a label. A nonzero
    `top` fixes the top of the scale.
    """
    series = [(name, points) for name, points in lines if points]
    if not series:
        return None
    end = top or rounded_up(max(value for _, points in series for _, value in points))
    curves = (
        Curve(
            name,
            path_of(points, *span, end),
            format_value(points[-1][1]),
            format_value(max(value for _, value in points)),
        )
        for name, points in series
    )
    return Chart(title, format_value(end), tuple(curves))
