"""Direct reads of local pieces from the page cache, bypassing objectd.

A piece never changes, so any process that knows its file, offset and checksums can read it. The
second read of a piece requests that information. If the data is not in memory, fails verification
or has gone, the caller must read from a device.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from typing import TypeVar

from core.checksum import SUM_BYTES, block_bytes_of, block_sums, blocks_around
from core.rpc.frame import Frame
from objectd import wire
from store.cluster import Cluster, Target
from store.local_files import SharedFiles

PIECES_MAX = 2048  # Pieces with a cached location. The largest have 16 KiB of checksums.

Key = tuple[bytes, int]  # Blob ID and piece number.
T = TypeVar("T")


class LocalPiece:
    """A local piece with a known location. `lost` is set if it is missing or corrupt."""

    __slots__ = ("_block_bytes", "_files", "_location", "lost")

    def __init__(self, files: SharedFiles, location: wire.BlobLocation) -> None:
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
            self.lost = file is None
            return False
        first = start // block_bytes * SUM_BYTES
        sums = block_sums(target, block_bytes=block_bytes)
        self.lost = sums != location.sums[first : first + len(sums)]
        return not self.lost


class LocalPieces:
    """Reader that accesses local blob pieces directly where possible."""

    def __init__(self, cluster: Cluster) -> None:
        self._files = cluster.files
        self._read_once: OrderedDict[Key, None] = OrderedDict()
        self._located: OrderedDict[Key, LocalPiece] = OrderedDict()

    def find(self, blob: bytes, piece: int) -> LocalPiece | None:
        """Return the piece if its location is known, otherwise None."""
        return self._located.get((blob, piece))

    def read(self, blob: bytes, piece: int, start: int, length: int) -> memoryview | None:
        """Return verified bytes [start, start+length), or None if a device is needed."""
        local_piece = self._located.get((blob, piece))
        if local_piece is None:
            return None
        data = bytearray(length)
        if local_piece.fill(start, data):
            return memoryview(data)
        if local_piece.lost:
            del self._located[blob, piece]
        return None

    def record_remote_read(self, blob: bytes, piece: int, targets: Iterable[Target]) -> None:
        """Record that a piece is read through objectd. On its second read, request its location.

        The request goes to the first local device in `targets`. That device serves the reads, so
        its copy will be in the page cache, while another replica's copy may not be.
        """
        key = (blob, piece)
        if key in self._located:
            return
        if key not in self._read_once:
            _put_bounded(self._read_once, key, None)
            return
        del self._read_once[key]
        target = next((candidate for candidate in targets if candidate.link.is_local), None)
        if target is None:
            return

        def reply(frame: Frame) -> None:
            if frame.status == wire.OK:
                _put_bounded(
                    self._located,
                    key,
                    LocalPiece(self._files, wire.decode_blob_location(frame.head)),
                )

        call = wire.encode(wire.LocateBlob(blob, piece))
        target.link.call(wire.LOCATE_BLOB, target.device, call, b"", reply)


def _put_bounded(cache: OrderedDict[Key, T], key: Key, value: T) -> None:
    cache[key] = value
    if len(cache) > PIECES_MAX:
        cache.popitem(last=False)
