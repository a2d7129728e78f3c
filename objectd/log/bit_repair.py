"""Repair of single-bit errors by trying each bit against the checksum. Pure.

Bit rot on a disk or in its cache affects single bits, whereas a torn write changes many. A record
that verifies after one bit flip was therefore written completely, and no data is lost. Checksums
have 128 bits, so a wrong flip cannot pass as the right one.
"""

from __future__ import annotations

from collections.abc import Iterator

import xxhash

from core.checksum import SUM_BYTES, block_bytes_of
from core.errors import Corrupt
from objectd.log import record as records
from objectd.log.record import HEADER_BYTES, RecordHeader

SEARCH_BYTES_MAX = 20 * 1024  # Limit for key plus head. A longer search would take seconds.
SEARCH_BODY_BYTES_MAX = 8 * 1024


def repair_prefix(data: bytes, total: int | None = None) -> tuple[RecordHeader, bytes] | None:
    """Repair a single flipped bit in a record's header, key or head.

    `data` starts with the record. `total` is the length of the whole record, if known. Every record
    kind is also tried, because the kind determines which data is lost with a record.

    Returns:
        The decoded header and the repaired bytes of header, key and head, or None if the damage
        cannot be repaired.
    """
    if len(data) < HEADER_BYTES:
        return None
    stored_header = data[:HEADER_BYTES]
    for raw_header in (
        stored_header,
        *single_bit_flips(stored_header),
        *records.headers_for_all_kinds(stored_header),
    ):
        try:
            header = records.decode_header(raw_header)
        except Corrupt:
            continue
        end = HEADER_BYTES + header.key_bytes + header.head_bytes
        if end > len(data) or (total is not None and header.total != total):
            continue
        key_and_head = data[HEADER_BYTES:end]
        if records.checksum_of(raw_header, key_and_head) == header.checksum:
            return header, raw_header + key_and_head
    try:
        header = records.decode_header(data)
    except Corrupt:
        return None
    end = HEADER_BYTES + header.key_bytes + header.head_bytes
    if end > min(len(data), SEARCH_BYTES_MAX):
        return None
    raw_header = data[:HEADER_BYTES]
    for key_and_head in single_bit_flips(data[HEADER_BYTES:end]):
        if records.checksum_of(raw_header, key_and_head) == header.checksum:
            return header, raw_header + key_and_head
    return None


def is_flipped_body(header: RecordHeader, head: bytes, body: bytes) -> bool:
    """Return True if a corrupt body would verify after flipping one bit."""
    if len(body) != header.body_bytes:
        return False
    if header.kind == records.REGISTER:
        return _has_single_bit_error(body, records.decode_register_head(head).digest)
    sums = records.decode_blob_head(head).sums
    block_bytes = block_bytes_of(len(body), sums)
    blocks = [
        (body[start : start + block_bytes], sums[at * SUM_BYTES : (at + 1) * SUM_BYTES])
        for at, start in enumerate(range(0, len(body), block_bytes))
    ]
    bad = [(block, sum_) for block, sum_ in blocks if xxhash.xxh3_128_digest(block) != sum_]
    return len(bad) == 1 and _has_single_bit_error(*bad[0])


def _has_single_bit_error(data: bytes, digest: bytes) -> bool:
    if len(data) > SEARCH_BODY_BYTES_MAX:
        return False
    return any(xxhash.xxh3_128_digest(candidate) == digest for candidate in single_bit_flips(data))


def single_bit_flips(data: bytes) -> Iterator[bytes]:
    """Yield copies of `data` with each bit flipped in turn."""
    changed = bytearray(data)
    for at, old in enumerate(data):
        for bit in range(8):
            changed[at] = old ^ (1 << bit)
            yield bytes(changed)
        changed[at] = old
