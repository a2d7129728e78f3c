"""The spool: a journal of unflushed writes, so that a killed daemon loses none of them.

An NBD client that reconnects assumes that its acknowledged writes are intact. A write that is not
yet durable in the volume is therefore saved to a spool file before it is acknowledged.

Spool files are never synced, because the page cache survives a crash of the daemon. A crash of the
machine also kills the local clients, so the files are then discarded (`spool_root`). Remote clients
survive such a crash, so their writes are acknowledged only when durable (`nbd.transmission`). While
the spool's disk is full, all writes are acknowledged only when durable.

Changes are stored in the order in which the volume applies them (`volume.contract.Attachment`). Two
invariants hold:

1. The files are empty, or hold every change from some durable change to the latest one. A replay
   therefore never overwrites newer data.
2. An acknowledged write is in the files, or it is durable and the files are empty. A client that
   flushes every write therefore causes no file I/O.

A replay thus restores every acknowledged write. An interrupted replay can be repeated, because the
files record which changes each entry of the volume's log contains.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import shutil
import struct
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import xxhash

from core.errors import Corrupt, RingstackError, Unavailable
from core.real import boot_id, make_directory, page_cache_id
from volume.contract import Attachment, Mark, WriteAcceptance, WriteCallback

log = logging.getLogger("ringstack.volume")

# A record has a header (kind, round, offset, length, checksum) and data. Long data is written
# before its header, so it needs no checksum. A file whose changes are durable is overwritten
# instead of truncated, because truncation would slow other syncs. The round number identifies each
# such reuse of the file. Reading stops at the first record that is torn or belongs to another
# round.
RECORD = struct.Struct(">4sBIQQQ")
MAGIC = b"SPL3"
PREVIOUS_MAGIC = b"SPL2"  # The same format without SENT, which a 2026 release would read as zeros.
WRITE, ZERO, SENT = 1, 2, 3
REPLAYED = "replayed"  # File of SENT records that track the progress of a replay.
LARGE_RECORD_BYTES = 64 << 10
FILE_BYTES = 16 << 20  # Size at which a new file starts, so that older ones can be deleted.
FLUSH_BYTES = 64 << 20  # Amount of unflushed data that forces a flush.
RETRY_S = 1.0


class Record(NamedTuple):
    """One spool record: a change to the volume, or a SENT marker.

    A ZERO record describes a zeroed range and has empty `data`.

    A SENT marker lets a replay skip changes that the volume already has. Its `data` is the name of
    an entry in the volume's log. That entry covers the changes before the marker, except for the
    last `offset` bytes of them.
    """

    kind: int
    offset: int
    length: int
    data: bytes | memoryview

    @property
    def change_bytes(self) -> int:
        """The bytes that this record adds to the journal position, or 0 for a SENT marker."""
        return 0 if self.kind == SENT else RECORD.size + len(self.data)


def encode_record(record: Record, round_number: int) -> bytes:
    """Encode the header of a record.

    `round_number` identifies the current reuse of the spool file, so that a reader can distinguish
    this record from older ones in the same file.
    """
    checksum = _checksum(record, round_number)
    return RECORD.pack(MAGIC, record.kind, round_number, record.offset, record.length, checksum)


def _checksum(record: Record, round_number: int) -> int:
    digest = xxhash.xxh3_64(
        f"{record.kind}/{round_number}/{record.offset}/{record.length}".encode()
    )
    if len(record.data) < LARGE_RECORD_BYTES:
        digest.update(record.data)
    return digest.intdigest()


def decode_records(data: bytes) -> Iterator[Record]:
    """Yield the complete records of a file's latest round, in order."""
    view = memoryview(data)
    position, first_round = 0, None
    while len(view) - position >= RECORD.size:
        magic, kind, round_number, offset, length, checksum = RECORD.unpack_from(view, position)
        position += RECORD.size
        body = view[:0] if kind == ZERO else view[position : position + length]
        record = Record(kind, offset, length, body)
        is_complete = kind == ZERO or len(body) == length
        first_round = round_number if first_round is None else first_round
        is_current = magic in {MAGIC, PREVIOUS_MAGIC} and round_number == first_round
        if not is_current or not is_complete or _checksum(record, round_number) != checksum:
            return
        position += len(body)
        yield record


class Spool:
    """The journal of one attachment's unflushed changes.

    Records wait in an in-memory queue until they must be saved. They are then appended to numbered
    files in a dedicated directory.

    A position in the journal is called a mark. It is the total size in bytes of all changes up to
    that position, so it never decreases.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        # Records not yet in a file, with their end marks.
        self._queued: deque[tuple[Mark, Record]] = deque()
        self._end_marks: dict[int, Mark] = {}  # End mark by file number; the last file is open.
        self._fd = -1
        self._offset = 0  # Write offset in the open file.
        self._round = 1
        self._end: Mark = 0
        self._durable: Mark = 0
        self._closed = False
        self.has_space = True  # Whether the last append succeeded.

    @property
    def unflushed_bytes(self) -> int:
        """The bytes of changes that are not known to be durable."""
        return self._end - self._durable

    def _file_numbers(self) -> list[int]:
        if not self._directory.is_dir():
            return []
        return sorted(
            int(entry.name) for entry in self._directory.iterdir() if entry.name.isdecimal()
        )

    def records(self) -> Iterator[Record]:
        """Yield the changes left by an earlier process, in order.

        Stop at the first torn record, so that nothing is applied after a gap.
        """
        return (record for record in self._read_files() if record.kind != SENT)

    def recovered_records(self) -> Iterator[Record]:
        """Yield all records left by an earlier process, including SENT markers."""
        yield from self._read_files()
        replayed = self._directory / REPLAYED
        if replayed.exists():
            yield from decode_records(replayed.read_bytes())

    def _read_files(self) -> Iterator[Record]:
        for number in self._file_numbers():
            position, data = 0, (self._directory / str(number)).read_bytes()
            if data.startswith(MAGIC[:-1]) and data[: len(MAGIC)] > MAGIC:
                text = f"{self._directory} contains writes from a newer release; start that release"
                raise Corrupt("NewerRelease", text)
            for record in decode_records(data):
                position += RECORD.size + len(record.data)
                yield record
            if position < FILE_BYTES:  # A file that is not full is the last one.
                return

    def _open_next_file(self) -> None:
        """Start a new file after the existing ones."""
        number = max(self._end_marks, default=0) + 1
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        old, self._fd = self._fd, os.open(self._directory / str(number), flags, 0o600)
        if old >= 0:
            os.close(old)
        self._end_marks[number] = self._durable
        self._offset = 0

    def change(self, offset: int, length: int, data: bytes | memoryview | None) -> Mark:
        """See `volume.contract.Journal`."""
        kind = ZERO if data is None else WRITE
        self.add_change(Record(kind, offset, length, b"" if data is None else data))
        return self._end

    def sent(self, entry: str, mark: Mark) -> None:
        """See `volume.contract.Journal`."""
        self._enqueue(_sent_record(entry, self._end - mark))

    def add_change(self, record: Record) -> None:
        """Append a change to the journal.

        While the spool files are empty, the change is only queued in memory. If it becomes durable
        before the queue is saved, it is never written to a file.
        """
        self._end += record.change_bytes
        self._enqueue(record)

    def _enqueue(self, record: Record) -> None:
        self._queued.append((self._end, record))
        if self._offset or len(self._end_marks) > 1:
            self.write_queued()

    def write_queued(self) -> bool:
        """Write all queued records to the files. Return False if a write fails."""
        while self._queued:
            end, record = self._queued[0]
            try:
                self._append(record)
            except OSError as error:
                if self.has_space:
                    log.warning("%s no longer accepts writes: %s", self._directory, error)
                self.has_space = False
                return False
            self._end_marks[max(self._end_marks)] = end
            self._queued.popleft()
            self.has_space = True
        return True

    def _append(self, record: Record) -> None:
        """Append a record after the last complete one, overwriting any torn record.

        Raises:
            OSError: The spool is closed or the write fails.
        """
        if self._closed:
            raise OSError("the spool is closed")
        if not self._end_marks or self._offset >= FILE_BYTES:
            self._open_next_file()
        head, data = encode_record(record, self._round), record.data
        if len(data) < LARGE_RECORD_BYTES:
            written = os.pwritev(self._fd, [head, data], self._offset)
        else:
            written = os.pwrite(self._fd, data, self._offset + len(head))
            if written == len(data):
                written += os.pwrite(self._fd, head, self._offset)
        if written != len(head) + len(data):
            raise OSError("short write: the disk is full")
        self._offset += written

    def mark(self) -> Mark:
        """Return the journal position just after the latest change."""
        return self._end

    def mark_durable(self, mark: Mark) -> None:
        """Discard the changes before `mark`, which are now durable, oldest first.

        Raises:
            Unavailable: The spool's files cannot be modified.
        """
        if self._closed:
            return  # The directory may now belong to another attachment.
        self._durable = max(self._durable, mark)
        try:
            self._discard_durable()
        except OSError as error:
            raise Unavailable("NoSpool", f"{self._directory} cannot be written: {error}") from error
        while self._queued and self._queued[0][0] <= self._durable:
            self._queued.popleft()

    def _discard_durable(self) -> None:
        current = max(self._end_marks, default=0)
        for old in sorted(self._end_marks):
            if self._end_marks[old] > self._durable:
                return
            if old == current:
                break
            (self._directory / str(old)).unlink(missing_ok=True)
            del self._end_marks[old]
        if self._offset:
            # Clear the magic, so that nothing is replayed.
            os.pwrite(self._fd, bytes(len(MAGIC)), 0)
            self._offset = 0
            self._round += 1

    def close(self, *, remove: bool) -> None:
        """Close the spool, and delete its files if `remove` is true."""
        self._closed = True
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
        if remove:
            self.remove()

    def remove(self) -> None:
        """Delete all spool files, oldest first."""
        for number in self._file_numbers():
            (self._directory / str(number)).unlink(missing_ok=True)
        if self._directory.is_dir():
            (self._directory / REPLAYED).unlink(missing_ok=True)
            self._directory.rmdir()

    def record_replay_progress(self, entry: str, behind: int) -> None:
        """Save the progress of a replay, so that a later replay can skip the finished part.

        `entry` names the volume log entry that is about to be stored. `behind` is the number of
        bytes of spooled changes that will remain to be replayed after that entry.
        """
        record = _sent_record(entry, behind)
        with (self._directory / REPLAYED).open("ab") as file:
            file.write(encode_record(record, 0) + record.data)


def _sent_record(entry: str, behind: int) -> Record:
    name = entry.encode()
    return Record(SENT, behind, len(name), name)


class Replay:
    """The replay of spooled changes that had not reached the volume when the daemon crashed.

    During the replay, this object acts as the volume's `Journal` to record the progress.
    """

    def __init__(self, spool: Spool, holds: Callable[[str], bool]) -> None:
        self._spool = spool
        self._end: Mark = 0
        self._replayed_mark: Mark = 0
        self._record_start: Mark = 0  # Start mark of the record being replayed.
        for record in spool.recovered_records():
            self._end += record.change_bytes
            if record.kind == SENT and holds(bytes(record.data).decode()):
                self._replayed_mark = max(self._replayed_mark, self._end - record.offset)

    def records(self) -> Iterator[Record]:
        """Yield the changes in order. The caller must apply each before it takes the next."""
        position = 0
        for record in self._spool.records():
            if position >= self._replayed_mark:
                self._record_start = position
                yield record
            position += record.change_bytes

    def change(self, offset: int, length: int, data: bytes | memoryview | None) -> Mark:
        """Return the journal position at which the record being replayed starts.

        This implements `volume.contract.Journal`. The volume may apply one record as several
        changes. Returning the start ensures that a partly applied record is replayed in full after
        another crash.
        """
        del offset, length, data
        return self._record_start

    def sent(self, entry: str, mark: Mark) -> None:
        """See `volume.contract.Journal`."""
        # If the disk is full, the next replay starts earlier.
        with contextlib.suppress(OSError):
            self._spool.record_replay_progress(entry, self._end - mark)


def spool_root(directory: Path) -> Path | None:
    """Return the spool directory for this boot, or None if the boot ID is unknown.

    Spools from another boot or from a copied directory may be incomplete, so they are deleted.
    """
    if not boot_id():
        return None
    make_directory(directory)
    current = (page_cache_id(directory) or boot_id()).decode().replace(" ", "-")
    for other in directory.iterdir():
        # An earlier release named the directory by boot ID alone.
        if other.name == boot_id().decode():
            other.rename(directory / current)
        elif other.name != current:
            shutil.rmtree(other)
    return directory / current


class SpooledDisk:
    """An attached volume with a spool, so that its writes survive a process crash."""

    def __init__(self, disk: Attachment, spool: Spool) -> None:
        self._disk = disk
        self._spool = spool
        # Acknowledgements deferred because the spool was full.
        self._pending_tasks: set[asyncio.Task[None]] = set()
        self.read = disk.read
        self.is_hole = disk.is_hole
        self.extents = disk.extents
        self.changed = disk.changed
        self.check = disk.check
        self.resize = disk.resize
        disk.journal_to(spool)

    @property
    def size(self) -> int:
        """The size in bytes."""
        return self._disk.size

    @property
    def read_only(self) -> bool:
        """Whether writes are rejected."""
        return self._disk.read_only

    async def write(self, offset: int, data: bytes | memoryview, *, durable: bool = False) -> None:
        """See `Disk`."""
        await self._disk.write(offset, data)
        await self._wait_until_acknowledgeable(durable=durable)

    async def zero(
        self, offset: int, length: int, *, durable: bool = False, allocate: bool = False
    ) -> None:
        """See `Disk`."""
        await self._disk.zero(offset, length, allocate=allocate)
        await self._wait_until_acknowledgeable(durable=durable)

    async def _wait_until_acknowledgeable(self, *, durable: bool) -> None:
        """Wait until the accepted writes may be acknowledged.

        If that needs a flush, its errors propagate.
        """
        if durable or self._spool.unflushed_bytes > FLUSH_BYTES or not self._spool.write_queued():
            await self.flush()

    def try_write(
        self, offset: int, data: bytes | memoryview, on_done: WriteCallback
    ) -> WriteAcceptance:
        """See `Disk`."""
        spool = self._spool
        if spool.unflushed_bytes > FLUSH_BYTES or not spool.has_space:
            return WriteAcceptance.NO
        outcome = self._disk.try_write(
            offset, data, partial(self._acknowledge, on_done, spool.mark())
        )
        if outcome == WriteAcceptance.YES and not spool.write_queued():
            self._acknowledge_after_flush(on_done)
            return WriteAcceptance.DEFERRED
        return outcome

    def _acknowledge(self, on_done: WriteCallback, before: Mark, durable: bool) -> None:  # noqa: FBT001
        """Update the spool for a completed write, then acknowledge the write through `on_done`.

        If the write is durable, the spool discards the changes before the mark `before`, which are
        durable too. Otherwise the queued records are saved to the files. If the update fails, the
        acknowledgement waits for a flush.
        """
        try:
            if durable:
                self._spool.mark_durable(before)
            elif not self._spool.write_queued():
                raise Unavailable("NoSpool", "the write could not be saved to the spool")
        except Unavailable:
            self._acknowledge_after_flush(on_done)
        else:
            on_done(durable)

    def _acknowledge_after_flush(self, on_done: WriteCallback) -> None:
        """Flush the volume in the background, for a write that could not be saved to the spool.

        The flush is retried while it raises Unavailable. `on_done` then receives True if the flush
        succeeded, or False if it failed permanently.
        """

        async def work() -> None:
            while True:
                try:
                    await self.flush()
                except Unavailable:
                    await asyncio.sleep(RETRY_S)
                except RingstackError:
                    on_done(False)
                    return
                else:
                    on_done(True)
                    return

        task = asyncio.get_running_loop().create_task(work())
        self._pending_tasks.add(task)
        task.add_done_callback(self._pending_tasks.discard)

    async def flush(self) -> int:
        """See `Disk`."""
        mark = self._spool.mark()
        position = await self._disk.flush()
        self._spool.mark_durable(mark)
        return position

    def flushed(self) -> bool:
        """See `Disk`."""
        if not self._disk.flushed():
            return False
        if self._spool.unflushed_bytes:
            self._spool.mark_durable(self._spool.mark())
        return True

    async def close(self) -> None:
        """Close the disk (see `Disk`). Writes that cannot be flushed stay in the spool."""
        flushed = False
        try:
            await self._disk.close()
            flushed = True
        finally:
            self._spool.close(remove=flushed)

    def abandon(self) -> None:
        """Drop the disk immediately, as a crash would, and keep the spool."""
        self._disk.abandon()
        self._spool.close(remove=False)


async def resume(disk: Attachment, spool: Spool) -> SpooledDisk:
    """Replay an earlier process's spool into the volume, and return the spooled disk.

    Raises:
        Corrupt: The spool is from a newer release. It is left in place.
    """
    replay = Replay(spool, disk.holds)
    disk.journal_to(replay)
    for record in replay.records():
        # The last block may extend beyond the volume.
        length = min(record.length, disk.size - record.offset)
        if record.kind == WRITE:
            await disk.write(record.offset, record.data[:length])
        else:
            await disk.zero(record.offset, length)
    await disk.flush()
    spool.remove()
    return SpooledDisk(disk, spool)
