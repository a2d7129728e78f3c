"""Direct reads of local pieces from their files, bypassing objectd.

A piece never changes, so any process that knows its file, offset and checksums can read it. The
writer of a blob receives that location. Another reader requests it at its first large or complete
read, or at its second small read. If the data fails verification or has gone, the caller must read
from a device, which records any damage.
"""

from __future__ import annotations

import asyncio
import sys
from collections import OrderedDict
from collections.abc import Iterable

import msgspec

from core.checksum import SUM_BYTES, block_bytes_of, block_sums, blocks_around
from core.limits import MIB
from core.rpc.frame import Frame
from core.runtime.malloc_tuning import uninitialized_buffer
from objectd import wire
from store.cluster import Cluster, Target
from store.local_files import SharedFiles

LOCATIONS_BYTES_MAX = 32 * MIB  # A location has up to 16 KiB of checksums.
LOCATION_OVERHEAD_BYTES = 500
UNINITIALIZED_BYTES_MIN = 64 * 1024  # Zeroing a smaller buffer is cheaper than avoiding it.
READ_ONCE_MAX = 2048  # Pieces whose first small read is remembered.

Key = tuple[bytes, int]  # Blob ID and piece number.


class LocalPiece:
    """A local piece with a known location. `lost` is set if it is missing or corrupt."""

    __slots__ = ("_block_bytes", "_files", "_location", "device", "lost")

    def __init__(self, files: SharedFiles, device: int, location: wire.BlobLocation) -> None:
        self.device = device
        self._files = files
        self._location = location
        self._block_bytes = block_bytes_of(location.size, location.sums)
        self.lost = False

    def fill(self, start: int, target: bytearray | memoryview) -> bool:
        """Copy verified bytes, starting at offset `start`, into `target`, and return True.

        On False, `target` has undefined contents and the caller must read from a device.

        For speed, a block-aligned range is read straight into `target`, without an extra buffer.
        Reading 1 MiB that was written in small pieces takes 256 calls of this method.
        """
        location, block_bytes, length = self._location, self._block_bytes, len(target)
        end = start + length
        if end > location.size:
            return False
        if start % block_bytes or (end % block_bytes and end != location.size):
            around = blocks_around(location.size, location.sums, start, end)
            aligned = bytearray(around.end - around.start)
            if not self.fill(around.start, aligned):
                return False
            target[:] = memoryview(aligned)[start - around.start : end - around.start]
            return True
        file = self._files.get(location.path)
        if file is None or not file.fill(location.start + start, target):
            self.lost = file is None and self._files.is_unreadable(location.path)
            return False
        return self._verify(start, target)

    async def load(self, start: int, length: int) -> memoryview | None:
        """Return verified bytes [start, start+length) from the disk, or None on any failure."""
        location = self._location
        file = await self._files.wait_open(location.path)
        if file is None or start + length > location.size:
            self.lost = self._files.is_unreadable(location.path)
            return None
        around = blocks_around(location.size, location.sums, start, start + length)
        data = _buffer(around.end - around.start)
        if await file.load(location.start + around.start, data) and self._verify(
            around.start, data
        ):
            return memoryview(data)[start - around.start : start - around.start + length]
        return None

    def _verify(self, start: int, blocks: bytearray | memoryview) -> bool:
        first = start // self._block_bytes * SUM_BYTES
        sums = block_sums(blocks, block_bytes=self._block_bytes)
        self.lost = sums != self._location.sums[first : first + len(sums)]
        if self.lost:
            self._files.discard(self._location.path)
        return not self.lost

    @property
    def memory_bytes(self) -> int:
        """The approximate memory that this object and its cache entry use."""
        return LOCATION_OVERHEAD_BYTES + len(self._location.sums)


class LocalPieces:
    """Reader that accesses local blob pieces directly where possible."""

    def __init__(self, cluster: Cluster) -> None:
        self._files = cluster.files
        self._read_once: OrderedDict[Key, None] = OrderedDict()
        self._located: OrderedDict[Key, LocalPiece] = OrderedDict()
        self._located_bytes = 0

    def find(self, blob: bytes, piece: int) -> LocalPiece | None:
        """Return the piece if its location is known, otherwise None."""
        return self._located.get((blob, piece))

    def read(self, blob: bytes, piece: int, start: int, length: int) -> memoryview | None:
        """Return verified bytes [start, start+length), or None if a device is needed."""
        local_piece = self._located.get((blob, piece))
        if local_piece is None:
            return None
        data = _buffer(length)
        if local_piece.fill(start, data):
            return memoryview(data)
        if local_piece.lost:
            self._forget((blob, piece))
        return None

    async def fetch(
        self, target: Target, key: Key, start: int, length: int, timeout_s: float
    ) -> memoryview | None:
        """Read bytes that `read` did not return from the file of a local device.

        The piece is located first if necessary, and read in a thread if it is not in memory. Return
        None if the caller must read through objectd.

        Raises:
            TimeoutError: The device did not respond, or its disk is slow.
        """
        async with asyncio.timeout(timeout_s):
            local_piece = self._located.get(key)
            if local_piece is None or local_piece.device != target.device:
                call = wire.encode(wire.LocateBlob(*key))
                frame = await target.link.request(wire.LOCATE_BLOB, target.device, call)
                if frame.status != wire.OK:
                    return None
                local_piece = self.add(key, target.device, wire.decode_blob_location(frame.head))
                data = self.read(*key, start, length)
                if data is not None or local_piece.lost:
                    return data
            data = await local_piece.load(start, length)
        if local_piece.lost:
            self._forget(key)
        return data

    def add(self, key: Key, device: int, location: wire.BlobLocation) -> LocalPiece:
        """Cache a piece's location, and drop the oldest locations above the size limit."""
        self._forget(key)
        location = msgspec.structs.replace(location, path=sys.intern(location.path))
        local_piece = self._located[key] = LocalPiece(self._files, device, location)
        self._located_bytes += local_piece.memory_bytes
        while self._located_bytes > LOCATIONS_BYTES_MAX:
            self._forget(next(iter(self._located)))
        return local_piece

    def _forget(self, key: Key) -> None:
        local_piece = self._located.pop(key, None)
        if local_piece is not None:
            self._located_bytes -= local_piece.memory_bytes

    def record_remote_read(self, blob: bytes, piece: int, targets: Iterable[Target]) -> None:
        """Record that a piece is read through objectd. On its second read, request its location.

        The request goes to the first local device in `targets`. That device serves the reads, so
        its copy will be in the page cache, while another replica's copy may not be.
        """
        key = (blob, piece)
        if key in self._located:
            return
        if key not in self._read_once:
            self._read_once[key] = None
            if len(self._read_once) > READ_ONCE_MAX:
                self._read_once.popitem(last=False)
            return
        del self._read_once[key]
        target = next((candidate for candidate in targets if candidate.link.is_local), None)
        if target is None:
            return

        def reply(frame: Frame) -> None:
            if frame.status == wire.OK:
                self.add(key, target.device, wire.decode_blob_location(frame.head))

        call = wire.encode(wire.LocateBlob(blob, piece))
        target.link.call(wire.LOCATE_BLOB, target.device, call, b"", reply)


def _buffer(length: int) -> bytearray:
    return uninitialized_buffer(length) if length >= UNINITIALIZED_BYTES_MIN else bytearray(length)
