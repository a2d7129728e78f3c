"""Simulated disks, on which a crash preserves synced data and tears unsynced data.

A `DiskState` models the hardware and survives crashes. A `SimDisk` is one process's handle on it
and dies with that process, so leftover code of a dead process cannot change the disk.
"""

from __future__ import annotations

import asyncio
import errno
import random
from collections.abc import Collection, Iterator, Sequence

from core.env import Buffer
from core.errors import Corrupt
from objectd.log import record as records
from sim.faults import Faults

SECTOR_BYTES = 512


class DiskState:
    """State of one device: its files by path and which parts are synced."""

    def __init__(self, rng: random.Random, faults: Faults, capacity_bytes: int = 1 << 30) -> None:
        self.rng = rng
        self.faults = faults
        self.capacity_bytes = capacity_bytes
        self.files: dict[str, bytearray] = {}
        # Path -> {offset: length} of holes, which use no space.
        self.holes: dict[str, dict[int, int]] = {}
        self.unsynced: dict[str, int] = {}  # Path -> offset of the first unsynced byte.
        # Path -> offset of the pages that a failed write left marked clean in the page cache.
        self.dropped: dict[str, int] = {}
        self.skip_sync = False  # Mutant: fdatasync does nothing.
        self.preallocate_bytes = 0  # Number of zero bytes written after each append.
        self.unreadable: dict[str, range] = {}  # Path -> byte range with bad sectors.
        # If set, every append fails with this errno after a partial write.
        self.write_errno = 0
        self.unplugged = False  # The disk is unplugged.
        self.trust_cache = False  # Mutant: cached data from a failed write counts as written.

    def wipe(self) -> None:
        """Erase all files."""
        self.files.clear()
        self.holes.clear()
        self.unsynced.clear()
        self.dropped.clear()

    def copy(self) -> dict[str, bytes]:
        """Return a copy of all files."""
        return {path: bytes(data) for path, data in self.files.items()}

    def segments(self) -> list[bytearray]:
        """Return the contents of the log segments in order."""
        return [data for path, data in sorted(self.files.items()) if path.endswith(".seg")]

    def used_bytes(self) -> int:
        """Return the total size of all files, excluding holes."""
        return sum(map(len, self.files.values())) - sum(
            length for holes in self.holes.values() for length in holes.values()
        )

    def corrupt(self) -> str:
        """Corrupt old, durable data and return a description of the damage.

        Usually a bit flips in a record body. Otherwise a bit flips anywhere, a sector is lost, or a
        sealed segment is truncated.
        """
        candidates = [
            (path, *record)
            for path, data in sorted(self.files.items())
            if path.endswith(".seg")
            for record in _old_records(data)
        ]
        anywhere = self.rng.random() < self.faults.wild_rot_rate
        if not anywhere:
            candidates = [candidate for candidate in candidates if candidate[2] < candidate[3]]
        if not candidates:
            return ""
        path, start, body, end = self.rng.choice(candidates)
        offset = self.rng.randrange(start if anywhere else body, end)
        data = self.files[path]
        if anywhere and self.rng.random() < 0.5:
            if offset % 2 and data is not self.segments()[-1]:
                del data[start + 1 :]
                return f"{path} from byte {start + 1} on"
            offset -= offset % SECTOR_BYTES
            end = min(
                offset + SECTOR_BYTES,
                max(end for record_path, *_, end in candidates if record_path == path),
            )
            data[offset:end] = bytes(end - offset)
            return f"{path} sector at {offset}"
        data[offset] ^= 1 << self.rng.randrange(8)
        return f"{path} byte {offset}"

    def truncate_at_damage(self) -> None:
        """Truncate each segment at its first unreadable record.

        This implements the mutant `damage-is-torn`, which mistakes corruption for a torn write.
        """
        for path, data in self.files.items():
            if path.endswith(".seg"):
                del data[_readable_length(data) :]

    def crash(self) -> None:
        """Lose or tear unsynced data."""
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
                if self.rng.random() < 0.1:  # A sector in the middle was never written.
                    end = min(sector + SECTOR_BYTES, keep)
                    data[sector:end] = bytes(end - sector)
        self.unsynced.clear()


def _headers(data: bytearray) -> Iterator[tuple[int, records.RecordHeader]]:
    """Yield record offsets and headers up to the first unreadable header."""
    offset = 0
    while offset + records.HEADER_BYTES <= len(data):
        try:
            header = records.decode_header(bytes(data[offset : offset + records.HEADER_BYTES]))
        except Corrupt:
            return
        yield offset, header
        offset += header.total


def _readable_length(data: bytearray) -> int:
    return max((offset + header.total for offset, header in _headers(data)), default=0)


def _old_records(data: bytearray) -> list[tuple[int, int, int]]:
    """Return the (start, body start, end) offsets of a segment's older records.

    The records that belong to the last two group markers are excluded.
    """
    groups: list[list[tuple[int, int, int]]] = [[]]
    for offset, header in _headers(data):
        if header.kind == records.GROUP:
            groups.append([])
        end = offset + header.total
        groups[-1].append((offset, end - header.body_bytes, end))
    return [record for group in groups[:-2] for record in group]


class SimDisk:
    """One process's handle on a simulated disk."""

    def __init__(self, disk_state: DiskState) -> None:
        self.state = disk_state
        self.dead = False
        self.unplugged = False  # The disk was unplugged while the process kept running.

    def check_plugged(self) -> None:
        """Raise OSError if the disk has been unplugged."""
        if self.unplugged:
            raise OSError(errno.EIO, "the device is unplugged")

    def make_directory(self, path: str) -> None:
        """Do nothing, because simulated directories have no state."""
        del path

    def list_directory(self, path: str) -> list[str]:
        """Return the names directly under a path."""
        self.check_plugged()
        prefix = path + "/"
        inside = (name[len(prefix) :] for name in self.state.files if name.startswith(prefix))
        return sorted({name.partition("/")[0] for name in inside})

    def shared_path(self, path: str) -> str:
        """Return an empty path, because other processes cannot open simulated files."""
        del path
        return ""

    def open_append(self, path: str) -> SimFile:
        """Open a file for appending, creating it if necessary."""
        self.check_plugged()
        self.state.files.setdefault(path, bytearray())
        return SimFile(self, path)

    def remove(self, path: str) -> None:
        """Delete a file."""
        self.check_plugged()
        if not self.dead:
            self.state.files.pop(path, None)
            self.state.holes.pop(path, None)
            self.state.unsynced.pop(path, None)

    def read_file(self, path: str) -> bytes | None:
        """Return a file's contents, or None if it does not exist."""
        self.check_plugged()
        data = self.state.files.get(path)
        return None if data is None else bytes(data)

    def write_file(self, path: str, data: bytes) -> None:
        """Replace a file's contents."""
        self.check_plugged()
        if self.state.write_errno and not self.dead:
            raise OSError(self.state.write_errno, "simulated device failure")
        if not self.dead:
            self.state.files[path] = bytearray(data)

    def free_bytes(self) -> int:
        """Return the capacity minus the used bytes."""
        return self.state.capacity_bytes - self.state.used_bytes()

    def file_system(self) -> str:
        """Return an empty ID, because simulated disks do not share a file system."""
        return ""

    def reserve_space(self) -> int:
        """Reserve no space and return 0, because no other program fills a simulated disk."""
        return 0

    def stalled(self) -> bool:
        """Return False, because simulated writes never block other access to the disk."""
        return False


class SimFile:
    """Append-only file on a simulated disk."""

    def __init__(self, disk: SimDisk, path: str) -> None:
        self._disk = disk
        self._path = path
        self._size = len(disk.state.files[path])

    @property
    def size(self) -> int:
        """Number of bytes known to be in the file."""
        return self._size

    def _contents(self) -> bytearray:
        data = self._disk.state.files.get(self._path)
        if self._disk.dead or self._disk.unplugged or data is None:
            raise OSError(errno.EIO, "the process that opened this file has exited")
        return data

    async def append_synced(self, buffers: Sequence[Buffer], cached: Collection[int] = ()) -> None:
        """Write immediately and sync after a delay. A crash in between tears the write."""
        del cached
        disk_state = self._disk.state
        blob = b"".join(bytes(buffer) for buffer in buffers)
        data = self._contents()
        if disk_state.write_errno:
            data.extend(blob[: disk_state.rng.choice((len(blob) // 2, len(blob)))])
            if disk_state.write_errno != errno.ENOSPC:
                disk_state.dropped.setdefault(self._path, self._size)
            raise OSError(disk_state.write_errno, "simulated device failure")
        if len(blob) > self._disk.free_bytes():
            raise OSError(errno.ENOSPC, "no space left on device")
        del data[self._size :]
        start = self._size
        data.extend(blob + bytes(disk_state.preallocate_bytes))
        disk_state.unsynced[self._path] = min(start, disk_state.unsynced.get(self._path, start))
        delay = disk_state.faults.disk_s * (0.5 + disk_state.rng.random())
        if disk_state.rng.random() < disk_state.faults.disk_spike_rate:
            delay += 0.2 * disk_state.rng.random()
        await asyncio.sleep(delay)
        self._contents()
        if not disk_state.skip_sync:
            disk_state.unsynced.pop(self._path, None)
        self._size = start + len(blob)

    def append_now(self, buffers: Sequence[Buffer]) -> bool:
        """Return False, so that every sync takes time and faults can occur during it."""
        del buffers
        return False

    def read_cached(self, offset: int, length: int) -> bytes | None:
        """Read from the page cache, or return None for a random cache miss."""
        if self._disk.state.rng.random() < 0.2:
            return None
        return self.read_now(offset, length)

    def will_read(self, offset: int, length: int) -> None:
        """Ignore the read-ahead hint."""

    async def read(self, offset: int, length: int) -> bytes:
        """Read after a simulated disk delay."""
        await asyncio.sleep(self._disk.state.faults.disk_s)
        return self.read_now(offset, length)

    def read_now(self, offset: int, length: int) -> bytes:
        """Read without delay."""
        end = min(offset + length, self._size)
        bad = self._disk.state.unreadable.get(self._path, range(0))
        if max(offset, bad.start) < min(end, bad.stop):
            raise OSError(errno.EIO, "a sector cannot be read")
        with memoryview(self._contents()) as data:
            return bytes(data[offset:end])

    def flush_and_evict(self, offset: int) -> None:
        """Discard data that a failed write left only in the page cache."""
        disk_state = self._disk.state
        if disk_state.trust_cache:
            return
        start = disk_state.dropped.pop(self._path, None)
        if start is not None:
            del self._contents()[start:]
            self._size = min(self._size, start)
        del offset

    async def punch(self, holes: Sequence[tuple[int, int]]) -> bool:
        """Punch holes, which read as zeros and use no space."""
        data = self._contents()
        for offset, length in holes:
            data[offset : offset + length] = bytes(length)
            self._disk.state.holes.setdefault(self._path, {})[offset] = length
        return True

    async def seal(self) -> None:
        """Truncate the file to its known size and sync it."""
        self.truncate(self._size)

    def is_at_path(self) -> bool:
        """Return True if the file has not been removed."""
        return not self._disk.unplugged and self._path in self._disk.state.files

    def truncate(self, length: int) -> None:
        """Truncate the file and sync it."""
        if length <= self._disk.state.dropped.get(self._path, -1):
            del self._disk.state.dropped[self._path]
        del self._contents()[length:]
        if not self._disk.state.skip_sync:
            self._disk.state.unsynced.pop(self._path, None)
        self._size = length

    def close(self) -> None:
        """Do nothing, because a simulated file holds no resources."""
