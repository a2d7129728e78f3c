"""Per-block xxh3-128 checksums, so that any part of a blob can be verified alone. Pure.

Older blobs use 16 or 64 KiB blocks. The number of checksums identifies their block size.
"""

from __future__ import annotations

from typing import NamedTuple

import xxhash

from core.limits import KIB, SUM_BLOCK_BYTES

SUM_BYTES = 16
OLD_BLOCKS_BYTES = (16 * KIB, 64 * KIB)


class Blocks(NamedTuple):
    """A block-aligned byte range [start, end) of a body, with its checksums."""

    start: int
    end: int
    sums: bytes


def block_sums(
    data: bytes | memoryview | bytearray, *, block_bytes: int = SUM_BLOCK_BYTES
) -> bytes:
    """Return the concatenated checksums of all blocks; the last block may be short."""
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
    """Return True if every block of `data` matches its checksum."""
    return block_sums(data, block_bytes=block_bytes_of(len(data), sums)) == sums


def blocks_around(size: int, sums: bytes, start: int, end: int) -> Blocks:
    """Return the blocks that overlap [start, end) in a body of `size` bytes.

    `sums` holds the checksums of the entire body.
    """
    block_bytes = block_bytes_of(size, sums)
    first, last = start // block_bytes, -(-min(size, end) // block_bytes)
    return Blocks(
        first * block_bytes,
        min(size, last * block_bytes),
        sums[first * SUM_BYTES : last * SUM_BYTES],
    )


def block_bytes_of(size: int, sums: bytes) -> int:
    """Infer the block size from a body's size and its number of checksums.

    For a body of at most one block, the block size is irrelevant.
    """
    count = len(sums) // SUM_BYTES
    for block_bytes in OLD_BLOCKS_BYTES:
        if count == -(-size // block_bytes) < -(-size // SUM_BLOCK_BYTES):
            return block_bytes
    return SUM_BLOCK_BYTES
