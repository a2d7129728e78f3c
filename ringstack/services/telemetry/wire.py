"""Wire protocol of the meter daemon, over the frames of `core.rpc.link`. Pure.

The body of a call is its argument in msgpack, and the body of a reply is the result. If a result
exceeds one frame, the client fetches each further chunk with the number in the previous reply's
header. Every operation is safe to retry. Failures use the format of `core.rpc.wire_error`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from core.errors import Refused
from core.limits import FRAME_BYTES_MAX, MIB
from ringstack.services.telemetry.contract import Batch, Incoming

# Operation codes.
WRITE = 112
DELETE = 113
METRIC_IDS = 114
CALCULATE = 115
CONTINUE = 116
STORE_SIGNED = 117
# Cancels a calculation by its ticket. The calculation replies with a failure once it has stopped.
CANCEL = 118

# Reply status codes.
OK = 0
FAILED = 6
MALFORMED = 7  # The call is malformed.

# About 55,000 points, which take four times as much memory as Python objects.
WRITE_BYTES_MAX = MIB


class Page(msgspec.Struct, array_like=True, frozen=True):
    """A request for one page of the IDs of metrics that have points."""

    after: str
    limit: int


class Request(msgspec.Struct, array_like=True, frozen=True):
    """A request to run the calculation `name` on the argument `request` in the meter daemon.

    `ticket` identifies the calculation within its connection, so that the client can cancel it.
    """

    name: str
    request: Any
    requester: str
    ticket: int


def encode(argument: Any) -> bytes:
    """Encode the argument of a call.

    Raises:
        Refused: The encoding exceeds one frame, or an integer needs more than 64 bits.
    """
    try:
        body = msgspec.msgpack.encode(argument)
    except OverflowError:
        raise Refused("BadNumber", "a number has more than 64 bits") from None
    if len(body) > FRAME_BYTES_MAX:
        raise Refused("TooLong", "the request is too long")
    return body


def split_into_bodies(batch: Batch, bytes_max: int = WRITE_BYTES_MAX) -> Iterator[bytes]:
    """Encode a batch of points as one or more RPC bodies, splitting it to fit `bytes_max`.

    Raises:
        Refused: A part of the batch cannot be encoded (see `encode`).
    """
    points = sum(len(incoming.timestamps) for incoming in batch.values())
    body = encode(batch) if points * 9 <= FRAME_BYTES_MAX else b""
    if body and (len(body) <= bytes_max or points < 2):
        yield body
        return
    for part in _halves(batch):
        yield from split_into_bodies(part, bytes_max)


def _halves(batch: Batch) -> tuple[Batch, Batch]:
    """Split a batch in half by metrics, or by points if it has only one metric."""
    rows = list(batch.items())
    if len(rows) > 1:
        return dict(rows[: len(rows) // 2]), dict(rows[len(rows) // 2 :])
    ((metric_id, incoming),) = rows
    middle = len(incoming.timestamps) // 2
    first = Incoming(incoming.timestamps[:middle], incoming.values[:middle], incoming.keep_s)
    second = Incoming(incoming.timestamps[middle:], incoming.values[middle:], incoming.keep_s)
    return {metric_id: first}, {metric_id: second}
