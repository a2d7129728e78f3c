"""Metric charts for servers, volumes and buckets, from the Prometheus query API."""

from __future__ import annotations

import asyncio
import datetime as dt
import json
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote

from core.http.message import Response
from ringstack.dashboard.charts import units
from ringstack.dashboard.charts.time_series import Point
from ringstack.dashboard.pages.compute.server_detail import show_tab
from ringstack.dashboard.pages.compute.servers import API_PATH, VERSION
from ringstack.dashboard.pages.compute.servers import SERVICE as COMPUTE
from ringstack.dashboard.pages.storage import volumes
from ringstack.dashboard.pages.storage.s3_client import bucket_of
from ringstack.dashboard.pages.telemetry.range_queries import (
    SAMPLE_INTERVAL_S,
    SPANS,
    ChartSpec,
    TimeRange,
    charts_of,
    query_meters,
    selected_range,
)
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest, raise_for_status

RATE_WINDOW_S = 300  # Averaging window for rates, unless the step is longer.
GAUGE_WINDOW_S = 600  # How long a size sample stays valid: twice its usual interval.


DISKS = ChartSpec(
    "Disk I/O",
    {"Read": "disk.device.read.bytes", "Write": "disk.device.write.bytes"},
    units.byte_rate,
)
SERVER_CHARTS = (
    ChartSpec("CPU", {"Utilization": "cpu_util"}, units.percent, 100),
    ChartSpec("Memory", {"In use": "memory.usage"}, units.byte_size, factor=1 << 20),
    DISKS,
    ChartSpec(
        "Network",
        {"Inbound": "network.incoming.bytes", "Outbound": "network.outgoing.bytes"},
        units.byte_rate,
    ),
)
VOLUME_CHARTS = (
    DISKS,
    ChartSpec("Size", {"Total": "volume.size"}, "{:.0f} GB".format),
)
BUCKET_METER_PREFIX = "storage.containers."
TRAFFIC = ChartSpec(
    "Traffic",
    {
        "Inbound": f"{BUCKET_METER_PREFIX}objects.incoming.bytes",
        "Outbound": f"{BUCKET_METER_PREFIX}objects.outgoing.bytes",
    },
    units.byte_rate,
)
REQUESTS = ChartSpec(
    "Request rate", {"Requests": f"{BUCKET_METER_PREFIX}api.request"}, units.per_minute, factor=60
)
BUCKET_CHARTS = (
    TRAFFIC,
    REQUESTS,
    ChartSpec("Size", {"Total": f"{BUCKET_METER_PREFIX}objects.size"}, units.byte_size),
    ChartSpec("Objects", {"Total": f"{BUCKET_METER_PREFIX}objects"}, units.count),
)


def server_expression(server_id: str, step_s: int) -> str:
    """Return one PromQL query for all of a server's series.

    The label `counter` holds each series' meter.
    """
    gauges = f'{{__name__=~"ceilometer_(cpu_util|memory_usage)",instance="{server_id}"}}'
    counters = f'{{__name__=~"ceilometer_(disk_device|network)_.*_bytes",instance="{server_id}"}}'
    window = f"[{max(step_s, RATE_WINDOW_S)}s]"
    # A range includes both ends. Shorten it by 1 ms so that each sample counts in only one step.
    return (
        f"avg by (counter) (avg_over_time({gauges}[{1000 * max(step_s, SAMPLE_INTERVAL_S) - 1}ms]))"
        f" or sum by (counter) (rate({counters}{window}))"
    )


def volume_expression(volume_info: Mapping[str, Any], step_s: int) -> str:
    """Return one PromQL query for all of a volume's series.

    I/O rates come from each attached server's disk, and only since the attachment. Earlier samples
    of that device belong to another volume.
    """
    window = f"[{max(step_s, RATE_WINDOW_S)}s]"
    rates = []
    for attachment in volume_info["attachments"]:
        if attachment["server_id"] and attachment["device"] and attachment["attached_at"]:
            disk = _selector(
                f"{attachment['server_id']}-{attachment['device'].removeprefix('/dev/')}"
            )
            since = dt.datetime.fromisoformat(attachment["attached_at"]).replace(tzinfo=dt.UTC)
            rates += [
                f"(rate(ceilometer_disk_device_{direction}_bytes{{{disk}}}{window})"
                f" and on () vector(time()) >= {since.timestamp():.0f})"
                for direction in ("read", "write")
            ]
    gauge = gauge_expression("ceilometer_volume_size", _selector(volume_info["id"]), step_s)
    return f"{gauge} or sum by (counter) ({' or '.join(rates)})" if rates else gauge


def bucket_expression(selector: str, step_s: int) -> str:
    """Return one PromQL query for all of a bucket's series.

    Each traffic sample is the amount since the previous sample, so the query sums the samples over
    a window and divides by its length to get a rate per second.
    """
    counters = f'{{__name__=~"ceilometer_storage_containers_(.*_bytes|api_request)",{selector}}}'
    span_s = max(step_s, RATE_WINDOW_S)
    return (
        f"{gauge_expression('ceilometer_storage_containers_objects(_size)?', selector, step_s)}"
        f" or sum by (counter) (sum_over_time({counters}[{1000 * span_s - 1}ms])) / {span_s}"
    )


def _selector(resource: str) -> str:
    return f"resource={json.dumps(resource, ensure_ascii=False)}"


def gauge_expression(names: str, selector: str, step_s: int) -> str:
    """Return a PromQL query for the latest value of each meter whose name matches `names`."""
    range_selector = f'{{__name__=~"{names}",{selector}}}[{max(step_s, GAUGE_WINDOW_S)}s]'
    return f"max by (counter) (last_over_time({range_selector}))"


def chart_context(
    specs: Sequence[ChartSpec], points_by_meter: Mapping[str, list[Point]], time_range: TimeRange
) -> dict[str, Any]:
    """Return the template context with the charts that have data."""
    charts = charts_of(specs, points_by_meter, time_range)
    return {
        "charts": [chart for chart in charts if chart is not None],
        "spans": SPANS,
        "chosen": time_range.span,
    }


async def server(context: PageRequest) -> Response:
    """Render a server's charts for the last hour, day, week or month."""
    server_id, time_range = quote(context.path_params["server"], safe=""), selected_range(context)
    # Keep only characters that IDs contain.
    name = "".join(char for char in server_id if char.isalnum() or char == "-")
    reply, lines = await asyncio.gather(
        context.call_api("GET", f"{API_PATH}/servers/{server_id}", headers=VERSION),
        query_meters(context, server_expression(name, time_range.step_s), time_range),
    )
    server_info = raise_for_status(COMPUTE, reply).body["server"]
    return await show_tab(
        context,
        "measurements.html",
        server_info,
        "",
        **chart_context(SERVER_CHARTS, lines, time_range),
    )


async def volume(context: PageRequest) -> Response:
    """Render a volume's charts for the last hour, day, week or month."""
    name, time_range = quote(context.path_params["volume"], safe=""), selected_range(context)
    volume_info = (await volumes.call_api(context, "GET", f"/volumes/{name}"))["volume"]
    lines = await query_meters(
        context, volume_expression(volume_info, time_range.step_s), time_range
    )
    return await show(
        context,
        "volume-measurements.html",
        volume=volume_info,
        **chart_context(VOLUME_CHARTS, lines, time_range),
    )


async def bucket(context: PageRequest) -> Response:
    """Render a bucket's charts.

    At times when the bucket has an object count but no traffic sample, its traffic and request
    rates are drawn as 0.
    """
    name, time_range = context.path_params["bucket"], selected_range(context)
    selector = _selector(f"{context.session.project_id}_{name}")
    lines = await query_meters(context, bucket_expression(selector, time_range.step_s), time_range)
    if not lines:
        # Raise NotFound if the bucket does not exist.
        await (await bucket_of(context)).request("HEAD")
    idle = {instant: 0.0 for instant, _ in lines.get(f"{BUCKET_METER_PREFIX}objects", ())}
    for meter in (*TRAFFIC.lines.values(), *REQUESTS.lines.values()):
        lines[meter] = sorted((idle | dict(lines.get(meter, ()))).items())
    charts = chart_context(BUCKET_CHARTS, lines, time_range)
    return await show(context, "bucket-measurements.html", bucket=name, selector=selector, **charts)
