"""Small JSON files with a checksum in their last field, `sum`. Pure.

Parsing alone does not detect corruption, since a flipped bit can change a number or a field name.
As in records, a single flipped bit is located and corrected. Files from older releases have no
checksum and are accepted unchanged.
"""

from __future__ import annotations

import xxhash

from core.errors import Corrupt

_START, _END = b',"sum":"', b'"}'
_SUM_CHARS = 32
_TAIL_BYTES = len(_START) + _SUM_CHARS + len(_END)
REPAIR_BYTES_MAX = 256 * 1024  # Trying every bit of a file this large takes most of a minute.


def with_sum(data: bytes) -> bytes:
    """Return an encoded JSON object with its `sum` field appended."""
    assert data.endswith(b"}"), "the data must be a JSON object"
    return data[:-1] + _tail_of(data)


def _tail_of(data: bytes | bytearray) -> bytes:
    return _START + xxhash.xxh3_128_hexdigest(data).encode() + _END


def without_sum(data: bytes, name: str) -> bytes:
    """Verify and strip the checksum, and return the original JSON object.

    Raises:
        Corrupt: The checksum is wrong, and no single bit flip repairs the data.
    """
    rest, tail = bytearray(data[:-_TAIL_BYTES] + b"}"), data[-_TAIL_BYTES:]
    if (int.from_bytes(tail) ^ int.from_bytes(_tail_of(rest))).bit_count() <= 1:
        return bytes(rest)
    if _START not in data:
        return data
    for at in range(len(rest) if len(rest) <= REPAIR_BYTES_MAX else 0):
        for bit in range(8):
            rest[at] ^= 1 << bit
            if _tail_of(rest) == tail:
                return bytes(rest)
            rest[at] ^= 1 << bit
    raise Corrupt("BadFile", f"{name} is damaged")
