"""Layout of line charts of measurements over time. Pure.

The macro `time_chart` in `templates/charts.html` draws a chart. In a path, x counts steps since the
start, and y runs from 0 at the top to `HEIGHT`. The browser stretches the paths to any size.
`assets/chart.js` reads the points back from the paths to show the values under the pointer.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

from ringstack.dashboard.charts.axes import TimeTick, ValueAxis, time_ticks, value_axis

HEIGHT = 500
GAP_STEPS = 3  # A gap longer than this many steps breaks the line.
VALUE_MAX = 1e30  # Larger magnitudes are not drawn, so that the axis cannot overflow.
COLOURS = 4  # Number of `series-N` classes in the style sheet.

Point = tuple[float, float]  # Seconds since 1970 UTC, and a value.


class Paths(NamedTuple):
    """SVG paths of a series: its line, the area below it, and dots for isolated points."""

    line: str
    area: str
    dots: str


class Curve(NamedTuple):
    """Drawn series.

    Attributes:
        values: The formatted value of each point of the line.
        statistics: The formatted latest, average and maximum value. Empty for a forecast.
    """

    name: str
    css_class: str
    paths: Paths
    values: tuple[str, ...]
    statistics: tuple[str, ...]


class Threshold(NamedTuple):
    """Horizontal line at `y`, with its name and formatted value."""

    name: str
    value: str
    y: int


class Chart(NamedTuple):
    """Curves that share both axes. `width` is the length of the time axis in steps."""

    title: str
    start_s: float
    step_s: float
    width: float
    axis: ValueAxis
    ticks: list[TimeTick]
    curves: tuple[Curve, ...]
    threshold: Threshold | None
    height: int = HEIGHT


def _y_of(value: float, axis: ValueAxis) -> int:
    return round(HEIGHT * (axis.top - value) / (axis.top - axis.bottom))


def paths_of(points: Sequence[Point], start_s: float, step_s: float, axis: ValueAxis) -> Paths:
    """Return the SVG paths of a series, broken where measurements are missing."""
    runs, previous_s = list[list[tuple[str, int]]](), -math.inf
    for time_s, value in points:
        if time_s - previous_s > GAP_STEPS * step_s:
            runs.append([])
        runs[-1].append((f"{round((time_s - start_s) / step_s, 3):g}", _y_of(value, axis)))
        previous_s = time_s
    lines = ["M" + "L".join(f"{x} {y}" for x, y in run) for run in runs]
    zero = _y_of(0, axis)
    return Paths(
        "".join(lines),
        "".join(f"{line}V{zero}H{run[0][0]}Z" for line, run in zip(lines, runs, strict=True)),
        "".join(f"{line}h0" for line, run in zip(lines, runs, strict=True) if len(run) == 1),
    )


def chart_of(
    title: str,
    lines: Sequence[tuple[str, Sequence[Point]]],
    span: tuple[float, float, float],
    format_value: Callable[[float], str],
    *,
    top: float = 0,
    threshold: float | None = None,
    forecast: Sequence[Point] = (),
) -> Chart | None:
    """Return a chart of named series, or None if they have no finite points within `span`.

    Args:
        title: The chart's heading.
        lines: The name and the points of each series, oldest first. The position of a series
            determines its colour.
        span: The start, the end and the interval between points, in seconds.
        format_value: Converts a value to a label with its unit. See
            `ringstack.dashboard.charts.units`.
        top: The value axis reaches at least this value.
        threshold: The value at which to draw a horizontal line.
        forecast: Future points, which are drawn as a dashed line.
    """
    start_s, end_s, step_s = span
    series = [
        (name, f"series-{index % COLOURS + 1}", visible)
        for index, (name, points) in enumerate(lines)
        if (visible := [p for p in points if start_s <= p[0] <= end_s and abs(p[1]) <= VALUE_MAX])
    ]
    if not series:
        return None
    if forecast:
        series.append(("Forecast", "forecast", list(forecast)))
    if threshold is not None and not abs(threshold) <= VALUE_MAX:
        threshold = None
    extremes = [top, threshold or 0, *(value for _, _, points in series for _, value in points)]
    axis = value_axis(min(extremes), max(extremes), format_value)
    curves = []
    for name, css_class, points in series:
        values = [value for _, value in points]
        mean = sum(values) / len(values)
        statistics = () if css_class == "forecast" else (values[-1], mean, max(values))
        paths = paths_of(points, start_s, step_s, axis)
        labels = tuple(map(format_value, values)), tuple(map(format_value, statistics))
        curves.append(Curve(name, css_class, paths, *labels))
    rule = None
    if threshold is not None:
        rule = Threshold("Threshold", format_value(threshold), _y_of(threshold, axis))
    width = round(max(end_s - start_s, 1) / step_s, 3)
    ticks = time_ticks(start_s, end_s)
    return Chart(title, start_s, step_s, width, axis, ticks, tuple(curves), rule)
