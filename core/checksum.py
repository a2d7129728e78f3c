"""xxh3-128 of the blocks of a body, so that any part of a blob can be verified alone. Pure.

Older blobs have a checksum for each 16 or 64 KiB; how many there are tells which blobs those are.
"""

from __future__ import annotations

from typing import NamedTuple

import xxhash

from core.limits import KIB, SUM_BLOCK_BYTES

SUM_BYTES = 16
OLD_BLOCKS_BYTES = (16 * KIB, 64 * KIB)


class Blocks(NamedTuple):
    """Bytes [start, end) of a body, which are whole blocks, and their checksums."""

    start: int
    end: int
    sums: bytes


def block_sums(
    data: bytes | memoryview | bytearray, *, block_bytes: int = SUM_BLOCK_BYTES
) -> bytes:
    """Checksums of each block of `data` (the last may be short), joined."""
    if len(data) <= block_bytes:
        return xxhash.xxh3_128_digest(data) if len(data) else b""
    view = memoryview(data)
    return b"".join(
        [
            xxhash.xxh3_128_digest(view[start : start + block_bytes])
            for start in range(0, len(view), block_bytes)
        ]
    )


def sums_match(data: bytes | memoryview | bytearray, sums: bytes) -> bool:
    """True when every block of `data` has its checksum."""
    return block_sums(data, block_bytes=block_bytes_of(len(data), sums)) == sums


def blocks_around(size: int, sums: bytes, start: int, end: int) -> Blocks:
    """The blocks of a body of `size` bytes that have some of [start, end), given the checksums of all of it."""
    block_bytes = block_bytes_of(size, sums)
    first, last = start // block_bytes, -(-min(size, end) // block_bytes)
    return Blocks(
        first * block_bytes,
        min(size, last * block_bytes),
        sums[first * SUM_BYTES : last * SUM_BYTES],
    )


def block_bytes_of(size: int, sums: bytes) -> int:
    """What each checksum of so many bytes covers. Up to one block it makes no difference."""
    count = len(sums) // SUM_BYTES
    for block_bytes in OLD_BLOCKS_BYTES:
        if count == -(-size // block_bytes) < -(-size // SUM_BLOCK_BYTES):
            return block_bytes
    return SUM_BLOCK_BYTES
