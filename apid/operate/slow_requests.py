"""The slowest recent requests and their traces, from the local access logs."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from core.rpc import service_wire as services
from objectd import wire as objects

TAIL_BYTES = 1 << 20  # Read from the end of each log; about 8,000 requests.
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
        # Numbers from `blockd.agent.wire` and `meterd.wire`, whose services may be disabled.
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

# The format that `core.observability.log.AccessLog` writes.
Line = tuple[str, str, str, str, int, int, str]


class Trace(msgspec.Struct):
    """An access log record that lists the backend calls of a slow request, with their timings.

    `core.observability.log.AccessLog.add_trace` writes these records.
    """

    trace: str
    calls: list[tuple[str, str, int, int, int]]


class Reasons(msgspec.Struct):
    """An access log record that lists the reasons for a request's response.

    `core.observability.log.AccessLog.add_notes` writes these records.
    """

    why: str
    said: list[str]


_decode = msgspec.json.Decoder(Line).decode
_decode_trace = msgspec.json.Decoder(Trace).decode
_decode_reasons = msgspec.json.Decoder(Reasons).decode


def slowest(logs: Path, count: int = COUNT_MAX) -> list[dict[str, Any]]:
    """Return the `count` slowest requests, slowest first.

    The `daemon` field names the process that served each.
    """
    lines = (
        (path.stem, line) for path in sorted(logs.glob("*.log")) for line in read_requests(path)
    )
    chosen = heapq.nlargest(count, lines, key=lambda entry: entry[1][5])
    return [_render_request(daemon, line) for daemon, line in chosen]


def find_request(logs: Path, request_id: str) -> dict[str, Any] | None:
    """Return one request from the logs, or None if no log still contains it.

    If the request was slow, `calls` lists its calls in start order. `reasons` lists the logged
    reasons for the response.
    """
    encoded_id = msgspec.json.encode(request_id)
    entry: dict[str, Any] | None = None
    calls: list[dict[str, Any]] = []
    reasons: list[str] = []
    for path in sorted(logs.glob("*.log")):
        for line in _tail(path):
            if encoded_id not in line:
                continue
            try:
                if line.startswith(b'{"trace":'):
                    calls = [
                        _render_call(*call_fields) for call_fields in _decode_trace(line).calls
                    ]
                elif line.startswith(b'{"why":'):
                    reasons += _decode_reasons(line).said
                elif line.startswith(b'["'):
                    entry = _render_request(path.stem, _decode(line))
            except msgspec.MsgspecError:
                continue
    return entry and {**entry, "calls": calls, "said": reasons}


def _render_request(daemon: str, line: Line) -> dict[str, Any]:
    wall_us, request_id, method, path, status, took_us, peer = line
    return {
        "daemon": daemon,
        "began_us": int(wall_us),
        "id": request_id,
        "method": method,
        "path": path,
        "status": status,
        "took_us": took_us,
        "peer": peer,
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


def read_requests(path: Path) -> Iterator[Line]:
    """Yield the requests in the tail of a log, skipping other or truncated lines."""
    for line in _tail(path):
        if line.startswith(b'["'):
            try:
                yield _decode(line)
            except msgspec.MsgspecError:
                continue


def _tail(path: Path) -> list[bytes]:
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - TAIL_BYTES))
        return file.read().splitlines()
