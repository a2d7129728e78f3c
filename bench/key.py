"""Keys of the mixed workload, with name, size and content derived from a number. Pure.

Any client can therefore verify a read without knowing the writer. The size mix is typical of object
stores: many small objects, and a few large ones that hold most of the bytes.
"""

from __future__ import annotations

import hashlib
from functools import lru_cache

from bench.figure import KIB, MIB

KEY_COUNT = 1000
SMALL, MEDIUM, LARGE = 4 * KIB, 64 * KIB, MIB
SMALL_PERCENT, MEDIUM_PERCENT = 70, 25
VARIANTS = 8


def key_name(number: int) -> str:
    """Return the object name for a key number, such as `key-000042` for 42."""
    return f"key-{number:06}"


def key_size(number: int) -> int:
    """Return the object size in bytes for a key number.

    The size depends on a hash of the number, so it is unrelated to the key's popularity.
    """
    draw = hashlib.blake2b(number.to_bytes(4, "big"), digest_size=4).digest()
    percent = int.from_bytes(draw, "big") % 100
    if percent < SMALL_PERCENT:
        return SMALL
    return MEDIUM if percent < SMALL_PERCENT + MEDIUM_PERCENT else LARGE


def key_body(number: int) -> bytes:
    """Return the deterministic content of the benchmark object with this key number."""
    return _body(key_size(number), number % VARIANTS)


@lru_cache(maxsize=3 * VARIANTS)
def _body(size: int, variant: int) -> bytes:
    return hashlib.shake_128(f"{size} {variant}".encode()).digest(size)
