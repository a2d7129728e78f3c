"""Replies that describe a stored register and carry its verified body."""

from __future__ import annotations

import asyncio
import contextlib
from typing import NamedTuple

from core.ballot import ZERO
from core.errors import Corrupt
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import read_wire, wire
from objectd.device import Device
from objectd.index import rows
from objectd.index.rows import RegisterRow
from objectd.split_wire import Record

LOAD_TIMEOUT_S = 0.02  # A slow disk must not make the client give up the other reads of a batch.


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


def vote_of(device: Device, read: wire.Read) -> read_wire.Vote | RegisterRow:
    """Return a register's ballot or record, or its row if the body must be read from the disk.

    The client verifies a record's digest. After a mismatch or a missing vote, it sends a READ call,
    which reports any damage.

    Raises:
        Corrupt: The index is damaged.
    """
    value = device.index.get(rows.register_key(read.range_id, read.name))
    if value is None:
        return ZERO if read.want == wire.WANT_BALLOT else Record(wire.ReplicaState(), b"")
    if rows.peek_flags(value) & rows.DAMAGED:
        return None
    if read.want == wire.WANT_BALLOT:
        return rows.peek_ballot(rows.without_sum(value))
    row = rows.unpack_register(value)
    body, size = row.summary + row.meta, row.total_body_bytes
    if size > read_wire.RECORD_BYTES_MAX:
        return None
    if len(body) < size:
        try:
            body = device.log.read_cached(row.position.segment, row.body_offset, size) or b""
        except (OSError, Corrupt):
            return None
    return _record_of(device, row, body) if len(body) == size else row


async def reply_loaded(
    device: Device,
    connection: ServerConnection,
    call: Frame,
    votes: list[read_wire.Vote | RegisterRow],
) -> None:
    """Replace each row among the votes with its record from the disk, and reply to READ_BATCH.

    After an error or LOAD_TIMEOUT_S, the remaining rows get no vote.
    """
    with contextlib.suppress(OSError, Corrupt, TimeoutError):
        async with asyncio.timeout(LOAD_TIMEOUT_S):
            for number, row in enumerate(votes):
                # The attempts in `vote_of` have made the kernel start all these reads.
                if isinstance(row, RegisterRow):
                    votes[number] = _record_of(device, row, await read_body(device, row))
    cast_votes = [None if isinstance(vote, RegisterRow) else vote for vote in votes]
    connection.reply(call, wire.OK, b"", wire.encode(cast_votes))


def _record_of(device: Device, row: RegisterRow, body: bytes) -> Record:
    return Record(replica_state(row, RangeFence(b"", device.generation.number)), body)


async def read_body(device: Device, row: RegisterRow) -> bytes:
    """Return the unverified body of a register, or raise OSError or Corrupt."""
    if len(row.summary) + len(row.meta) == row.total_body_bytes:
        return row.summary + row.meta
    location = row.position.segment, row.body_offset, row.total_body_bytes
    return device.log.read_cached(*location) or await device.log.read(*location)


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
