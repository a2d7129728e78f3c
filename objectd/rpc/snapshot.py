"""RPC handlers with which a backup takes, reads and releases the snapshot of a device."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Callable
from typing import NamedTuple

from core.errors import Corrupt
from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import snapshot_wire, wire
from objectd.device import LOW_BYTES, Device
from objectd.index import rows
from objectd.index.rows import RegisterRow
from objectd.index.snapshot import SCAN_ROWS, Snapshot
from objectd.rpc.blobs import Spawn
from objectd.rpc.register_replies import read_body
from objectd.rpc.split import READ_BYTES
from objectd.snapshot_wire import Body, RangeState, SnapshotCall

log = logging.getLogger("ringstack.objectd")

CHECK_S = 1.0


class Pause(NamedTuple):
    """The calls that wait until a device has taken a snapshot."""

    snapshot_id: bytes
    timer: asyncio.TimerHandle
    calls: list[Callable[[], None]]


class SnapshotCalls:
    """Handlers for the calls in `objectd.snapshot_wire`."""

    def __init__(self, spawn: Spawn) -> None:
        self._spawn = spawn
        self._deadlines_s: dict[int, float] = {}  # The end of each device's lease.
        self.pauses: dict[int, Pause] = {}
        self.operations = dict.fromkeys(snapshot_wire.OPERATIONS, self._use)
        self.operations |= {snapshot_wire.PAUSE: self._pause, snapshot_wire.TAKE: self._take}

    def _pause(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        number, message = device.identity.device, snapshot_wire.decode_call(call.head)
        self._resume(number)
        loop = asyncio.get_running_loop()
        timer = loop.call_later(snapshot_wire.PAUSE_MAX_S, self._resume, number)
        self.pauses[number] = Pause(message.snapshot, timer, [])
        connection.reply(call, wire.OK)

    def _resume(self, number: int) -> None:
        if (pause := self.pauses.pop(number, None)) is not None:
            pause.timer.cancel()
            for handle in pause.calls:
                handle()

    def _is_paused(self, number: int, snapshot_id: bytes) -> bool:
        return number in self.pauses and self.pauses[number].snapshot_id == snapshot_id

    def _take(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        snapshot_id = snapshot_wire.decode_call(call.head).snapshot
        if not self._is_paused(call.device, snapshot_id):
            connection.reply(call, wire.ABSENT)
            return
        snapshot = Snapshot(snapshot_id, device.index, device.log.synced, device.disk.free_bytes())
        device.set_snapshot(snapshot)
        self._renew(call.device)
        self._spawn(self._watch(device, snapshot))
        connection.reply(call, wire.OK)
        self._resume(call.device)

    def _renew(self, number: int) -> None:
        self._deadlines_s[number] = asyncio.get_running_loop().time() + snapshot_wire.LEASE_S

    async def _watch(self, device: Device, snapshot: Snapshot) -> None:
        """End a snapshot that is abandoned or costs too much space, and then delete its blobs."""
        number, loop = device.identity.device, asyncio.get_running_loop()
        needed_bytes = max(LOW_BYTES, snapshot.free_bytes // 2)
        while device.snapshot is snapshot:
            is_costly = snapshot.retains_space and device.disk.free_bytes() < needed_bytes
            if is_costly or loop.time() > self._deadlines_s[number]:
                reason = "its space is needed" if is_costly else "the backup has stopped"
                log.warning("%s: ended a snapshot, because %s", device.identity.name, reason)
                device.set_snapshot(None)
            await asyncio.sleep(CHECK_S)
        try:
            while snapshot.deferred and not (device.is_closed or device.broken):
                snapshot.deferred.pop()()
                await asyncio.sleep(0)
        except Corrupt as error:
            device.on_index_corrupt(error)

    def _use(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message, snapshot = snapshot_wire.decode_call(call.head), device.snapshot
        if call.operation == snapshot_wire.RELEASE and self._is_paused(
            call.device, message.snapshot
        ):
            self._resume(call.device)
        if snapshot is None or snapshot.id != message.snapshot:
            connection.reply(call, wire.ABSENT)
            return
        self._renew(call.device)
        result: object = None
        if call.operation == snapshot_wire.READ:
            self._spawn(_send_bodies(device, connection, call, _select(device, snapshot, message)))
            return
        if call.operation == snapshot_wire.RANGES:
            result = _ranges(device, snapshot, message.after)
        elif call.operation == snapshot_wire.SCAN:
            result = snapshot.scan(message.range_id, message.after)
        elif call.operation == snapshot_wire.RELEASE:
            device.set_snapshot(None)
        connection.reply(call, wire.OK, b"", wire.encode(result))


def _ranges(device: Device, snapshot: Snapshot, after: bytes) -> list[RangeState]:
    device.flush_stats()
    start = rows.stats_key(device.partition_of(after), after + b"\0") if after else rows.STATS_TABLE
    stored = device.index.scan(start, rows.after_table(rows.STATS_TABLE))
    states = []
    for key, value in itertools.islice(stored, SCAN_ROWS):
        range_id = key[rows.PARTITIONED_BYTES :]
        stats = snapshot.ranges.get(range_id) or rows.unpack_stats(value)
        states.append(RangeState(range_id, stats.digest, stats.stage, stats.floor))
    return states


class _Selected(NamedTuple):
    key: bytes
    row: RegisterRow | None
    is_in_log: bool


def _select(device: Device, snapshot: Snapshot, message: SnapshotCall) -> list[_Selected]:
    """Return the rows that fit into one reply, and start reading their bodies from the disk."""
    selected, total_bytes = [], 0
    for key, ballot, with_inline in message.keys:
        row = snapshot.register(message.range_id, key, ballot)
        is_in_log = row is not None and (not row.meta or (with_inline and row.inline_bytes > 0))
        selected.append(_Selected(key, row, is_in_log))
        if row is not None and is_in_log:
            with contextlib.suppress(OSError, Corrupt):  # The following read detects any error.
                device.log.will_read(row.position.segment, row.body_offset, row.total_body_bytes)
            if (total_bytes := total_bytes + row.total_body_bytes) > READ_BYTES:
                break
    return selected


async def _send_bodies(
    device: Device, connection: ServerConnection, call: Frame, selected: list[_Selected]
) -> None:
    bodies = [await _verified_body(device, *each) for each in selected]
    connection.reply(call, wire.OK, b"", wire.encode(bodies))


async def _verified_body(
    device: Device,
    key: bytes,
    row: RegisterRow | None,
    is_in_log: bool,  # noqa: FBT001
) -> Body | None:
    if row is None or row.damaged:
        return None
    if not is_in_log:
        return Body(row.name or key, row.summary, row.meta, b"")
    try:
        body = await read_body(device, row)
    except (OSError, Corrupt):  # The backup tries another replica, and the scrub finds the damage.
        return None
    start, end = row.summary_bytes, row.summary_bytes + row.meta_bytes
    is_intact = wire.digest_of(body) == row.digest
    return Body(row.name or key, body[:start], body[start:end], body[end:]) if is_intact else None
