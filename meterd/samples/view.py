"""Meters, samples and statistics as Ceilometer has shown them.

A meter is a row of a resource with `metric_id`, `meter` and `unit`.
"""

from __future__ import annotations

import base64
import math
from collections.abc import Sequence

from core.sql.rows import Row
from meterd.alarms.alarms import time_text
from meterd.collection.meters import TRAFFIC, names_of
from meterd.samples.messages import Figures
from meterd.samples.selection import SOURCE

CUMULATIVE = ("disk.device.read.", "disk.device.write.", "network.", "memory.swap.")
USUAL = ("avg", "count", "max", "min", "sum")
FUNCTIONS = (*USUAL, "stddev")
SECOND_NS = 1_000_000_000


def type_of(name: str) -> str:
    """Whether a meter tells how much there is, how much there was in all, or how much since the last time."""
    if name in names_of(TRAFFIC):
        return "delta"
    return "cumulative" if name == "cpu" or name.startswith(CUMULATIVE) else "gauge"


def owner(row: Row) -> Row:
    """What is said with everything."""
    names = {"resource_id": row["original_resource_id"], "source": SOURCE}
    return names | {name: row[name] for name in ("project_id", "user_id")}


def metadata(row: Row) -> Row:
    """What is known of a resource now, as texts."""
    return {
        name: time_text(value) if name.endswith("_at") and isinstance(value, int) else str(value)
        for name, value in row["attributes"].items()
        if value is not None
    }


def meter(row: Row) -> Row:
    """One meter of one resource."""
    name = base64.encodebytes(f"{row['original_resource_id']}+{row['meter']}".encode()).decode()
    told = {"name": row["meter"], "type": type_of(row["meter"]), "unit": row["unit"]}
    return owner(row) | told | {"meter_id": name}


def sample(row: Row, time_ns: int, value: float) -> Row:
    """One point."""
    told = {"meter": row["meter"], "type": type_of(row["meter"]), "unit": row["unit"]}
    times = dict.fromkeys(("timestamp", "recorded_at"), time_text(time_ns // 1000))
    own = {"id": f"{row['metric_id']}-{time_ns}", "volume": value, "metadata": metadata(row)}
    return owner(row) | told | times | own


def old_sample(shown: Row) -> Row:
    """The same under the names that it has below its meter."""
    names = {name: f"counter_{name}" for name in ("type", "unit", "volume")}
    names |= {"meter": "counter_name", "id": "message_id", "metadata": "resource_metadata"}
    return {names.get(name, name): value for name, value in shown.items()}


def statistics(figures: Figures, start_ns: int, period_s: int, chosen: Sequence[str]) -> Row:
    """One period; without periods, from its first sample to its last. What is chosen is also told as `aggregate`."""
    count = figures.samples
    every = {"count": count, "sum": figures.total, "avg": figures.total / count}
    every |= {"min": figures.least, "max": figures.most}
    every["stddev"] = math.sqrt(figures.squares / count)
    span = figures.first_ns, figures.last_ns
    period = (start_ns, start_ns + period_s * SECOND_NS) if period_s else span
    names = "duration_start", "duration_end", "period_start", "period_end"
    told: Row = {name: time_text(ns // 1000) for name, ns in zip(names, span + period, strict=True)}
    told |= {"period": period_s, "duration": (span[1] - span[0]) / SECOND_NS}
    told |= {name: every[name] for name in chosen or USUAL if name in USUAL}
    return told | ({"aggregate": {name: every[name] for name in chosen}} if chosen else {})
