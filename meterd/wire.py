"""Calls to the meter daemon, over the frames of `core.rpc.link`. Pure.

The body of a call is its argument in msgpack, that of a reply the answer. What does not fit into a frame is asked for, piece by piece, by
the number that stands in the head of the reply before it. Every verb may be repeated. Failures are those of `core.rpc.wire_error`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from core.errors import Refused
from core.limits import FRAME_BYTES_MAX, MIB
from meterd.contract import Batch, Incoming

# operations
WRITE = 112
FORGET = 113
METRIC_IDS = 114
CALCULATE = 115
REST = 116
KEEP_SIGNED = 117
GIVE_UP = (
    118  # a calculation, by its ticket: it is answered, with a failure, when it has come to a stop
)

# statuses of replies
OK = 0
FAILED = 6
BAD = 7  # the call is malformed

WRITE_BYTES_MAX = MIB  # some 55,000 points: as objects of Python they take four times as much


class Page(msgspec.Struct, array_like=True, frozen=True):
    """Of metrics that have points."""

    after: str
    limit: int


class Request(msgspec.Struct, array_like=True, frozen=True):
    """What is to be calculated, of what, and for whom. `ticket` is its own among those of a connection."""

    name: str
    request: Any
    asker: str
    ticket: int


def encode(what: Any) -> bytes:
    """The argument of a call. Raises Refused when it is too long, or has numbers that no computer word has."""
    try:
        body = msgspec.msgpack.encode(what)
    except OverflowError:
        raise Refused("BadNumber", "a number has more than 64 bits") from None
    if len(body) > FRAME_BYTES_MAX:
        raise Refused("TooLong", "the request is too long")
    return body


def bodies(batch: Batch, bytes_max: int = WRITE_BYTES_MAX) -> Iterator[bytes]:
    """A batch in as many calls as it needs. Raises as `encode`."""
    points = sum(len(one.timestamps) for one in batch.values())
    body = encode(batch) if points * 9 <= FRAME_BYTES_MAX else b""
    if body and (len(body) <= bytes_max or points < 2):
        yield body
        return
    for part in _halves(batch):
        yield from bodies(part, bytes_max)


def _halves(batch: Batch) -> tuple[Batch, Batch]:
    """Half of the metrics each, or of the points of a single one."""
    rows = list(batch.items())
    if len(rows) > 1:
        return dict(rows[: len(rows) // 2]), dict(rows[len(rows) // 2 :])
    ((metric_id, one),) = rows
    middle = len(one.timestamps) // 2
    first = Incoming(one.timestamps[:middle], one.values[:middle], one.keep_s)
    second = Incoming(one.timestamps[middle:], one.values[middle:], one.keep_s)
    return {metric_id: first}, {metric_id: second}
