"""Request rate, error, latency and capacity charts of the cloud or the project.

The overview loads this page in the background, so that slow telemetry cannot delay the overview.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

from core.errors import RingstackError
from core.http.message import Response
from ringstack.dashboard.charts import units
from ringstack.dashboard.charts.time_series import Chart, Point
from ringstack.dashboard.pages.telemetry import request_series
from ringstack.dashboard.pages.telemetry.range_queries import (
    SPANS,
    ChartSpec,
    TimeRange,
    charts_of,
    query_meters,
    query_range,
    selected_range,
)
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest, page_message

# A week of the latency histogram is millions of samples, which is too slow for a page.
CLOUD_SPANS = {name: SPANS[name] for name in ("hour", "day")}
USED_BYTES_QUERY = "sum(ringstack_device_used_bytes)"
REQUESTS, ERRORS, DURATION = "api.request", "api.request.errors", "api.request.duration"
OBJECT_REQUESTS = "storage.api.request"

Lines = dict[str, list[Point]]
Source = Callable[[PageRequest, TimeRange], Awaitable[Lines]]


class Panel(NamedTuple):
    """Chart definition, with a note beside its title and the function that queries its lines."""

    spec: ChartSpec
    note: str
    source: Source


class PanelResult(NamedTuple):
    """Panel with its chart, or with the error that prevented the chart."""

    title: str
    note: str
    chart: Chart | None
    error: str


async def _cloud_requests(context: PageRequest, time_range: TimeRange) -> Lines:
    query = request_series.count_query(time_range.step_s)
    return request_series.request_lines(await query_range(context, query, time_range))


async def _cloud_latency(context: PageRequest, time_range: TimeRange) -> Lines:
    query = request_series.latency_query(time_range.step_s)
    return request_series.latency_lines(await query_range(context, query, time_range))


async def _cloud_capacity(context: PageRequest, time_range: TimeRange) -> Lines:
    results = await query_range(context, USED_BYTES_QUERY, time_range)
    return {"used": results[0].points if results else []}


def _project_selector(context: PageRequest, meter: str) -> str:
    project = json.dumps(context.session.project_id)
    return f"ceilometer_{meter.replace('.', '_')}{{project={project}}}"


async def _project_requests(context: PageRequest, time_range: TimeRange) -> Lines:
    """Return the amounts per minute and the mean latency. An idle minute has no sample."""
    _, _, end_s, step_s = time_range
    meters = (OBJECT_REQUESTS, REQUESTS, ERRORS, DURATION)
    # A range includes both ends. Shorten it by 1 ms so that each sample counts in only one step.
    sums = (
        f"sum_over_time({_project_selector(context, m)}[{1000 * step_s - 1}ms])" for m in meters
    )
    query = f"sum by (counter) ({' or '.join(sums)}) / {step_s / 60:g}"
    lines = await query_meters(context, query, time_range)
    oldest_s = min((int(points[0][0]) for points in lines.values() if points), default=end_s + 1)
    idle: dict[float, float] = dict.fromkeys(range(oldest_s, end_s + 1, step_s), 0.0)
    counts = dict(lines.get(REQUESTS, ()))
    latency = [
        (at, total_s / counts[at]) for at, total_s in lines.get(DURATION, ()) if counts.get(at)
    ]
    return {
        "latency": latency,
        **{
            meter: sorted((idle | dict(lines.get(meter, ()))).items())
            for meter in (OBJECT_REQUESTS, REQUESTS, ERRORS)
        },
    }


async def _project_storage(context: PageRequest, time_range: TimeRange) -> Lines:
    objects, volumes = (
        f"sum by (counter) ({_project_selector(context, meter)})"
        for meter in ("storage.objects.size", "volume.size")
    )
    # The console labels a volume's GiB as GB, so a volume of size 2 must appear as 2 GB.
    return await query_meters(context, f"{objects} or 1e9 * {volumes}", time_range)


def _rate_spec(title: str, lines: Mapping[str, str]) -> ChartSpec:
    return ChartSpec(title, lines, units.per_minute, top=1)


PERCENTILE_LINES = {"Median": "p50", "95th percentile": "p95", "99th percentile": "p99"}
STORAGE_LINES = {"Buckets": "storage.objects.size", "Volumes": "volume.size"}
CLOUD_PANELS = (
    Panel(
        _rate_spec("Request rate", {"S3 and Swift": "objects", "Other APIs": "other"}),
        "includes internal calls",
        _cloud_requests,
    ),
    Panel(
        _rate_spec("Errors", {"Client (4xx)": "4xx", "Server (5xx)": "5xx"}),
        "all APIs",
        _cloud_requests,
    ),
    Panel(ChartSpec("Latency", PERCENTILE_LINES, units.seconds), "all APIs", _cloud_latency),
    Panel(
        ChartSpec("Used capacity", {"All disks": "used"}, units.byte_size),
        "includes replicas",
        _cloud_capacity,
    ),
)
PROJECT_PANELS = (
    Panel(
        _rate_spec("Request rate", {"S3 and Swift": OBJECT_REQUESTS, "Other APIs": REQUESTS}),
        "includes the console",
        _project_requests,
    ),
    Panel(
        _rate_spec("Errors", {"4xx and 5xx": ERRORS}), "excludes S3 and Swift", _project_requests
    ),
    Panel(
        ChartSpec("Latency", {"Mean": "latency"}, units.seconds),
        "excludes S3 and Swift",
        _project_requests,
    ),
    Panel(ChartSpec("Used capacity", STORAGE_LINES, units.byte_size), "", _project_storage),
)


async def overview_charts(context: PageRequest) -> Response:
    """Render the charts of the cloud for an administrator, and otherwise those of the project.

    A failed query affects only its own charts.
    """
    is_admin = context.session.is_admin
    panels, spans = (CLOUD_PANELS, CLOUD_SPANS) if is_admin else (PROJECT_PANELS, SPANS)
    time_range = selected_range(context, spans)
    lines: Lines = {}
    errors: dict[Source, str] = {}

    async def load(source: Source) -> None:
        try:
            lines.update(await source(context, time_range))
        except RingstackError as error:
            errors[source] = page_message(error)

    await asyncio.gather(*map(load, dict.fromkeys(panel.source for panel in panels)))
    charts = charts_of([panel.spec for panel in panels], lines, time_range)
    results = [
        PanelResult(panel.spec.title, panel.note, chart, errors.get(panel.source, ""))
        for panel, chart in zip(panels, charts, strict=True)
    ]
    return await show(
        context, "overview-charts.html", panels=results, spans=spans, chosen=time_range.span
    )
