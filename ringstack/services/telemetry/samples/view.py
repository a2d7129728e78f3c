"""Meters, samples and statistics in Ceilometer's response format."""

from __future__ import annotations

import base64
import math
from collections.abc import Sequence

from core.json_types import JsonObject
from core.timestamps import format_naive_short
from ringstack.services.telemetry.collection.meters import TRAFFIC, names_of
from ringstack.services.telemetry.samples.messages import PointStatistics
from ringstack.services.telemetry.samples.selection import SOURCE
from ringstack.services.telemetry.tables.metric import ResourceRow

CUMULATIVE = ("disk.device.read.", "disk.device.write.", "network.", "memory.swap.")
DEFAULT_FUNCTIONS = ("avg", "count", "max", "min", "sum")
FUNCTIONS = (*DEFAULT_FUNCTIONS, "stddev")
SECOND_NS = 1_000_000_000


class MeterRow(ResourceRow):
    """A meter: a resource joined with one of its metrics."""

    metric_id: str
    meter: str
    unit: str | None


def type_of(name: str) -> str:
    """Return the Ceilometer type of a meter: "gauge", "cumulative" or "delta"."""
    if name in names_of(TRAFFIC):
        return "delta"
    return "cumulative" if name == "cpu" or name.startswith(CUMULATIVE) else "gauge"


def owner(row: MeterRow) -> JsonObject:
    """Return the resource, source, project and user fields common to all responses."""
    names = {"resource_id": row["original_resource_id"], "source": SOURCE}
    return names | {"project_id": row["project_id"], "user_id": row["user_id"]}


def metadata(row: MeterRow) -> JsonObject:
    """Return the current attributes of a resource as strings."""
    return {
        name: format_naive_short(value)
        if name.endswith("_at") and isinstance(value, int)
        else str(value)
        for name, value in row["attributes"].items()
        if value is not None
    }


def meter(row: MeterRow) -> JsonObject:
    """Format one meter of one resource."""
    name = base64.encodebytes(f"{row['original_resource_id']}+{row['meter']}".encode()).decode()
    fields = {"name": row["meter"], "type": type_of(row["meter"]), "unit": row["unit"]}
    return owner(row) | fields | {"meter_id": name}


def sample(row: MeterRow, time_ns: int, value: float) -> JsonObject:
    """Format one point as a sample."""
    meter_fields = {"meter": row["meter"], "type": type_of(row["meter"]), "unit": row["unit"]}
    times = dict.fromkeys(("timestamp", "recorded_at"), format_naive_short(time_ns // 1000))
    point = {"id": f"{row['metric_id']}-{time_ns}", "volume": value, "metadata": metadata(row)}
    return owner(row) | meter_fields | times | point


def legacy_sample(sample_body: JsonObject) -> JsonObject:
    """Rename a sample's fields to the legacy names of `/v2/meters/{name}`."""
    names = {name: f"counter_{name}" for name in ("type", "unit", "volume")}
    names |= {"meter": "counter_name", "id": "message_id", "metadata": "resource_metadata"}
    return {names.get(name, name): value for name, value in sample_body.items()}


def statistics(
    stats: PointStatistics, start_ns: int, period_s: int, functions: Sequence[str]
) -> JsonObject:
    """Format the statistics of one period.

    If `period_s` is 0, the period runs from the first sample to the last. The functions in
    `functions` are also reported under `aggregate`.
    """
    count = stats.samples
    aggregates = {"count": count, "sum": stats.total, "avg": stats.total / count}
    aggregates |= {"min": stats.minimum, "max": stats.maximum}
    aggregates["stddev"] = math.sqrt(stats.squares / count)
    span = stats.first_ns, stats.last_ns
    period = (start_ns, start_ns + period_s * SECOND_NS) if period_s else span
    names = "duration_start", "duration_end", "period_start", "period_end"
    body: JsonObject = {
        name: format_naive_short(ns // 1000) for name, ns in zip(names, span + period, strict=True)
    }
    body |= {"period": period_s, "duration": (span[1] - span[0]) / SECOND_NS}
    selected = {name: aggregates[name] for name in functions or DEFAULT_FUNCTIONS}
    body |= {name: value for name, value in selected.items() if name in DEFAULT_FUNCTIONS}
    return body | {"aggregate": selected} if functions else body
