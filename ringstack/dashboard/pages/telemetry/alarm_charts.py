"""Charts of the values that an alarm compares with its threshold."""

from __future__ import annotations

import asyncio
import datetime as dt
from collections.abc import Iterator
from functools import partial
from urllib.parse import urlencode

from core.telemetry import alarm_text
from core.telemetry.alarm_query import Rule, measures_request
from core.timestamps import SECOND_US
from ringstack.dashboard.charts.time_series import Chart, Point, chart_of
from ringstack.dashboard.request_context import PageRequest

PERIODS = 120  # The length of a chart, in periods of the rule.
CHARTS_MAX = 4  # Each part of a composite rule costs one API call.
SERIES_MAX = 4
PROMQL_STEP_S = 60
Lines = list[tuple[str, list[Point]]]


def threshold_rules(rule: Rule) -> Iterator[Rule]:
    """Yield the rule itself or the parts of a composite rule, as far as they have a threshold."""
    if "threshold" in rule:
        yield rule
    for part in rule.get("and") or rule.get("or") or ():
        yield from threshold_rules(part)


async def charts_of(context: PageRequest, rule: Rule, names: alarm_text.Names) -> list[Chart]:
    """Return a chart for each threshold rule that has recent, readable values."""
    parts = list(threshold_rules(rule))[:CHARTS_MAX]
    charts = await asyncio.gather(*(_chart(context, part, names) for part in parts))
    return [chart for chart in charts if chart is not None]


async def _chart(context: PageRequest, rule: Rule, names: alarm_text.Names) -> Chart | None:
    step_s, end_s = (
        rule.get("granularity", PROMQL_STEP_S),
        context.console.env.wall_us() // SECOND_US,
    )
    start_s = max(0, end_s // step_s - PERIODS) * step_s
    if "granularity" in rule:
        points = await _measures(context, rule, start_s, end_s)
        lines = [(alarm_text.subject(rule, names), points)]
    else:
        lines = await _promql_series(context, rule["query"], start_s, end_s)
    title, format_value = alarm_text.quantity(rule), partial(alarm_text.format_value, rule)
    span = start_s, end_s, step_s
    return chart_of(
        title[0].upper() + title[1:], lines, span, format_value, threshold=rule["threshold"]
    )


async def _measures(context: PageRequest, rule: Rule, start_s: int, end_s: int) -> list[Point]:
    method, target, body = measures_request(rule, start_s * SECOND_US, end_s * SECOND_US)
    if "query" in rule and context.session.is_admin:  # The alarm reads only its own project.
        in_project = {"=": {"project_id": context.session.project_id}}
        body["search"] = {"and": [body["search"], in_project]} if body["search"] else in_project
    reply = await context.call_api(method, target, body)
    if reply.status != 200:
        return []
    measures = reply.body["measures"]["aggregated"] if body else reply.body
    values = {
        dt.datetime.fromisoformat(time).timestamp(): float(value)
        for time, _, value in measures
        if value is not None
    }
    meter = alarm_text.METERS.get(rule.get("metric", ""))
    if values and meter and (meter.kind, rule["aggregation_method"]) == ("delta", "sum"):
        step_s = rule["granularity"]  # A period without traffic has no measurement.
        for time_s in range(int(min(values)), end_s - step_s, step_s):
            values.setdefault(time_s, 0)
    return sorted(values.items())


async def _promql_series(context: PageRequest, query: str, start_s: int, end_s: int) -> Lines:
    params = urlencode({"query": query, "start": start_s, "end": end_s, "step": PROMQL_STEP_S})
    reply = await context.call_api("GET", f"/prometheus/api/v1/query_range?{params}")
    return [
        (
            series["metric"].get("resource_name") or f"Series {number}",
            [(time_s, float(value)) for time_s, value in series["values"]],
        )
        for number, series in enumerate(
            reply.body["data"]["result"][:SERIES_MAX] if reply.status == 200 else (), 1
        )
    ]
