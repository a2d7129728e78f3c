"""The objectd RPC server, which dispatches frames to a group of devices.

A call on a register waits for any accept being written to it, so acceptor state never runs ahead of
the disk. A fence applies as soon as its write is queued.

A failed device returns FAILED for writes and still serves reads. A full device returns FULL for
every write that needs space, except tombstones. Data read from disk is verified against its
checksum and the request before it is sent.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

import msgspec

from core.ballot import ZERO, clock_of, config_of, pack_ballot, stage_of
from core.env import Buffer, Env
from core.errors import Corrupt
from core.rpc.frame import Frame
from core.rpc.link import FrameServer, ReplySink, ServerConnection
from core.rpc.mtls import Trust
from objectd import wire
from objectd.device import Device
from objectd.index import rows
from objectd.index.interface import BAD_ROW
from objectd.index.listing import Pager
from objectd.index.listing_cache import PageCache
from objectd.index.rows import RegisterRow
from objectd.log import record as records
from objectd.placement import Placement
from objectd.rpc import inventory
from objectd.rpc.admission import (
    cannot_answer,
    harmless,
    reserve_bytes,
)
from objectd.rpc.blobs import BlobCalls, status_of
from objectd.rpc.reclaim import ReclaimCalls
from objectd.rpc.register_replies import (
    RangeFence,
    encode_replica_state,
    range_fence_of,
    reply_verified,
)
from objectd.rpc.ring import RingCalls
from objectd.rpc.sweep import SweepCalls

log = logging.getLogger("ringstack.objectd")


# Flags that a record may have on the wire.
FLAGS = wire.LIVE | wire.GONE | wire.NAMES | wire.HIDDEN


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
        self._writing: dict[tuple[int, bytes], list[Callable[[], None]]] = {}
        self._fencing: dict[tuple[int, bytes], int] = {}
        self._pages = PageCache()
        self._ceiling_waiters: dict[int, list[Callable[[], None]]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self.ring = RingCalls(self.frames, self.devices, placement, self._writing.keys, self._spawn)
        self._operations: dict[int, Operation] = {
            wire.PREPARE: self._prepare,
            wire.PREPARE_SERIES: self._prepare_series,
            wire.ACCEPT: self._accept,
            wire.ACCEPT_ALL: self._accept_all,
            wire.READ: self._read,
            wire.FENCE: self._fence,
            wire.LIST: self._list,
            wire.STATS: self._stats,
            wire.EXPIRED: self._expired,
            **inventory.OPERATIONS,
            **self.ring.operations,
            wire.RELEARNED: self._relearned,
            **ReclaimCalls(self.ring.misplaced).operations,
            **SweepCalls(self._spawn).operations,
            **BlobCalls(env, self._spawn, lambda: self.frames.epoch).operations,
        }
        self._whole: dict[int, Callable[[ServerConnection, Frame], None]] = {
            wire.STATUS: self._status_all,
            **self.ring.whole,
        }
        for device in devices.values():
            self.serve(device)

    def serve(self, device: Device) -> None:
        """Start serving a device, as soon as it has caught up with the current ring."""
        device.log.answered = self._answered
        self.ring.admit(device)

    def _answered(self, count: int) -> None:
        """Flush the replies for durable records before doing their follow-up work."""
        self.frames.flush()
        if count == 1:
            self.env.yield_cpu()

    def handle(self, connection: ServerConnection, call: Frame) -> None:
        """Handle one frame, replying immediately or later."""
        self.calls[call.operation] = self.calls.get(call.operation, 0) + 1
        self.client_calls += not call.status
        process_handler = self._whole.get(call.operation)
        operation = self._operations.get(call.operation)
        if process_handler is None and operation is None:
            connection.reply(call, wire.BAD)
            return
        try:
            if process_handler is not None:
                process_handler(connection, call)
                return
            assert operation is not None
            device = self.devices.get(call.device)
            if device is None or cannot_answer(device, call):
                connection.reply(call, wire.FAILED)
                return
            self._perform(operation, device, connection, call)
        except (msgspec.DecodeError, msgspec.ValidationError) as error:
            log.warning("rejected a malformed call: %s", error)
            connection.reply(call, wire.BAD)

    @staticmethod
    def _perform(
        operation: Operation, device: Device, connection: ServerConnection, call: Frame
    ) -> None:
        """Run a call on a device, and fail it if the index is damaged."""
        try:
            operation(device, connection, call)
        except Corrupt as error:
            if error.code != BAD_ROW:
                raise
            device.index_is_bad(error)
            connection.reply(call, wire.FAILED)

    # -- Registers --------------------------------------------------------------------------------

    def _later(self, device: Device, key: bytes, again: Callable[[], None]) -> bool:
        """Queue `again` behind this register's in-flight accept, if any.

        Return True if it was queued.
        """
        waiting = self._writing.get((device.identity.device, key))
        if waiting is None:
            return False
        waiting.append(again)
        return True

    def _stale(
        self, device: Device, connection: ReplySink, call: Frame, range_id: bytes, stage: int
    ) -> bool:
        coming = self._fencing.get((device.identity.device, range_id), 0)
        fenced_stage = max(device.stats(range_id).stage, coming)
        if stage >= fenced_stage:
            return False
        refusal = wire.Rejection(pack_ballot(fenced_stage, 0, 0))
        connection.reply(call, wire.STALE, wire.encode(refusal))
        return True

    def _prepare(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_prepare(call.head)
        key = rows.register_key(message.range_id, message.name)
        if self._later(device, key, lambda: self._prepare(device, connection, call)):
            return
        ballot = message.ballot
        if self.ring.misplaced(connection, call, message.range_id, config_of(ballot)):
            return
        if self._stale(device, connection, call, message.range_id, stage_of(ballot)):
            return
        value = device.index.get(key)
        row = None if value is None else rows.unpack_register(value)
        acceptor = device.acceptor
        blocking = acceptor.prepare_blocker(key, ballot, b"" if row is None else row.ballot)
        floor = device.reclaim.floor(message.range_id)
        if blocking is None and ballot <= floor:
            blocking = floor
        if blocking is not None:
            connection.reply(call, wire.REFUSED, wire.encode(wire.Rejection(blocking)))
            return
        if row is not None and row.damaged:
            connection.reply(call, wire.CORRUPT)
            return
        if not self._may_promise(device, connection, call, message):
            return
        self._promise(device, key, ballot)
        fence = range_fence_of(device, message.range_id)
        self._reply_state(device, connection, call, row, want=message.want, told=fence)

    def _promise(self, device: Device, key: bytes, ballot: bytes) -> None:
        """Promise a ballot, and raise the promise ceiling before it is reached."""
        device.acceptor.promise(key, ballot)
        ahead = device.acceptor.wants_ceiling(clock_of(ballot))
        if ahead is not None and device.identity.device not in self._ceiling_waiters:
            self._raise_ceiling(device, ahead, _nothing, _nothing)

    def _prepare_series(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        """Promise all names of a range to a proposer that adds names from `first` on."""
        message = wire.decode_prepare_series(call.head)
        range_id, ballot = message.range_id, message.ballot
        if max(len(message.first), len(message.end)) > rows.NAME_CUT_BYTES:
            connection.reply(call, wire.BAD)  # Longer names are not stored in order.
            return
        start = rows.register_key(range_id, message.first)
        end = rows.register_key(range_id, message.end)
        for number, key in self._writing:
            if number == device.identity.device and start <= key < end:
                self._later(device, key, lambda: self._prepare_series(device, connection, call))
                return
        if self.ring.misplaced(connection, call, range_id, config_of(ballot)):
            return
        if self._stale(device, connection, call, range_id, stage_of(ballot)):
            return
        existing_ballot = next(
            (rows.peek_ballot(value) for _, value in device.index.scan(start, end)), b""
        )
        blocking = device.acceptor.series_blocker(range_id, ballot, existing_ballot)
        floor = device.reclaim.floor(range_id)
        if blocking is None and ballot <= floor:
            blocking = floor
        if blocking is not None:
            connection.reply(call, wire.REFUSED, wire.encode(wire.Rejection(blocking)))
        elif self._may_promise(device, connection, call, message):
            self._promise(device, range_id, ballot)
            fence = range_fence_of(device, range_id)
            self._reply_state(device, connection, call, None, want=wire.WANT_BALLOT, told=fence)

    def _may_promise(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        message: wire.Prepare | wire.PrepareSeries,
    ) -> bool:
        """Return False if state must be persisted first; the call is then retried.

        Promises are held only in memory. After a restart, the ceiling replaces a promise's clock,
        and the fence replaces its stage, which outranks any clock.
        """

        def again() -> None:
            self._operations[call.operation](device, connection, call)

        def failed() -> None:
            connection.reply(call, wire.FAILED)

        def on_written(error: OSError | None) -> None:
            again() if error is None else failed()

        if message.generation > device.generation.coming:
            device.generation.raise_to(message.generation, on_written)
            return False
        stage = stage_of(message.ballot)
        if stage > device.stats(message.range_id).stage:
            self._write_fence(
                device,
                message.range_id,
                stage,
                on_written,
            )
            return False
        needed = device.acceptor.needs_ceiling(message.ballot)
        if needed is not None:
            self._raise_ceiling(device, needed, again, failed)
            return False
        return True

    def _raise_ceiling(
        self,
        device: Device,
        ceiling_us: int,
        again: Callable[[], None],
        failed: Callable[[], None],
    ) -> None:
        """Sync a higher promise ceiling, then call `again`, or `failed` on error."""
        waiters = self._ceiling_waiters.get(device.identity.device)
        if waiters is not None:
            waiters.append(again)
            return
        self._ceiling_waiters[device.identity.device] = [again]

        def done(error: OSError | None) -> None:
            waiting = self._ceiling_waiters.pop(device.identity.device)
            if error is None:
                device.acceptor.ceiling_synced(ceiling_us)
            else:
                if device.log.failed is None:  # A failed log has already been reported.
                    log.error("cannot sync a promise ceiling: %s", error)
                failed()
                waiting.pop(0)
            for call_again in waiting:
                call_again()

        device.write_ceiling(ceiling_us, done)

    def _accept_all(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        """Accept the same record under several names and send one reply."""
        heads = wire.decode_accept_all(call.head).heads
        together = _Together(connection, len(heads))
        for head in heads:
            self._accept(device, together, call._replace(head=head))

    def _accept(self, device: Device, connection: ReplySink, call: Frame) -> None:
        message = wire.decode_accept(call.head)
        key = rows.register_key(message.range_id, message.name)
        if self._later(device, key, lambda: self._accept(device, connection, call)):
            return
        if not message.chosen and (
            self.ring.misplaced(connection, call, message.range_id, config_of(message.ballot))
            or self._stale(device, connection, call, message.range_id, stage_of(message.ballot))
        ):
            return
        if message.summary_bytes + message.meta_bytes > len(call.body) or message.flags & ~FLAGS:
            connection.reply(call, wire.BAD)
            return
        if wire.digest_of(call.body) != message.digest:
            connection.reply(call, wire.CORRUPT)
            return
        value = device.index.get(key)
        row = None if value is None else rows.unpack_register(value)
        stored_ballot = ZERO if row is None else row.ballot
        damaged = row is not None and row.damaged
        # This is a retry after the first reply was lost.
        if stored_ballot == message.ballot and not damaged:
            connection.reply(call, wire.OK)
            return
        # A chosen record is already decided, so only a newer record can block it.
        if message.chosen:
            blocking = stored_ballot if stored_ballot > message.ballot else None
        else:
            blocking = device.acceptor.accept_blocker(key, message.ballot, stored_ballot)
        floor = device.reclaim.floor(message.range_id)
        if blocking is None and message.ballot <= floor and not harmless(message, floor):
            blocking = floor
        if blocking is not None:
            connection.reply(call, wire.REFUSED, wire.encode(wire.Rejection(blocking)))
            return
        late = device.generation.rejection_status(message)
        if late is not None:
            connection.reply(call, late, wire.encode(wire.Rejection(message.ballot)))
            return
        size = len(call.body)
        is_living = bool(message.flags & wire.LIVE)
        if is_living and not device.has_space_for(size, reserve_bytes(message, size, row)):
            connection.reply(call, wire.FULL)
            return
        if not message.chosen:
            device.acceptor.accepting(key, message.ballot)
        slot = (device.identity.device, key)
        self._writing[slot] = []

        replied = False

        def durable() -> None:
            nonlocal replied
            replied = not device.broken
            if replied:
                connection.reply(call, wire.OK)

        def done(error: OSError | None) -> None:
            waiting = self._writing.pop(slot)
            self.ring.written(slot)
            if error is None:
                device.acceptor.stored(key, message.ballot)
            if not replied:
                connection.reply(call, status_of(error))
            for again in waiting:
                again()

        device.write_register(message, call.body, done, durable)

    def _read(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_read(call.head)
        key = rows.register_key(message.range_id, message.name)
        if self._later(device, key, lambda: self._read(device, connection, call)):
            return
        if self.ring.misplaced(connection, call, message.range_id, message.config):
            return
        if self._stale(device, connection, call, message.range_id, message.stage):
            return
        value = device.index.get(key)
        row = None if value is None else rows.unpack_register(value)
        fence = range_fence_of(device, message.range_id)
        self._reply_state(device, connection, call, row, want=message.want, told=fence)

    def _reply_state(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        row: RegisterRow | None,
        *,
        want: int,
        told: RangeFence,
    ) -> None:
        """Reply with the stored register state and the requested part of its body."""
        if row is None:
            head = (
                _HELD_NOTHING
                if told == _NOTHING_TOLD
                else wire.encode(wire.ReplicaState(*_ABSENT, *told))
            )
            connection.reply(call, wire.OK, head)
            return
        if row.damaged:  # The accepted ballot is still known and is reported.
            connection.reply(call, wire.CORRUPT, encode_replica_state(row, told))
            return
        in_row = bool(row.meta) or not row.meta_bytes
        if want == wire.WANT_BALLOT:
            connection.reply(call, wire.OK, encode_replica_state(row, told))
        elif in_row and (want == wire.WANT_META or not row.inline_bytes):
            connection.reply(call, wire.OK, encode_replica_state(row, told), row.summary + row.meta)
        else:
            self._reply_logged(device, connection, call, row, want=want, told=told)

    def _reply_logged(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        row: RegisterRow,
        *,
        want: int,
        told: RangeFence,
    ) -> None:
        """Reply with a body from the log, immediately if it is cached."""
        try:
            data = device.log.read_cached(row.place.segment, row.body_offset, row.total_body_bytes)
        except (OSError, Corrupt):
            data = None
        if data is not None:
            reply_verified(device, connection, call, row, want=want, told=told, data=data)
            return
        self._spawn(self._reply_read(device, connection, call, row, want=want, told=told))

    async def _reply_read(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        row: RegisterRow,
        *,
        want: int,
        told: RangeFence,
    ) -> None:
        try:
            data = await device.log.read(row.place.segment, row.body_offset, row.total_body_bytes)
        except (OSError, Corrupt) as error:
            log.error("a register cannot be read from %s: %s", device.identity.name, error)
            connection.reply(call, wire.FAILED)
            return
        reply_verified(device, connection, call, row, want=want, told=told, data=data)

    def _fence(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_fence(call.head)
        if self.ring.misplaced(connection, call, message.range_id, message.config):
            return
        if self._stale(device, connection, call, message.range_id, message.stage):
            return
        self._write_fence(
            device,
            message.range_id,
            message.stage,
            lambda error: connection.reply(call, status_of(error)),
        )

    def _write_fence(
        self, device: Device, range_id: bytes, stage: int, done: Callable[[OSError | None], None]
    ) -> None:
        """Write a fence durably.

        It takes effect immediately.

        Otherwise, a later accept at an older stage would become durable after the fence, and a
        listing that follows the fence could miss it.
        """
        slot = (device.identity.device, range_id)
        self._fencing[slot] = max(stage, self._fencing.get(slot, 0))

        def written(error: OSError | None) -> None:
            if self._fencing.get(slot) == stage:
                del self._fencing[slot]
            done(error)

        device.write(records.FENCE, range_id, stage.to_bytes(4, "big"), (), written)

    # -- Ranges -----------------------------------------------------------------------------------

    def _list(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_list(call.head)
        if self.ring.misplaced(connection, call, message.range_id, message.config):
            return
        if self._stale(device, connection, call, message.range_id, message.stage):
            return
        page = self._cached_page(device, message)
        if page is not None:
            _reply_page(connection, call, message, page)
            return
        pager = Pager(msgspec.structs.replace(message, known=b""), device=device.identity.device)
        version = _version(device, message)
        page = pager.step(device.index)
        if page is None:
            self._spawn(self._list_on(device, connection, call, pager, version))
            return
        self._pages.put(_page_key(device, message), version, page)
        _reply_page(connection, call, message, page)

    async def _list_on(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        pager: Pager,
        version: tuple[bytes, bytes],
    ) -> None:
        """Continue a scan through many tombstones, yielding between steps.

        `version` is the range's version before the first step.
        """
        message, page = wire.decode_list(call.head), None
        try:
            while page is None:
                await asyncio.sleep(0)
                page = pager.step(device.index)
        except Corrupt as error:
            device.index_is_bad(error)
            connection.reply(call, wire.FAILED)
            return
        if version == _version(device, message):
            self._pages.put(_page_key(device, message), version, page)
        _reply_page(connection, call, message, page)

    def _cached_page(self, device: Device, message: wire.ListCall) -> bytes | None:
        """Return the cached page if its range is unchanged, otherwise None.

        A page cached without rows is returned only if the caller needs no rows.
        """
        version = _version(device, message)
        full = msgspec.structs.replace(message, digest_only=False)
        page = self._pages.get(_page_key(device, full), version)
        if page is not None:
            return page
        bare = msgspec.structs.replace(message, digest_only=True)
        page = self._pages.get(_page_key(device, bare), version)
        if page is None or message.digest_only or message.known == wire.digest_of_page(page):
            return page
        return None

    def _stats(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_stats_call(call.head)
        range_stats = []
        if len(message.configs) != len(message.range_ids):
            connection.reply(call, wire.BAD)
            return
        for range_id, config in zip(message.range_ids, message.configs, strict=True):
            if self.ring.misplaced(connection, call, range_id, config):
                return
            row = device.stats(range_id)
            range_stats.append(
                wire.RangeStats(
                    row.live_count,
                    row.size_bytes,
                    row.digest,
                    row.top,
                    row.stage,
                    row.held,
                    row.floor,
                )
            )
        connection.reply(call, wire.OK, b"", wire.encode(range_stats))

    def _expired(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_expired_call(call.head)
        end = rows.EXPIRY_TABLE + message.before_s.to_bytes(8, "big")
        expired_rows: list[wire.ExpiredRow] = []
        for key, _ in device.index.scan(rows.EXPIRY_TABLE, end):
            if len(expired_rows) >= message.limit:
                break
            range_id = key[9 : 9 + wire.RANGE_BYTES]
            value = device.index.get(rows.REGISTER_TABLE + key[9:])
            if value is None:
                continue
            row = rows.unpack_register(value)
            name = row.name or key[9 + wire.RANGE_BYTES :]
            stage = device.stats(range_id).stage
            expired_rows.append(wire.ExpiredRow(range_id, name, row.ballot, stage))
        connection.reply(call, wire.OK, b"", wire.encode(expired_rows))

    def _relearned(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_relearned(call.head)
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

    def _status_of(self, device: Device) -> wire.DeviceStatus:
        return msgspec.structs.replace(device.status(), client_calls=self.client_calls)

    def _spawn(self, work) -> None:  # type: ignore[no-untyped-def]  # noqa: ANN001
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self, *, clean: bool) -> None:
        """Stop listening, let writes finish, close the devices."""
        self.frames.close()
        for device in self.devices.values():
            await device.log.idle()
            device.close(clean=clean)


class _Together:
    """Collector that sends one reply after all parts of a call have finished.

    If any part failed, the reply has a failed part's status.
    """

    def __init__(self, connection: ReplySink, parts: int) -> None:
        self._connection = connection
        self._left = parts
        self._answer = (wire.OK, b"")

    def reply(self, call: Frame, status: int, head: bytes = b"", body: Buffer = b"") -> None:
        """Record one part's result, and send the reply after the last part."""
        del body
        if status != wire.OK:
            self._answer = (status, head)
        self._left -= 1
        if not self._left:
            self._connection.reply(call, *self._answer)


_HELD_NOTHING = wire.encode(wire.ReplicaState())
_NOTHING_TOLD = RangeFence(b"", 0)
_ABSENT = (ZERO, 0, 0, 0, b"", 0, 0, 0)


def _version(device: Device, message: wire.ListCall) -> tuple[bytes, bytes]:
    """Return a value that changes with every record written to a range."""
    stats = device.stats(message.range_id)
    return stats.digest, stats.top


def _page_key(device: Device, message: wire.ListCall) -> bytes:
    page_request = msgspec.structs.replace(message, known=b"")
    return device.identity.device.to_bytes(4, "big") + wire.encode(page_request)


def _reply_page(
    connection: ServerConnection, call: Frame, message: wire.ListCall, page: bytes
) -> None:
    """Send a page, omitting its rows if the caller needs only the digest."""
    if message.digest_only or message.known == wire.digest_of_page(page):
        page = wire.without_rows(page)
    connection.reply(call, wire.OK, b"", page)


def _nothing() -> None:
    """Do nothing (callback for a ceiling write that no call waits for)."""
