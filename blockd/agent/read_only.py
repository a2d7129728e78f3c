"""Read-only wrapper for a disk that is shared with writable exports."""

from __future__ import annotations

from core.errors import Refused
from volume.contract import Disk, WriteAcceptance, WriteCallback


class ReadOnly:
    """A read-only wrapper for a disk that other clients may write."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.read_only = True
        self.read = disk.read
        self.is_hole = disk.is_hole
        self.extents = disk.extents
        self.changed = disk.changed
        self.check = disk.check
        self.flush = disk.flush
        self.flushed = disk.flushed
        self.close = disk.close

    @property
    def size(self) -> int:
        """The size in bytes."""
        return self._disk.size

    def try_write(
        self, offset: int, data: bytes | memoryview, on_done: WriteCallback
    ) -> WriteAcceptance:
        """Return `WriteAcceptance.NO` without writing, because the disk is read-only."""
        del offset, data, on_done
        return WriteAcceptance.NO

    async def write(self, offset: int, data: bytes | memoryview, *, durable: bool = False) -> None:
        del offset, data, durable
        raise Refused("ReadOnly", "the export is read-only")

    async def zero(
        self, offset: int, length: int, *, durable: bool = False, allocate: bool = False
    ) -> None:
        del offset, length, durable, allocate
        raise Refused("ReadOnly", "the export is read-only")

    async def resize(self, size: int) -> None:
        del size
        raise Refused("ReadOnly", "the export is read-only")
