"""The slowest requests of late, and where the time of one went, from the access logs of this machine."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from blockd.agent import wire as volumes
from core.rpc import service_wire as services
from meterd import wire as meters
from objectd import wire as objects

TAIL_BYTES = 1 << 20  # of each log: some 8,000 requests
COUNT_MAX = 100
WORDS = {  # for what requests ask by frames; others are told by their number
    str(number): word
    for number, word in {
        objects.PREPARE: "prepare a name",
        objects.PREPARE_SERIES: "prepare names",
        objects.ACCEPT: "write a name",
        objects.ACCEPT_ALL: "write names",
        objects.READ: "read a name",
        objects.LIST: "list names",
        objects.STATS: "count names",
        objects.PUT_BLOB: "write bytes",
        objects.PLACE_BLOB: "find bytes",
        objects.GET_BLOB: "read bytes",
        objects.GET_STRETCHES: "read bytes",
        objects.TOUCH: "keep bytes",
        volumes.OPEN: "open a volume",
        volumes.CLOSE: "close a volume",
        volumes.FLUSH: "flush a volume",
        volumes.RESIZE: "resize a volume",
        volumes.SNAPSHOT: "take a snapshot",
        services.CALL: "ask a service",
        services.HOST: "ask a host",
        meters.WRITE: "keep points",
        meters.FORGET: "forget points",
        meters.METRIC_IDS: "list metrics",
        meters.CALCULATE: "calculate from points",
        meters.REST: "calculate from points",
    }.items()
}

Line = tuple[str, str, str, str, int, int, str]  # as `core.observability.log.AccessLog` writes them


class Trace(msgspec.Struct):
    """As `core.observability.log.AccessLog.add_trace` writes it."""

    trace: str
    calls: list[tuple[str, str, int, int, int]]


class Reasons(msgspec.Struct):
    """As `core.observability.log.AccessLog.add_notes` writes them."""

    why: str
    said: list[str]


_decode = msgspec.json.Decoder(Line).decode
_decode_trace = msgspec.json.Decoder(Trace).decode
_decode_reasons = msgspec.json.Decoder(Reasons).decode


def slowest(logs: Path, count: int = COUNT_MAX) -> list[dict[str, Any]]:
    """`count` requests that took longest, the slowest first. `daemon` is who answered."""
    lines = ((path.stem, one) for path in sorted(logs.glob("*.log")) for one in lines_of(path))
    chosen = heapq.nlargest(count, lines, key=lambda one: one[1][5])
    return [_shown(daemon, line) for daemon, line in chosen]


def traced(logs: Path, request_id: str) -> dict[str, Any] | None:
    """One request with its `calls` in the order in which they began, if it was slow, and why it was answered as it was (`said`).

    None when no log knows it any more.
    """
    wanted = msgspec.json.encode(request_id)
    found: dict[str, Any] | None = None
    calls: list[dict[str, Any]] = []
    said: list[str] = []
    for path in sorted(logs.glob("*.log")):
        for line in _end_of(path):
            if wanted not in line:
                continue
            try:
                if line.startswith(b'{"trace":'):
                    calls = [_call(*one) for one in _decode_trace(line).calls]
                elif line.startswith(b'{"why":'):
                    said += _decode_reasons(line).said
                elif line.startswith(b'["'):
                    found = _shown(path.stem, _decode(line))
            except msgspec.MsgspecError:
                continue
    return found and {**found, "calls": calls, "said": said}


def _shown(daemon: str, line: Line) -> dict[str, Any]:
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


def _call(what: str, where: str, device: int, after_us: int, took_us: int) -> dict[str, Any]:
    """`took_us` is null for what was not answered before the request was."""
    return {
        "what": WORDS.get(what, what),
        "where": where,
        "device": device if device >= 0 else None,
        "after_us": after_us,
        "took_us": took_us if took_us >= 0 else None,
    }


def lines_of(path: Path) -> Iterator[Line]:
    """Requests in the end of one log; lines of other kinds are left out, and one that is cut."""
    for line in _end_of(path):
        if line.startswith(b'["'):
            try:
                yield _decode(line)
            except msgspec.MsgspecError:
                continue


def _end_of(path: Path) -> list[bytes]:
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - TAIL_BYTES))
        return file.read().splitlines()
