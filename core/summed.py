"""Small JSON files with a checksum in their last field, `sum`. Pure.

What is right in a file tells nothing of the rest: one flipped bit makes another number of a number, or a field that nobody knows. It is found
and turned back, as in records. Files of older releases have no checksum and are taken as they stand.
"""

from __future__ import annotations

from itertools import chain

import xxhash

from core.checksum import flipped
from core.errors import Corrupt

_START, _END = b',"sum":"', b'"}'
_SUM_CHARS = 32
_TAIL_BYTES = len(_START) + _SUM_CHARS + len(_END)
TRIED_BYTES_MAX = 64 * 1024  # to try each bit of a longer one would take minutes


def with_sum(data: bytes) -> bytes:
    """A JSON object with its checksum."""
    assert data.endswith(b"}"), "it is an object"
    return data[:-1] + _START + xxhash.xxh3_128_hexdigest(data).encode() + _END


def without_sum(data: bytes, name: str) -> bytes:
    """The JSON object as it was written. Raises Corrupt when it is wrong and no single bit makes it right."""
    for one in chain([data], flipped(data) if len(data) <= TRIED_BYTES_MAX else ()):
        rest = one[:-_TAIL_BYTES] + b"}"
        if with_sum(rest) == one:
            return rest
    if _START in data:
        raise Corrupt("BadFile", f"{name} is damaged")
    return data
