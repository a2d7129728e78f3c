"""The append-only log of a device: segments, group commit and scanning.

The log guarantees the following:

- The `append` callback runs only after the record is on stable storage. One fdatasync covers all
  records that waited together.
- A failed write reports the error for every record in its group. It leaves nothing that recovery
  could mistake for an acknowledged record.
- Records never move. Only whole sealed segments are removed.

The log is the source of truth, and all other state can be rebuilt from `scan`. Each group starts
with a mark, so that recovery can distinguish the last group, which may be torn, from synced groups.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from core import limits
from core.env import Buffer, Disk, File
from core.errors import Corrupt
from core.reserved_space import NO_ROOM
from objectd.log import record as records
from objectd.log.bit_repair import is_flipped_body
from objectd.log.record import LogPosition
from objectd.log.segment_scanner import (
    ONE_GROUP_BYTES_MAX,
    SCAN_BYTES,
    LostCallback,
    ScannedRecord,
    SegmentScanner,
    TolerantReader,
)

log = logging.getLogger("ringstack.objectd")

DIRECTORY = "log"
GAP_BYTES = 32  # Length of a run of zeros that counts as a gap. A sector is longer.


Done = Callable[[LogPosition | OSError], None]


class _PendingRecord(NamedTuple):
    buffers: tuple[Buffer, ...]
    length: int
    done: Done
    durable: Callable[[], None] | None
    cached: bool


def segment_path(number: int) -> str:
    """Return the path of a segment, relative to the device directory."""
    return f"{DIRECTORY}/{number:08d}.seg"


def _noop(_: int) -> None:
    """Do nothing (the default callback)."""


class Log:
    """The segments of one device, of which the last is being written."""

    def __init__(self, disk: Disk, log_key: bytes) -> None:
        self._disk = disk
        self._log_key = log_key
        self._files: dict[int, File] = {}
        self._pending: deque[_PendingRecord] = deque()
        self._task: asyncio.Task[None] | None = None
        self._roll_requested = False
        self._open_group = True  # The last group may have no mark after it.
        self.failed: OSError | None = None
        self.on_failure: Callable[[], None] = lambda: None
        self.on_acknowledged: Callable[[int], None] = (
            # Called after a group's last `durable` callback, with the number of callbacks.
            _noop
        )
        try:
            self._open_all()
        except Exception:
            self.close()
            raise
        self.active = max(self._files)

    def _open_all(self) -> None:
        self._disk.make_directory(DIRECTORY)
        for name in self._disk.list_directory(DIRECTORY):
            if name.endswith(".seg"):
                self._files[int(name[:-4])] = self._disk.open_append(f"{DIRECTORY}/{name}")
        if not self._files:
            self._open(1)

    # -- Writing ----------------------------------------------------------------------------------

    def append(
        self,
        prefix: bytes,
        body: tuple[Buffer, ...],
        done: Done,
        durable: Callable[[], None] | None = None,
        *,
        alone: bool = False,
        cached: bool = False,
    ) -> None:
        """Queue a record for the next group commit.

        Args:
            prefix: The encoded start of the record, which precedes the body.
            body: The buffers that make up the record's body.
            done: Called with the record's position once it is durable, or with the error.
            durable: Called once the record is durable, before any `done` callback of the group.
                Use it to reply to the client without waiting for those callbacks.
            alone: True if no concurrent request is likely. The record may then be written, and
                both callbacks called, before this method returns.
            cached: True if the record should stay in the page cache even in a large group.
        """
        if self.failed is not None:
            done(self.failed)
            return
        self._open_group |= bool(prefix)
        length = len(prefix) + sum(map(len, body))
        pending = _PendingRecord((prefix, *body), length, done, durable, cached)
        if self._task is not None:
            self._pending.append(pending)
        elif not (alone and self._commit_now(pending)):
            self._pending.append(pending)
            self._task = asyncio.get_running_loop().create_task(self._commit_groups())

    async def _commit_groups(self) -> None:
        """Write groups until the queue is empty.

        Records that arrive during a write form the next group.
        """
        try:
            while self._pending:
                # Yield once so that requests that have already arrived can join the group. A sync
                # costs far more than a loop iteration, so this saves a sixth of the CPU per small
                # PUT.
                await asyncio.sleep(0)
                await self._commit(self._take_group())
        finally:
            self._task = None

    def _take_group(self) -> list[_PendingRecord]:
        group: list[_PendingRecord] = []
        total = 0
        while self._pending and len(group) < limits.GROUP_RECORDS_MAX:
            total += self._pending[0].length
            if group and total > limits.GROUP_BYTES_MAX:
                break
            group.append(self._pending.popleft())
        return group

    def _commit_now(self, pending: _PendingRecord) -> bool:
        """Write and sync one record without leaving the event loop, if the disk is fast.

        Return True if the record was written or its failure was reported. Return False if the write
        was not attempted, so the caller must queue the record.
        """
        file = self._files[self.active]
        offset = file.size
        if offset >= limits.SEGMENT_BYTES or self._roll_requested:
            return False
        try:
            if not file.append_now((self._encode_mark([pending], offset), *pending.buffers)):
                return False
        except OSError as error:
            self._roll_back_group(file, offset, [pending], error)
            return True
        self._notify_durable([pending], offset)
        return True

    async def _commit(self, group: list[_PendingRecord]) -> None:
        file = self._files[self.active]
        offset = file.size
        try:
            if offset >= limits.SEGMENT_BYTES or self._roll_requested:
                await file.seal()  # A sealed segment ends with its last record.
                file, offset = self._open(self.active + 1), 0
            parts: list[Buffer] = [self._encode_mark(group, offset)]
            cached: set[int] = set()
            for pending in group:
                if pending.cached:
                    cached.update(range(len(parts), len(parts) + len(pending.buffers)))
                parts += pending.buffers
            await file.append_synced(parts, cached)
        except OSError as error:
            self._roll_back_group(file, offset, group, error)
            return
        self._notify_durable(group, offset)

    def _encode_mark(self, group: list[_PendingRecord], offset: int) -> bytes:
        lengths = [pending.length for pending in group]
        return records.encode_mark(self._log_key, self.active, offset, lengths)

    def _notify_durable(self, group: list[_PendingRecord], offset: int) -> None:
        """Run the callbacks of a group that is durable at `offset` in the active segment."""
        callbacks = [pending.durable for pending in group if pending.durable is not None]
        for callback in callbacks:
            callback()
        if callbacks:
            self.on_acknowledged(len(callbacks))
        segment = self.active
        offset += records.mark_bytes(len(group))
        for pending in group:
            try:
                pending.done(LogPosition(segment, offset, pending.length))
            except Exception as error:  # The later records are acknowledged, and must be indexed.
                context = {"message": "the callback of a log record failed", "exception": error}
                asyncio.get_running_loop().call_exception_handler(context)
            offset += pending.length

    def _roll_back_group(
        self, file: File, offset: int, group: list[_PendingRecord], error: OSError
    ) -> None:
        """Roll back a failed group and report the error.

        After any error except a full disk, the device accepts no more writes. A failed sync is
        never retried, because it may have lost pages that later syncs would not report.
        """
        if error.errno in NO_ROOM:
            try:
                file.truncate(offset)
            except OSError as second:
                self.failed = second
        else:
            self.failed = error
        for pending in group:
            pending.done(error)
        if self.failed is not None:
            self._fail(self.failed)

    def _fail(self, error: OSError) -> None:
        """Mark the log as failed and reject all queued records."""
        self.failed = error
        self.on_failure()
        while self._pending:
            self._pending.popleft().done(error)

    def check_directory(self) -> None:
        """Fail the log if its directory was removed, moved or replaced.

        Writes to a file that can no longer be found would be lost.
        """
        if self.failed is None:
            try:
                self.require_directory()
            except OSError as error:
                self._fail(error)

    def require_directory(self) -> None:
        """Raise OSError if the log's directory was removed, moved or replaced.

        Call this before writing next to the log, because another device may now own the directory.
        """
        if not self._files[self.active].is_at_path():
            raise OSError(errno.ENODEV, "its directory was removed, moved or replaced")

    def _open(self, number: int) -> File:
        self._files[number] = self._disk.open_append(segment_path(number))
        self.active = number
        self._roll_requested = False
        return self._files[number]

    def close_group(self) -> None:
        """Write an empty group if the log is idle.

        The new group's mark proves that the previous group was synced. Recovery then treats errors
        in the previous group as later damage, instead of truncating it as a torn write.
        """
        is_idle = self._task is None and self.failed is None
        if self._open_group and is_idle and self._files[self.active].size:
            self._open_group = False
            self.append(b"", (), self._on_group_closed)

    def _on_group_closed(self, result: LogPosition | OSError) -> None:
        self._open_group |= isinstance(result, OSError)

    def roll(self) -> None:
        """Start a new segment with the next group, so that this one can be compacted."""
        self._roll_requested = self._files[self.active].size > 0

    async def wait_idle(self) -> None:
        """Wait until every queued record has been written or rejected."""
        while self._task is not None:
            await asyncio.shield(self._task)

    # -- Reading ----------------------------------------------------------------------------------

    def shared_path(self, segment: int) -> str:
        """Return a segment's path for other local processes, or "" if it is unshared."""
        return self._disk.shared_path(segment_path(segment))

    def read_cached(self, segment: int, offset: int, length: int) -> bytes | None:
        """Return bytes of a segment if they are in memory, otherwise None.

        Raises:
            Corrupt: The segment is missing.
        """
        return self._file(segment).read_cached(offset, length)

    def will_read(self, segment: int, offset: int, length: int) -> None:
        """Start prefetching bytes of a segment into memory.

        Raises:
            Corrupt: The segment is missing.
        """
        self._file(segment).will_read(offset, length)

    async def read(self, segment: int, offset: int, length: int) -> bytes:
        """Read bytes of a segment.

        Raises:
            Corrupt: The segment is missing.
        """
        return await self._file(segment).read(offset, length)

    async def punch(self, segment: int, holes: Sequence[tuple[int, int]]) -> bool:
        """Punch (offset, length) holes in a segment that will never be written again.

        Returns:
            False if the space cannot be released this way.

        Raises:
            Corrupt: The segment is missing.
            OSError: The disk operation failed.
        """
        assert segment < self.synced[0], (
            "holes must not be punched where zeros indicate a torn write"
        )
        return await self._file(segment).punch(holes)

    def _file(self, segment: int) -> File:
        file = self._files.get(segment)
        if file is None:
            raise Corrupt("NoSegment", f"segment {segment} is missing")
        return file

    @property
    def position(self) -> tuple[int, int]:
        """Segment and offset of the next record."""
        return self.active, self._files[self.active].size

    @property
    def synced(self) -> tuple[int, int]:
        """Number and size of the last segment known to be on disk. The value never decreases."""
        if size := self._files[self.active].size:
            return self.active, size
        return max((entry for entry in self.sizes.items() if entry[1]), default=(0, 0))

    @property
    def segments(self) -> list[int]:
        """Numbers of all segments, oldest first."""
        return sorted(self._files)

    @property
    def sizes(self) -> dict[int, int]:
        """Size in bytes of each segment, oldest first.

        It is safe to read from a thread while a new segment is being opened.
        """
        return {number: file.size for number, file in sorted(self._files.copy().items())}

    def segment_bytes(self, number: int) -> int:
        """Return the length of a segment in bytes."""
        return self._files[number].size

    def remove(self, number: int) -> None:
        """Delete a sealed segment whose live records have been rewritten."""
        assert number != self.active, "the active segment cannot be removed"
        self._files.pop(number).close()
        self._disk.remove(segment_path(number))

    # -- Recovery ---------------------------------------------------------------------------------

    def recover_tail(self, offset: int = 0) -> None:
        """Truncate a torn last group from the active segment and sync the rest.

        A killed process may leave complete records that were never synced. They must not be served
        until they are durable.

        Only the last, unacknowledged group can be torn, because each group is written after the
        previous one was synced. Bodies are verified too, since a header may be complete while its
        body is not.

        A damaged record was once complete, and is kept, in these cases:

        - It lies before the last mark, or data was written after its group.
        - Only one bit is flipped.
        - It is corrupt, but no sector is missing.

        Raises:
            Corrupt: More than one group's worth of data is unreadable. This can happen in segments
                of the earliest releases, whose marks cannot be searched for.
        """
        file = self._files[self.active]
        assert offset <= file.size, "the index must not be ahead of the log"
        if offset == file.size:
            return
        # Cached pages of a failed write may look as if they had been written.
        file.flush_and_evict(offset)
        readable = TolerantReader(file)
        end = self._find_valid_end(readable, offset)
        if readable.unreadable or end is None:
            # Partly written pages would have to be read first, and the evidence of the damage must
            # be preserved.
            log.error("segment %d is damaged and closed to further writes", self.active)
            self._open(self.active + 1)
            return
        if end < file.size:
            log.info("truncating %d torn bytes from segment %d", file.size - end, self.active)
        file.truncate(end)

    def _find_valid_end(self, file: TolerantReader, offset: int) -> int | None:
        """Return the offset at which the active segment's valid data ends.

        If the last group is torn, this is the offset of the tear. Return None if that group has
        errors but data follows it. The next group had then been started, so the errors are later
        damage and not a torn write.

        Raises:
            Corrupt: More than one group is unreadable, or a newer release wrote the log.
        """
        end = group_end = offset
        torn: list[int] = []  # Offsets of damage in the most recent group.
        scanner = SegmentScanner(
            file,
            self.active,
            self._log_key,
            verify_bodies=True,
            lost=lambda at: torn.append(at.offset),
        )
        try:
            for scanned in scanner.records(offset):
                end = scanned.position.offset + scanned.position.length
                if scanned.header.kind == records.GROUP:
                    torn.clear()
                    group_end = end + sum(records.decode_lengths(scanned.head))
                elif (
                    not scanned.intact
                    and not scanned.flipped
                    and not _was_fully_written(file, scanned)
                ):
                    torn.append(scanned.position.offset)
        except Corrupt as error:
            if error.code != "DamagedLog" or file.size - end > ONE_GROUP_BYTES_MAX:
                raise
        end = min([end, *torn])
        if end < file.size and scanner.lost_last_mark is not None:
            # No scan could locate a part of that group, and all of it may have been acknowledged.
            return None
        return None if end < group_end and _has_data_after(file, group_end) else end

    def scan(
        self, segment: int, offset: int = 0, lost: LostCallback | None = None
    ) -> Iterator[ScannedRecord]:
        """Yield the records of a segment in order.

        Raises:
            Corrupt: A region holds no complete record, and there is no `lost` callback to report it
                to.
        """
        file, sealed = TolerantReader(self._file(segment)), segment != self.active
        for scanned in SegmentScanner(
            file, segment, self._log_key, lost=lost, sealed=sealed
        ).records(offset):
            if scanned.header.kind != records.GROUP:
                yield scanned

    def walk_verified(self, segment: int, offset: int = 0) -> Iterator[ScannedRecord]:
        """Yield records and group marks in order, verifying bodies.

        Raise Corrupt as `scan` does.
        """
        file = TolerantReader(self._file(segment))
        return SegmentScanner(file, segment, self._log_key, verify_bodies=True).records(offset)

    def read_record(self, position: LogPosition) -> bytes:
        """Read a whole record, blocking, with zeros in place of unreadable pages."""
        return TolerantReader(self._file(position.segment)).read_now(
            position.offset, position.length
        )

    def close(self) -> None:
        """Close every file."""
        for file in self._files.values():
            file.close()


def _was_fully_written(file: TolerantReader, scanned: ScannedRecord) -> bool:
    """Return True if a corrupt body was fully written and damaged later.

    That is the case if one bit is wrong or no part is missing.
    """
    size = scanned.header.body_bytes
    at = scanned.position.offset + scanned.position.length - size
    body = file.read_now(at, size)
    return is_flipped_body(scanned.header, scanned.head, body) or not _has_gap(body)


def _has_gap(body: bytes) -> bool:
    """Return True if the body starts or ends with a zero byte, or has a run of GAP_BYTES zeros.

    Such zeros suggest a torn write.
    """
    return not (body[0] and body[-1]) or bytes(GAP_BYTES) in body


def _has_data_after(file: TolerantReader, offset: int) -> bool:
    """Return True if the file has any nonzero byte at or after `offset`."""
    return any(
        file.read_now(start, SCAN_BYTES).strip(b"\0")
        for start in range(offset, file.size, SCAN_BYTES)
    )
