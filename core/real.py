"""`Env` and `Disk` on the operating system: the only file that may use clocks, chance and threads.

`append_synced` runs writev + fdatasync in the device's own thread, so that the event loop goes on
gathering the next group while the disk works. Reads try the page cache first (RWF_NOWAIT) and use a
thread only when the bytes must come from the device.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import errno
import os
import queue
import random
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from core.env import Buffer
from core.errors import Refused
from core.reserved_space import NO_ROOM, Ballast
from core.shared_memory import RealSharedMemory, open_memory
from core.sql.fair_lock import FairLock

T = TypeVar("T")
IOV_MAX = 1024
STREAMING_BYTES_MIN = 1024 * 1024  # a group of at least this much is not kept in the page cache
SMALL_BYTES = 32 * 1024  # behind what is appended in such pieces, zeros are written ahead
SWIFT_S = 0.001  # a sync that the event loop may wait for
STALLED_S = 0.05
SMALL_COUNT = 8  # after so many in a row: between large ones they would only be written for nothing
ZEROS = bytes(512 * 1024)
PAGE_BYTES = 4096
AT_FDCWD = -100  # see statx(2)
STATX_MNT_ID_UNIQUE = 0x4000
STATX_MNT_ID_AT = 0x90  # stx_mnt_id in struct statx
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
IDLE_NICE = 15
PUNCH_HOLE = 0x03  # FALLOC_FL_PUNCH_HOLE, which wants FALLOC_FL_KEEP_SIZE as well
TOKEN_BYTES = 8
NOWAIT = getattr(os, "RWF_NOWAIT", 0)


def worked_s() -> float:
    """For how long this thread has had a processor; unlike the loop's clock, it goes on within one turn."""
    return time.thread_time()


class Faults:
    """Faults that a fault test wants in a real process: a wrong clock, a slow, full or broken disk.

    The file that RINGSTACK_FAULTS names is read again when it changes. Without that variable, as always
    in production, there are none and nothing is looked at.
    """

    EVERY_S = 0.2

    def __init__(self, path: str) -> None:
        self._path = Path(path)
        self._looked = 0.0
        self._stamp = -1
        self._clock_skew_us = 0
        self._disks: dict[str, FaultyDisk] = {}

    def _look(self) -> None:
        now = time.monotonic()
        if now - self._looked < self.EVERY_S:
            return
        self._looked = now
        with contextlib.suppress(OSError, msgspec.MsgspecError):
            stamp = self._path.stat().st_mtime_ns
            if stamp != self._stamp:
                wanted = msgspec.json.decode(self._path.read_bytes(), type=FaultConfig)
                self._clock_skew_us = int(wanted.clock_skew_s * 1e6)
                self._disks = wanted.disks
                self._stamp = stamp

    def clock_skew_us(self) -> int:
        """What to add to the wall clock."""
        self._look()
        return self._clock_skew_us

    def disk(self, path: str) -> FaultyDisk | None:
        """What is wrong with the disk that a file is on."""
        self._look()
        for root, fault in self._disks.items():
            if path.startswith(root):
                return fault
        return None

    def strike(self, path: str, *, writing: bool) -> None:
        """Wait or fail as the disk of a file shall; called in threads that may block. Raises OSError."""
        fault = self.disk(path)
        if fault is None:
            return
        time.sleep(fault.delay_s)
        if fault.broken:
            raise OSError(errno.EIO, "a fault test wants this")
        if fault.full and writing:
            raise OSError(errno.ENOSPC, "a fault test wants this")


class FaultyDisk(msgspec.Struct, frozen=True):
    """What is wrong with one device."""

    delay_s: float = 0.0
    full: bool = False
    broken: bool = False


class FaultConfig(msgspec.Struct, frozen=True):
    """The file: seconds added to the wall clock, and disks by the path that their files begin with."""

    clock_skew_s: float = 0.0
    disks: dict[str, FaultyDisk] = {}


FAULTS_FILE = "RINGSTACK_FAULTS"
_FAULTS = Faults(os.environ[FAULTS_FILE]) if FAULTS_FILE in os.environ else None


class RealEnv:
    """The operating system's clock, entropy and a small pool for blocking work."""

    def __init__(self, workers: int = 2) -> None:
        self._pool = ThreadPoolExecutor(workers, thread_name_prefix="offload")
        # on Linux niceness is a thread's own
        self._idle = ThreadPoolExecutor(1, "idle", initializer=os.nice, initargs=(IDLE_NICE,))
        self._turns = {self._pool: FairLock(workers), self._idle: FairLock()}

    def wall_us(self) -> int:
        """Microseconds since 1970."""
        now_us = time.time_ns() // 1000
        return now_us if _FAULTS is None else now_us + _FAULTS.clock_skew_us()

    def random_bytes(self, count: int) -> bytes:
        """Entropy from the kernel."""
        return os.urandom(count)

    def random(self) -> float:
        """Uniform in [0, 1)."""
        return random.random()

    async def offload(self, function: Callable[[], T], *, idle: bool = False) -> T:
        """Run in the pool, or in a thread that is nicer than all others; places go round among those who ask."""
        pool = self._idle if idle else self._pool
        async with self._turns[pool]:
            return await asyncio.get_running_loop().run_in_executor(pool, function)

    def step_aside(self) -> None:
        """Whoever waits for this processor goes first; if nobody does, this costs next to nothing."""
        os.sched_yield()

    def open_shared(self, path: str) -> RealSharedFile | None:
        """Only what is a file of ours."""
        try:
            return RealSharedFile(path)
        except OSError:
            return None

    def share_memory(self, size: int) -> RealSharedMemory | None:
        """An anonymous file."""
        try:
            return RealSharedMemory(size, self.random_bytes(TOKEN_BYTES).hex())
        except OSError:
            return None

    def open_memory(self, handle: str) -> memoryview | None:
        """Only what has a token that its process has told."""
        return open_memory(handle)

    def quirk(self, name: str) -> bool:
        """Production keeps every rule."""
        del name
        return False


class _Streaming:
    """Whether the kernel can write large data without keeping it in the page cache (Linux 6.14).

    Filling fresh pages of the cache was three quarters of the cost of storing large objects here; pages
    that are given back at once are recycled, at twice the speed for the whole path.
    """

    flag = 0x80  # RWF_DONTCACHE; 0 once the kernel or the file system has refused it


def _write_all(fd: int, buffers: Sequence[Buffer], offset: int) -> None:
    """Write every buffer at `offset`, in as few system calls as the kernel allows."""
    left = sum(map(len, buffers))
    large = left >= STREAMING_BYTES_MIN
    while left:
        written = _write_some(fd, buffers[:IOV_MAX], offset, large=large)
        if written == 0:
            raise OSError(errno.EIO, "the device accepted no bytes")
        offset += written
        left -= written
        if left:
            buffers = _after(buffers, written)


def _after(buffers: Sequence[Buffer], written: int) -> list[Buffer]:
    """What follows the first so many bytes."""
    index = 0
    while written >= len(buffers[index]):
        written -= len(buffers[index])
        index += 1
    return [memoryview(buffers[index])[written:], *buffers[index + 1 :]]


def _write_some(fd: int, buffers: Sequence[Buffer], offset: int, *, large: bool) -> int:
    if large and _Streaming.flag:
        try:
            return os.pwritev(fd, buffers, offset, _Streaming.flag)
        except OSError as error:
            if error.errno not in {errno.EOPNOTSUPP, errno.EINVAL}:
                raise
            _Streaming.flag = 0
    return os.pwritev(fd, buffers, offset)


def _always() -> bool:
    return True


class Writer:
    """One thread that syncs for a device, handing results straight back to the event loop.

    Per commit it costs 8 µs of CPU where an executor costs 23, and 10 µs of delay where that costs 48. `alone`: the event loop
    serves this disk only, so it may wait for it as well.
    """

    def __init__(self, alone: Callable[[], bool] = _always) -> None:
        self._alone = alone
        self._began_s: float | None = None  # the work under way
        self._queue: queue.SimpleQueue[tuple[asyncio.Future[None], Callable[[], None]]] = (
            queue.SimpleQueue()
        )
        self._thread: threading.Thread | None = None
        self._ended_s = self._took_s = 0.0  # the last work

    def run_now(self, work: Callable[[], None]) -> bool:
        """Do `work` here, if the disk is fast and has been idle half of the time; else nothing. Raises OSError."""
        if self._took_s >= min(SWIFT_S, time.monotonic() - self._ended_s) or not self._alone():
            return False
        error = self._timed(work)
        if error is not None:
            raise error
        return True

    def stalled(self) -> bool:
        """What the thread does takes long."""
        began_s = self._began_s
        return began_s is not None and time.monotonic() - began_s > STALLED_S

    def submit(self, work: Callable[[], None]) -> asyncio.Future[None]:
        """Run `work` in the thread; the future has its end or its exception."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="sync", daemon=True)
            self._thread.start()
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._queue.put((future, work))
        return future

    def _run(self) -> None:
        while True:
            future, work = self._queue.get()
            error = self._timed(work)
            with contextlib.suppress(RuntimeError):  # the loop was closed meanwhile
                future.get_loop().call_soon_threadsafe(_finish, future, error)

    def _timed(self, work: Callable[[], None]) -> OSError | None:
        begins_s = self._began_s = time.monotonic()
        error = _error_of(work)
        self._began_s, self._ended_s = None, time.monotonic()
        self._took_s = self._ended_s - begins_s
        return error


def _error_of(work: Callable[[], None]) -> OSError | None:
    """Do it; whatever fails is an error of the disk, because somebody waits for every answer."""
    try:
        work()
    except OSError as failure:
        return failure
    except Exception as failure:
        return OSError(errno.EIO, f"{type(failure).__name__}: {failure}")
    return None


def _finish(future: asyncio.Future[None], error: OSError | None) -> None:
    if future.cancelled():
        return
    if error is None:
        future.set_result(None)
    else:
        future.set_exception(error)


def _fill_cached(fd: int, path: str, offset: int, target: bytearray | memoryview) -> bool:
    """Read a stretch if all of it is in the page cache. Raises OSError."""
    if _FAULTS is not None and _FAULTS.disk(path) is not None:
        return False
    try:
        return os.preadv(fd, (target,), offset, NOWAIT) == len(target)
    except BlockingIOError:
        return False
    except OSError as error:
        if error.errno == errno.EOPNOTSUPP:  # a file system without NOWAIT: let a thread do it
            return False
        raise


class RealSharedFile:
    """A file of another process, read from the page cache only."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)

    @property
    def removed(self) -> bool:
        """See the protocol."""
        return os.fstat(self._fd).st_nlink == 0

    def fill(self, offset: int, target: bytearray | memoryview) -> bool:
        """See the protocol."""
        try:
            return _fill_cached(self._fd, self._path, offset, target)
        except OSError:
            return False

    def close(self) -> None:
        """See the protocol."""
        os.close(self._fd)


class RealFile:
    """An append-only file; one writer at a time.

    Small pieces are written over zeros that lie there already: a sync that changes neither the file's length nor its
    blocks needs nothing of the file system's journal, and takes half the time. Whoever opens the file after a
    crash finds the rest of the zeros behind its end, and cuts them off.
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
        self._small = 0  # pieces in a row
        self._closing = False
        # new, or made by a process that died before its name was durable: that it is with the first piece
        self._nameless = not self._size

    @property
    def size(self) -> int:
        """Bytes known to be in the file."""
        return self._size

    async def append_synced(self, buffers: Sequence[Buffer]) -> None:
        """Append, then fdatasync, both in the writer's thread."""
        total = sum(map(len, buffers))
        self._appending = True
        await self._writer.submit(lambda: self._append(buffers, total))
        self._size += total
        self._appending = False

    def append_now(self, buffers: Sequence[Buffer]) -> bool:
        """See the protocol."""
        total = sum(map(len, buffers))
        done = self._writer.run_now(lambda: self._append(buffers, total))
        if done:
            self._size += total
        return done

    def _append(self, buffers: Sequence[Buffer], total: int) -> None:
        offset = self._size
        self._small = self._small + 1 if total <= SMALL_BYTES else 0
        if _FAULTS is not None:
            _FAULTS.strike(self._path, writing=True)
        try:
            self._write(buffers, offset, total)
        except OSError as error:
            small = total < STREAMING_BYTES_MIN  # it may be what makes room
            if error.errno not in NO_ROOM or not small or not self._ballast.give():
                raise
            self._write(buffers, offset, total)
        os.fdatasync(self._fd)
        if self._nameless:
            sync_directory(Path(self._path).parent)
            self._nameless = False

    def _write(self, buffers: Sequence[Buffer], offset: int, total: int) -> None:
        if offset + total <= self._filled:
            # the last page is written in full: what is behind it need not be read for that
            rest = min(-(offset + total) % PAGE_BYTES, self._filled - offset - total)
            _write_all(self._fd, [*buffers, ZEROS[:rest]], offset)
        elif self._small < SMALL_COUNT:
            _write_all(self._fd, buffers, offset)
        else:
            self._write_ahead(buffers, offset, total)

    def _write_ahead(self, buffers: Sequence[Buffer], offset: int, total: int) -> None:
        """Write, with zeros behind if there is room for them."""
        try:
            _write_all(self._fd, [*buffers, ZEROS], offset)
            self._filled = offset + total + len(ZEROS)
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            _write_all(self._fd, buffers, offset)

    def read_cached(self, offset: int, length: int) -> bytes | None:
        """From the page cache only."""
        buffer = bytearray(self._within(offset, length))
        if not _fill_cached(self._fd, self._path, offset, buffer):
            return None
        return bytes(buffer) if length < 65536 else buffer  # type: ignore[return-value]

    def will_read(self, offset: int, length: int) -> None:
        """See the protocol."""
        os.posix_fadvise(self._fd, offset, length, os.POSIX_FADV_WILLNEED)

    def _within(self, offset: int, length: int) -> int:
        """How much of a stretch is before the end."""
        return max(0, min(length, self._size - offset))

    async def read(self, offset: int, length: int) -> bytes:
        """In the reader pool."""
        return await self._in_pool(lambda: self.read_now(offset, length))

    async def _in_pool(self, work: Callable[[], T]) -> T:
        """Have a thread use the descriptor, which stays open as long."""
        self._reading += 1
        reading = asyncio.get_running_loop().run_in_executor(self._reader, work)
        reading.add_done_callback(self._read_ended)
        return await asyncio.shield(reading)

    def _read_ended(self, reading: asyncio.Future[Any]) -> None:
        if not reading.cancelled():
            reading.exception()  # seen by whoever awaits it, if somebody still does
        self._reading -= 1
        if self._closing:
            self.close()

    def read_now(self, offset: int, length: int) -> bytes:
        """Blocking read of up to `length` bytes."""
        if _FAULTS is not None:
            _FAULTS.strike(self._path, writing=False)
        length = self._within(offset, length)
        parts: list[bytes] = []
        while length > 0:
            part = os.pread(self._fd, length, offset)
            if not part:
                break
            parts.append(part)
            offset += len(part)
            length -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def settle(self, offset: int) -> None:
        """See the protocol."""
        settle(self._fd, offset)

    async def punch(self, holes: Sequence[tuple[int, int]]) -> bool:
        """In the reader pool."""
        return await self._in_pool(lambda: all(_punch(self._fd, *hole) for hole in holes))

    async def seal(self) -> None:
        """In the writer's thread: others are served while the disk takes its time."""
        await self._writer.submit(lambda: self.truncate(self._size))

    def named(self) -> bool:
        """See the protocol."""
        try:
            return os.path.samestat(Path(self._path).stat(), os.fstat(self._fd))
        except OSError:
            return False

    def truncate(self, length: int) -> None:
        """Cut and sync."""
        os.ftruncate(self._fd, length)
        os.fsync(self._fd)
        self._size = self._filled = length

    def close(self) -> None:
        """Close the descriptor, after the last read: its number must not be used again before that."""
        self._closing = True
        if self._fd >= 0 and not self._reading:
            if self._filled > self._size and not self._appending:
                with contextlib.suppress(OSError):  # the next one to open it does it
                    os.ftruncate(self._fd, self._size)
            os.close(self._fd)
            self._fd = -1


class RealDisk:
    """A directory of the host. `root` comes from the operator; all paths below it are ours. `alone` as in `Writer`."""

    def __init__(self, root: Path, alone: Callable[[], bool] = _always) -> None:
        self.root = root
        self._writer = Writer(alone)
        self._reader = ThreadPoolExecutor(4, thread_name_prefix="read")
        self._ballast = Ballast(root)

    def make_directory(self, path: str) -> None:
        """Create with parents, private to the owner and durable."""
        make_directory(self.root / path)

    def list_directory(self, path: str) -> list[str]:
        """Sorted entries."""
        try:
            return sorted(entry.name for entry in (self.root / path).iterdir())
        except FileNotFoundError:
            return []

    def shared_path(self, path: str) -> str:
        """Its absolute name."""
        return str((self.root / path).absolute())

    def open_append(self, path: str) -> RealFile:
        """Open or create."""
        return RealFile(self.root / path, self._writer, self._reader, self._ballast)

    def remove(self, path: str) -> None:
        """Unlink."""
        with contextlib.suppress(FileNotFoundError):
            (self.root / path).unlink()

    def read_file(self, path: str) -> bytes | None:
        """Whole file or None."""
        try:
            return (self.root / path).read_bytes()
        except FileNotFoundError:
            return None

    def write_file(self, path: str, data: bytes) -> None:
        """Atomic and durable replacement."""
        try:
            write_durably(self.root / path, data)
        except OSError as error:
            if error.errno not in NO_ROOM or not self._ballast.give():
                raise
            write_durably(self.root / path, data)

    def free_bytes(self) -> int:
        """From statvfs."""
        fault = None if _FAULTS is None else _FAULTS.disk(str(self.root))
        if fault is not None and fault.full:
            return 0
        try:
            status = os.statvfs(self.root)
        except OSError:
            return 0
        return status.f_bavail * status.f_frsize

    def file_system(self) -> str:
        """From stat."""
        try:
            return f"{self.root.stat().st_dev:x}"
        except OSError:
            return ""

    def set_aside(self) -> int:
        """A file beside the others."""
        self._ballast.balance()
        return self._ballast.size

    def stalled(self) -> bool:
        """What its thread writes takes long."""
        return self._writer.stalled()


def _punch(fd: int, offset: int, length: int) -> bool:
    """See `File.punch`; fallocate(2) is not in Python's library with its modes."""
    libc = ctypes.CDLL(None, use_errno=True)
    if not libc.fallocate(fd, PUNCH_HOLE, ctypes.c_int64(offset), ctypes.c_int64(length)):
        return True
    error = ctypes.get_errno()
    if error in {errno.EOPNOTSUPP, errno.ENOSYS}:
        return False
    raise OSError(error, os.strerror(error))


def settle(fd: int, offset: int) -> None:
    """Have what is in memory of a file from `offset` on written, and then forgotten. Raises OSError."""
    os.fsync(fd)
    # pages that lie in it in part only would be kept
    os.posix_fadvise(fd, offset - offset % PAGE_BYTES, 0, os.POSIX_FADV_DONTNEED)


def boot_id() -> bytes:
    """Identity of the running kernel; empty when it cannot be known."""
    with contextlib.suppress(OSError):
        return BOOT_ID.read_bytes().strip()
    return b""


def memory_id(path: Path) -> bytes:
    """Identity of what the kernel has in memory of the directory `path`; empty when it cannot be known.

    What processes wrote there without a sync is whole for as long as it stays the same, if no write has failed: the kernel runs, the
    disk was not taken away, (since Linux 6.8) nothing was mounted anew, and this is no copy, which may have been made while they wrote.
    """
    status = path.stat()
    device = status.st_dev
    disk = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/diskseq")
    try:
        number = disk.read_bytes().strip()
    except OSError:  # no block device, or Linux before 5.15
        number = b""
    mount = _mount_number(path)
    boot = boot_id()
    known = boot and (number or mount)
    return b"%s %s %d %d" % (boot, number, mount, status.st_ino) if known else b""


def _mount_number(path: Path) -> int:
    """Number of the mount, which the kernel never gives to another; 0 where it has none (before Linux 6.8)."""
    buffer = ctypes.create_string_buffer(256)
    libc = ctypes.CDLL(None)
    found = libc.statx(AT_FDCWD, os.fsencode(path), 0, STATX_MNT_ID_UNIQUE, buffer)
    mask = int.from_bytes(buffer.raw[:4], sys.byteorder)
    if found or not mask & STATX_MNT_ID_UNIQUE:
        return 0
    return int.from_bytes(buffer.raw[STATX_MNT_ID_AT : STATX_MNT_ID_AT + 8], sys.byteorder)


def check_writable(directory: Path) -> None:
    """Raises Refused where the daemons, which run as whoever starts them, could store nothing."""
    if not os.access(directory, os.R_OK | os.W_OK | os.X_OK, effective_ids=True):
        raise Refused(
            "NoDevice", f"you cannot write to {directory}: `sudo chown $USER {directory}`"
        )


def is_empty(directory: Path, but: tuple[str, ...] = ()) -> bool:
    """It is there, and holds nothing but what a new file system does, and files of a few names (`*` is any end)."""
    usual = ("lost+found", *but)
    try:
        names = [one.name for one in directory.iterdir()]
    except OSError:
        return False
    return all(any(fnmatchcase(name, one) for one in usual) for name in names)


def make_directory(path: Path) -> None:
    """Create a directory and its parents, private to the owner; each new name is made durable."""
    if path.is_dir():
        return
    make_directory(path.parent)
    path.mkdir(exist_ok=True, mode=0o700)
    leave_to_owner(path)
    sync_directory(path.parent)


def leave_to_owner(path: Path, *, of: Path | None = None) -> None:
    """What root has made in somebody's directory, or for the directory `of`, becomes that somebody's."""
    if owner := _other_owner(of or path.parent):
        os.lchown(path, *owner)


def sync_directory(path: Path) -> None:
    """Make names created in or removed from `path` durable."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def _other_owner(directory: Path) -> tuple[int, int] | None:
    """User and group whom root leaves what it makes in `directory`: theirs, so that their daemons can read it."""
    if os.geteuid():
        return None
    status = directory.stat()
    return (status.st_uid, status.st_gid) if status.st_uid else None


def write_durably(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Replace `path` with `data`: temporary file, fsync, rename, fsync of the directory.

    Threads may do so at the same time. Raises OSError; what was there before is then still there, and nothing else is left behind.
    """
    temporary = path.with_name(f".{path.name}.{os.getpid()}-{threading.get_native_id()}.tmp")
    temporary.unlink(
        missing_ok=True
    )  # of an earlier process, or a link that would lead root astray
    fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    try:
        try:
            if owner := _other_owner(path.parent):
                os.fchown(fd, *owner)
            _write_all(fd, [data], 0)
            os.fsync(fd)
        finally:
            os.close(fd)
        temporary.replace(path)
    except OSError:
        temporary.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)
