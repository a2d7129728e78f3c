"""Time ranges, Prometheus range queries and the charts of their results."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import urlencode

from ringstack.dashboard.charts.time_series import Chart, Point, chart_of
from ringstack.dashboard.request_context import PageRequest, raise_for_status

SERVICE = "The telemetry service"
STEPS = 240  # Maximum number of steps per chart.
STEPS_MIN = 10  # Minimum number of steps on the time axis.
SAMPLE_INTERVAL_S = 60  # Interval between measurements.
QUERY_TIMEOUT_S = 20


class Span(NamedTuple):
    """Selectable time range, with its label and its length in seconds."""

    name: str
    seconds: int


SPANS: Mapping[str, Span] = {
    "hour": Span("Hour", 3600),
    "day": Span("Day", 86_400),
    "week": Span("Week", 7 * 86_400),
    "month": Span("Month", 30 * 86_400),
}


class TimeRange(NamedTuple):
    """Time range and step of a page's charts."""

    span: Span
    start_s: int
    end_s: int
    step_s: int


class Series(NamedTuple):
    """Labels and finite points of one result of a range query."""

    labels: Mapping[str, str]
    points: list[Point]


class ChartSpec(NamedTuple):
    """Definition of a chart.

    `lines` maps labels to meters. Each value is multiplied by `factor`, and then formatted with
    `format_value`. The value axis reaches at least `top`.
    """

    title: str
    lines: Mapping[str, str]
    format_value: Callable[[float], str]
    top: float = 0
    factor: float = 1


def selected_range(context: PageRequest, spans: Mapping[str, Span] = SPANS) -> TimeRange:
    """Return the range that the query parameter `span` selects, or else the last hour."""
    span = spans.get(context.query.get("span", "hour"), spans["hour"])
    end_s = math.ceil(context.console.env.wall_us() / 1e6)  # Includes the current second.
    step_s = max(SAMPLE_INTERVAL_S, span.seconds // STEPS)
    return TimeRange(span, end_s - span.seconds, end_s, step_s)


async def query_range(context: PageRequest, query: str, time_range: TimeRange) -> list[Series]:
    """Run a PromQL range query. Raises the errors of `raise_for_status`."""
    params = {
        "query": query,
        "start": time_range.start_s,
        "end": time_range.end_s,
        "step": time_range.step_s,
        "timeout": QUERY_TIMEOUT_S,
    }
    reply = await context.call_api("GET", f"/prometheus/api/v1/query_range?{urlencode(params)}")
    return [
        Series(
            result["metric"],
            [(at, value) for at, text in result["values"] if math.isfinite(value := float(text))],
        )
        for result in raise_for_status(SERVICE, reply).body["data"]["result"]
    ]


async def query_meters(
    context: PageRequest, query: str, time_range: TimeRange
) -> dict[str, list[Point]]:
    """Run a range query and return the points by meter, which is the label `counter`."""
    results = await query_range(context, query, time_range)
    return {labels.get("counter", ""): points for labels, points in results}


def charts_of(
    specs: Sequence[ChartSpec], points_by_meter: Mapping[str, list[Point]], time_range: TimeRange
) -> list[Chart | None]:
    """Return the chart for each definition, or None if it has no data.

    The shared time axis starts with the oldest point, so that a new resource fills its charts.
    """
    _, _, end_s, step_s = time_range
    oldest_s = min((points[0][0] for points in points_by_meter.values() if points), default=end_s)
    span = min(oldest_s, end_s - STEPS_MIN * step_s), end_s, step_s
    charts = []
    for spec in specs:
        lines = [
            (name, [(at, spec.factor * value) for at, value in points_by_meter.get(meter, ())])
            for name, meter in spec.lines.items()
        ]
        charts.append(chart_of(spec.title, lines, span, spec.format_value, top=spec.top))
    return charts
