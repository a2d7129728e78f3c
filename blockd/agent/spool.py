"""What clients have written and not flushed yet, so that a daemon that is killed loses none of it.

A client that gets its connection again believes that its writes are still there, and its next flush would say that they
are safe. So a write that is not durable yet is in a file before it is answered. Nothing is synced: what a killed
process has written the kernel still has. When the machine dies the clients on it have gone as well; then what is left of the
files may have holes, and is of no use (`spool_root`). Clients on other machines live on: they are answered when a write is
durable, and have nothing here (`nbd.transmission`).

The files are a journal of the volume's changes in the order in which the volume took them (`volume.contract.Attachment`), whoever
waits for what. Two rules make a replay right at any moment:

- The files hold nothing, or every change from some durable one up to the last that was taken. So a replay puts no older write over a newer one.
- What is answered is in them, or it is durable and they hold nothing. So a client that flushes after each write costs no file anything.

After a kill the volume is thus what it was at some moment after the last answer, and also when a replay is cut short: the files say which entry of
the log has what, and it begins where that ends. While the files take nothing (their disk is full), writes are answered when they are durable.

Records are (kind, round, offset, length, checksum) and data. Long data is written before the rest of its record, and needs no checksum: a
process that is killed meanwhile leaves no record. A file that a flush has covered is written again from its beginning, in another round: cutting
it would keep the file system's journal busy beside everybody's syncs. Reading ends at the first record that is torn or of another round.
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
from core.real import boot_id, make_directory, memory_id
from volume.contract import Attachment, Mark, Taken, Told

log = logging.getLogger("ringstack.volume")

RECORD = struct.Struct(">4sBIQQQ")
MAGIC = b"SPL3"
EARLIER = b"SPL2"  # the same without SENT, which a release of 2026 would take for zeros
WRITE, ZERO, SENT = 1, 2, 3
REPLAYED = "replayed"  # file of SENT records: what the log has of the others by now
LONG_BYTES = 64 << 10
FILE_BYTES = 16 << 20  # then another one is begun, so that the older may go
FLUSH_BYTES = 64 << 20  # so much that was never flushed is flushed by us
RETRY_S = 1.0


class Record(NamedTuple):
    """A change of a volume; its `data` is empty if it is zeros. Or SENT: the name of an entry that has all but the last `offset` bytes of changes."""

    kind: int
    offset: int
    length: int
    data: bytes | memoryview

    @property
    def change_bytes(self) -> int:
        """By how much it moves a mark."""
        return 0 if self.kind == SENT else RECORD.size + len(self.data)


def encode_record(record: Record, turn: int) -> bytes:
    """What goes before the data of a record in a file's round."""
    checksum = _checksum(record, turn)
    return RECORD.pack(MAGIC, record.kind, turn, record.offset, record.length, checksum)


def _checksum(record: Record, turn: int) -> int:
    digest = xxhash.xxh3_64(f"{record.kind}/{turn}/{record.offset}/{record.length}".encode())
    if len(record.data) < LONG_BYTES:
        digest.update(record.data)
    return digest.intdigest()


def decode_records(data: bytes) -> Iterator[Record]:
    """Every whole record of the last round, from the beginning on."""
    view = memoryview(data)
    at, first = 0, None
    while len(view) - at >= RECORD.size:
        magic, kind, turn, offset, length, checksum = RECORD.unpack_from(view, at)
        at += RECORD.size
        body = view[:0] if kind == ZERO else view[at : at + length]
        record = Record(kind, offset, length, body)
        whole = kind == ZERO or len(body) == length
        first = turn if first is None else first
        known = magic in {MAGIC, EARLIER} and turn == first
        if not known or not whole or _checksum(record, turn) != checksum:
            return
        at += len(body)
        yield record


class Spool:
    """The journal of one attachment: files `NUMBER` in a directory of their own, and what need not be in them yet.

    Marks are bytes of changes since it began, which only ever grow.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._waiting: deque[tuple[Mark, Record]] = deque()  # not in a file; where each ends
        self._ends: dict[int, Mark] = {}  # where each file's records end; the last one is open
        self._fd = -1
        self._at = 0  # in the open file
        self._turn = 1
        self._end: Mark = 0
        self._durable: Mark = 0
        self._closed = False
        self.has_room = True  # as far as the last change has shown

    @property
    def unflushed_bytes(self) -> int:
        """Changes that are not known to be durable."""
        return self._end - self._durable

    def _numbers(self) -> list[int]:
        if not self._directory.is_dir():
            return []
        return sorted(int(one.name) for one in self._directory.iterdir() if one.name.isdecimal())

    def records(self) -> Iterator[Record]:
        """The changes that an earlier process has left, in order, up to the first that is torn: nothing is put upon a gap."""
        return (record for record in self._numbered() if record.kind != SENT)

    def left(self) -> Iterator[Record]:
        """The same with the entries that have them, as far as that is known."""
        yield from self._numbered()
        replayed = self._directory / REPLAYED
        if replayed.exists():
            yield from decode_records(replayed.read_bytes())

    def _numbered(self) -> Iterator[Record]:
        for number in self._numbers():
            at, data = 0, (self._directory / str(number)).read_bytes()
            if data.startswith(MAGIC[:-1]) and data[: len(MAGIC)] > MAGIC:
                text = f"a newer release has left writes in {self._directory}; start that one"
                raise Corrupt("NewerRelease", text)
            for record in decode_records(data):
                at += RECORD.size + len(record.data)
                yield record
            if at < FILE_BYTES:  # it is the last one
                return

    def _next(self) -> None:
        """Begin a file behind the others."""
        number = max(self._ends, default=0) + 1
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        old, self._fd = self._fd, os.open(self._directory / str(number), flags, 0o600)
        if old >= 0:
            os.close(old)
        self._ends[number] = self._durable
        self._at = 0

    def change(self, offset: int, length: int, data: bytes | memoryview | None) -> Mark:
        """See `volume.contract.Journal`."""
        kind = ZERO if data is None else WRITE
        self.take(Record(kind, offset, length, b"" if data is None else data))
        return self._end

    def sent(self, entry: str, mark: Mark) -> None:
        """See `volume.contract.Journal`."""
        self._queue(_sent(entry, self._end - mark))

    def take(self, record: Record) -> None:
        """The next change. It waits in memory as long as the files hold nothing, which may be for good."""
        self._end += record.change_bytes
        self._queue(record)

    def _queue(self, record: Record) -> None:
        self._waiting.append((self._end, record))
        if self._at or len(self._ends) > 1:
            self.keep()

    def keep(self) -> bool:
        """Have all changes in the files; False when these take no more."""
        while self._waiting:
            end, record = self._waiting[0]
            try:
                self._append(record)
            except OSError as error:
                if self.has_room:
                    log.warning("%s takes no more writes: %s", self._directory, error)
                self.has_room = False
                return False
            self._ends[max(self._ends)] = end
            self._waiting.popleft()
            self.has_room = True
        return True

    def _append(self, record: Record) -> None:
        """Write behind the last whole record, over whatever there is of a torn one. Raises OSError."""
        if self._closed:
            raise OSError("the spool is closed")
        if not self._ends or self._at >= FILE_BYTES:
            self._next()
        head, data = encode_record(record, self._turn), record.data
        if len(data) < LONG_BYTES:
            done = os.pwritev(self._fd, [head, data], self._at)
        else:
            done = os.pwrite(self._fd, data, self._at + len(head))
            if done == len(data):
                done += os.pwrite(self._fd, head, self._at)
        if done != len(head) + len(data):
            raise OSError("there is no room for a whole record")
        self._at += done

    def mark(self) -> Mark:
        """Where the changes end now."""
        return self._end

    def durable(self, mark: Mark) -> None:
        """Everything before a mark is durable: drop what that covers, the oldest first. Raises Unavailable."""
        if self._closed:
            return  # it may be another one's by now
        self._durable = max(self._durable, mark)
        try:
            self._drop()
        except OSError as error:
            raise Unavailable("NoSpool", f"{self._directory} cannot be written: {error}") from error
        while self._waiting and self._waiting[0][0] <= self._durable:
            self._waiting.popleft()

    def _drop(self) -> None:
        current = max(self._ends, default=0)
        for old in sorted(self._ends):
            if self._ends[old] > self._durable:
                return
            if old == current:
                break
            (self._directory / str(old)).unlink(missing_ok=True)
            del self._ends[old]
        if self._at:
            os.pwrite(self._fd, bytes(len(MAGIC)), 0)  # there is nothing to replay
            self._at = 0
            self._turn += 1

    def close(self, *, remove: bool) -> None:
        """Let go; `remove` when nothing of it is needed any more."""
        self._closed = True
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
        if remove:
            self.remove()

    def remove(self) -> None:
        """Drop everything, the oldest first."""
        for number in self._numbers():
            (self._directory / str(number)).unlink(missing_ok=True)
        if self._directory.is_dir():
            (self._directory / REPLAYED).unlink(missing_ok=True)
            self._directory.rmdir()

    def replayed(self, entry: str, behind: int) -> None:
        """Note that an entry will have what an earlier process has left but for so many bytes of changes."""
        record = _sent(entry, behind)
        with (self._directory / REPLAYED).open("ab") as file:
            file.write(encode_record(record, 0) + record.data)


def _sent(entry: str, behind: int) -> Record:
    name = entry.encode()
    return Record(SENT, behind, len(name), name)


class Replay:
    """What an earlier process has left and the volume has not; the journal of its way into the volume."""

    def __init__(self, spool: Spool, holds: Callable[[str], bool]) -> None:
        self._spool = spool
        self._end: Mark = 0
        self._had: Mark = 0
        self._at: Mark = 0  # where the record under way begins
        for record in spool.left():
            self._end += record.change_bytes
            if record.kind == SENT and holds(bytes(record.data).decode()):
                self._had = max(self._had, self._end - record.offset)

    def records(self) -> Iterator[Record]:
        """Changes in order. Each is in the volume before the next is asked for."""
        at = 0
        for record in self._spool.records():
            if at >= self._had:
                self._at = at
                yield record
            at += record.change_bytes

    def change(self, offset: int, length: int, data: bytes | memoryview | None) -> Mark:
        """See `volume.contract.Journal`. It may be half a record, which is then replayed again."""
        del offset, length, data
        return self._at

    def sent(self, entry: str, mark: Mark) -> None:
        """See `volume.contract.Journal`."""
        with contextlib.suppress(OSError):  # a full disk: the next replay would begin earlier
            self._spool.replayed(entry, self._end - mark)


def spool_root(directory: Path) -> Path | None:
    """The directory of the spools that the kernel has whole; those of another boot, and of a copy, are removed.

    None when it does not say which boot this is.
    """
    if not boot_id():
        return None
    make_directory(directory)
    own = (memory_id(directory) or boot_id()).decode().replace(" ", "-")
    for other in directory.iterdir():
        if other.name == boot_id().decode():  # of a release that did not look any closer
            other.rename(directory / own)
        elif other.name != own:
            shutil.rmtree(other)
    return directory / own


class SpooledDisk:
    """An attached volume whose writes survive the process that took them."""

    def __init__(self, disk: Attachment, spool: Spool) -> None:
        self._disk = disk
        self._spool = spool
        self._under_way: set[asyncio.Task[None]] = set()  # answers that the files had no room for
        self.read = disk.read
        self.is_hole = disk.is_hole
        self.extents = disk.extents
        self.changed = disk.changed
        self.check = disk.check
        self.resize = disk.resize
        disk.journal_to(spool)

    @property
    def size(self) -> int:
        """Bytes."""
        return self._disk.size

    @property
    def read_only(self) -> bool:
        """Writes are refused."""
        return self._disk.read_only

    async def write(self, offset: int, data: bytes | memoryview, *, durable: bool = False) -> None:
        """See `Disk`."""
        await self._disk.write(offset, data)
        await self._settle(durable=durable)

    async def zero(
        self, offset: int, length: int, *, durable: bool = False, allocate: bool = False
    ) -> None:
        """See `Disk`."""
        await self._disk.zero(offset, length, allocate=allocate)
        await self._settle(durable=durable)

    async def _settle(self, *, durable: bool) -> None:
        """Until what was taken may be answered. Raises what keeps it from being durable, if it has to be."""
        if durable or self._spool.unflushed_bytes > FLUSH_BYTES or not self._spool.keep():
            await self.flush()

    def take(self, offset: int, data: bytes | memoryview, told: Told) -> Taken:
        """See `Disk`."""
        spool = self._spool
        if spool.unflushed_bytes > FLUSH_BYTES or not spool.has_room:
            return Taken.NO
        taken = self._disk.take(offset, data, partial(self._tell, told, spool.mark()))
        if taken == Taken.YES and not spool.keep():
            self._tell_later(told)
            return Taken.TOLD_LATER
        return taken

    def _tell(self, told: Told, before: Mark, durable: bool) -> None:  # noqa: FBT001
        """Answer a write. If it is durable, so is all that was taken before it, and the files are not to say otherwise."""
        try:
            if durable:
                self._spool.durable(before)
            elif not self._spool.keep():
                raise Unavailable("NoSpool", "it would not survive this process")
        except Unavailable:
            self._tell_later(told)
        else:
            told(durable)

    def _tell_later(self, told: Told) -> None:
        """Answer a write that the files have no room for once it is durable, or never can be."""

        async def work() -> None:
            while True:
                try:
                    await self.flush()
                except Unavailable:
                    await asyncio.sleep(RETRY_S)
                except RingstackError:
                    told(False)
                    return
                else:
                    told(True)
                    return

        task = asyncio.get_running_loop().create_task(work())
        self._under_way.add(task)
        task.add_done_callback(self._under_way.discard)

    async def flush(self) -> int:
        """See `Disk`."""
        mark = self._spool.mark()
        position = await self._disk.flush()
        self._spool.durable(mark)
        return position

    def flushed(self) -> bool:
        """See `Disk`."""
        if not self._disk.flushed():
            return False
        if self._spool.unflushed_bytes:
            self._spool.durable(self._spool.mark())
        return True

    async def close(self) -> None:
        """See `Disk`. What could not be flushed stays in the spool."""
        flushed = False
        try:
            await self._disk.close()
            flushed = True
        finally:
            self._spool.close(remove=flushed)

    def abandon(self) -> None:
        """Let go at once, as a crash would: the spool stays."""
        self._disk.abandon()
        self._spool.close(remove=False)


async def resume(disk: Attachment, spool: Spool) -> SpooledDisk:
    """Make what an earlier process had taken part of the volume again, and go on. Raises Corrupt for that of a newer release, which stays."""
    replay = Replay(spool, disk.holds)
    disk.journal_to(replay)
    for record in replay.records():
        length = min(record.length, disk.size - record.offset)  # the last block may end beyond it
        if record.kind == WRITE:
            await disk.write(record.offset, record.data[:length])
        else:
            await disk.zero(record.offset, length)
    await disk.flush()
    spool.remove()
    return SpooledDisk(disk, spool)
