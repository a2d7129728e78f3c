"""Implementations of `Env` and `Disk` on the operating system.

Only this module, `core.disk_writer`, `core.shared_file` and `core.fault_injection` may use clocks,
randomness and threads.

`append_synced` runs writev and fdatasync in the device's own thread, so the event loop can gather
the next group commit meanwhile. Reads try the page cache first (RWF_NOWAIT) and use a thread only
if the data must come from the device.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import errno
import fcntl
import os
import random
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, TypeVar

from core.disk_writer import STREAMING_BYTES_MIN, Writer, always, write_all
from core.env import Buffer
from core.errors import Refused
from core.fair_lock import FairLock
from core.fault_injection import FAULTS
from core.reserved_space import NO_ROOM, Ballast
from core.shared_file import Loader, RealSharedFile, fill_cached
from core.shared_memory import (
    HAS_ORDERED_MEMORY,
    RealCounterView,
    RealSharedCounters,
    RealSharedMemory,
    open_counters,
    open_memory,
)

T = TypeVar("T")
# Appends up to this size are small, and zeros are written ahead of them.
SMALL_BYTES = 32 * 1024
# Consecutive small appends before zeros are written ahead. Between large appends the zeros would be
# wasted.
SMALL_COUNT = 8
ZEROS = bytes(512 * 1024)
PAGE_BYTES = 4096
AT_FDCWD = -100  # See statx(2).
STATX_MNT_ID_UNIQUE = 0x4000
STATX_MNT_ID_AT = 0x90  # Offset of stx_mnt_id in struct statx.
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
IDLE_NICE = 15
PUNCH_HOLE = 0x03  # FALLOC_FL_PUNCH_HOLE with the required FALLOC_FL_KEEP_SIZE.
TOKEN_BYTES = 8
SHARED_AFTER_S = 0.0005


def thread_cpu_s() -> float:
    """Return this thread's CPU time, which, unlike loop time, advances within an iteration."""
    return time.thread_time()


def monotonic_s() -> float:
    """Return the elapsed time, which, unlike loop time, advances within an iteration."""
    return time.monotonic()


@contextlib.contextmanager
def sharing_interpreter() -> Iterator[None]:
    """In a worker thread, pause after a slow block for as long as the block has computed.

    A call into C holds the interpreter lock until it returns. The event loop needs that lock again
    after each system call, so a series of such calls would delay a request a hundredfold.
    """
    started_s = thread_cpu_s()
    try:
        yield
    finally:  # Input that is rejected can cost as much as valid input.
        used_s = thread_cpu_s() - started_s
        if used_s > SHARED_AFTER_S and threading.current_thread() is not threading.main_thread():
            time.sleep(used_s)


class RealEnv:
    """The operating system's clock and entropy, and a small pool for blocking work."""

    def __init__(self, workers: int = 2) -> None:
        self._pool = ThreadPoolExecutor(workers, thread_name_prefix="offload")
        # On Linux, niceness is per thread.
        self._idle = ThreadPoolExecutor(1, "idle", initializer=os.nice, initargs=(IDLE_NICE,))
        self._loader = Loader()
        self._pool_locks = {self._pool: FairLock(workers), self._idle: FairLock()}

    def wall_us(self) -> int:
        """Return microseconds since the Unix epoch."""
        now_us = time.time_ns() // 1000
        return now_us if FAULTS is None else now_us + FAULTS.clock_skew_us()

    def cpu_s(self) -> float:
        """Return this thread's CPU time."""
        return thread_cpu_s()

    def random_bytes(self, count: int) -> bytes:
        """Return random bytes from the kernel."""
        return os.urandom(count)

    def random(self) -> float:
        """Return a uniform value in [0, 1)."""
        return random.random()

    async def offload(self, function: Callable[[], T], *, idle: bool = False) -> T:
        """Run a function in the pool, or in a low-priority thread if `idle` is set.

        Threads are shared fairly among requesters.
        """
        pool = self._idle if idle else self._pool
        async with self._pool_locks[pool]:
            return await asyncio.get_running_loop().run_in_executor(pool, function)

    def yield_cpu(self) -> None:
        """Yield the CPU to any runnable process, which is nearly free if there is none."""
        os.sched_yield()

    async def open_shared(self, path: str) -> RealSharedFile | None:
        """Open another process's file, or return None if it is inaccessible."""
        return await self._loader.open(path)

    def share_memory(self, size: int) -> RealSharedMemory | None:
        """Allocate shared memory backed by an anonymous file, or return None on failure."""
        try:
            return RealSharedMemory(size, self.random_bytes(TOKEN_BYTES).hex())
        except OSError:
            return None

    def open_memory(self, handle: str) -> memoryview | None:
        """Map another process's shared memory read-only.

        Return None if the memory is inaccessible, or if the random token in `handle` does not match
        it.
        """
        return open_memory(handle)

    def share_counters(self, count: int) -> RealSharedCounters | None:
        if HAS_ORDERED_MEMORY:
            with contextlib.suppress(OSError):
                return RealSharedCounters(count, self.random_bytes(TOKEN_BYTES).hex())
        return None

    def open_counters(self, handle: str) -> RealCounterView | None:
        return open_counters(handle) if HAS_ORDERED_MEMORY else None


class RealFile:
    """An append-only file with one writer at a time.

    To speed up small appends, the file is extended with zeros in advance, and the appends overwrite
    those zeros. The sync then changes neither the file's length nor its blocks, so it skips the
    file system's journal and takes half the time. After a crash, recovery truncates the unused
    zeros.
    """

    def __init__(
        self, path: Path, writer: Writer, reader: ThreadPoolExecutor, ballast: Ballast
    ) -> None:
        self._path = str(path)
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._size = self._filled = os.fstat(self._fd).st_size
        self._writer = writer
        self._reader = reader
        self._ballast = ballast
        self._reading = 0
        self._appending = False
        self._small_appends = 0  # Number of consecutive small appends.
        self._closing = False
        # An empty file is new, or its creator died before the name was durable. The first append
        # syncs the directory.
        self._needs_directory_sync = not self._size

    @property
    def size(self) -> int:
        """The number of bytes known to be in the file."""
        return self._size

    async def append_synced(self, buffers: Sequence[Buffer], cached: Collection[int] = ()) -> None:
        """Append and fdatasync in the writer's thread."""
        total = sum(map(len, buffers))
        self._appending = True
        await self._writer.submit(lambda: self._append(buffers, total, cached))
        self._size += total
        self._appending = False

    def append_now(self, buffers: Sequence[Buffer]) -> bool:
        total = sum(map(len, buffers))
        done = self._writer.run_now(lambda: self._append(buffers, total))
        if done:
            self._size += total
        return done

    def _append(self, buffers: Sequence[Buffer], total: int, cached: Collection[int] = ()) -> None:
        offset = self._size
        self._small_appends = self._small_appends + 1 if total <= SMALL_BYTES else 0
        if FAULTS is not None:
            FAULTS.inject(self._path, writing=True)
        try:
            self._write(buffers, offset, total, cached)
        except OSError as error:
            # A small write may be a deletion that frees space.
            small = total < STREAMING_BYTES_MIN
            if error.errno not in NO_ROOM or not small or not self._ballast.release():
                raise
            self._write(buffers, offset, total, cached)
        os.fdatasync(self._fd)
        if self._needs_directory_sync:
            sync_directory(Path(self._path).parent)
            self._needs_directory_sync = False

    def _write(
        self, buffers: Sequence[Buffer], offset: int, total: int, cached: Collection[int]
    ) -> None:
        if offset + total <= self._filled:
            # Write the last page in full, so that the kernel need not read it first.
            rest = min(-(offset + total) % PAGE_BYTES, self._filled - offset - total)
            write_all(self._fd, [*buffers, ZEROS[:rest]], offset)
        elif self._small_appends < SMALL_COUNT:
            write_all(self._fd, buffers, offset, cached)
        else:
            self._write_ahead(buffers, offset, total)

    def _write_ahead(self, buffers: Sequence[Buffer], offset: int, total: int) -> None:
        """Write the buffers followed by zeros, omitting the zeros if the disk is full."""
        try:
            write_all(self._fd, [*buffers, ZEROS], offset)
            self._filled = offset + total + len(ZEROS)
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            write_all(self._fd, buffers, offset)

    def read_cached(self, offset: int, length: int) -> bytes | None:
        """Read from the page cache only, or return None."""
        buffer = bytearray(self._clip_length(offset, length))
        if not fill_cached(self._fd, self._path, offset, buffer):
            return None
        return bytes(buffer) if length < 65536 else buffer  # type: ignore[return-value]

    def will_read(self, offset: int, length: int) -> None:
        os.posix_fadvise(self._fd, offset, length, os.POSIX_FADV_WILLNEED)

    def _clip_length(self, offset: int, length: int) -> int:
        """Return the length of a range after clipping it to the end of the file."""
        return max(0, min(length, self._size - offset))

    async def read(self, offset: int, length: int) -> bytes:
        """Read in a thread of the reader pool, unless a short range is in the page cache."""
        if length <= SMALL_BYTES and (data := self.read_cached(offset, length)) is not None:
            return data
        return await self._in_pool(lambda: self.read_now(offset, length))

    async def _in_pool(self, operation: Callable[[], T]) -> T:
        """Run `operation` in the reader pool, keeping the descriptor open until it ends."""
        self._reading += 1
        reading = asyncio.get_running_loop().run_in_executor(self._reader, operation)
        reading.add_done_callback(self._read_ended)
        return await asyncio.shield(reading)

    def _read_ended(self, reading: asyncio.Future[Any]) -> None:
        if not reading.cancelled():
            # Mark the exception as retrieved, in case the caller is no longer waiting.
            reading.exception()
        self._reading -= 1
        if self._closing:
            self.close()

    def read_now(self, offset: int, length: int) -> bytes:
        """Read up to `length` bytes with blocking calls."""
        if FAULTS is not None:
            FAULTS.inject(self._path, writing=False)
        length = self._clip_length(offset, length)
        parts: list[bytes] = []
        while length > 0:
            part = os.pread(self._fd, length, offset)
            if not part:
                break
            parts.append(part)
            offset += len(part)
            length -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def flush_and_evict(self, offset: int) -> None:
        flush_and_evict(self._fd, offset)

    async def punch(self, holes: Sequence[tuple[int, int]]) -> bool:
        """Punch holes in a thread of the reader pool."""
        return await self._in_pool(lambda: all(_punch(self._fd, *hole) for hole in holes))

    async def seal(self) -> None:
        """Finish appending: trim the preallocated zeros and sync, in the writer's thread."""
        await self._writer.submit(lambda: self.truncate(self._size))

    def is_at_path(self) -> bool:
        try:
            return os.path.samestat(Path(self._path).stat(), os.fstat(self._fd))
        except OSError:
            return False

    def truncate(self, length: int) -> None:
        os.ftruncate(self._fd, length)
        os.fsync(self._fd)
        self._size = self._filled = length

    def close(self) -> None:
        """Close the descriptor after the last read ends, so its number is not reused early."""
        self._closing = True
        if self._fd >= 0 and not self._reading:
            if self._filled > self._size and not self._appending:
                # If this fails, the next open truncates the zeros.
                with contextlib.suppress(OSError):
                    os.ftruncate(self._fd, self._size)
            os.close(self._fd)
            self._fd = -1


class RealDisk:
    """A `Disk` backed by a host directory.

    The operator chooses `root`, and Ringstack owns all paths below it. `alone` returns True if the
    event loop serves only this disk, so that a fast write may block the loop.
    """

    def __init__(self, root: Path, alone: Callable[[], bool] = always) -> None:
        self.root = root
        self._absolute_root = str(root.absolute())
        self._writer = Writer(alone)
        self._reader = ThreadPoolExecutor(4, thread_name_prefix="read")
        self._ballast = Ballast(root)

    def make_directory(self, path: str) -> None:
        """Durably create a directory and its parents, accessible only to the owner."""
        make_directory(self.root / path)

    def list_directory(self, path: str) -> list[str]:
        try:
            return sorted(entry.name for entry in (self.root / path).iterdir())
        except FileNotFoundError:
            return []

    def shared_path(self, path: str) -> str:
        """Return the absolute path by which another local process can open a file."""
        return f"{self._absolute_root}/{path}"

    def open_append(self, path: str) -> RealFile:
        return RealFile(self.root / path, self._writer, self._reader, self._ballast)

    def remove(self, path: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            (self.root / path).unlink()

    def read_file(self, path: str) -> bytes | None:
        try:
            return (self.root / path).read_bytes()
        except FileNotFoundError:
            return None

    def write_file(self, path: str, data: bytes) -> None:
        """Replace a file atomically and durably, using reserved space if the disk is full."""
        try:
            write_durably(self.root / path, data)
        except OSError as error:
            if error.errno not in NO_ROOM or not self._ballast.release():
                raise
            write_durably(self.root / path, data)

    def free_bytes(self) -> int:
        """Return the available bytes according to statvfs."""
        fault = None if FAULTS is None else FAULTS.disk(str(self.root))
        if fault is not None and fault.full:
            return 0
        try:
            status = os.statvfs(self.root)
        except OSError:
            return 0
        return status.f_bavail * status.f_frsize

    def file_system(self) -> str:
        """Return the file system's device number in hexadecimal."""
        try:
            return f"{self.root.stat().st_dev:x}"
        except OSError:
            return ""

    def reserve_space(self) -> int:
        """Adjust the space reserved for writes on a full disk; return the bytes reserved."""
        self._ballast.balance()
        return self._ballast.size

    def stalled(self) -> bool:
        """Return True if the writer thread's current operation is taking too long."""
        return self._writer.stalled()


def _punch(fd: int, offset: int, length: int) -> bool:
    """Implement `File.punch` through ctypes, since Python lacks fallocate(2) modes."""
    libc = ctypes.CDLL(None, use_errno=True)
    if not libc.fallocate(fd, PUNCH_HOLE, ctypes.c_int64(offset), ctypes.c_int64(length)):
        return True
    error = ctypes.get_errno()
    if error in {errno.EOPNOTSUPP, errno.ENOSYS}:
        return False
    raise OSError(error, os.strerror(error))


def flush_and_evict(fd: int, offset: int) -> None:
    """Flush a file and evict its cached pages from `offset` on.

    Raises:
        OSError: The flush failed.
    """
    os.fsync(fd)
    # Round down to a page boundary, because partially covered pages would stay cached.
    os.posix_fadvise(fd, offset - offset % PAGE_BYTES, 0, os.POSIX_FADV_DONTNEED)


def boot_id() -> bytes:
    """Return the kernel's boot ID, or empty bytes if it is unavailable."""
    with contextlib.suppress(OSError):
        return BOOT_ID.read_bytes().strip()
    return b""


def page_cache_id(path: Path) -> bytes:
    """Return an ID that changes when a directory's unsynced writes may have been lost.

    While the ID is unchanged and no write has failed, those writes are intact. The ID changes after
    a reboot, a disk removal or, since Linux 6.8, a remount. A copy of the directory also has a
    different ID, because the copy may have been made during writes.

    Return empty bytes if the kernel provides too little information.
    """
    status = path.stat()
    device = status.st_dev
    disk = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/diskseq")
    try:
        number = disk.read_bytes().strip()
    except OSError:  # Not a block device, or Linux before 5.15.
        number = b""
    mount = _mount_number(path)
    boot = boot_id()
    is_identifiable = boot and (number or mount)
    return b"%s %s %d %d" % (boot, number, mount, status.st_ino) if is_identifiable else b""


def _mount_number(path: Path) -> int:
    """Return the mount's ID, which the kernel never reuses, or 0 before Linux 6.8."""
    buffer = ctypes.create_string_buffer(256)
    libc = ctypes.CDLL(None)
    failed = libc.statx(AT_FDCWD, os.fsencode(path), 0, STATX_MNT_ID_UNIQUE, buffer)
    mask = int.from_bytes(buffer.raw[:4], sys.byteorder)
    if failed or not mask & STATX_MNT_ID_UNIQUE:
        return 0
    return int.from_bytes(buffer.raw[STATX_MNT_ID_AT : STATX_MNT_ID_AT + 8], sys.byteorder)


def check_writable(directory: Path) -> None:
    """Raise Refused if the current user, and so the daemons, cannot write to a directory."""
    if not os.access(directory, os.R_OK | os.W_OK | os.X_OK, effective_ids=True):
        if os.statvfs(directory).f_flag & os.ST_RDONLY:
            remedy = "remount it, or add it to ReadWritePaths of the systemd service"
            raise Refused("NoDevice", f"{directory} is read-only: {remedy}")
        remedy = f"run `sudo chown {os.geteuid()} {directory}`"
        raise Refused("NoDevice", f"you cannot write to {directory}: {remedy}")


def is_empty(directory: Path, ignored: tuple[str, ...] = ()) -> bool:
    """Return True if a directory exists and is empty apart from `lost+found`.

    Names that match the glob patterns in `ignored` are also ignored.
    """
    patterns = ("lost+found", *ignored)
    try:
        names = [entry.name for entry in directory.iterdir()]
    except OSError:
        return False
    return all(any(fnmatchcase(name, pattern) for pattern in patterns) for name in names)


def make_directory(path: Path) -> None:
    """Durably create a directory and its parents, accessible only to the owner."""
    if path.is_dir():
        return
    make_directory(path.parent)
    path.mkdir(exist_ok=True, mode=0o700)
    chown_to_owner(path)
    sync_directory(path.parent)


def chown_to_owner(path: Path, *, of: Path | None = None) -> None:
    """If running as root, give a new file the same owner as its directory.

    If `of` is set, use the owner of that path instead.
    """
    if owner := _other_owner(of or path.parent):
        os.lchown(path, *owner)


@contextlib.contextmanager
def locked_file(path: Path) -> Iterator[None]:
    """Wait for an exclusive lock on a file, which is created if needed, and hold it."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        chown_to_owner(path)
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def sync_directory(path: Path) -> None:
    """Make the creation and removal of names in a directory durable."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def _other_owner(directory: Path) -> tuple[int, int] | None:
    """Return a directory's non-root (uid, gid) if running as root, otherwise None.

    Files that root creates there must belong to that user, so that the user's daemons can read
    them.
    """
    if os.geteuid():
        return None
    status = directory.stat()
    return (status.st_uid, status.st_gid) if status.st_uid else None


def write_durably(
    path: Path, data: bytes, mode: int = 0o600, *, like: os.stat_result | None = None
) -> None:
    """Replace a file atomically and durably; this is thread-safe.

    It writes and syncs a temporary file, renames it, and syncs the directory. With `like`, the
    file gets that file's mode and, as far as this user may set them, its owner and group.

    Raises:
        OSError: The write failed. No temporary file remains. The old file is intact unless only
            the final directory sync failed, in which case the new content may be in place.
    """
    temporary = path.with_name(f".{path.name}.{os.getpid()}-{threading.get_native_id()}.tmp")
    # Remove a leftover from an earlier process, or a symlink planted to mislead root.
    temporary.unlink(missing_ok=True)
    fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    try:
        try:
            if like is not None:
                with contextlib.suppress(PermissionError):
                    os.fchown(fd, -1 if os.geteuid() else like.st_uid, like.st_gid)
                os.fchmod(fd, like.st_mode & 0o777)
            elif owner := _other_owner(path.parent):
                os.fchown(fd, *owner)
            write_all(fd, [data], 0)
            os.fsync(fd)
        finally:
            os.close(fd)
        temporary.replace(path)
    except OSError:
        temporary.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)
