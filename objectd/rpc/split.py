"""RPC handlers with which a proxy measures an index range and copies it during a split."""

from __future__ import annotations

import asyncio
import contextlib
import itertools

from core.errors import Corrupt
from core.limits import MIB
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import split_wire, wire
from objectd.device import FULL_RESERVE_BYTES, Device
from objectd.index import rows
from objectd.index.rows import RegisterRow
from objectd.rpc.blobs import Spawn
from objectd.rpc.register_replies import RangeFence, range_fence_of, read_body, replica_state
from objectd.rpc.registers import RegisterCalls, resume_after_write
from objectd.rpc.ring import RingCalls

READ_BYTES = MIB  # Bodies in one reply, unless the first record alone is larger.


class SplitCalls:
    """Handlers for the calls in `objectd.split_wire`."""

    def __init__(self, ring: RingCalls, registers: RegisterCalls, spawn: Spawn) -> None:
        self._ring = ring
        self._registers = registers
        self._spawn = spawn
        self.operations = {
            wire.RANGE_LOAD: self._load,
            wire.SCAN: self._scan,
            wire.READ_MANY: self._read_many,
        }

    def _load(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        if not _reply_load(device, connection, call):
            self._spawn(_continue_load(device, connection, call))

    def _admit(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        message: split_wire.ScanCall | split_wire.ReadManyCall,
        generation: int = 0,
    ) -> bool:
        """Return True once the range is durably fenced at exactly the caller's stage."""
        range_id, stage = message.range_id, message.stage
        resume = resume_after_write(self.operations[call.operation], device, connection, call)
        return (
            not self._ring.reject_misplaced(connection, call, range_id, message.config)
            and not self._registers.reject_stale(device, connection, call, range_id, stage)
            and self._registers.has_reached(device, range_id, stage, generation, resume)
        )

    def _scan(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = split_wire.decode_scan_call(call.head)
        if not self._admit(device, connection, call, message):
            return
        base = rows.REGISTER_TABLE + message.range_id
        start = base + message.after + (b"\0" if message.after else b"")
        names = []
        for key, stored in itertools.islice(
            device.index.scan(start, base + b"\xff" * 24), message.limit
        ):
            value = rows.without_sum(stored)
            names.append(
                split_wire.ScannedName(
                    key[len(base) :],
                    rows.peek_name(value),
                    rows.peek_ballot(value),
                    rows.peek_flags(value),
                    rows.peek_body_bytes(value),
                )
            )
        head = _range_head(range_fence_of(device, message.range_id))
        page = split_wire.Scan(names, len(names) == message.limit)
        connection.reply(call, wire.OK, head, wire.encode(page))

    def _read_many(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = split_wire.decode_read_many_call(call.head)
        if not self._admit(device, connection, call, message, message.generation):
            return
        selected: list[tuple[bytes, RegisterRow | None]] = []
        total_bytes = 0
        for name in message.names:
            row = device.register(message.range_id, name)
            total_bytes += 0 if row is None else row.total_body_bytes
            if selected and total_bytes > READ_BYTES:
                break
            selected.append((name, row))
            if row is not None and row.inline_bytes:  # The disk then serves all reads together.
                with contextlib.suppress(OSError, Corrupt):  # The following read detects any error.
                    device.log.will_read(
                        row.position.segment, row.body_offset, row.total_body_bytes
                    )
        fence = range_fence_of(device, message.range_id)
        self._spawn(_send_records(device, connection, call, message.range_id, selected, fence))


async def _send_records(
    device: Device,
    connection: ServerConnection,
    call: Frame,
    range_id: bytes,
    selected: list[tuple[bytes, RegisterRow | None]],
    fence: RangeFence,
) -> None:
    """Reply with the verified records. One unreadable record fails the whole call."""
    records = []
    for name, row in selected:
        if row is None:
            records.append(split_wire.Record(wire.ReplicaState(), b""))
            continue
        try:
            body = await read_body(device, row)
        except (OSError, Corrupt):  # Compaction may have moved the record. The scrub finds damage.
            connection.reply(call, wire.FAILED)
            return
        if row.damaged or wire.digest_of(body) != row.digest:
            if not row.damaged:
                device.damage.report_register(range_id, name, row)
            connection.reply(call, wire.CORRUPT)
            return
        records.append(split_wire.Record(replica_state(row, fence), body))
    connection.reply(call, wire.OK, _range_head(fence), wire.encode(records))


def _range_head(fence: RangeFence) -> bytes:
    return wire.encode(wire.ReplicaState(floor=fence.floor, generation=fence.generation))


def _reply_load(device: Device, connection: ServerConnection, call: Frame) -> bool:
    """Reply with a range's load, or return False if its rows are still being counted."""
    range_id = split_wire.decode_load_call(call.head).range_id
    stats = device.stats(range_id)
    not_live = stats.stored_count - stats.live_count
    hidden = device.hidden_counts.step(range_id) if not_live else 0
    if hidden is None:
        return False
    free_bytes = device.disk.free_bytes() + device.reserved_bytes - FULL_RESERVE_BYTES
    load = split_wire.Load(
        stats.live_count + hidden,
        stats.record_bytes,
        max(0, free_bytes),
        device.generation.number,
        not_live - hidden,
    )
    connection.reply(call, wire.OK, wire.encode(load))
    return True


async def _continue_load(device: Device, connection: ServerConnection, call: Frame) -> None:
    try:
        await asyncio.sleep(0)
        while not _reply_load(device, connection, call):  # noqa: ASYNC110
            await asyncio.sleep(0)
    except Corrupt as error:
        device.on_index_corrupt(error)
        connection.reply(call, wire.FAILED)
