"""The index in LMDB: the only importer of lmdb.

One write transaction stays open between commits, so reads see every write without a second structure.
Commits are not synced, because the log is the truth: killing the process loses nothing that was
committed, but a power loss, or a disk that goes away, may tear the file. So an index is trusted only when it was closed cleanly
(synced, marked) or when the kernel still has in memory what was written (`core.real.memory_id`) and no write of it has failed; otherwise
it is removed and rebuilt from the log, and so is one of another format, and a file that is not as it was left: a copy may have been made
while it was written. A page that cannot be read, or is missing, ends the process (the
file is mapped into memory): so an index with which three processes in a row have not lived for long is not trusted either. When a full disk has no room for the mark, the index works and is not trusted later.
"""

from __future__ import annotations

import contextlib
import errno
import mmap
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import lmdb
import xxhash

from core.errors import Corrupt
from core.real import make_directory, memory_id, write_durably
from objectd.index.interface import BAD_ROW, FORMAT

MAP_BYTES = 1 << 38  # address space only
CLEAN = "clean"
STARTS = "starts"  # how often it was opened by processes that died soon
STARTS_MAX = 3
DATA = "data.mdb"
LEFT = "left"  # how the file was left by its last commit, or when it was closed
COMMIT_NS = 2 * 10**9  # a commit takes milliseconds
DISORDER = "the keys of the index are not in order"  # a page was taken for another one
FIRST_GENERATION = (0, 9)  # of LMDB: nothing is said of it
DAMAGED = (lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.PageFullError, lmdb.CursorFullError)
LmdbError = lmdb.Error  # what it raises for a file or a file system that it cannot use


class LmdbIndex:
    """An LMDB environment in its own directory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._distrusted = False
        marker = path / CLEAN
        starts = _starts(path)
        if path.exists() and (starts >= STARTS_MAX or not _trusted(path)):
            shutil.rmtree(path)
            starts = 0
        make_directory(path)
        with contextlib.suppress(OSError):  # on a full disk nothing is counted
            (path / STARTS).write_bytes(b"%d" % (starts + 1))
        try:
            write_durably(marker, _mark(memory_id(path)))
        except OSError:
            marker.unlink(missing_ok=True)
        self._env: Any = lmdb.open(
            str(path),
            map_size=MAP_BYTES,
            sync=False,
            metasync=False,
            lock=False,
            readahead=False,
            max_dbs=0,
        )
        self._txn: Any = self._env.begin(write=True)
        self._note_change()

    def _note_change(self, ahead_ns: int = 0) -> None:
        """Note when the file was changed last, or that it may be from now on for so long. Where that fails, the index is made again."""
        with contextlib.suppress(OSError):
            status = (self._path / DATA).stat()
            fd = os.open(self._path / LEFT, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                until_ns = status.st_ctime_ns
                if ahead_ns:
                    os.utime(fd)  # it is the file system's clock that counts
                    until_ns = os.fstat(fd).st_ctime_ns + ahead_ns
                os.write(fd, b"%016x%016x" % (status.st_ino, until_ns))
            finally:
                os.close(fd)

    def get(self, key: bytes) -> bytes | None:
        """Value or None. Raises Corrupt when the file is damaged."""
        try:
            value: bytes | None = self._txn.get(key)
        except lmdb.Error as error:
            raise Corrupt(BAD_ROW, f"the index cannot be read: {error}") from None
        return value

    def put(self, key: bytes, value: bytes) -> None:
        """Set. Raises Corrupt when the file is damaged, and OSError."""
        try:
            self._txn.put(key, value)
        except lmdb.Error as error:
            raise _failure(error) from None

    def delete(self, key: bytes) -> None:
        """Remove. Raises Corrupt when the file is damaged, and OSError."""
        try:
            self._txn.delete(key)
        except lmdb.Error as error:
            raise _failure(error) from None

    def scan(
        self, start: bytes, end: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Pairs in order. Raises Corrupt when the file is damaged."""
        try:
            yield from self._scan(start, end, reverse=reverse)
        except lmdb.Error as error:
            raise Corrupt(BAD_ROW, f"the index cannot be read: {error}") from None

    def _scan(self, start: bytes, end: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        with self._txn.cursor() as cursor:
            if not reverse:
                if not cursor.set_range(start):
                    return
                last = b""
                for key, value in cursor.iternext():
                    if key >= end:
                        return
                    if key <= last:
                        raise Corrupt(BAD_ROW, DISORDER)
                    last = key
                    yield key, value
                return
            if cursor.set_range(end):
                if not cursor.prev():
                    return
            elif not cursor.last():
                return
            last = end
            for key, value in cursor.iterprev():
                if key < start:
                    return
                if key >= last:
                    raise Corrupt(BAD_ROW, DISORDER)
                last = key
                yield key, value

    def commit(self) -> None:
        """Hand everything to the kernel and begin again."""
        self._note_change(COMMIT_NS)  # should the process be killed meanwhile
        try:
            self._txn.commit()
        except (
            lmdb.Error
        ) as error:  # LMDB names a full disk in several ways; the old state is whole
            raise OSError(errno.EIO, str(error)) from None
        finally:
            self._note_change()
            self._txn = self._env.begin(write=True)

    def distrust(self) -> None:
        """Without its mark it is removed at the next start."""
        self._distrusted = True
        (self._path / CLEAN).unlink(missing_ok=True)

    def lasted(self) -> None:
        """It can be read: this process lives on."""
        (self._path / STARTS).unlink(missing_ok=True)

    def close(self, *, clean: bool) -> None:
        """Drop what was not committed; when clean, sync and say so."""
        with contextlib.suppress(OSError):
            self.lasted()
        self._txn.abort()
        if clean and not self._distrusted:
            with contextlib.suppress(lmdb.Error, OSError):  # then it is trusted less, not wrong
                self._env.sync(True)
                _mark_clean(self._path)
        self._env.close()


def _failure(error: lmdb.Error) -> Corrupt | OSError:
    """What a write that failed says of the file: pages that are not what they should be, or a disk without room."""
    if isinstance(error, DAMAGED):
        return Corrupt(BAD_ROW, f"the index is damaged: {error}")
    return OSError(errno.EIO, str(error))


def copy_trusted(path: Path, to: Path) -> bool:
    """Copy an index that nobody has open; False when it would not be trusted."""
    if not _trusted(path):
        return False
    make_directory(to)
    env = lmdb.open(str(path), readonly=True, lock=False, max_dbs=0)
    try:
        env.copy(str(to), compact=False)
    finally:
        env.close()
    _mark_clean(to)
    return True


def _starts(path: Path) -> int:
    with contextlib.suppress(OSError, ValueError):
        return int((path / STARTS).read_bytes())
    return 0


def _trusted(path: Path) -> bool:
    """It was closed in order, or the kernel still has all that was written, and no write has failed since."""
    try:
        written = (path / CLEAN).read_bytes()
        if written == _mark(CLEAN.encode()):
            left = path / LEFT  # earlier releases have none
            return not left.exists() or left.read_bytes() == _last_commit(path)
        memory = memory_id(path)
        if not memory or written != _mark(memory):
            return False
        if not _is_untouched(path):
            return False
        with (path / DATA).open("rb") as data:
            os.fsync(data.fileno())
    except (OSError, ValueError):
        return False
    return True


def _mark_clean(path: Path) -> None:
    write_durably(path / LEFT, _last_commit(path))
    write_durably(path / CLEAN, _mark(CLEAN.encode()))


def _is_untouched(path: Path) -> bool:
    """It is the same file, and was not changed since: no program can give a copy an earlier time of change. Raises OSError, ValueError."""
    status, left = (path / DATA).stat(), (path / LEFT).read_bytes()
    return status.st_ino == int(left[:16], 16) and status.st_ctime_ns <= int(left[16:], 16)


def _last_commit(path: Path) -> bytes:
    """Digest of the file's length and of its first two pages, in which LMDB names the last commit."""
    with (path / DATA).open("rb") as data:
        size = os.fstat(data.fileno()).st_size
        return xxhash.xxh3_128_hexdigest(data.read(2 * mmap.PAGESIZE), size).encode()


def _mark(text: bytes) -> bytes:
    """Files of another format, or of another generation of LMDB, are made again."""
    generation = lmdb.version()[:2]
    told = b"" if generation == FIRST_GENERATION else b" %d.%d" % generation
    return b"%s %d%s" % (text, FORMAT, told)
