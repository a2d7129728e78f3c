"""Encoding of checkpoint objects. Pure.

- A *base* holds the map leaves that changed since the previous base, followed by a root that gives
  the object and position of every leaf.
- A *delta* holds the footers of the entries since the previous checkpoint. It stays small for
  thinly scattered writes.

Both end in a trailer with a length and checksum. These cover the root of a base, or the whole
contents of a delta.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec
import numpy as np
import xxhash
from numpy.typing import NDArray

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from volume.format.entry import Entry, decode_footer
from volume.format.state import CheckpointPart

_TRAILER = struct.Struct("<4sIQ")
TRAILER_BYTES = _TRAILER.size
BASE, DELTA = b"RSVB", b"RSVD"
LEAF_ROW = np.dtype([("leaf", "<u4"), ("part", "<u4"), ("start", "<u8"), ("length", "<u4")])


class LeafAddress(NamedTuple):
    """The checkpoint object and byte range that store one section (leaf) of the extent map."""

    part: CheckpointPart
    start: int
    length: int


class Root(msgspec.Struct, array_like=True, frozen=True):
    """The index of a base checkpoint: volume metadata and the location of each map leaf.

    A leaf is a fixed-size section of the extent map, which maps volume blocks to stored data.
    """

    position: int
    size: int
    time_us: int
    leaf_blocks: int
    parts: tuple[CheckpointPart, ...]
    leaves: bytes  # Packed LEAF_ROW rows.
    ledger: bytes

    def leaf_addresses(self) -> dict[int, LeafAddress]:
        """Return the location of every leaf, or raise Corrupt if the root is invalid."""
        if len(self.leaves) % LEAF_ROW.itemsize:
            raise _corrupt("has a truncated row")
        rows: NDArray[np.void] = np.frombuffer(self.leaves, LEAF_ROW)
        locations = {}
        for leaf, part, start, length in rows.tolist():
            if part >= len(self.parts):
                raise _corrupt("references a missing part")
            locations[leaf] = LeafAddress(self.parts[part], start, length)
        return locations


def pack_leaf_addresses(
    addresses: Mapping[int, LeafAddress],
) -> tuple[tuple[CheckpointPart, ...], bytes]:
    """Return the checkpoint parts that hold leaves, and a packed table of the leaf locations.

    Each row has a leaf number, an index into the returned parts, an offset and a length.
    """
    numbers: dict[CheckpointPart, int] = {}
    rows = [
        (leaf, numbers.setdefault(at.part, len(numbers)), at.start, at.length)
        for leaf, at in sorted(addresses.items())
    ]
    return tuple(numbers), np.array(rows, dtype=LEAF_ROW).tobytes()


def encode_root(root: Root) -> bytes:
    """Encode the root and trailer that end a base checkpoint."""
    raw = msgspec.msgpack.encode(root)
    return raw + _TRAILER.pack(BASE, len(raw), xxhash.xxh3_64_intdigest(raw))


def root_bytes(tail: bytes | memoryview) -> int:
    """Return the combined length of the root and trailer at the end of `tail`.

    Raises:
        Corrupt: The trailer is invalid (BadCheckpoint).
    """
    if len(tail) < _TRAILER.size:
        raise _corrupt("is truncated")
    magic, length, _ = _TRAILER.unpack_from(tail, len(tail) - _TRAILER.size)
    if magic != BASE:
        raise _corrupt("is not a base checkpoint")
    return int(length) + _TRAILER.size


_decoder = msgspec.msgpack.Decoder(Root)


def decode_root(tail: bytes | memoryview) -> Root:
    """Decode the root at the end of `tail`, or raise Corrupt("BadCheckpoint")."""
    raw = _verified(tail, BASE)
    try:
        return _decoder.decode(raw)
    except DECODE_ERRORS as error:
        raise _corrupt(f"cannot be decoded: {error}") from None


def _verified(tail: bytes | memoryview, expected_magic: bytes) -> bytes:
    if len(tail) < _TRAILER.size:
        raise _corrupt("is truncated")
    magic, length, digest = _TRAILER.unpack_from(tail, len(tail) - _TRAILER.size)
    end = len(tail) - _TRAILER.size
    raw = bytes(tail[max(0, end - length) : end])
    if magic != expected_magic or len(raw) != length or xxhash.xxh3_64_intdigest(raw) != digest:
        raise _corrupt("failed verification")
    return raw


def encode_delta(footers: Sequence[bytes]) -> bytes:
    """Encode a delta checkpoint from the footers of its entries."""
    raw = b"".join(struct.pack("<I", len(footer)) + footer for footer in footers)
    return raw + _TRAILER.pack(DELTA, len(raw), xxhash.xxh3_64_intdigest(raw))


def decode_delta(raw: bytes | memoryview) -> Iterator[Entry]:
    """Yield the entries of a delta checkpoint.

    Raises:
        Corrupt: The delta (BadCheckpoint) or one of its entries (BadEntry) is invalid.
    """
    body = _verified(raw, DELTA)
    at = 0
    while at < len(body):
        if at + 4 > len(body):
            raise _corrupt("has a truncated entry")
        (length,) = struct.unpack_from("<I", body, at)
        if not length or at + 4 + length > len(body):
            raise _corrupt("has a truncated entry")
        yield decode_footer(memoryview(body)[at + 4 : at + 4 + length])
        at += 4 + length


def _corrupt(problem: str) -> Corrupt:
    return Corrupt("BadCheckpoint", f"a checkpoint {problem}")
