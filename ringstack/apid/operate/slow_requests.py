"""The slowest recent requests and their traces, from the local access logs."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from contextlib import closing
from operator import itemgetter
from pathlib import Path
from typing import Any

from core.observability.log_reader import LogReader, Record
from core.rpc import service_wire as services
from core.timestamps import parse_time
from objectd import wire as objects

TAIL_BYTES = 2 << 20  # Read from the end of each log; about 6,000 requests.
CALLER_FIELDS = ("auth", "user", "user_id", "project", "project_id")
COUNT_MAX = 100
OPERATION_LABELS = {  # Labels for frame types; other types are shown by number.
    str(number): word
    for number, word in {
        objects.PREPARE: "prepare register",
        objects.PREPARE_SERIES: "prepare registers",
        objects.ACCEPT: "write register",
        objects.ACCEPT_ALL: "write registers",
        objects.READ: "read register",
        objects.COUNTERS: "attach change counters",
        objects.LIST: "list registers",
        objects.STATS: "count registers",
        objects.PUT_BLOB: "write blob",
        objects.PUT_CACHED_BLOB: "write blob",
        objects.LOCATE_BLOB: "locate blob",
        objects.GET_BLOB: "read blob",
        objects.GET_BYTE_RANGES: "read blob",
        objects.TOUCH: "touch blob",
        # Numbers from `blockd.agent.wire` and `ringstack.services.telemetry.wire`, whose services
        # may be disabled.
        80: "open volume",
        81: "close volume",
        82: "flush volume",
        83: "resize volume",
        84: "create snapshot",
        services.CALL: "call service",
        services.HOST: "call host agent",
        112: "write measures",
        113: "delete measures",
        114: "list metrics",
        115: "aggregate measures",
        116: "aggregate measures",
    }.items()
}


def slowest(logs: Path, count: int = COUNT_MAX) -> list[dict[str, Any]]:
    """Return the `count` slowest requests, slowest first.

    The `daemon` field names the process that served each.
    """
    requests = (record for record in _recent_records(logs) if record["type"] == "access")
    return list(map(_render_request, heapq.nlargest(count, requests, key=itemgetter("took_us"))))


def find_request(logs: Path, request_id: str) -> dict[str, Any] | None:
    """Return one request from the logs, or None if no log still contains it.

    If the request was slow, `calls` lists its calls in start order. `reasons` lists the logged
    reasons for the response.
    """
    entry: dict[str, Any] | None = None
    calls: list[dict[str, Any]] = []
    reasons: list[str] = []
    omitted_count = 0
    for record in _recent_records(logs):
        if record.get("request_id") != request_id:
            continue
        if record["type"] == "trace":
            calls = [
                {**_render_call(*fields), "abandoned": position in record.get("abandoned", ())}
                for position, fields in enumerate(record["calls"])
            ]
            omitted_count = record.get("omitted", 0)
        elif record["type"] == "reasons":
            reasons += record["reasons"]
        elif record["type"] == "access":
            entry = _render_request(record)
    return entry and {**entry, "calls": calls, "omitted_calls": omitted_count, "said": reasons}


def _render_request(record: Record) -> dict[str, Any]:
    """Render an access line for the API. Lines of earlier releases name no caller."""
    return {
        "daemon": record["source"],
        "began_us": (parse_time(record["time"]) or 0) - record["took_us"],
        "id": record["request_id"],
        **{name: record[name] for name in ("method", "path", "status", "took_us", "peer")},
        **{name: record.get(name, "") for name in CALLER_FIELDS},
    }


def _render_call(
    operation: str, where: str, device: int, after_us: int, took_us: int
) -> dict[str, Any]:
    """Render one backend call of a traced request for the API.

    A negative `took_us` means that the call was still pending when the request ended. A negative
    `device` means that the call has no device. Both are rendered as None.
    """
    return {
        "what": OPERATION_LABELS.get(operation, operation),
        "where": where,
        "device": device if device >= 0 else None,
        "after_us": after_us,
        "took_us": took_us if took_us >= 0 else None,
    }


def _recent_records(logs: Path) -> Iterator[Record]:
    """Yield the records in the tail of each log, which may reach into its rotated files."""
    for path in sorted(logs.glob("*.log")):
        with closing(LogReader(path, path.stem)) as reader:
            yield from reader.history(tail_bytes=TAIL_BYTES)
