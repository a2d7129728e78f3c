"""The append-only log of a device: segments, group commit, scan.

Promises: `append`'s callback runs only after the record is on stable storage (one fdatasync for all
that waited together); a failed write answers every record of its group with the error and leaves
nothing behind that recovery could take for a record that was acknowledged; records never move, only
whole sealed segments go. The log is the truth; everything else can be rebuilt from `scan`. Each group
begins with a mark, so that recovery can tell the last one, which may be torn, from those that were synced.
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
    Lost,
    Readable,
    Scanned,
    Walk,
)

log = logging.getLogger("ringstack.objectd")

DIRECTORY = "log"
GAP_BYTES = 32  # of zeros; a sector has more


Done = Callable[[LogPosition | OSError], None]


class _Waiting(NamedTuple):
    buffers: tuple[Buffer, ...]
    length: int
    done: Done
    durable: Callable[[], None] | None


def segment_path(number: int) -> str:
    """Path of a segment below the device's directory."""
    return f"{DIRECTORY}/{number:08d}.seg"


def _nothing(_: int) -> None:
    """Nobody listens."""


class Log:
    """Segments of one device, the last of which is being written."""

    def __init__(self, disk: Disk, log_key: bytes) -> None:
        self._disk = disk
        self._log_key = log_key
        self._files: dict[int, File] = {}
        self._waiting: deque[_Waiting] = deque()
        self._task: asyncio.Task[None] | None = None
        self._roll = False
        self._open_group = True  # the last one may have no mark behind it
        self.failed: OSError | None = None
        self.on_failure: Callable[[], None] = lambda: None
        self.answered: Callable[[int], None] = (
            _nothing  # after the last `durable` of a group; how many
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

    # -- writing -------------------------------------------------------------------------------

    def append(
        self,
        prefix: bytes,
        body: tuple[Buffer, ...],
        done: Done,
        durable: Callable[[], None] | None = None,
        *,
        alone: bool = False,
    ) -> None:
        """Queue a record; `done` gets its place once durable, or the error.

        `durable` is called before every `done` of its group: what it answers can be on its way while they work.
        `alone`: nobody is likely to ask for anything else meanwhile, so both may be called before this returns.
        """
        if self.failed is not None:
            done(self.failed)
            return
        self._open_group |= bool(prefix)
        length = len(prefix) + sum(map(len, body))
        waiting = _Waiting((prefix, *body), length, done, durable)
        if self._task is not None:
            self._waiting.append(waiting)
        elif not (alone and self._commit_now(waiting)):
            self._waiting.append(waiting)
            self._task = asyncio.get_running_loop().create_task(self._commit_groups())

    async def _commit_groups(self) -> None:
        """Write groups until nothing waits; what arrives meanwhile forms the next group."""
        try:
            while self._waiting:
                # a turn of the loop lets everything that has already come join the group: a sync costs
                # far more than a turn (a sixth less CPU for each small PUT)
                await asyncio.sleep(0)
                await self._commit(self._take_group())
        finally:
            self._task = None

    def _take_group(self) -> list[_Waiting]:
        group: list[_Waiting] = []
        total = 0
        while self._waiting and len(group) < limits.GROUP_RECORDS_MAX:
            total += self._waiting[0].length
            if group and total > limits.GROUP_BYTES_MAX:
                break
            group.append(self._waiting.popleft())
        return group

    def _commit_now(self, waiting: _Waiting) -> bool:
        """Write a group of one at once, if the disk is quick; False when nothing was done."""
        file = self._files[self.active]
        offset = file.size
        if offset >= limits.SEGMENT_BYTES or self._roll:
            return False
        try:
            if not file.append_now((self._mark([waiting], offset), *waiting.buffers)):
                return False
        except OSError as error:
            self._refuse(file, offset, [waiting], error)
            return True
        self._tell([waiting], offset)
        return True

    async def _commit(self, group: list[_Waiting]) -> None:
        file = self._files[self.active]
        offset = file.size
        try:
            if offset >= limits.SEGMENT_BYTES or self._roll:
                await file.seal()  # it ends with its last record
                file, offset = self._open(self.active + 1), 0
            parts = [part for waiting in group for part in waiting.buffers]
            await file.append_synced([self._mark(group, offset), *parts])
        except OSError as error:
            self._refuse(file, offset, group, error)
            return
        self._tell(group, offset)

    def _mark(self, group: list[_Waiting], offset: int) -> bytes:
        lengths = [waiting.length for waiting in group]
        return records.encode_mark(self._log_key, self.active, offset, lengths)

    def _tell(self, group: list[_Waiting], offset: int) -> None:
        """A group is durable from `offset` on in the active segment."""
        answers = [waiting.durable for waiting in group if waiting.durable is not None]
        for answer in answers:
            answer()
        if answers:
            self.answered(len(answers))
        segment = self.active
        offset += records.mark_bytes(len(group))
        for waiting in group:
            waiting.done(LogPosition(segment, offset, waiting.length))
            offset += waiting.length

    def _refuse(self, file: File, offset: int, group: list[_Waiting], error: OSError) -> None:
        """Take a failed group back. After anything but a full disk the device takes no more writes.

        A failed sync may have lost pages that later syncs would not report, so it is never retried.
        """
        if error.errno in NO_ROOM:
            try:
                file.truncate(offset)
            except OSError as second:
                self.failed = second
        else:
            self.failed = error
        for waiting in group:
            waiting.done(error)
        if self.failed is not None:
            self._fail(self.failed)

    def _fail(self, error: OSError) -> None:
        """Take nothing more."""
        self.failed = error
        self.on_failure()
        while self._waiting:
            self._waiting.popleft().done(error)

    def check_place(self) -> None:
        """What is written to a file that nobody can find later is lost: the log has failed then."""
        if self.failed is None:
            try:
                self.require_place()
            except OSError as error:
                self._fail(error)

    def require_place(self) -> None:
        """Whoever writes beside the log asks first: another device may have the directory by now. Raises OSError."""
        if not self._files[self.active].named():
            raise OSError(errno.ENODEV, "its directory was removed, moved or replaced")

    def _open(self, number: int) -> File:
        self._files[number] = self._disk.open_append(segment_path(number))
        self.active = number
        self._roll = False
        return self._files[number]

    def close_group(self) -> None:
        """Write a mark when nobody else writes: so it is known later that the last group was synced, and what is damaged in it is not torn."""
        is_idle = self._task is None and self.failed is None
        if self._open_group and is_idle and self._files[self.active].size:
            self._open_group = False
            self.append(b"", (), self._group_closed)

    def _group_closed(self, result: LogPosition | OSError) -> None:
        self._open_group |= isinstance(result, OSError)

    def roll(self) -> None:
        """Let the next group begin a new segment, so that this one can be compacted."""
        self._roll = self._files[self.active].size > 0

    async def idle(self) -> None:
        """Wait until everything queued has been written or refused."""
        while self._task is not None:
            await asyncio.shield(self._task)

    # -- reading -------------------------------------------------------------------------------

    def shared_path(self, segment: int) -> str:
        """Where other processes of this machine can read a segment; empty if they cannot."""
        return self._disk.shared_path(segment_path(segment))

    def read_cached(self, segment: int, offset: int, length: int) -> bytes | None:
        """Bytes of a segment if they are in memory. Raises Corrupt when the segment is gone."""
        return self._file(segment).read_cached(offset, length)

    def will_read(self, segment: int, offset: int, length: int) -> None:
        """Have bytes of a segment on their way into memory. Raises Corrupt when the segment is gone."""
        self._file(segment).will_read(offset, length)

    async def read(self, segment: int, offset: int, length: int) -> bytes:
        """Bytes of a segment. Raises Corrupt when the segment is gone."""
        return await self._file(segment).read(offset, length)

    async def punch(self, segment: int, holes: Sequence[tuple[int, int]]) -> bool:
        """Give back the space of (offset, length) in a segment that is never written again; False when it cannot be. Raises Corrupt, OSError."""
        assert segment < self.synced[0], "what may be torn is told by its zeros"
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
        """The same, of the last segment that is known to be on the disk: it never goes back."""
        if size := self._files[self.active].size:
            return self.active, size
        return max((one for one in self.sizes.items() if one[1]), default=(0, 0))

    @property
    def segments(self) -> list[int]:
        """Numbers of all segments, oldest first."""
        return sorted(self._files)

    @property
    def sizes(self) -> dict[int, int]:
        """Bytes of all segments, oldest first. A thread may ask while another segment is begun."""
        return {number: file.size for number, file in sorted(self._files.copy().items())}

    def segment_bytes(self, number: int) -> int:
        """Length of a segment."""
        return self._files[number].size

    def remove(self, number: int) -> None:
        """Delete a sealed segment whose living records have been written again."""
        assert number != self.active, "the active segment cannot be removed"
        self._files.pop(number).close()
        self._disk.remove(segment_path(number))

    # -- recovery ------------------------------------------------------------------------------

    def recover_tail(self, offset: int = 0) -> None:
        """Cut the active segment where its last group is torn, and make the rest of it durable.

        A process that was killed may leave whole records that were never synced: they may not be shown
        before they are.
        Only the last, unacknowledged group can be torn: the next one is written after the one before it
        was synced. Bodies are verified too, since a header may be whole and its body not. What is bad
        before the last mark, or before anything that was written behind its group, was whole once and stays, and so does what only one
        flipped bit keeps from being whole, or what is wrong and lacks no sector.
        Raises Corrupt when more is unreadable than one group can be: in a segment of the first releases, say,
        whose marks cannot be searched for.
        """
        file = self._files[self.active]
        assert offset <= file.size, "the index has nothing that the log lacks"
        if offset == file.size:
            return
        file.settle(offset)  # pages of a failed write may look as if they had been written
        readable = Readable(file)
        end = self._whole_end(readable, offset)
        if readable.unreadable or end is None:
            # pages that are written in part have to be read, and what tells of damage has to stay
            log.error("segment %d is damaged and not written any more", self.active)
            self._open(self.active + 1)
            return
        if end < file.size:
            log.info("cutting %d torn bytes off segment %d", file.size - end, self.active)
        file.truncate(end)

    def _whole_end(self, file: Readable, offset: int) -> int | None:
        """Where the active segment ends, or its last group is torn. Raises Corrupt.

        None when that is damaged and not torn, which only what was written behind it tells: the next group was begun.
        """
        end = group_end = offset
        torn: list[int] = []  # places in the group met last
        walk = Walk(
            file,
            self.active,
            self._log_key,
            verify_bodies=True,
            lost=lambda at: torn.append(at.offset),
        )
        try:
            for met in walk.records(offset):
                end = met.place.offset + met.place.length
                if met.header.kind == records.GROUP:
                    torn.clear()
                    group_end = end + sum(records.decode_lengths(met.head))
                elif not met.intact and not met.flipped and not _was_whole(file, met):
                    torn.append(met.place.offset)
        except Corrupt as error:
            if error.code != "DamagedLog" or file.size - end > ONE_GROUP_BYTES_MAX:
                raise
        end = min([end, *torn])
        return None if end < group_end and _is_written(file, group_end) else end

    def scan(self, segment: int, offset: int = 0, lost: Lost | None = None) -> Iterator[Scanned]:
        """Records of a segment in order. Raises Corrupt at a place that is no whole record, unless `lost` is told of such."""
        file, sealed = Readable(self._file(segment)), segment != self.active
        for met in Walk(file, segment, self._log_key, lost=lost, sealed=sealed).records(offset):
            if met.header.kind != records.GROUP:
                yield met

    def walk_verified(self, segment: int, offset: int = 0) -> Iterator[Scanned]:
        """Records and marks of groups in order, bodies verified. Raises Corrupt as `scan`."""
        file = Readable(self._file(segment))
        return Walk(file, segment, self._log_key, verify_bodies=True).records(offset)

    def read_record(self, place: LogPosition) -> bytes:
        """A whole record, blocking; zeros where the disk cannot read it."""
        return Readable(self._file(place.segment)).read_now(place.offset, place.length)

    def close(self) -> None:
        """Close every file."""
        for file in self._files.values():
            file.close()


def _was_whole(file: Readable, met: Scanned) -> bool:
    """The body of a record has been written whole and was damaged since: one bit is wrong, or no part of it is missing."""
    size = met.header.body_bytes
    at = met.place.offset + met.place.length - size
    body = file.read_now(at, size)
    return is_flipped_body(met.header, met.head, body) or not _has_gap(body)


def _has_gap(body: bytes) -> bool:
    """Sectors that a torn write has left out may be in it, or reach into it: there are zeros."""
    return not (body[0] and body[-1]) or bytes(GAP_BYTES) in body


def _is_written(file: Readable, offset: int) -> bool:
    """There is something else than zeros from here on."""
    return any(
        file.read_now(start, SCAN_BYTES).strip(b"\0")
        for start in range(offset, file.size, SCAN_BYTES)
    )
