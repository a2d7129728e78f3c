"""Admission rules for calls: free space reserves, range floors and possibly lost state."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TypeVar

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from core.limits import MIB
from core.rpc.frame import Frame
from core.rpc.link import ReplySink
from objectd import change_wire, maintenance_wire, snapshot_wire, wire
from objectd.device import FULL_RESERVE_BYTES, Device
from objectd.index.interface import BAD_ROW
from objectd.index.rows import RegisterRow

log = logging.getLogger("ringstack.objectd")

Sink = TypeVar("Sink", bound=ReplySink)

SMALL_RECORD_BYTES = 512
CHANGED_RECORD_BYTES = 4096
CHANGE_RESERVE_BYTES = 4 * MIB  # Space that small updates must leave free for deletions.

# Operations that do not require the index to contain every accepted record.
_BLOB_READS = frozenset({wire.GET_BLOB, wire.GET_BYTE_RANGES, wire.LOCATE_BLOB})

# Operations by which a device takes part in a decision.
_VOTES = frozenset(
    {
        wire.PREPARE,
        wire.PREPARE_SERIES,
        wire.REFERENCES,
        wire.SCAN,
        wire.READ_MANY,
        wire.READ_BATCH,
        wire.COUNTERS,
        *snapshot_wire.OPERATIONS,
    }
)


def run_call(
    handler: Callable[[Device, Sink, Frame], None], device: Device, connection: Sink, call: Frame
) -> None:
    """Run a call on a device, and fail it if it is malformed or the index is damaged.

    A call that resumes after a write must also use this function. After an exception in the
    write's callback, the caller would get no reply.
    """
    try:
        handler(device, connection, call)
    except DECODE_ERRORS as error:
        log.warning("rejected a malformed call: %s", error)
        connection.reply(call, wire.BAD)
    except Corrupt as error:
        if error.code != BAD_ROW:
            raise
        device.on_index_corrupt(error)
        connection.reply(call, wire.FAILED)


def reserve_bytes(message: wire.Accept, size: int, old: RegisterRow | None) -> int:
    """Return the bytes that must remain free on the disk if this record is written.

    Deletions may use the last free space. Small or shrinking updates need a smaller reserve than
    new records, because freeing space often starts with an update. Examples are deleting a volume
    and removing an object version.

    The smaller reserve also applies to a record that another replica already holds
    (`message.settles`). Its name is unreadable until a majority stores the record. The
    deletion of a version sets the same flag, because it may first have to write a new page.
    """
    shrinks = old is not None and (message.size < old.size or size < old.total_body_bytes)
    if message.settles or shrinks or (old is not None and size <= CHANGED_RECORD_BYTES):
        return CHANGE_RESERVE_BYTES
    return FULL_RESERVE_BYTES if size > SMALL_RECORD_BYTES else FULL_RESERVE_BYTES // 2


def may_lack_state(device: Device, call: Frame) -> bool:
    """Return True if the reply would depend on state the device may have lost."""
    if device.index_incomplete:
        return call.operation not in _BLOB_READS
    if not device.state.doubt:
        return False
    return call.operation in _VOTES or _is_vote(call)


def _is_vote(call: Frame) -> bool:
    """Return True if a read counts as a replica's vote.

    Calls that only compare replicas use ANY_CONFIG and do not count.
    """
    if call.operation == wire.READ:
        return wire.decode_read(call.head).config != wire.ANY_CONFIG
    if call.operation == wire.LIST:
        return wire.decode_list(call.head).config != wire.ANY_CONFIG
    if call.operation == wire.PENDING_CHANGES:
        return bool(change_wire.decode_pending_call(call.head).range_id)
    if call.operation == wire.RANGES:
        return maintenance_wire.decode_ranges_call(call.head).counted
    if call.operation == wire.STATS:
        return any(
            config != wire.ANY_CONFIG for config in wire.decode_stats_call(call.head).configs
        )
    return False


def allowed_below_floor(message: wire.Accept, floor: bytes) -> bool:
    """Return True if a record may be stored although its ballot is at or below `floor`.

    A majority must be known to hold the record (`message.chosen`). Unless the record is a
    tombstone, that majority must have been observed after the range reached this tombstone floor.
    """
    return message.chosen and (bool(message.flags & wire.TOMBSTONE) or message.floor >= floor)
