"""Replies that describe a stored register and carry its verified body."""

from __future__ import annotations

from typing import NamedTuple

from core.ballot import ZERO
from core.errors import Corrupt
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import wire
from objectd.device import Device
from objectd.index.rows import RegisterRow


class RangeFence(NamedTuple):
    """A range's tombstone floor and the device's garbage collection generation, for a reply.

    Both values date from when the register's row was read. `floor` is empty if the range has none.
    """

    floor: bytes
    generation: int


def range_fence_of(device: Device, range_id: bytes) -> RangeFence:
    """Return the range floor and device generation to include in a register reply."""
    floor = device.reclaim.floor(range_id)
    return RangeFence(b"" if floor == ZERO else floor, device.generation.number)


def encode_replica_state(row: RegisterRow, fence: RangeFence) -> bytes:
    """Encode the reply head that describes a stored register."""
    return wire.encode(replica_state(row, fence))


def replica_state(row: RegisterRow, fence: RangeFence) -> wire.ReplicaState:
    """Return the description of a stored register."""
    return wire.ReplicaState(
        row.ballot,
        row.flags,
        row.size,
        row.expires_s,
        row.digest,
        row.summary_bytes,
        row.meta_bytes,
        row.inline_bytes,
        *fence,
    )


def _register_of(call: Frame) -> tuple[bytes, bytes]:
    """Return the range ID and register name of a read or prepare call."""
    decode = wire.decode_read if call.operation == wire.READ else wire.decode_prepare
    message = decode(call.head)
    return message.range_id, message.name


def reply_unreadable(
    device: Device,
    connection: ServerConnection,
    call: Frame,
    row: RegisterRow,
    error: OSError | Corrupt,
) -> None:
    """Reply to a call whose read from the log failed.

    On a bad sector, queue the register for repair and reply CORRUPT. Otherwise reply FAILED.
    """
    range_id, name = _register_of(call)
    # Compaction or an accept may have replaced the record during the read.
    is_current = device.register(range_id, name) == row
    if is_current and isinstance(error, OSError) and device.damage.record_read_error(error):
        device.damage.report_register(range_id, name, row)
        connection.reply(call, wire.CORRUPT)
    else:
        connection.reply(call, wire.FAILED)


def reply_verified(
    device: Device,
    connection: ServerConnection,
    call: Frame,
    row: RegisterRow,
    *,
    want: int,
    fence: RangeFence,
    data: bytes,
) -> None:
    """Verify a whole body read from the log, then send the requested part."""
    if wire.digest_of(data) != row.digest:
        device.damage.report_register(*_register_of(call), row)
        connection.reply(call, wire.CORRUPT)
        return
    prefix_bytes = row.summary_bytes + row.meta_bytes
    body = data if want == wire.WANT_ALL else data[:prefix_bytes]
    connection.reply(call, wire.OK, encode_replica_state(row, fence), body)
