"""The envelope that stores a record's recent lineage in its register. Pure.

The lineage lists the requests that this version was built on, newest last. A request's ID is the
ballot of its first *accept*, so IDs are unique and ordered in time. IDs leave the lineage smallest
first, and the lineage `floor` is the largest ID that has left.

A proposer that retries after an accept has three cases:

- Its ID is in the lineage, so its write took effect.
- Its ID is at or below the floor, so the outcome is unknown.
- Otherwise, its write did not take effect.

The range's floor also applies, because records below it may have been reclaimed. IDs and floors
are compared by `request_order`.
"""

from __future__ import annotations

import msgspec

from core.ballot import ZERO, clock_of
from core.limits import LINEAGE_MAX, LINEAGE_WINDOW_US
from store.pending_changes import ChangeList


class Envelope(msgspec.Struct, array_like=True, frozen=True):
    """A record with its lineage: the IDs of the recent requests that produced it.

    `record` is msgpack, or nil for a tombstone. Request IDs at or below `floor` may have been
    dropped from the lineage. `changes` is None unless a consumer has selected a change of the name.
    """

    floor: bytes
    lineage: tuple[bytes, ...]
    record: msgspec.Raw
    changes: ChangeList | None = None


EMPTY = Envelope(ZERO, (), msgspec.Raw(b"\xc0"))
NIL = b"\xc0"

_THREE_FIELDS = b"\x93"  # Msgpack header of an array.
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Envelope).decode


def encode_envelope(envelope: Envelope) -> bytes:
    """Encode an envelope, without its last field if that is None."""
    raw = _encode(envelope)
    return raw if envelope.changes is not None else _THREE_FIELDS + raw[1:-1]


def decode_envelope(meta: bytes | memoryview) -> Envelope:
    """Decode a register's meta.

    An absent register has the empty envelope.

    Raises:
        msgspec.DecodeError: The meta is malformed.
    """
    return _decode(meta) if len(meta) else EMPTY


def request_order(request_id: bytes) -> bytes:
    """Return the sort key of a request ID or floor, in which the stage comes first.

    A ballot starts with the ring epoch of its range, so the ballots of two ranges are not
    comparable. A split raises the stage, so this order also holds from a parent to its children.
    """
    return request_id[3:6] + request_id


def with_floor(envelope: Envelope, floor: bytes) -> Envelope:
    """Return the envelope with its `floor` raised to at least the range's tombstone `floor`.

    Requests with IDs up to that floor may have taken effect without appearing in the lineage.
    """
    is_higher = floor and request_order(floor) > request_order(envelope.floor)
    return msgspec.structs.replace(envelope, floor=floor) if is_higher else envelope


def child_envelope(
    parent: Envelope, request_id: bytes, record: bytes, *, lineage_max: int = LINEAGE_MAX
) -> Envelope:
    """Build a new version's envelope by adding `request_id` to the parent's lineage.

    The lineage is trimmed by age and length.
    """
    if not parent.lineage:  # Fast path, taken for every new name.
        return Envelope(parent.floor, (request_id,), msgspec.Raw(record))
    ids = sorted({*parent.lineage, request_id}, key=request_order)
    oldest_us = clock_of(ids[-1]) - LINEAGE_WINDOW_US
    keep = [entry_id for entry_id in ids if clock_of(entry_id) >= oldest_us][-lineage_max:]
    floor = parent.floor
    if len(keep) < len(ids):
        floor = max(floor, *set(ids).difference(keep), key=request_order)
    return Envelope(floor, tuple(keep), msgspec.Raw(record))


def was_applied(envelope: Envelope, request_id: bytes) -> bool | None:
    """Return whether a request took effect, or None if it is too old to know."""
    if request_id in envelope.lineage:
        return True
    return None if request_order(request_id) <= request_order(envelope.floor) else False
