"""Simulated disks: what is synced survives; of what is not, a crash keeps some sectors and loses others.

A `DiskState` is the hardware and outlives crashes; a `SimDisk` is one process run's handle on it and dies
with the process, so that code left over from a dead process can change nothing.
"""

from __future__ import annotations

import asyncio
import errno
import random
from collections.abc import Iterator, Sequence

from core.env import Buffer
from core.errors import Corrupt
from objectd.log import record as records
from sim.faults import Faults

SECTOR_BYTES = 512


class DiskState:
    """The durable state of one device: files by path, and what of them is synced."""

    def __init__(self, rng: random.Random, faults: Faults, capacity_bytes: int = 1 << 30) -> None:
        self.rng = rng
        self.faults = faults
        self.capacity_bytes = capacity_bytes
        self.files: dict[str, bytearray] = {}
        self.holes: dict[str, dict[int, int]] = {}  # path -> length by offset, without space
        self.unsynced: dict[str, int] = {}  # path -> offset from which bytes are not synced
        self.dropped: dict[
            str, int
        ] = {}  # path -> offset of pages that a failed write left clean in memory
        self.skip_sync = False  # a mutant: fdatasync that does nothing
        self.ahead_bytes = 0  # zeros that are written behind whatever is appended
        self.unreadable: dict[str, range] = {}  # path -> bytes whose sectors have gone bad
        self.write_errno = 0  # what every append fails with, once it has written a part
        self.away = False  # unplugged
        self.trust_cache = False  # a mutant: what a failed write left in memory counts as written

    def wipe(self) -> None:
        """Lose everything."""
        self.files.clear()
        self.holes.clear()
        self.unsynced.clear()
        self.dropped.clear()

    def copy(self) -> dict[str, bytes]:
        """All files as they are now."""
        return {path: bytes(data) for path, data in self.files.items()}

    def segments(self) -> list[bytearray]:
        """What is in the log."""
        return [data for path, data in sorted(self.files.items()) if path.endswith(".seg")]

    def used_bytes(self) -> int:
        """Bytes in all files."""
        return sum(map(len, self.files.values())) - sum(
            length for holes in self.holes.values() for length in holes.values()
        )

    def rot(self) -> str:
        """Spoil something that was durable long ago; returns what was hit.

        Most often a bit flips in the body of a record, else anywhere, or a whole sector is lost, or the end of a sealed segment.
        """
        found = [
            (path, *record)
            for path, data in sorted(self.files.items())
            if path.endswith(".seg")
            for record in _old_records(data)
        ]
        wild = self.rng.random() < self.faults.wild_rot_rate
        if not wild:
            found = [one for one in found if one[2] < one[3]]
        if not found:
            return ""
        path, start, body, end = self.rng.choice(found)
        at = self.rng.randrange(start if wild else body, end)
        data = self.files[path]
        if wild and self.rng.random() < 0.5:
            if at % 2 and data is not self.segments()[-1]:
                del data[start + 1 :]
                return f"{path} from byte {start + 1} on"
            at -= at % SECTOR_BYTES
            end = min(at + SECTOR_BYTES, max(end for one, *_, end in found if one == path))
            data[at:end] = bytes(end - at)
            return f"{path} sector at {at}"
        data[at] ^= 1 << self.rng.randrange(8)
        return f"{path} byte {at}"

    def cut_at_damage(self) -> None:
        """A mutant: whatever is behind a record that cannot be read counts as torn."""
        for path, data in self.files.items():
            if path.endswith(".seg"):
                del data[_whole_bytes(data) :]

    def crash(self) -> None:
        """Lose or tear what was not synced."""
        for path, start in self.dropped.items():
            if path in self.files:
                del self.files[path][start:]
        self.dropped.clear()
        for path, start in sorted(self.unsynced.items()):
            data = self.files.get(path)
            if data is None:
                continue
            keep = self.rng.randint(start, len(data)) if len(data) > start else start
            if self.rng.random() < 0.5:
                keep -= keep % SECTOR_BYTES
                keep = max(keep, start)
            del data[keep:]
            for sector in range(start, keep, SECTOR_BYTES):
                if self.rng.random() < 0.1:  # a sector in the middle never made it
                    end = min(sector + SECTOR_BYTES, keep)
                    data[sector:end] = bytes(end - sector)
        self.unsynced.clear()


def _headers(data: bytearray) -> Iterator[tuple[int, records.RecordHeader]]:
    """Records from the first one on, up to one whose header cannot be read."""
    offset = 0
    while offset + records.HEADER_BYTES <= len(data):
        try:
            header = records.decode_header(bytes(data[offset : offset + records.HEADER_BYTES]))
        except Corrupt:
            return
        yield offset, header
        offset += header.total


def _whole_bytes(data: bytearray) -> int:
    return max((offset + header.total for offset, header in _headers(data)), default=0)


def _old_records(data: bytearray) -> list[tuple[int, int, int]]:
    """Where records and their bodies begin and end, those of a segment's last two groups left out."""
    groups: list[list[tuple[int, int, int]]] = [[]]
    for offset, header in _headers(data):
        if header.kind == records.GROUP:
            groups.append([])
        end = offset + header.total
        groups[-1].append((offset, end - header.body_bytes, end))
    return [record for group in groups[:-2] for record in group]


class SimDisk:
    """One process run's view of a platter."""

    def __init__(self, platter: DiskState) -> None:
        self.platter = platter
        self.dead = False
        self.gone = False  # under a process that lives

    def check(self) -> None:
        """Raises OSError when the disk has gone away, or fails."""
        if self.gone:
            raise OSError(errno.EIO, "the device is gone")

    def make_directory(self, path: str) -> None:
        """Directories need no state."""
        del path

    def list_directory(self, path: str) -> list[str]:
        """Names directly below a path."""
        self.check()
        prefix = path + "/"
        inside = (name[len(prefix) :] for name in self.platter.files if name.startswith(prefix))
        return sorted({name.partition("/")[0] for name in inside})

    def shared_path(self, path: str) -> str:
        """Nobody else can open it."""
        del path
        return ""

    def open_append(self, path: str) -> SimFile:
        """Open or create."""
        self.check()
        self.platter.files.setdefault(path, bytearray())
        return SimFile(self, path)

    def remove(self, path: str) -> None:
        """Unlink."""
        self.check()
        if not self.dead:
            self.platter.files.pop(path, None)
            self.platter.holes.pop(path, None)
            self.platter.unsynced.pop(path, None)

    def read_file(self, path: str) -> bytes | None:
        """Whole file."""
        self.check()
        data = self.platter.files.get(path)
        return None if data is None else bytes(data)

    def write_file(self, path: str, data: bytes) -> None:
        """Replace."""
        self.check()
        if self.platter.write_errno and not self.dead:
            raise OSError(self.platter.write_errno, "the device fails")
        if not self.dead:
            self.platter.files[path] = bytearray(data)

    def free_bytes(self) -> int:
        """Capacity minus use."""
        return self.platter.capacity_bytes - self.platter.used_bytes()

    def file_system(self) -> str:
        """Each disk has its own."""
        return ""

    def set_aside(self) -> int:
        """Nobody else writes here."""
        return 0

    def stalled(self) -> bool:
        """Simulated processes have one disk each, for which they wait."""
        return False


class SimFile:
    """An append-only file on a platter."""

    def __init__(self, disk: SimDisk, path: str) -> None:
        self._disk = disk
        self._path = path
        self._size = len(disk.platter.files[path])

    @property
    def size(self) -> int:
        """Bytes known to be in the file."""
        return self._size

    def _alive(self) -> bytearray:
        data = self._disk.platter.files.get(self._path)
        if self._disk.dead or self._disk.gone or data is None:
            raise OSError(errno.EIO, "the process that opened this file is gone")
        return data

    async def append_synced(self, buffers: Sequence[Buffer]) -> None:
        """Write at once, be durable a little later; a crash in between tears."""
        platter = self._disk.platter
        blob = b"".join(bytes(buffer) for buffer in buffers)
        data = self._alive()
        if platter.write_errno:
            data.extend(blob[: platter.rng.choice((len(blob) // 2, len(blob)))])
            if platter.write_errno != errno.ENOSPC:
                platter.dropped.setdefault(self._path, self._size)
            raise OSError(platter.write_errno, "the device fails")
        if len(blob) > self._disk.free_bytes():
            raise OSError(errno.ENOSPC, "no space left on device")
        del data[self._size :]
        start = self._size
        data.extend(blob + bytes(platter.ahead_bytes))
        platter.unsynced[self._path] = min(start, platter.unsynced.get(self._path, start))
        delay = platter.faults.disk_s * (0.5 + platter.rng.random())
        if platter.rng.random() < platter.faults.disk_spike_rate:
            delay += 0.2 * platter.rng.random()
        await asyncio.sleep(delay)
        self._alive()
        if not platter.skip_sync:
            platter.unsynced.pop(self._path, None)
        self._size = start + len(blob)

    def append_now(self, buffers: Sequence[Buffer]) -> bool:
        """Every sync takes time here, in which something may happen."""
        del buffers
        return False

    def read_cached(self, offset: int, length: int) -> bytes | None:
        """Sometimes the bytes are not in memory."""
        if self._disk.platter.rng.random() < 0.2:
            return None
        return self.read_now(offset, length)

    def will_read(self, offset: int, length: int) -> None:
        """Changes nothing."""

    async def read(self, offset: int, length: int) -> bytes:
        """Read after a delay."""
        await asyncio.sleep(self._disk.platter.faults.disk_s)
        return self.read_now(offset, length)

    def read_now(self, offset: int, length: int) -> bytes:
        """Read at once."""
        end = min(offset + length, self._size)
        bad = self._disk.platter.unreadable.get(self._path, range(0))
        if max(offset, bad.start) < min(end, bad.stop):
            raise OSError(errno.EIO, "a sector cannot be read")
        with memoryview(self._alive()) as data:
            return bytes(data[offset:end])

    def settle(self, offset: int) -> None:
        """What a failed write left in memory alone is gone."""
        platter = self._disk.platter
        if platter.trust_cache:
            return
        start = platter.dropped.pop(self._path, None)
        if start is not None:
            del self._alive()[start:]
            self._size = min(self._size, start)
        del offset

    async def punch(self, holes: Sequence[tuple[int, int]]) -> bool:
        """Zeros, which take no space."""
        data = self._alive()
        for offset, length in holes:
            data[offset : offset + length] = bytes(length)
            self._disk.platter.holes.setdefault(self._path, {})[offset] = length
        return True

    async def seal(self) -> None:
        """Cut and sync."""
        self.truncate(self._size)

    def named(self) -> bool:
        """It has not been removed."""
        return not self._disk.gone and self._path in self._disk.platter.files

    def truncate(self, length: int) -> None:
        """Cut and sync."""
        if length <= self._disk.platter.dropped.get(self._path, -1):
            del self._disk.platter.dropped[self._path]
        del self._alive()[length:]
        if not self._disk.platter.skip_sync:
            self._disk.platter.unsynced.pop(self._path, None)
        self._size = length

    def close(self) -> None:
        """Nothing to release."""
