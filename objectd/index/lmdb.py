"""The LMDB implementation of the index, and the only module that imports lmdb.

One write transaction stays open between commits, so reads see every write without a second data
structure. Commits are not synced, because the log is authoritative. Killing the process loses no
committed data, but a power loss or a vanished disk may tear the file.

An index is therefore trusted only if it was closed cleanly (synced and marked), or if the kernel
still caches its writes (`core.real.page_cache_id`) and none has failed. Any other index is deleted
and rebuilt from the log. So is an index in these cases:

- It has another format.
- Its file differs from how it was left, since it may have been copied during a write.
- Three consecutive processes died soon after opening it. The file is memory-mapped, so an
  unreadable or missing page kills the process.

If a full disk has no space for the marker, the index works but is not trusted at the next start.
"""

from __future__ import annotations

import contextlib
import errno
import mmap
import os
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import lmdb
import xxhash

from core.errors import Corrupt
from core.real import make_directory, page_cache_id, write_durably
from objectd.index.interface import BAD_ROW, FORMAT

MAP_BYTES = 1 << 38  # Reserves address space only.
SMALL_MAP_BYTES = 1 << 34
CLEAN = "clean"
STARTS = "starts"  # Counts consecutive opens by processes that died soon afterwards.
STARTS_MAX = 3
DATA = "data.mdb"
LAST_STATE = "left"  # Records the state of the data file at its last commit or close.
COMMIT_NS = 2 * 10**9  # Generous bound on the duration of a commit, which takes milliseconds.
# This means that one page was mistaken for another.
OUT_OF_ORDER_MESSAGE = "the keys of the index are not in order"
ORIGINAL_LMDB_VERSION = (0, 9)  # Markers written with this LMDB version do not name it.
CORRUPTION_ERRORS = (
    lmdb.CorruptedError,
    lmdb.PageNotFoundError,
    lmdb.PageFullError,
    lmdb.CursorFullError,
)
LmdbError = lmdb.Error  # Raised for a file or file system that LMDB cannot use.


class LmdbIndex:
    """An index stored as an LMDB environment in its own directory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._distrusted = False
        marker = path / CLEAN
        starts = _read_start_count(path)
        if path.exists() and (starts >= STARTS_MAX or not _is_trusted(path)):
            shutil.rmtree(path)
            starts = 0
        make_directory(path)
        with contextlib.suppress(OSError):  # On a full disk, the start is not counted.
            (path / STARTS).write_bytes(b"%d" % (starts + 1))
        try:
            write_durably(marker, _marker_contents(page_cache_id(path)))
        except OSError:
            marker.unlink(missing_ok=True)
        self._open()

    def _open(self) -> None:
        options = {"sync": False, "metasync": False, "lock": False, "readahead": False}
        open_map = partial(lmdb.open, str(self._path), max_dbs=0, **options)
        try:
            self._env: Any = open_map(map_size=MAP_BYTES)
        except lmdb.MemoryError:  # Emulators and some Arm kernels have a small address space.
            self._env = open_map(map_size=SMALL_MAP_BYTES)
        self._txn: Any = self._env.begin(write=True)
        self._record_change_time()

    def _record_change_time(self, ahead_ns: int = 0) -> None:
        """Record the data file's inode and ctime, so that the next start detects other changes.

        With `ahead_ns`, record a time that far in the future instead. This covers a commit during
        which the process is killed. If recording fails, the index is rebuilt at the next start.
        """
        with contextlib.suppress(OSError):
            status = (self._path / DATA).stat()
            fd = os.open(self._path / LAST_STATE, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                until_ns = status.st_ctime_ns
                if ahead_ns:
                    os.utime(fd)  # Use the file system's clock, which sets the change times.
                    until_ns = os.fstat(fd).st_ctime_ns + ahead_ns
                os.write(fd, b"%016x%016x" % (status.st_ino, until_ns))
            finally:
                os.close(fd)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key or None, raising Corrupt if the file is damaged."""
        try:
            value: bytes | None = self._txn.get(key)
        except lmdb.Error as error:
            raise Corrupt(BAD_ROW, f"the index cannot be read: {error}") from None
        return value

    def put(self, key: bytes, value: bytes) -> None:
        """Set a key. Raises Corrupt if the file is damaged, and OSError for other failures."""
        try:
            self._txn.put(key, value)
        except lmdb.Error as error:
            raise _convert_error(error) from None

    def delete(self, key: bytes) -> None:
        """Delete a key. Raises Corrupt if the file is damaged, and OSError for other failures."""
        try:
            self._txn.delete(key)
        except lmdb.Error as error:
            raise _convert_error(error) from None

    def scan(
        self, start: bytes, end: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield pairs in key order, raising Corrupt if the file is damaged."""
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
                        raise Corrupt(BAD_ROW, OUT_OF_ORDER_MESSAGE)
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
                    raise Corrupt(BAD_ROW, OUT_OF_ORDER_MESSAGE)
                last = key
                yield key, value

    def commit(self) -> None:
        """Commit to the page cache, without syncing, and start a new transaction."""
        # Covers the case that the process is killed during the commit.
        self._record_change_time(COMMIT_NS)
        try:
            self._txn.commit()
        # LMDB reports a full disk with several different errors. The previous state is intact.
        except lmdb.Error as error:
            raise OSError(errno.EIO, str(error)) from None
        finally:
            self._record_change_time()
            self._txn = self._env.begin(write=True)

    def reopen(self) -> None:
        """Commit, then open the file again, which releases all mapped and buffered pages.

        No scan may be in progress. Raises OSError as `commit` does.
        """
        self.commit()
        self._txn.abort()
        self._env.close()
        self._open()

    def distrust(self) -> None:
        """Delete the file that marks the index as valid, so that the next start rebuilds it."""
        self._distrusted = True
        (self._path / CLEAN).unlink(missing_ok=True)

    def mark_stable(self) -> None:
        """Reset the count of early crashes, because the index has proved readable."""
        (self._path / STARTS).unlink(missing_ok=True)

    def close(self, *, clean: bool) -> None:
        """Discard uncommitted writes. If `clean` is true, sync and write the clean marker."""
        with contextlib.suppress(OSError):
            self.mark_stable()
        self._txn.abort()
        if clean and not self._distrusted:
            # A failure here only makes the index less trusted, not incorrect.
            with contextlib.suppress(lmdb.Error, OSError):
                self._env.sync(True)
                _mark_clean(self._path)
        self._env.close()


def _convert_error(error: lmdb.Error) -> Corrupt | OSError:
    """Convert an LMDB write error to Corrupt for damaged pages, or else to OSError."""
    if isinstance(error, CORRUPTION_ERRORS):
        return Corrupt(BAD_ROW, f"the index is damaged: {error}")
    return OSError(errno.EIO, str(error))


def copy_trusted(path: Path, destination: Path) -> bool:
    """Copy an index that no process has open. Return False if it is not trustworthy."""
    if not _is_trusted(path):
        return False
    make_directory(destination)
    # LMDB's own copy would map the whole file into this process's memory.
    shutil.copyfile(path / DATA, destination / DATA)
    _mark_clean(destination)
    return True


def _read_start_count(path: Path) -> int:
    with contextlib.suppress(OSError, ValueError):
        return int((path / STARTS).read_bytes())
    return 0


def _is_trusted(path: Path) -> bool:
    """Return True if the index at `path` can be used without rebuilding it from the log.

    An index that was closed cleanly qualifies. After a process crash, the index qualifies only if
    the page cache has survived, the data file is otherwise unchanged and fsync succeeds.
    """
    try:
        written = (path / CLEAN).read_bytes()
        if written == _marker_contents(CLEAN.encode()):
            state_path = path / LAST_STATE  # Earlier releases did not write this file.
            return not state_path.exists() or state_path.read_bytes() == _last_commit_digest(path)
        memory = page_cache_id(path)
        if not memory or written != _marker_contents(memory):
            return False
        if not _is_untouched(path):
            return False
        with (path / DATA).open("rb") as data:
            os.fsync(data.fileno())
    except (OSError, ValueError):
        return False
    return True


def _mark_clean(path: Path) -> None:
    write_durably(path / LAST_STATE, _last_commit_digest(path))
    write_durably(path / CLEAN, _marker_contents(CLEAN.encode()))


def _is_untouched(path: Path) -> bool:
    """Return True if the data file was not replaced or changed since this index last wrote it.

    The inode must equal the recorded inode, and the ctime must not be later than the recorded time.
    Programs cannot set a ctime, so a restored copy fails this check.

    Raises:
        OSError: A file cannot be read.
        ValueError: The record is malformed.
    """
    status, recorded = (path / DATA).stat(), (path / LAST_STATE).read_bytes()
    return status.st_ino == int(recorded[:16], 16) and status.st_ctime_ns <= int(recorded[16:], 16)


def _last_commit_digest(path: Path) -> bytes:
    """Return a digest of the file's size and of LMDB's two pages that name the last commit."""
    with (path / DATA).open("rb") as data:
        size = os.fstat(data.fileno()).st_size
        return xxhash.xxh3_128_hexdigest(data.read(2 * mmap.PAGESIZE), size).encode()


def _marker_contents(text: bytes) -> bytes:
    """Return marker contents that include the format and the LMDB version.

    An index with a different format or version is therefore rebuilt.
    """
    version = lmdb.version()[:2]
    suffix = b"" if version == ORIGINAL_LMDB_VERSION else b" %d.%d" % version
    return b"%s %d%s" % (text, FORMAT, suffix)
