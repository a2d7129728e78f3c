"""What servers, volumes and buckets do over time, from the API that Grafana uses."""

from __future__ import annotations

import asyncio
import datetime as dt
import json
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from core.http.message import Response
from dashboard.charts import time_series
from dashboard.charts.time_series import Point
from dashboard.pages.compute.servers import SERVICE as COMPUTE
from dashboard.pages.compute.servers import TOP, VERSION, server_url
from dashboard.pages.storage import volumes
from dashboard.pages.storage.s3_client import bucket_of
from dashboard.render import show, size
from dashboard.request_context import PageRequest, raise_for_status

SERVICE = "The telemetry service"
STEPS = 240  # of a drawing, at most
RATE_S = 300  # over which speeds are averages, or over a step where that is longer
MEASURED_S = 60  # apart
LEVEL_S = 600  # for which a size is believed: two of its usual intervals


class Span(NamedTuple):
    """How much time a page shows, and what that is called."""

    name: str
    length: str
    seconds: int


SPANS: Mapping[str, Span] = {
    "hour": Span("Hour", "an hour", 3600),
    "day": Span("Day", "a day", 86_400),
    "week": Span("Week", "a week", 7 * 86_400),
    "month": Span("Month", "a month", 30 * 86_400),
}


class ChartSpec(NamedTuple):
    """A drawing: its lines by the meters that they are of, how values are said, and where the scale ends if that is known."""

    title: str
    lines: Mapping[str, str]
    told: Callable[[float], str]
    top: float = 0


def _percent(value: float) -> str:
    return f"{value:.0f} %"


def _megabytes(value: float) -> str:
    return size(round(value * 1_048_576))


def _speed(value: float) -> str:
    return f"{size(round(value))}/s"


def _often(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


DISKS = ChartSpec(
    "Disks", {"read": "disk.device.read.bytes", "written": "disk.device.write.bytes"}, _speed
)
KINDS = (
    ChartSpec("Processor", {"busy": "cpu_util"}, _percent, 100),
    ChartSpec("Memory", {"in use": "memory.usage"}, _megabytes),
    DISKS,
    ChartSpec("Network", {"in": "network.incoming.bytes", "out": "network.outgoing.bytes"}, _speed),
)
OF_VOLUMES = (
    DISKS._replace(title="Reading and writing"),
    ChartSpec("Size", {"in all": "volume.size"}, "{:.0f} GB".format),
)
BUCKET = "storage.containers."
TRAFFIC = ChartSpec(
    "Traffic",
    {"out": f"{BUCKET}objects.outgoing.bytes", "in": f"{BUCKET}objects.incoming.bytes"},
    _speed,
)
REQUESTS = ChartSpec("Requests a minute", {"answered": f"{BUCKET}api.request"}, _often)
OF_BUCKETS = (
    TRAFFIC,
    REQUESTS,
    ChartSpec("Size", {"in all": f"{BUCKET}objects.size"}, lambda value: size(round(value))),
    ChartSpec("Objects", {"in all": f"{BUCKET}objects"}, "{:,.0f}".format),
)


def expression(server_id: str, step_s: int) -> str:
    """PromQL for all lines at once, each with its meter as the label `counter`."""
    levels = f'{{__name__=~"ceilometer_(cpu_util|memory_usage)",instance="{server_id}"}}'
    counts = f'{{__name__=~"ceilometer_(disk_device|network)_.*_bytes",instance="{server_id}"}}'
    window = f"[{max(step_s, RATE_S)}s]"
    # a range holds both of its ends: a little less, and each measurement counts at one step
    return (
        f"avg by (counter) (avg_over_time({levels}[{1000 * max(step_s, MEASURED_S) - 1}ms]))"
        f" or sum by (counter) (rate({counts}{window}))"
    )


def volume_expression(found: Mapping[str, Any], step_s: int) -> str:
    """The same for a volume. It is a disk of each server that has it, since it was attached: before, that was another."""
    window = f"[{max(step_s, RATE_S)}s]"
    speeds = []
    for one in found["attachments"]:
        if one["server_id"] and one["device"] and one["attached_at"]:
            disk = _selector(f"{one['server_id']}-{one['device'].removeprefix('/dev/')}")
            since = dt.datetime.fromisoformat(one["attached_at"]).replace(tzinfo=dt.UTC)
            speeds += [
                f"(rate(ceilometer_disk_device_{way}_bytes{{{disk}}}{window})"
                f" and on () vector(time()) >= {since.timestamp():.0f})"
                for way in ("read", "write")
            ]
    level = _level("ceilometer_volume_size", _selector(found["id"]), step_s)
    return f"{level} or sum by (counter) ({' or '.join(speeds)})" if speeds else level


def bucket_expression(selector: str, step_s: int) -> str:
    """The same for a bucket, whose traffic is told as what was since the last time."""
    counts = f'{{__name__=~"ceilometer_storage_containers_(.*_bytes|api_request)",{selector}}}'
    span_s = max(step_s, RATE_S)
    return (
        f"{_level('ceilometer_storage_containers_objects(_size)?', selector, step_s)}"
        f" or sum by (counter) (sum_over_time({counts}[{1000 * span_s - 1}ms])) / {span_s}"
    )


def _selector(resource: str) -> str:
    return f"resource={json.dumps(resource, ensure_ascii=False)}"


def _level(names: str, selector: str, step_s: int) -> str:
    found = f'{{__name__=~"{names}",{selector}}}[{max(step_s, LEVEL_S)}s]'
    return f"max by (counter) (last_over_time({found}))"


class Time(NamedTuple):
    """What a page shows."""

    span: Span
    start_s: int
    end_s: int
    step_s: int


def _time(visit: PageRequest) -> Time:
    span = SPANS.get(visit.query.get("span", "hour"), SPANS["hour"])
    end_s = visit.site.env.wall_us() // 1_000_000
    return Time(span, end_s - span.seconds, end_s, max(MEASURED_S, span.seconds // STEPS))


def drawn(
    kinds: Sequence[ChartSpec], found: Mapping[str, list[Point]], time: Time
) -> dict[str, Any]:
    """What a page needs to draw what was measured, by meter."""
    made = (
        time_series.chart_of(
            kind.title,
            [(name, found.get(meter, [])) for name, meter in kind.lines.items()],
            (time.start_s, time.end_s, time.step_s),
            kind.told,
            top=kind.top,
        )
        for kind in kinds
    )
    return {"charts": [one for one in made if one is not None], "spans": SPANS, "chosen": time.span}


async def server(visit: PageRequest) -> Response:
    """One server's last hour, day, week or month."""
    server_id, time = quote(visit.place["server"], safe=""), _time(visit)
    name = "".join(one for one in server_id if one.isalnum() or one == "-")  # as ids are
    known, lines = await asyncio.gather(
        visit.ask("GET", f"{TOP}/servers/{server_id}", headers=VERSION),
        _lines(visit, expression(name, time.step_s), time),
    )
    one = raise_for_status(COMPUTE, known).body["server"]
    place = server_url(one["id"])
    return await show(
        visit, "measurements.html", server=one, place=place, **drawn(KINDS, lines, time)
    )


async def volume(visit: PageRequest) -> Response:
    """The same of a volume."""
    name, time = quote(visit.place["volume"], safe=""), _time(visit)
    one = (await volumes.ask(visit, "GET", f"/volumes/{name}"))["volume"]
    lines = await _lines(visit, volume_expression(one, time.step_s), time)
    return await show(
        visit, "volume-measurements.html", volume=one, **drawn(OF_VOLUMES, lines, time)
    )


async def bucket(visit: PageRequest) -> Response:
    """The same of a bucket. Where its size is known and nothing is told of traffic, there was none."""
    name, time = visit.place["bucket"], _time(visit)
    selector = _selector(f"{visit.session.project_id}_{name}")
    lines = await _lines(visit, bucket_expression(selector, time.step_s), time)
    if not lines:
        await (await bucket_of(visit)).ask("HEAD")  # there may be none
    for meter in REQUESTS.lines.values():
        lines[meter] = [(instant, 60 * value) for instant, value in lines.get(meter, ())]
    idle = {instant: 0.0 for instant, _ in lines.get(f"{BUCKET}objects", ())}
    for meter in (*TRAFFIC.lines.values(), *REQUESTS.lines.values()):
        lines[meter] = sorted((idle | dict(lines.get(meter, ()))).items())
    charts = drawn(OF_BUCKETS, lines, time)
    return await show(visit, "bucket-measurements.html", bucket=name, selector=selector, **charts)


async def _lines(visit: PageRequest, query: str, time: Time) -> dict[str, list[Point]]:
    """Points by meter."""
    asked = {"query": query, "start": time.start_s, "end": time.end_s, "step": time.step_s}
    reply = await visit.ask("GET", f"/prometheus/api/v1/query_range?{urlencode(asked)}")
    data: Any = raise_for_status(SERVICE, reply).body["data"]
    return {
        one["metric"].get("counter", ""): [
            (instant, float(value))
            for instant, value in one["values"]
            if math.isfinite(float(value))
        ]
        for one in data["result"]
    }
