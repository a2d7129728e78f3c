"""Round tick marks for the value axis and the time axis of a chart. Pure."""

from __future__ import annotations

import datetime as dt
import math
import re
from collections.abc import Callable
from typing import NamedTuple

INTERVALS_MAX = 5  # Intended number of intervals on the value axis.
TIME_TICKS_MAX = 6
RANGE_MIN = 1e-9  # A smaller range of values is drawn like a range of 0.
DAY_S = 86_400
TIME_STEPS_S = (
    *(60 * minutes for minutes in (1, 2, 5, 10, 15, 30)),
    *(3600 * hours for hours in (1, 2, 3, 6, 12)),
    *(DAY_S * days for days in (1, 2, 7, 14, 28, 91, 364)),
)
TRAILING_ZEROS = re.compile(r"\.0+(?!\d)|(\.\d*[1-9])0+(?!\d)")


class ValueAxis(NamedTuple):
    """Range of the value axis, and its evenly spaced labels from the top down."""

    bottom: float
    top: float
    labels: tuple[str, ...]


class TimeTick(NamedTuple):
    """Label of the time axis in UTC, at `percent` of the axis length."""

    percent: float
    label: str


def rounded_up(value: float) -> float:
    """Round up to 1, 2 or 5 times a power of ten."""
    if value <= 0:
        return 1.0
    power: float = 10.0 ** math.floor(math.log10(value))
    return next(step * power for step in (1, 2, 5, 10) if step * power >= value * 0.999999)


def value_axis(lowest: float, highest: float, format_value: Callable[[float], str]) -> ValueAxis:
    """Return an axis with round ticks that includes zero, `lowest` and `highest`.

    Ticks are never closer than `format_value` can express, so a count has no fractional ticks.
    """
    lowest, highest = min(lowest, 0), max(highest, 0)
    if highest - lowest < RANGE_MIN:
        lowest, highest = 0, 1
    step = rounded_up((highest - lowest) / INTERVALS_MAX)
    while step < 1 and format_value(step) in {format_value(0), format_value(2 * step)}:
        step = rounded_up(1.5 * step)
    first, last = math.floor(round(lowest / step, 6)), math.ceil(round(highest / step, 6))
    last = max(last, first + 1)
    labels = (
        TRAILING_ZEROS.sub(r"\1", format_value(index * step))
        for index in range(last, first - 1, -1)
    )
    return ValueAxis(first * step, last * step, tuple(labels))


def time_ticks(start_s: float, end_s: float) -> list[TimeTick]:
    """Return ticks at round UTC times. `chart.js` replaces them with ticks in local time."""
    length_s = max(end_s - start_s, 1)
    step_s = next(
        (step for step in TIME_STEPS_S if length_s / step <= TIME_TICKS_MAX), TIME_STEPS_S[-1]
    )
    ticks = []
    for time_s in range(math.ceil(start_s / step_s) * step_s, math.ceil(end_s), step_s):
        moment = dt.datetime.fromtimestamp(time_s, dt.UTC)
        label = f"{moment:%H:%M}" if time_s % DAY_S else f"{moment.day} {moment:%b}"
        ticks.append(TimeTick(round(100 * (time_s - start_s) / length_s, 2), label))
    return ticks
