"""Measurements over time as lines that a page draws. Pure.

A drawing is 600 wide and 100 high, whatever its scale; time goes to the right.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

WIDTH, HEIGHT = 600.0, 100.0
GAP_STEPS = 3  # missing in a row: the line is broken there

Point = tuple[float, float]  # seconds since 1970 UTC, and a value


class Curve(NamedTuple):
    """A line, and what it comes to in words."""

    name: str
    path: str
    now: str
    most: str


class Chart(NamedTuple):
    """Lines on one scale from nothing to `top`."""

    title: str
    top: str
    curves: tuple[Curve, ...]


def rounded_up(value: float) -> float:
    """The next of 1, 2 and 5 with any number of zeros, which scales end in."""
    if value <= 0:
        return 1.0
    power: float = 10.0 ** math.floor(math.log10(value))
    return next(step * power for step in (1, 2, 5, 10) if step * power >= value * 0.999999)


def path_of(
    points: Sequence[Point], start_s: float, end_s: float, step_s: float, top: float
) -> str:
    """A line through points, broken where measurements are missing. A point without neighbours is a short line, or nobody would see it."""
    runs, before = list[list[str]](), -math.inf
    for time_s, value in points:
        x = WIDTH * (time_s - start_s) / max(end_s - start_s, 1)
        y = HEIGHT - HEIGHT * min(max(value / top, 0), 1)
        if time_s - before > GAP_STEPS * step_s:
            runs.append([])
        runs[-1].append(f"{x:.1f} {y:.1f}")
        before = time_s
    return "".join(f"M{'L'.join(run)}{'' if len(run) > 1 else 'm-8 0h16'}" for run in runs)


def chart_of(
    title: str,
    lines: Sequence[tuple[str, Sequence[Point]]],
    span: tuple[float, float, float],
    told: Callable[[float], str],
    *,
    top: float = 0,
) -> Chart | None:
    """A drawing of named lines; None when nothing was measured.

    `span`: its start, end and step in seconds. `told` says a value in words; `top` is the end of the scale where it has one.
    """
    known = [(name, points) for name, points in lines if points]
    if not known:
        return None
    end = top or rounded_up(max(value for _, points in known for _, value in points))
    curves = (
        Curve(
            name,
            path_of(points, *span, end),
            told(points[-1][1]),
            told(max(value for _, value in points)),
        )
        for name, points in known
    )
    return Chart(title, told(end), tuple(curves))
