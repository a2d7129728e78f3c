"""One flipped bit, found and turned back: the checksum says when the right one has been tried. Pure.

Bits that rot on a disk or in its cache are single ones, while what a torn write leaves differs in many. So a record that one bit makes
whole was written whole, and nothing of it is lost. Checksums have 128 bits: no other change can be taken for the right one.
"""

from __future__ import annotations

from collections.abc import Iterator

import xxhash

from core.checksum import SUM_BYTES, block_bytes_of
from core.errors import Corrupt
from objectd.log import record as records
from objectd.log.record import HEADER_BYTES, RecordHeader

TRIED_BYTES_MAX = 20 * 1024  # of a key and head; a longer one would take seconds
TRIED_BODY_BYTES_MAX = 8 * 1024


def mended_prefix(data: bytes, total: int | None = None) -> tuple[RecordHeader, bytes] | None:
    """The header, and header, key and head as they were before one bit of them was flipped; None when that is not what happened.

    `data` begins with them; `total` is the length of the whole record, if known. Every kind is tried, too: what is lost with a record is judged by it.
    """
    if len(data) < HEADER_BYTES:
        return None
    found = data[:HEADER_BYTES]
    for first in (found, *flipped(found), *records.of_every_kind(found)):
        try:
            header = records.decode_header(first)
        except Corrupt:
            continue
        end = HEADER_BYTES + header.key_bytes + header.head_bytes
        if end > len(data) or (total is not None and header.total != total):
            continue
        rest = data[HEADER_BYTES:end]
        if records.checksum_of(first, rest) == header.checksum:
            return header, first + rest
    try:
        header = records.decode_header(data)
    except Corrupt:
        return None
    end = HEADER_BYTES + header.key_bytes + header.head_bytes
    if end > min(len(data), TRIED_BYTES_MAX):
        return None
    first = data[:HEADER_BYTES]
    for rest in flipped(data[HEADER_BYTES:end]):
        if records.checksum_of(first, rest) == header.checksum:
            return header, first + rest
    return None


def is_flipped_body(header: RecordHeader, head: bytes, body: bytes) -> bool:
    """A body that does not verify would, were it not for one bit."""
    if len(body) != header.body_bytes:
        return False
    if header.kind == records.REGISTER:
        return _is_flipped(body, records.decode_register_head(head).digest)
    sums = records.decode_blob_head(head).sums
    block_bytes = block_bytes_of(len(body), sums)
    blocks = [
        (body[start : start + block_bytes], sums[at * SUM_BYTES : (at + 1) * SUM_BYTES])
        for at, start in enumerate(range(0, len(body), block_bytes))
    ]
    bad = [(block, sum_) for block, sum_ in blocks if xxhash.xxh3_128_digest(block) != sum_]
    return len(bad) == 1 and _is_flipped(*bad[0])


def _is_flipped(data: bytes, digest: bytes) -> bool:
    if len(data) > TRIED_BODY_BYTES_MAX:
        return False
    return any(xxhash.xxh3_128_digest(one) == digest for one in flipped(data))


def flipped(data: bytes) -> Iterator[bytes]:
    """With each bit flipped in turn."""
    changed = bytearray(data)
    for at, old in enumerate(data):
        for bit in range(8):
            changed[at] = old ^ (1 << bit)
            yield bytes(changed)
        changed[at] = old
