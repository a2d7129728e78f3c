"""RPC handlers for registers: prepare, accept, read and fence.

A call on a register waits for any accept being written to it, so acceptor state never runs ahead of
the disk. A fence applies as soon as its write is queued.
"""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable
from functools import partial

from core.ballot import ZERO, clock_of, config_of, pack_ballot, stage_of
from core.env import Buffer
from core.errors import Corrupt
from core.rpc.frame import Frame
from core.rpc.link import ReplySink, ServerConnection
from objectd import read_wire, wire
from objectd.device import Device
from objectd.index import rows
from objectd.index.rows import RegisterRow
from objectd.log import record as records
from objectd.reclaim import Done
from objectd.rpc.admission import Sink, allowed_below_floor, reserve_bytes, run_call
from objectd.rpc.blobs import Spawn, status_of
from objectd.rpc.register_replies import (
    RangeFence,
    encode_replica_state,
    range_fence_of,
    reply_loaded,
    reply_unreadable,
    reply_verified,
    vote_of,
)
from objectd.rpc.retired import RetiredRanges
from objectd.rpc.ring import RingCalls, Slot

log = logging.getLogger("ringstack.objectd")

# Flags that a record may have on the wire.
FLAGS = wire.LIVE | wire.TOMBSTONE | wire.HAS_BLOBS | wire.HIDDEN | wire.PENDING
_LAST_WRITE_STAGE = wire.RETIRED_STAGE - 1


class RegisterCalls:
    """Handlers for the CASPaxos calls of all devices in one process.

    `writing` maps each register with an accept in flight to the calls that wait for that accept.
    """

    def __init__(
        self,
        ring: RingCalls,
        writing: dict[Slot, list[Callable[[], None]]],
        spawn: Spawn,
        retired: RetiredRanges,
    ) -> None:
        self._ring = ring
        self._writing = writing
        self._spawn = spawn
        self._retired = retired
        self._pending_fences: dict[tuple[int, bytes], int] = {}
        self._ceiling_waiters: dict[int, list[Callable[[], None]]] = {}
        self.operations: dict[int, Callable[[Device, ServerConnection, Frame], None]] = {
            wire.PREPARE: self._prepare,
            wire.PREPARE_SERIES: self._prepare_series,
            wire.ACCEPT: self._accept,
            wire.ACCEPT_ALL: self._accept_all,
            wire.READ: self._read,
            wire.READ_BATCH: self._read_batch,
            wire.FENCE: self._fence,
        }

    def _defer(
        self,
        device: Device,
        key: bytes,
        handler: Callable[[Device, Sink, Frame], None],
        connection: Sink,
        call: Frame,
    ) -> bool:
        """Queue a call behind this register's in-flight accept, if any.

        Return True if it was queued.
        """
        waiting = self._writing.get((device.identity.device, key))
        if waiting is None:
            return False
        waiting.append(partial(run_call, handler, device, connection, call))
        return True

    def reject_stale(
        self, device: Device, connection: ReplySink, call: Frame, range_id: bytes, stage: int
    ) -> bool:
        """Reply STALE and return True if the range is fenced at a stage above `stage`."""
        fenced_stage = self._fenced_stage(device, range_id)
        if stage >= fenced_stage:
            return False
        rejection = wire.Rejection(pack_ballot(fenced_stage, 0, 0))
        connection.reply(call, wire.STALE, wire.encode(rejection))
        return True

    def _fenced_stage(self, device: Device, range_id: bytes) -> int:
        pending_stage = self._pending_fences.get((device.identity.device, range_id), 0)
        return max(device.stats(range_id).stage, pending_stage)

    def _prepare(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_prepare(call.head)
        key = rows.register_key(message.range_id, message.name)
        if self._defer(device, key, self._prepare, connection, call):
            return
        ballot = message.ballot
        if self._ring.reject_misplaced(connection, call, message.range_id, config_of(ballot)):
            return
        if self.reject_stale(device, connection, call, message.range_id, _write_stage(ballot)):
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
        self._reply_state(device, connection, call, row, want=message.want, fence=fence)

    def _promise(self, device: Device, key: bytes, ballot: bytes) -> None:
        """Promise a ballot, and start raising the promise ceiling if the ballot is close to it."""
        device.acceptor.promise(key, ballot)
        ahead = device.acceptor.advance_ceiling(clock_of(ballot))
        if ahead is not None and device.identity.device not in self._ceiling_waiters:
            self._raise_ceiling(device, ahead, _noop, _noop)

    def _prepare_series(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        """Handle PREPARE_SERIES: promise one ballot for all names of a range.

        The call is rejected if any name from `first` up to, but excluding, `end` is already stored.
        """
        message = wire.decode_prepare_series(call.head)
        range_id, ballot = message.range_id, message.ballot
        if max(len(message.first), len(message.end)) > rows.NAME_TRUNCATE_BYTES:
            connection.reply(call, wire.BAD)  # Longer names are not stored in order.
            return
        start = rows.register_key(range_id, message.first)
        end = rows.register_key(range_id, message.end)
        for number, key in self._writing:
            if number == device.identity.device and start <= key < end:
                self._defer(device, key, self._prepare_series, connection, call)
                return
        if self._ring.reject_misplaced(connection, call, range_id, config_of(ballot)):
            return
        if self.reject_stale(device, connection, call, range_id, stage_of(ballot)):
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
            self._reply_state(device, connection, call, None, want=wire.WANT_BALLOT, fence=fence)

    def _may_promise(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        message: wire.Prepare | wire.PrepareSeries,
    ) -> bool:
        """Return True if the device's durable state already covers the requested promise.

        Promises are held only in memory. To honour them after a restart, the device must first
        store the ballot's stage as a fence, and a promise ceiling that covers the ballot's clock.
        It must also store the caller's sweep generation if that is newer.

        If one of these is missing, start writing it and return False. The call is retried after the
        write.
        """

        def retry() -> None:
            run_call(self.operations[call.operation], device, connection, call)

        def failed() -> None:
            connection.reply(call, wire.FAILED)

        def on_written(error: OSError | None) -> None:
            retry() if error is None else failed()

        stage = stage_of(message.ballot)
        if not self.has_reached(device, message.range_id, stage, message.generation, on_written):
            return False
        needed = device.acceptor.required_ceiling(message.ballot)
        if needed is not None:
            self._raise_ceiling(device, needed, retry, failed)
            return False
        return True

    def has_reached(
        self, device: Device, range_id: bytes, stage: int, generation: int, on_written: Done
    ) -> bool:
        """Return True if the device has this sweep generation and a durable fence at this stage.

        Otherwise, start writing the generation or the fence, and call `on_written` afterwards.
        """
        if generation > device.generation.effective:
            device.generation.raise_to(generation, on_written)
            return False
        if stage > device.stats(range_id).stage:
            self._write_fence(device, range_id, stage, on_written)
            return False
        return True

    def _raise_ceiling(
        self,
        device: Device,
        ceiling_us: int,
        retry: Callable[[], None],
        failed: Callable[[], None],
    ) -> None:
        """Sync a higher promise ceiling, then call `retry`, or `failed` on error."""
        waiters = self._ceiling_waiters.get(device.identity.device)
        if waiters is not None:
            waiters.append(retry)
            return
        self._ceiling_waiters[device.identity.device] = [retry]

        def done(error: OSError | None) -> None:
            waiting = self._ceiling_waiters.pop(device.identity.device)
            if error is None:
                device.acceptor.on_ceiling_synced(ceiling_us)
            else:
                if device.log.failed is None:  # A failed log has already been reported.
                    log.error("cannot sync a promise ceiling: %s", error)
                failed()
                waiting.pop(0)
            for waiter in waiting:
                waiter()

        device.write_ceiling(ceiling_us, done)

    def _accept_all(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        """Accept records under several names and send one reply."""
        message = wire.decode_accept_all(call.head)
        heads, lengths = message.heads, message.body_lengths
        if lengths and (len(lengths), sum(lengths)) != (len(heads), len(call.body)):
            connection.reply(call, wire.BAD)
            return
        first = wire.decode_accept(heads[0])
        range_id, stage = first.range_id, _write_stage(first.ballot)
        if self._ring.reject_misplaced(connection, call, range_id, config_of(first.ballot)):
            return
        # Without the fence, a proposer at an older stage would be refused forever, and never learn
        # that its container record is outdated.
        resume = resume_after_write(self._accept_all, device, connection, call)
        if not self.has_reached(device, range_id, stage, 0, resume):
            return
        combined = _CombinedReply(connection, len(heads))
        offsets = itertools.pairwise(itertools.accumulate(lengths, initial=0))
        bodies = [call.body[start:end] for start, end in offsets] or [call.body] * len(heads)
        for head, body in zip(heads, bodies, strict=True):
            self._accept(device, combined, call._replace(head=head, body=body))

    def _accept(self, device: Device, connection: ReplySink, call: Frame) -> None:
        message = wire.decode_accept(call.head)
        key = rows.register_key(message.range_id, message.name)
        if self._defer(device, key, self._accept, connection, call):
            return
        if not message.chosen and self._ring.reject_misplaced(
            connection, call, message.range_id, config_of(message.ballot)
        ):
            return
        stage = _LAST_WRITE_STAGE if message.chosen else _write_stage(message.ballot)
        if self.reject_stale(device, connection, call, message.range_id, stage):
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
        if blocking is None and message.ballot <= floor and not allowed_below_floor(message, floor):
            blocking = floor
        if blocking is not None:
            connection.reply(call, wire.REFUSED, wire.encode(wire.Rejection(blocking)))
            return
        rejection = device.generation.rejection_status(message)
        if rejection is not None:
            connection.reply(call, rejection, wire.encode(wire.Rejection(message.ballot)))
            return
        size = len(call.body)
        is_live = bool(message.flags & wire.LIVE)
        if is_live and not device.has_space_for(size, reserve_bytes(message, size, row)):
            connection.reply(call, wire.FULL)
            return
        if not message.chosen:
            device.acceptor.begin_accept(key, message.ballot)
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
            self._ring.on_write_done(slot)
            if error is None:
                device.acceptor.finish_accept(key, message.ballot)
            if not replied:
                connection.reply(call, status_of(error))
            for retry in waiting:
                retry()

        device.write_register(message, call.body, done, durable)

    def _read(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_read(call.head)
        key = rows.register_key(message.range_id, message.name)
        if self._defer(device, key, self._read, connection, call):
            return
        if self._ring.reject_misplaced(connection, call, message.range_id, message.config):
            return
        if self.reject_stale(device, connection, call, message.range_id, message.stage):
            return
        value = device.index.get(key)
        row = None if value is None else rows.unpack_register(value)
        fence = range_fence_of(device, message.range_id)
        self._reply_state(device, connection, call, row, want=message.want, fence=fence)

    def _read_batch(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        """Reply to several reads in one message.

        An accept that is still being written has not been acknowledged, so a vote may ignore it.
        """
        votes = [
            vote_of(device, read) if self._may_vote(device, read) else None
            for read in read_wire.decode_reads(call.head)
        ]
        if RegisterRow in map(type, votes):
            self._spawn(reply_loaded(device, connection, call, votes))
        else:
            connection.reply(call, wire.OK, b"", wire.encode(votes))

    def _may_vote(self, device: Device, read: wire.Read) -> bool:
        is_placed = self._ring.misplaced_status(read.range_id, read.config) is None
        return is_placed and read.stage >= self._fenced_stage(device, read.range_id)

    def _reply_state(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        row: RegisterRow | None,
        *,
        want: int,
        fence: RangeFence,
    ) -> None:
        """Reply with the stored register state and the requested part of its body."""
        if row is None:
            head = (
                _ABSENT_HEAD
                if fence == _NO_FENCE
                else wire.encode(wire.ReplicaState(*_ABSENT, *fence))
            )
            connection.reply(call, wire.OK, head)
            return
        if row.damaged:  # The accepted ballot is still known and is reported.
            connection.reply(call, wire.CORRUPT, encode_replica_state(row, fence))
            return
        in_row = bool(row.meta) or not row.meta_bytes
        if want == wire.WANT_BALLOT:
            connection.reply(call, wire.OK, encode_replica_state(row, fence))
        elif in_row and (want == wire.WANT_META or not row.inline_bytes):
            connection.reply(
                call, wire.OK, encode_replica_state(row, fence), row.summary + row.meta
            )
        else:
            self._reply_from_log(device, connection, call, row, want=want, fence=fence)

    def _reply_from_log(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        row: RegisterRow,
        *,
        want: int,
        fence: RangeFence,
    ) -> None:
        """Reply with a body from the log, immediately if it is cached."""
        try:
            data = device.log.read_cached(
                row.position.segment, row.body_offset, row.total_body_bytes
            )
        except (OSError, Corrupt):
            data = None
        if data is not None:
            reply_verified(device, connection, call, row, want=want, fence=fence, data=data)
            return
        self._spawn(self._read_and_reply(device, connection, call, row, want=want, fence=fence))

    async def _read_and_reply(
        self,
        device: Device,
        connection: ServerConnection,
        call: Frame,
        row: RegisterRow,
        *,
        want: int,
        fence: RangeFence,
    ) -> None:
        try:
            data = await device.log.read(
                row.position.segment, row.body_offset, row.total_body_bytes
            )
        except (OSError, Corrupt) as error:
            log.error("a register cannot be read from %s: %s", device.identity.name, error)
            reply_unreadable(device, connection, call, row, error)
            return
        reply_verified(device, connection, call, row, want=want, fence=fence, data=data)

    def _fence(self, device: Device, connection: ServerConnection, call: Frame) -> None:
        message = wire.decode_fence(call.head)
        if self._ring.reject_misplaced(connection, call, message.range_id, message.config):
            return
        if self.reject_stale(device, connection, call, message.range_id, message.stage):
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
        """Write a fence durably, and reject calls at older stages from now on.

        The fence applies before its write finishes. Otherwise, an accept at an older stage could
        become durable after the fence, and a listing that follows the fence could miss that accept.
        """
        slot = (device.identity.device, range_id)
        self._pending_fences[slot] = max(stage, self._pending_fences.get(slot, 0))

        def written(error: OSError | None) -> None:
            if self._pending_fences.get(slot) == stage:
                del self._pending_fences[slot]
            if error is None:
                self._retired.purge_if_retired(device, range_id)
            done(error)

        device.write(records.FENCE, range_id, stage.to_bytes(4, "big"), (), written)


def resume_after_write(
    handler: Callable[[Device, Sink, Frame], None], device: Device, connection: Sink, call: Frame
) -> Done:
    """Return a write's callback, which retries a call or, after an error, fails it."""
    retry = partial(run_call, handler, device, connection, call)
    return lambda error: retry() if error is None else connection.reply(call, wire.FAILED)


def _write_stage(ballot: bytes) -> int:
    """Return the stage at which a ballot may write. No ballot may write to a retired range."""
    return min(stage_of(ballot), _LAST_WRITE_STAGE)


class _CombinedReply:
    """Collector that sends one reply after all parts of a call have finished.

    If any part failed, the reply has a failed part's status.
    """

    def __init__(self, connection: ReplySink, parts: int) -> None:
        self._connection = connection
        self._remaining = parts
        self._result = (wire.OK, b"")

    def reply(self, call: Frame, status: int, head: bytes = b"", body: Buffer = b"") -> None:
        """Record one part's result, and send the reply after the last part."""
        del body
        if status != wire.OK:
            self._result = (status, head)
        self._remaining -= 1
        if not self._remaining:
            self._connection.reply(call, *self._result)


_ABSENT_HEAD = wire.encode(wire.ReplicaState())
_NO_FENCE = RangeFence(b"", 0)
_ABSENT = (ZERO, 0, 0, 0, b"", 0, 0, 0)


def _noop() -> None:
    """Do nothing (callback for a ceiling write that no call waits for)."""
