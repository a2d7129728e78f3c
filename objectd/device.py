"""A storage device: its log, the index derived from it, and its register acceptor.

`apply` is the only place where a record changes the index. It serves live writes (after their group
commit), recovery (the log's tail since the last index commit) and rebuilds (the whole log). It is
idempotent, and for registers it is order-independent because the highest ballot wins.

On a full disk, the index stays uncommitted until space is free again. The log still holds all data.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import struct
from collections.abc import Callable, Coroutine, Iterator
from typing import NoReturn

import msgspec
import xxhash

from core import limits
from core.ballot import clock_of
from core.decoding import DECODE_ERRORS
from core.env import Buffer, Disk, Env
from core.errors import Bug, Corrupt
from objectd import wire
from objectd.acceptor import Acceptor
from objectd.damage import DamageTracker
from objectd.generation import Generation
from objectd.identity import DeviceIdentity
from objectd.in_flight import track_in_flight
from objectd.index import rows
from objectd.index.blob_row import apply_blob, apply_drop
from objectd.index.interface import BAD_ROW, LOST_LOG, REBUILD_CODES, Index
from objectd.index.register_row import apply_register
from objectd.index.snapshot import purge_saved_rows
from objectd.indexed_log import IndexedLog
from objectd.log import record as records
from objectd.log.hints import HintedRecord, hint_path, read_hint
from objectd.log.record import BlobHead, LogPosition, RegisterHead
from objectd.log.segment_list import missing_regions
from objectd.log.segment_scanner import ScannedRecord, read_sidecar
from objectd.reclaim import Reclaim
from objectd.state import load_state, read_state, save_ring, save_state
from ring.epoch import Epoch

log = logging.getLogger("ringstack.objectd")

_POSITION = struct.Struct(">IQ")
POSITION_KEY = rows.META_TABLE + b"position"
CEILING_KEY = rows.META_TABLE + b"ceiling"
COUNTS_KEY = rows.META_TABLE + b"counts"
LOG_KEY = rows.META_TABLE + b"log"
FULL_RESERVE_BYTES = 64 * limits.MIB  # Reserved for tombstones, fences and compaction.
# Below this much free space, dead data is reclaimed immediately.
LOW_BYTES = 4 * FULL_RESERVE_BYTES
# Deleted data is also reclaimed promptly when free space is below the live bytes divided by this.
LOW_SPACE_DIVISOR = 20
# The index is not committed with less free space than this.
INDEX_FREE_BYTES_MIN = 16 * limits.MIB
SPACE_CHECK_BYTES = 2 * limits.MIB  # Bytes written between two checks of the free space.
COMMIT_RECORDS = 2048
_MALFORMED_ERRORS = (*DECODE_ERRORS, struct.error, OverflowError, IndexError)


class Device(IndexedLog):
    """The storage of one device. All methods run in the event loop and never wait for the disk."""

    def __init__(self, env: Env, disk: Disk, index: Index, identity: DeviceIdentity) -> None:
        self.state = load_state(disk, env.random_bytes)
        # Whether the state was persisted, which a full disk can prevent.
        self.state_persisted = read_state(disk) == self.state
        super().__init__(env, disk, index, identity, self.state.log_key)
        self.log.on_failure = self._distrust_index
        self.lost_regions: list[LogPosition] = []  # Regions of the log whose contents are lost.
        self._applied: tuple[int, int] | None = None
        self._committed = (0, 0)
        self._free_bytes = disk.free_bytes()
        self._written_since_check = 0
        self.reserved_bytes = 0  # Reserved space that other users of the disk cannot take.
        self.recovered_records = 0
        self._stored_ceiling_us = 0
        self._recovering = False
        # The index no longer follows the log, and only a restart repairs it.
        self._broken = False
        self.is_closed = False
        # The index lacks a record that may already have been acknowledged.
        self.index_incomplete = False
        self.damage = DamageTracker(self)
        self.release: Callable[[], None] | None = None
        # Background coroutine that runs while the device is open.
        self.background_task: Callable[[], Coroutine[None, None, None]] | None = None
        self.generation = Generation(self)
        self.reclaim = Reclaim(self, self.generation, self.damage)
        self.acceptor = Acceptor(self.state.doubt)
        try:
            self._recover(cut=True)
            self.write_segment_list()
        except Exception as error:
            if isinstance(error, Corrupt) and error.code in REBUILD_CODES:
                index.distrust()  # The next start rebuilds the index.
            # Avoid leaking files, because opening is retried for as long as the process runs.
            self.log.close()
            if isinstance(error, _MALFORMED_ERRORS):
                message = f"a log record has a valid checksum but invalid contents: {error!r}"
                raise Corrupt("BadRecord", message) from error
            raise
        self.acceptor = Acceptor(max(self._stored_ceiling_us, self.state.doubt))

    def adopt_ring(self, epoch: Epoch) -> None:
        """Adopt a newer ring, storing it on the device before it is relied on.

        Raises:
            OSError: The ring cannot be stored.
        """
        if epoch.number > self.state.epoch:
            self.log.require_directory()
            save_ring(self.disk, epoch)
            self._update_state(epoch=epoch.number)

    def begin_doubt(self, promised_us: int = 0) -> None:
        """Put the device in doubt, which means that it may have lost registers.

        The device does not vote until it has resynchronised its registers. `promised_us` is the
        highest ballot clock that the device promised according to its rollback marker.

        Raises:
            OSError: The doubt state cannot be stored.
        """
        self.changes.revoke()
        self.flush_stats()
        highest_clocks = [clock_of(self.stats(range_id).top) for range_id in self.ranges()]
        ceiling_us = max(self._stored_ceiling_us, self.acceptor.ceiling_us, promised_us)
        known_us = max([self.env.wall_us(), ceiling_us, *highest_clocks])
        doubt = known_us + limits.CEILING_AHEAD_US
        log.error(
            "%s: some registers may be missing; resynchronising from other devices",
            self.identity.name,
        )
        self._update_state(doubt=doubt)
        self.acceptor = Acceptor(doubt)

    async def end_doubt(self) -> None:
        """Let the device vote again after resynchronising its registers. May raise OSError."""
        done: asyncio.Future[OSError | None] = asyncio.get_running_loop().create_future()
        self.write_ceiling(self.state.doubt, done.set_result)
        error = await done
        if error is not None:
            raise error
        await self.env.offload(lambda: self._update_state(doubt=0))
        log.warning("%s is back in service", self.identity.name)

    def _update_state(self, **change: int) -> None:
        """Persist a change to the device state, or raise OSError.

        The write is retried if another thread changed the state concurrently, so that neither
        change is lost.
        """
        self.log.require_directory()
        while True:
            before = self.state
            state = msgspec.structs.replace(before, **change)
            save_state(self.disk, state)
            if self.state is before:
                self.state = state
                return

    # -- Recovery ---------------------------------------------------------------------------------

    def _recover(self, *, cut: bool) -> None:
        """Bring the index up to date: truncate a torn tail, then replay unindexed records.

        If records are lost, the doubt mark is stored before the index is committed. A later start
        that trusts the index would not detect the loss again.

        Raises:
            Corrupt: The index does not match the current log, and the next start rebuilds it.
            OSError: The disk failed.
        """
        self._recovering = True
        self.set_snapshot(None)  # The index may have lost its saved rows.
        self.lost_regions.clear()
        segment, offset = self._load_index_metadata()
        if cut:
            self._detect_lost_segments(segment, offset)
            self.log.recover_tail(offset if segment == self.log.active else 0)
        sizes = self.log.sizes
        for number in sizes:
            if number < segment:
                continue
            for scanned, body_prefix in self._segment_records(
                number, offset if number == segment else 0
            ):
                self.replay(scanned, body_prefix)
        if any(live for number, live in self._segment_live.items() if number not in sizes):
            # The index may instead predate a compaction, but the two cases cannot be distinguished.
            self._require_rebuild()
        for position in self.lost_regions:
            log.error("%s: segment %d, byte %d: %d bytes are lost", self.identity.name, *position)
        if self.lost_regions:
            self.begin_doubt()
        self._recovering = self.rebuilding = False
        if cut:
            self.commit_index()

    def _detect_lost_segments(self, segment: int, offset: int) -> None:
        """Record missing or truncated segments as lost.

        `segment` and `offset` give the index's position in the log.

        Raises:
            Corrupt: The index still refers to lost records.
        """
        sizes = self.log.sizes
        self.lost_regions += missing_regions(self.disk, sizes)
        is_short = segment > self.log.active or offset > sizes.get(segment, offset)
        if (self.lost_regions or is_short) and not self.rebuilding:
            self._require_rebuild()

    def _require_rebuild(self) -> NoReturn:
        """Set the doubt mark and raise Corrupt, so that the next start rebuilds the index."""
        self.begin_doubt()
        raise Corrupt(LOST_LOG, "some of the log is missing; the index will be rebuilt")

    def _load_index_metadata(self) -> tuple[int, int]:
        """Load the index's metadata and return the log position up to which it is complete.

        Raises:
            Corrupt: The index is damaged or belongs to another log.
        """
        # Earlier releases did not write this row.
        if self.index.get(LOG_KEY) not in {None, self._log_fingerprint()}:
            raise Corrupt(BAD_ROW, "the index belongs to another log; it will be rebuilt")
        self._ranges.invalidate()
        self.listing_gaps.clear()
        self.hidden_counts.clear()
        self._segments_dirty.clear()
        self._segment_live = {
            int.from_bytes(key[1:], "big"): rows.unpack_number(value)
            for key, value in self.index.scan(rows.SEGMENT_TABLE, b"H")
        }
        counts = self.index.get(COUNTS_KEY)
        self.blob_count, self.register_count = (
            (0, 0) if counts is None else struct.unpack(">QQ", rows.without_sum(counts))
        )
        ceiling = self.index.get(CEILING_KEY)
        if ceiling is not None:
            self._stored_ceiling_us = max(self._stored_ceiling_us, rows.unpack_number(ceiling))
        self._uncommitted = 0
        stored = self.index.get(POSITION_KEY)
        self.rebuilding = stored is None
        self.generation.load()
        segment, offset = (0, 0) if stored is None else _POSITION.unpack(rows.without_sum(stored))
        self._committed = (segment, offset)
        return segment, offset

    def _log_fingerprint(self) -> bytes:
        return rows.pack_number(xxhash.xxh3_64_intdigest(self.state.log_key))

    def _segment_records(self, number: int, offset: int) -> Iterator[HintedRecord]:
        """Yield the records of a segment, from its hint file if that is usable."""
        if not offset and number != self.log.active:
            data = read_sidecar(self.disk, hint_path(number))
            hinted = read_hint(data, number, self.log.segment_bytes(number))
            if hinted is not None:
                yield from hinted
                return
        for scanned in self.log.scan(number, offset, self.lost_regions.append):
            yield scanned, None

    def replay(self, scanned: ScannedRecord, body_prefix: bytes | None = None) -> None:
        """Apply one log record. The caller may pass a register's summary and meta from a hint."""
        self.recovered_records += 1
        body = body_prefix or b""
        if body_prefix is None and scanned.header.kind == records.REGISTER:
            size = scanned.header.body_bytes
            at = scanned.position.offset + scanned.position.length - size
            body = self.log.read_record(LogPosition(scanned.position.segment, at, size))
            if not scanned.intact or not records.body_matches(scanned.header, scanned.head, body):
                log.error("%s: a register in segment %d is damaged", *self._log_arguments(scanned))
                body = b""
        self._applied = (scanned.position.segment, scanned.position.offset)
        self.apply(scanned, body)
        self._applied = None

    def _log_arguments(self, scanned: ScannedRecord) -> tuple[str, int]:
        return self.identity.name, scanned.position.segment

    # -- Applying records to the index ------------------------------------------------------------

    def apply(self, scanned: ScannedRecord, body: bytes) -> None:
        """Update the index for a durable record.

        For a register, `body` starts with the summary and meta. If an expected body is empty, it
        was lost and the register is stored as damaged. Its value is then unknown, but the accept
        must not be forgotten.
        """
        kind = scanned.header.kind
        if kind == records.REGISTER:
            apply_register(self, self.generation, self.damage, scanned, body)
        elif kind == records.BLOB:
            apply_blob(self, self.damage, scanned)
        elif kind in {records.DROP, records.DROP_PIECES}:
            for target in records.pieces_of(kind, scanned.head):
                apply_drop(self, self.damage, scanned, target)
        elif kind == records.FENCE:
            self._apply_fence(scanned)
        elif kind == records.GENERATION:
            self.generation.apply(scanned)
        elif kind == records.TOUCH:
            self.generation.apply_touch(scanned)
        elif kind == records.FLOOR:
            self.reclaim.apply_floor(scanned)
        elif kind == records.FORGET:
            self.reclaim.apply_forget(scanned)
        elif kind == records.CEILING:
            ceiling_us = int.from_bytes(scanned.head, "big")
            self._stored_ceiling_us = max(self._stored_ceiling_us, ceiling_us)
        else:
            raise Bug("UnknownRecord", f"unknown record kind {kind}")
        self._uncommitted += 1
        if self._uncommitted % COMMIT_RECORDS == 0:
            self.commit_index()

    def _apply_fence(self, scanned: ScannedRecord) -> None:
        stats = self.stats(scanned.key)
        stage = int.from_bytes(scanned.head, "big")
        self._ranges.put(scanned.key, stats._replace(stage=max(stats.stage, stage)))

    @property
    def stored_ceiling_us(self) -> int:
        """The highest promise ceiling in the log."""
        return self._stored_ceiling_us

    def commit_index(self) -> None:
        """Commit all applied records to the index, together with the log position.

        Do nothing if free space is too low, because the log holds the data and a later commit will
        cover it. If the commit fails anyway, the rolled-back records are replayed from the log.
        """
        if self._recovering or self._broken or self.disk.free_bytes() < INDEX_FREE_BYTES_MIN:
            return
        try:
            self.generation.purge()
            if self.snapshot is None:
                purge_saved_rows(self.index)
            self.write_counters()
            self.index.commit()
            self._uncommitted = 0
            self._committed = self._applied_position()
        except Corrupt as error:
            self.on_index_corrupt(error)
        except OSError as error:
            log.warning("%s: the index could not be committed: %s", self.identity.name, error)
            self._recover_or_stop()

    def write_counters(self) -> None:
        """Write the current statistics, counters and log position to the index."""
        self.flush_stats()
        for number in sorted(self._segments_dirty):
            live = self._segment_live[number]
            self.index.put(rows.segment_key(number), rows.pack_number(live))
        self._segments_dirty.clear()
        counts = struct.pack(">QQ", self.blob_count, self.register_count)
        self.index.put(COUNTS_KEY, rows.with_sum(counts))
        self.index.put(LOG_KEY, self._log_fingerprint())
        self.index.put(CEILING_KEY, rows.pack_number(self._stored_ceiling_us))
        self.index.put(POSITION_KEY, rows.with_sum(_POSITION.pack(*self._applied_position())))

    def _recover_or_stop(self) -> None:
        try:
            self._recover(cut=False)
        except (Corrupt, OSError):
            log.exception("%s: the log cannot be read back", self.identity.name)
            self._stop()

    def _distrust_index(self) -> None:
        """Make the next start rebuild the index, because the disk has failed.

        The index on disk may be incomplete even if the page cache still holds a valid copy.
        """
        with contextlib.suppress(OSError):  # Closing the device retries this.
            self.index.distrust()

    def _stop(self) -> None:
        """Stop all writes and commits until a restart, because the index has diverged."""
        self._broken = True
        self.set_snapshot(None)
        self.changes.revoke()
        self.log.failed = OSError(errno.EIO, "the index has diverged from the log")

    def on_index_corrupt(self, error: Corrupt) -> None:
        """Handle index corruption by stopping the device, which is reopened and rebuilt."""
        if not self._broken:
            log.error("%s: %s", self.identity.name, error.message)
        self.index.distrust()
        self._stop()

    def _applied_position(self) -> tuple[int, int]:
        """Return the log position before which all records are in the index.

        A group is applied in the event loop iteration that observes its sync. The only durable but
        unapplied records are therefore the current one and the rest of its group.
        """
        return self._applied if self._applied is not None else self.log.synced

    def is_uncommitted(self, position: LogPosition) -> bool:
        """Return True if the committed index does not yet include a record.

        A restart replays such a record and may depend on it.
        """
        return (position.segment, position.offset) >= self._committed

    @property
    def broken(self) -> bool:
        """True if the index has diverged from the log, so the device must be reopened."""
        return self._broken

    @property
    def uncommitted(self) -> int:
        """The number of records applied since the last index commit."""
        return self._uncommitted

    # -- Writing ----------------------------------------------------------------------------------

    def has_space_for(self, byte_count: int, reserve_bytes: int = FULL_RESERVE_BYTES) -> bool:
        """Return False if writing `byte_count` bytes would use the reserved free space."""
        self._written_since_check += byte_count
        if self._written_since_check > SPACE_CHECK_BYTES or self._available_bytes <= reserve_bytes:
            self._free_bytes = self.disk.free_bytes()
            self._written_since_check = byte_count
        return self._available_bytes > reserve_bytes

    @property
    def _available_bytes(self) -> int:
        return self._free_bytes + self.reserved_bytes - self._written_since_check

    def write(  # noqa: PLR0913
        self,
        kind: int,
        key: bytes,
        head: bytes,
        body: tuple[Buffer, ...],
        done: Callable[[OSError | None], None],
        durable: Callable[[], None] | None = None,
        *,
        alone: bool = False,
        cached: bool = False,
    ) -> None:
        """Append a record, call `durable` once it is synced, apply it, then call `done`."""
        body_bytes = sum(map(len, body))
        wall_us = self.env.wall_us()
        prefix = records.encode_prefix(kind, key, head, body_bytes, wall_us)

        def appended(result: LogPosition | OSError) -> None:
            if isinstance(result, OSError):
                done(result)
                return
            if durable is None:
                self.changes.on_record(kind, key)
            header = records.RecordHeader(kind, len(key), len(head), body_bytes, wall_us, b"")
            body_prefix = bytes(body[0]) if body and kind == records.REGISTER else b""
            done(self._apply_written(ScannedRecord(result, header, key, head), body_prefix))

        acknowledge = durable and self.changes.raising_before(durable, kind, key)
        self.log.append(prefix, body, appended, acknowledge, alone=alone, cached=cached)

    def _apply_written(self, scanned: ScannedRecord, body: bytes) -> OSError | None:
        """Apply a newly durable record, and return an error if it cannot be indexed.

        After an error, the device accepts no more writes and never commits the index, whose
        contents are now unknown. A restart recovers it from the last commit.
        """
        if self._broken:
            self.index_incomplete = True
            return self.log.failed
        self._applied = (scanned.position.segment, scanned.position.offset)
        try:
            self.apply(scanned, body)
        except Corrupt as error:
            self.index_incomplete = True
            self.on_index_corrupt(error)
            return self.log.failed
        except Exception:
            log.exception("%s: a record could not be indexed", self.identity.name)
            self.index_incomplete = True
            self._stop()
            return self.log.failed
        finally:
            self._applied = None
        return None

    def rewrite(
        self,
        scanned: ScannedRecord,
        raw: bytes,
        body: bytes,
        done: Callable[[OSError | None], None],
    ) -> None:
        """Append an unchanged copy of a record from an old segment, for compaction."""

        def appended(result: LogPosition | OSError) -> None:
            if isinstance(result, OSError):
                done(result)
            else:
                body_prefix = body if scanned.header.kind == records.REGISTER else b""
                done(self._apply_written(scanned._replace(position=result), body_prefix))

        self.log.append(raw, (), appended, cached=scanned.header.kind == records.REGISTER)

    def write_register(
        self,
        call: wire.Accept,
        body: Buffer,
        done: Callable[[OSError | None], None],
        durable: Callable[[], None] | None = None,
    ) -> None:
        """Write an accepted register record durably, and keep it in the page cache for reads."""
        head = records.encode_head(
            RegisterHead(
                call.ballot,
                call.flags,
                call.size,
                call.expires_s,
                call.digest,
                call.summary_bytes,
                call.meta_bytes,
            )
        )
        key, alone = call.range_id + call.name, call.alone
        self.write(records.REGISTER, key, head, (body,), done, durable, alone=alone, cached=True)

    def write_blob(
        self,
        call: wire.PutBlob,
        body: Buffer,
        done: Callable[[OSError | None], None],
        *,
        cached: bool = False,
    ) -> None:
        """Write a blob piece durably. With `cached`, the piece stays in the page cache."""
        stamp = max(call.stamp, self.generation.number)
        head = records.encode_head(BlobHead(call.owner, call.total, call.sums, call.policy, stamp))
        on_written = track_in_flight(self._incoming, (call.blob,), done)
        key = call.blob + bytes((call.fragment,))
        self.write(records.BLOB, key, head, (body,), on_written, cached=cached)

    def status(self) -> wire.DeviceStatus:
        """Return the device's usage and health counters."""
        self._free_bytes = self.disk.free_bytes()
        self._written_since_check = 0
        return wire.DeviceStatus(
            self.identity.device,
            self.identity.name,
            self._free_bytes,
            sum(map(self.log.segment_bytes, self.log.segments)),
            self.live_bytes,
            self.blob_count,
            self.register_count,
            len(self.log.segments),
            self.log.failed is None,
            damaged=len(self.damage.pieces) + len(self.damage.registers),
            scrubbed=self.damage.scrubbed,
            scrub_rounds=self.damage.scrub_rounds,
            doubt=self.state.doubt,
            low=self.log.failed is None  # The free space of a failed disk is unknown.
            and self._free_bytes < max(LOW_BYTES, self.live_bytes // LOW_SPACE_DIVISOR),
            file_system=self.disk.file_system(),
        )

    def close(self, *, clean: bool) -> None:
        """Commit the index and close the device, releasing its lock last."""
        self.is_closed = True
        self.changes.revoke()
        self.set_snapshot(None)
        self.commit_index()
        if self.log.failed is not None:
            self._distrust_index()
        self.index.close(clean=clean and not self._broken)
        self.log.close()
        if self.release is not None:
            self.release()
