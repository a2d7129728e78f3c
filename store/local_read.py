"""Pieces that lie on this machine, read out of the page cache without asking their objectd each time.

A piece never changes, so whoever knows its file, its place there and its checksums can read it himself. The second
read of a piece asks for these. What is not in memory, does not verify or has gone is left to whoever asks the devices.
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

PIECES_MAX = 2048  # whose places are remembered, with 16 KiB of checksums for the largest

Key = tuple[bytes, int]  # blob, piece
T = TypeVar("T")


class NearPiece:
    """One whose place is known. `lost`: it is no longer there, or is damaged."""

    __slots__ = ("_block_bytes", "_files", "_place", "lost")

    def __init__(self, files: SharedFiles, place: wire.BlobPlace) -> None:
        self._files = files
        self._place = place
        self._block_bytes = block_bytes_of(place.size, place.sums)
        self.lost = False

    def fill(self, start: int, target: bytearray | memoryview) -> bool:
        """Verified bytes from `start` on into the target; False, with anything in it, when a device has to be asked.

        Whole blocks are read where they are wanted: a MiB that was written in small pieces asks 256 times.
        """
        place, block_bytes, length = self._place, self._block_bytes, len(target)
        end = start + length
        if end > place.size:
            return False
        if start % block_bytes or (end % block_bytes and end != place.size):
            around = blocks_around(place.size, place.sums, start, end)
            held = bytearray(around.end - around.start)
            if not self.fill(around.start, held):
                return False
            target[:] = memoryview(held)[start - around.start : end - around.start]
            return True
        file = self._files.get(place.path)
        if file is None or not file.fill(place.start + start, target):
            self.lost = file is None
            return False
        first = start // block_bytes * SUM_BYTES
        sums = block_sums(target, block_bytes=block_bytes)
        self.lost = sums != place.sums[first : first + len(sums)]
        return not self.lost


class NearPieces:
    """Reads pieces of blobs by themselves where that is possible."""

    def __init__(self, cluster: Cluster) -> None:
        self._files = cluster.files
        self._read_once: OrderedDict[Key, None] = OrderedDict()
        self._places: OrderedDict[Key, NearPiece] = OrderedDict()

    def find(self, blob: bytes, piece: int) -> NearPiece | None:
        """A piece whose place is known."""
        return self._places.get((blob, piece))

    def read(self, blob: bytes, piece: int, start: int, length: int) -> memoryview | None:
        """Verified bytes [start, start+length), or None when a device has to be asked."""
        known = self._places.get((blob, piece))
        if known is None:
            return None
        data = bytearray(length)
        if known.fill(start, data):
            return memoryview(data)
        if known.lost:
            del self._places[blob, piece]
        return None

    def asked(self, blob: bytes, piece: int, targets: Iterable[Target]) -> None:
        """The first of these devices is asked for some of a piece: the second time, for its place as well.

        What it reads for us will be in memory; another copy's file would not be.
        """
        key = (blob, piece)
        if key in self._places:
            return
        if key not in self._read_once:
            _keep(self._read_once, key, None)
            return
        del self._read_once[key]
        target = next((one for one in targets if one.link.near), None)
        if target is None:
            return

        def reply(frame: Frame) -> None:
            if frame.status == wire.OK:
                _keep(self._places, key, NearPiece(self._files, wire.decode_blob_place(frame.head)))

        call = wire.encode(wire.PlaceBlob(blob, piece))
        target.link.call(wire.PLACE_BLOB, target.device, call, b"", reply)


def _keep(held: OrderedDict[Key, T], key: Key, value: T) -> None:
    held[key] = value
    if len(held) > PIECES_MAX:
        held.popitem(last=False)
