"""Read-only access to a device's files, which never modifies the disk.

Truncation by recovery takes effect in memory only.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Collection, Sequence
from pathlib import Path

from core.env import Buffer
from core.real import flush_and_evict


class ReadOnlyFile:
    """A read-only file. A missing file reads as empty."""

    def __init__(self, path: Path) -> None:
        try:
            self._fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            self._fd = -1
        self._size = os.fstat(self._fd).st_size if self._fd >= 0 else 0

    @property
    def size(self) -> int:
        """Length in bytes."""
        return self._size

    async def append_synced(self, buffers: Sequence[Buffer], cached: Collection[int] = ()) -> None:
        """Raise OSError with EROFS."""
        del buffers, cached
        raise OSError(errno.EROFS, "opened for reading only")

    def append_now(self, buffers: Sequence[Buffer]) -> bool:
        """Return False, because nothing can be appended."""
        del buffers
        return False

    def read_cached(self, offset: int, length: int) -> bytes | None:
        """Read synchronously, since there are no other clients to block."""
        return self.read_now(offset, length)

    def will_read(self, offset: int, length: int) -> None:
        """Do nothing, since reads here are sequential anyway."""

    async def read(self, offset: int, length: int) -> bytes:
        return self.read_now(offset, length)

    def read_now(self, offset: int, length: int) -> bytes:
        """Read up to `length` bytes, stopping at the end of the file."""
        length = min(length, self._size - offset)
        return os.pread(self._fd, length, offset) if length > 0 else b""

    def flush_and_evict(self, offset: int) -> None:
        """Discard cached pages left by a failed write of a process that has exited."""
        if self._fd >= 0:
            flush_and_evict(self._fd, offset)

    async def punch(self, holes: Sequence[tuple[int, int]]) -> bool:
        """Return False, because holes cannot be punched."""
        del holes
        return False

    async def seal(self) -> None:
        """Do nothing, because the file is read-only."""

    def is_at_path(self) -> bool:
        """Return True, because read-only callers never rely on this check."""
        return True

    def truncate(self, length: int) -> None:
        """Limit the visible length without changing the file."""
        self._size = min(self._size, length)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class ReadOnlyDisk:
    """A read-only view of a device's directory tree.

    `free_bytes` is the free space to report; 0 leaves an index unchanged.
    """

    def __init__(self, root: Path, free_bytes: int = 0) -> None:
        self._root = root
        self._free_bytes = free_bytes

    def make_directory(self, path: str) -> None:
        """Do nothing, because the disk is read-only."""

    def list_directory(self, path: str) -> list[str]:
        """Return the sorted entry names, or an empty list if the directory is missing."""
        try:
            return sorted(entry.name for entry in (self._root / path).iterdir())
        except FileNotFoundError:
            return []

    def shared_path(self, path: str) -> str:
        """Return "", because no other process needs the file."""
        del path
        return ""

    def open_append(self, path: str) -> ReadOnlyFile:
        """Open the file for reading only."""
        return ReadOnlyFile(self._root / path)

    def remove(self, path: str) -> None:
        """Do nothing, because the disk is read-only."""

    def read_file(self, path: str) -> bytes | None:
        """Return a file's contents, or None if it is missing.

        Hints are treated as missing, so that inspection reads the log directly.
        """
        if path.endswith(".hint"):
            return None
        try:
            return (self._root / path).read_bytes()
        except FileNotFoundError:
            return None

    def write_file(self, path: str, data: bytes) -> None:
        """Do nothing, because the disk is read-only."""

    def free_bytes(self) -> int:
        """Return the free space given to the constructor."""
        return self._free_bytes

    def file_system(self) -> str:
        """Return "", because capacity is not totalled for read-only disks."""
        return ""

    def reserve_space(self) -> int:
        """Return 0, because no space is reserved for writes."""
        return 0

    def stalled(self) -> bool:
        """Return False, because there are no writes that could stall."""
        return False
