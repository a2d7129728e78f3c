"""Tests of the layout of time-series charts."""

from __future__ import annotations

import gzip
import math
import random
from collections.abc import Callable

import pytest

from ringstack.dashboard.charts import units
from ringstack.dashboard.charts.axes import ValueAxis, time_ticks, value_axis
from ringstack.dashboard.charts.capacity import capacity_chart
from ringstack.dashboard.charts.time_series import Paths, Threshold, chart_of, paths_of
from ringstack.dashboard.pages.telemetry.range_queries import STEPS
from ringstack.dashboard.render import GZIP_LEVEL, TEMPLATES

DAY_S = 86_400


@pytest.mark.parametrize(
    ("lowest", "highest", "format_value", "labels"),
    [
        (0, 100, units.percent, "100 %|80 %|60 %|40 %|20 %|0 %"),
        (5, 1_300_000, units.byte_rate, "1.5 MB/s|1 MB/s|500 KB/s|0 B/s"),
        (0, 0.03, units.seconds, "30 ms|20 ms|10 ms|0 ms"),
        (0, 2, units.count, "2|1|0"),
        (0, 0, units.count, "1|0"),
        (0, 1e-8, units.byte_size, "1 B|0 B"),
        (-3, 4, units.number, "4|2|0|-2|-4"),
        (0, 1.5, "{:.2f}".format, "1.5|1|0.5|0"),
    ],
)
def test_value_axis_has_round_distinct_ticks(
    lowest: float, highest: float, format_value: Callable[[float], str], labels: str
) -> None:
    assert "|".join(value_axis(lowest, highest, format_value).labels) == labels


def test_time_ticks_are_round_and_show_the_date_at_midnight() -> None:
    ticks = time_ticks(DAY_S / 2 + 60, 1.5 * DAY_S + 60)
    assert [tick.label for tick in ticks] == ["18:00", "2 Jan", "06:00", "12:00"]
    assert ticks[0].percent == 24.93


def test_line_has_gap_where_data_is_missing_and_isolated_point_is_a_dot() -> None:
    points = [(0.0, 0.0), (60.0, 5.0), (600.0, 10.0)]
    assert paths_of(points, 0, 60, ValueAxis(0, 10, ())) == Paths(
        "M0 500L1 250M10 0", "M0 500L1 250V500H0ZM10 0V500H10Z", "M10 0h0"
    )


def test_chart_without_drawable_data_is_omitted() -> None:
    points = [(0, math.nan), (30, math.inf), (61, 1)]
    assert chart_of("Disk I/O", [("Read", []), ("Write", points)], (0, 60, 60), str) is None


def test_axis_includes_the_threshold_and_colours_do_not_shift() -> None:
    lines = [("Read", []), ("Write", [(0.0, 3.0), (60.0, 1.0)])]
    chart = chart_of("Disk I/O", lines, (0, 60, 60), units.number, threshold=80)
    assert chart is not None
    assert chart.threshold == Threshold("Threshold", "80", 0)
    [curve] = chart.curves
    assert (curve.css_class, curve.statistics) == ("series-2", ("1", "2", "3"))


def test_capacity_chart_extends_to_the_projected_usage() -> None:
    history = [(index * DAY_S * 10**6, 20 + index * 10, 80 - index * 10) for index in range(5)]
    chart = capacity_chart(history, 4 * DAY_S)
    assert chart is not None
    used, forecast = chart.curves
    assert used.paths.line.startswith("M0 400L")
    assert (forecast.values[0], forecast.values[-1], chart.width) == ("60 B", "84 B", 6.4)
    assert chart.threshold == Threshold("Total", "100 B", 0)
    assert capacity_chart(history[:2], None) is None


def test_four_charts_of_noise_leave_room_in_the_page_budget() -> None:
    noise = random.Random(1)
    template = TEMPLATES.from_string('{% import "charts.html" as c %}{{ c.time_chart(chart) }}')
    text = ""
    for _ in range(4):
        lines = [(name, [(at, 1e6 * noise.random()) for at in range(STEPS)]) for name in "ab"]
        text += template.render(chart=chart_of("Noise", lines, (0, STEPS, 1), units.byte_rate))
    assert len(gzip.compress(text.encode(), GZIP_LEVEL)) <= 20_000
