"""The contract for the outside world: clock, randomness, disk and blocking work.

The data plane accesses everything except asyncio through `Env`. The simulator replaces timers and
sockets by swapping the event loop. `core.real` implements `Env` on the operating system and
`sim.env` in the simulator, so the same code runs in both.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Protocol, TypeVar

Buffer = bytes | bytearray | memoryview
T = TypeVar("T")


class File(Protocol):
    """An append-only file open for writing and reading.

    `append_synced` returns only when the data and the new length are on stable storage (fdatasync).
    If it raises, an unknown prefix of the data may have been stored. Offsets and lengths are in
    bytes.
    """

    @property
    def size(self) -> int:
        """The file's length in bytes, as seen by this handle."""
        ...

    async def append_synced(self, buffers: Sequence[Buffer], cached: Collection[int] = ()) -> None:
        """Append all buffers in order and sync them.

        A large append bypasses the page cache, except for the buffers at the indexes in `cached`.

        Raises:
            OSError: The write failed (ENOSPC, EIO or EROFS).
        """
        ...

    def append_now(self, buffers: Sequence[Buffer]) -> bool:
        """Append and sync in the calling thread, and return True, if that is cheap now.

        It is cheap if the disk is fast and mostly idle. Otherwise write nothing and return False,
        so that the caller uses `append_synced`.
        """
        ...

    def read_cached(self, offset: int, length: int) -> bytes | None:
        """Read without blocking, or return None if the data is not all in memory.

        The result may be shorter at the end of the file.
        """
        ...

    def will_read(self, offset: int, length: int) -> None:
        """Start readahead of a range, so that several reads can wait concurrently."""
        ...

    async def read(self, offset: int, length: int) -> bytes:
        """Read from the device; the result is short only at the end of the file."""
        ...

    def read_now(self, offset: int, length: int) -> bytes:
        """Read with a blocking call, for use in recovery before a node serves requests."""
        ...

    def flush_and_evict(self, offset: int) -> None:
        """Flush and evict cached data from `offset` on, so that reads come from the disk.

        Raises:
            OSError: The flush failed.
        """
        ...

    async def punch(self, holes: Sequence[tuple[int, int]]) -> bool:
        """Punch holes at (offset, length) ranges, which then read as zeros.

        Returns:
            False if the file system does not support holes.

        Raises:
            OSError: The operation failed.
        """
        ...

    async def seal(self) -> None:
        """Finish appending: trim the space preallocated past the end, and sync.

        Raises:
            OSError: The operation failed.
        """
        ...

    def is_at_path(self) -> bool:
        """Return True if the file's path still refers to it.

        That is not the case after it is removed, moved or hidden by a mount.
        """
        ...

    def truncate(self, length: int) -> None:
        """Truncate the file to `length` bytes and sync, to recover from a torn tail."""
        ...

    def close(self) -> None:
        """Close the handle without syncing pending data."""
        ...


class SharedFile(Protocol):
    """A read-only handle to a file that another local process writes."""

    @property
    def removed(self) -> bool:
        """True if the file is unlinked; its space is freed when all handles close."""
        ...

    def fill(self, offset: int, target: bytearray | memoryview) -> bool:
        """Fill `target` from `offset` without blocking.

        Return False if the data is not all in memory, in which case `target` holds arbitrary bytes.
        """
        ...

    async def load(self, offset: int, target: bytearray) -> bool:
        """Fill `target` from `offset` in a thread, reading from the disk if necessary.

        Return False if the read fails or all threads are busy. The handle may be closed meanwhile.
        """
        ...

    def close(self) -> None:
        """Close the handle."""
        ...


class SharedMemory(Protocol):
    """Memory of this process that other local processes can read.

    They pass `handle` to `Env.open_memory`.
    """

    @property
    def handle(self) -> str:
        """The name by which other processes open this memory."""
        ...

    def put(self, data: bytes | memoryview) -> None:
        """Write `data` at the start of the memory."""
        ...

    def close(self, *, unused: bool) -> None:
        """Release the memory.

        Set `unused` if no process will read the memory again. It is then freed immediately, even if
        other processes still have it open.
        """
        ...


class SharedCounters(Protocol):
    """A table of 64-bit words that this process increments and other local processes read.

    Readers pass `handle` to `Env.open_counters`. Word 0 equals `owner`, which is not 0, until the
    table is closed. The counters follow the first `limits.RESERVED_WORDS` words, and start at 0.
    """

    @property
    def handle(self) -> str:
        """The name by which other processes open this table. It is never reused."""
        ...

    @property
    def owner(self) -> int:
        """The value of word 0 while the table is valid."""
        ...

    def increment(self, word: int) -> None:
        """Add 1 to a word. Readers see the new value before any later message of this process."""
        ...

    def close(self) -> None:
        """Invalidate the table."""
        ...


class CounterView(Protocol):
    """A reader's view of another process's `SharedCounters`."""

    @property
    def words(self) -> Sequence[int]:
        """The live words of the table."""
        ...

    def is_owner_alive(self) -> bool:
        """Return False once the owner has ended in any way, before its devices can be reopened."""
        ...


class Disk(Protocol):
    """One directory tree of a device.

    Paths are relative and generated internally, never derived from user-supplied names.
    """

    def make_directory(self, path: str) -> None:
        """Create a directory and its parents, ignoring those that exist."""
        ...

    def list_directory(self, path: str) -> list[str]:
        """Return the sorted entries, or an empty list if the directory is missing."""
        ...

    def shared_path(self, path: str) -> str:
        """Return the path that another local process passes to `Env.open_shared`.

        The result is empty if the file cannot be shared.
        """
        ...

    def open_append(self, path: str) -> File:
        """Open or create a file for appending; a new name is durable after the first append."""
        ...

    def remove(self, path: str) -> None:
        """Unlink a file, ignoring a missing one."""
        ...

    def read_file(self, path: str) -> bytes | None:
        """Return the contents of a small file, or None if it is missing."""
        ...

    def write_file(self, path: str, data: bytes) -> None:
        """Replace a small file atomically and durably.

        The steps are: write a temporary file, sync it, rename it, and sync the directory.
        """
        ...

    def free_bytes(self) -> int:
        """Return the bytes available to unprivileged writers, or 0 if unknown."""
        ...

    def file_system(self) -> str:
        """Return an identifier of the file system, or an empty string if unknown.

        Trees with the same identifier share their free space.
        """
        ...

    def reserve_space(self) -> int:
        """Set aside space so that small writes can still succeed after the disk fills up.

        Return the number of bytes that are now set aside.
        """
        ...

    def stalled(self) -> bool:
        """Return True if a write is taking so long that other disk access may block too."""
        ...


class Env(Protocol):
    """The clock, randomness and blocking work of one process."""

    def wall_us(self) -> int:
        """Return wall-clock microseconds since the Unix epoch.

        The clock may jump, so safety must never depend on it.
        """
        ...

    def cpu_s(self) -> float:
        """Return the CPU time that the calling thread has used, only for measuring work."""
        ...

    def random_bytes(self, count: int) -> bytes:
        """Return unpredictable bytes, for IDs and nonces."""
        ...

    def random(self) -> float:
        """Return a uniform value in [0, 1), only for jitter and sampling."""
        ...

    async def offload(self, function: Callable[[], T], *, idle: bool = False) -> T:
        """Run a blocking or long pure function without stalling the event loop.

        Set `idle` for background work, which then runs at the lowest priority on the machine.
        """
        ...

    def yield_cpu(self) -> None:
        """Yield the CPU, so that the process that was just sent a message can handle it."""
        ...

    async def open_shared(self, path: str) -> SharedFile | None:
        """Open a file of another process's disk, or return None if it is inaccessible."""
        ...

    def share_memory(self, size: int) -> SharedMemory | None:
        """Allocate memory that other local processes can read, or return None if unavailable."""
        ...

    def open_memory(self, handle: str) -> memoryview | None:
        """Map another process's shared memory, or return None if it is inaccessible."""
        ...

    def share_counters(self, count: int) -> SharedCounters | None:
        """Allocate a table of `count` words, or return None if this machine cannot share one."""
        ...

    def open_counters(self, handle: str) -> CounterView | None:
        """Map another process's table, or return None if it is inaccessible."""
        ...
