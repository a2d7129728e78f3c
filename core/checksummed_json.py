"""Small JSON files with a checksum in their last field, `sum`. Pure.

What is right in a file tells nothing of the rest: one flipped bit makes another number of a number, or a field that nobody knows. It is found
and turned back, as in records. Files of older releases have no checksum and are taken as they stand.
"""

from __future__ import annotations

import xxhash

from core.errors import Corrupt

_START, _END = b',"sum":"', b'"}'
_SUM_CHARS = 32
_TAIL_BYTES = len(_START) + _SUM_CHARS + len(_END)
TRIED_BYTES_MAX = 256 * 1024  # to try each of their bits takes most of a minute


def with_sum(data: bytes) -> bytes:
    """A JSON object with its checksum."""
    assert data.endswith(b"}"), "it is an object"
    return data[:-1] + _tail_of(data)


def _tail_of(data: bytes | bytearray) -> bytes:
    return _START + xxhash.xxh3_128_hexdigest(data).encode() + _END


def without_sum(data: bytes, name: str) -> bytes:
    """The JSON object as it was written. Raises Corrupt when it is wrong and no single bit makes it right."""
    rest, tail = bytearray(data[:-_TAIL_BYTES] + b"}"), data[-_TAIL_BYTES:]
    if (int.from_bytes(tail) ^ int.from_bytes(_tail_of(rest))).bit_count() <= 1:
        return bytes(rest)
    if _START not in data:
        return data
    for at in range(len(rest) if len(rest) <= TRIED_BYTES_MAX else 0):
        for bit in range(8):
            rest[at] ^= 1 << bit
            if _tail_of(rest) == tail:
                return bytes(rest)
            rest[at] ^= 1 << bit
    raise Corrupt("BadFile", f"{name} is damaged")
