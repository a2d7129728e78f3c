"""The objectd RPC server, which dispatches frames to a group of devices.

A failed device returns FAILED for writes and still serves reads. A full device returns FULL for
every write that needs space, except tombstones. Data read from disk is verified against its
checksum and the request before it is sent.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from functools import partial

import msgspec

from core.ballot import ZERO
from core.decoding import DECODE_ERRORS
from core.env import Env
from core.rpc.frame import Frame
from core.rpc.link import FrameServer, ServerConnection
from core.rpc.mtls import Trust
from objectd import maintenance_wire, wire
from objectd.device import Device
from objectd.placement import Placement
from objectd.rpc import inventory
from objectd.rpc.admission import may_lack_state, run_call
from objectd.rpc.blobs import BlobCalls, status_of
from objectd.rpc.ranges import RangeCalls
from objectd.rpc.reclaim import ReclaimCalls
from objectd.rpc.registers import RegisterCalls
from objectd.rpc.retired import RetiredRanges
from objectd.rpc.ring import RingCalls
from objectd.rpc.snapshot import SnapshotCalls
from objectd.rpc.split import SplitCalls
from objectd.rpc.sweep import SweepCalls

log = logging.getLogger("ringstack.objectd")


Operation = Callable[[Device, ServerConnection, Frame], None]


class ObjectServer:
    """Dispatcher of frames to the devices of one process."""

    def __init__(
        self,
        env: Env,
        key: bytes,
        devices: dict[int, Device],
        placement: Placement,
        *,
        trust: Trust | None = None,
    ) -> None:
        self.env = env
        self.devices: dict[int, Device] = {}
        self.frames = FrameServer(env, key, self.handle, trust=trust)
        self.calls: dict[int, int] = {}
        self.client_calls = 0
        self._low_space_until_s = -math.inf
        self._writing: dict[tuple[int, bytes], list[Callable[[], None]]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self.ring = RingCalls(self.frames, self.devices, placement, self._writing.keys, self._spawn)
        self._retired = RetiredRanges(self._spawn)
        registers = RegisterCalls(self.ring, self._writing, self._spawn, self._retired)
        self._snapshots = SnapshotCalls(self._spawn)
        self._operations: dict[int, Operation] = {
            **self._snapshots.operations,
            **registers.operations,
            **RangeCalls(self.ring, registers, self._spawn).operations,
            **SplitCalls(self.ring, registers, self._spawn).operations,
            **inventory.OPERATIONS,
            **self.ring.operations,
            wire.RELEARNED: self._relearned,
            wire.COUNTERS: self._share_counters,
            **ReclaimCalls(self.ring.reject_misplaced).operations,
            **SweepCalls(self._spawn).operations,
            **BlobCalls(env, self._spawn, lambda: self.frames.epoch).operations,
        }
        self._process_operations: dict[int, Callable[[ServerConnection, Frame], None]] = {
            wire.STATUS: self._status_all,
            wire.LOW_SPACE: self._low_space,
            **self.ring.process_operations,
        }
        for device in devices.values():
            self.serve(device)

    def serve(self, device: Device) -> None:
        """Start serving a device, as soon as it has caught up with the current ring."""
        device.log.on_acknowledged = self._flush_replies
        self.ring.admit(device)
        self._retired.resume(device)

    def _flush_replies(self, count: int) -> None:
        """Send the buffered replies for `count` newly synced records, before they are indexed."""
        self.frames.flush()
        if count == 1:
            self.env.yield_cpu()

    def handle(self, connection: ServerConnection, call: Frame) -> None:
        """Handle one frame, replying immediately or later."""
        self.calls[call.operation] = self.calls.get(call.operation, 0) + 1
        self.client_calls += not call.status
        process_handler = self._process_operations.get(call.operation)
        operation = self._operations.get(call.operation)
        if process_handler is None and operation is None:
            connection.reply(call, wire.BAD)
            return
        try:
            if process_handler is not None:
                process_handler(connection, call)
                return
            assert operation is not None
            pause = self._snapshots.pauses.get(call.device)
            if pause is not None and call.operation not in self._snapshots.operations:
                pause.calls.append(partial(self.handle, connection, call))
                return
            device = self.devices.get(call.device)
            if device is None or may_lack_state(device, call):
                connection.reply(call, wire.FAILED)
                return
            run_call(operation, device, connection, call)
        except DECODE_ERRORS as error:
            log.warning("rejected a malformed call: %s", error)
            connection.reply(call, wire.BAD)

    @staticmethod
    def _share_counters(device: Device, connection: ServerConnection, call: Frame) -> None:
        table = device.changes.share()
        if table is None:
            connection.reply(call, wire.NO_SHARED_MEMORY)
        else:
            connection.reply(call, wire.OK, wire.encode(table))

    # -- Resynchronisation ------------------------------------------------------------------------

    def _relearned(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = maintenance_wire.decode_relearned(call.head)
        if not device.state.doubt or message.doubt != device.state.doubt:
            connection.reply(call, wire.REFUSED, wire.encode(wire.Rejection(ZERO)))
        elif message.range_id:
            device.reclaim.write_forget(
                message.range_id,
                message.names,
                lambda error: connection.reply(call, status_of(error)),
            )
        else:
            self._spawn(self._end_doubt(device, connection, call))

    @staticmethod
    async def _end_doubt(device: Device, connection: ServerConnection, call: Frame) -> None:
        try:
            await device.end_doubt()
        except OSError as error:
            connection.reply(call, status_of(error))
        else:
            connection.reply(call, wire.OK)

    # -- Node status ------------------------------------------------------------------------------

    def _status_all(self, connection: ServerConnection, call: Frame) -> None:
        statuses = [self._status_of(device) for device in self.devices.values()]
        connection.reply(call, wire.OK, b"", wire.encode(statuses))

    def _low_space(self, connection: ServerConnection, call: Frame) -> None:
        """Handle LOW_SPACE: store or return the announcement that some device is nearly full."""
        now_s, valid_s = asyncio.get_running_loop().time(), maintenance_wire.decode_count(call.head)
        if valid_s:
            self._low_space_until_s = now_s + valid_s
        connection.reply(call, wire.OK, b"", wire.encode(now_s < self._low_space_until_s))

    def _status_of(self, device: Device) -> wire.DeviceStatus:
        return msgspec.structs.replace(device.status(), client_calls=self.client_calls)

    def _spawn(self, coroutine) -> None:  # type: ignore[no-untyped-def]  # noqa: ANN001
        task = asyncio.get_running_loop().create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self, *, clean: bool) -> None:
        """Stop listening, let writes finish, close the devices."""
        self.frames.close()
        for device in self.devices.values():
            await device.log.wait_idle()
            device.close(clean=clean)
