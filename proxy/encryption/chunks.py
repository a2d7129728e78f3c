"""Bodies in chunks that are each encrypted and authenticated alone (AES-256-GCM), so that any range can be read. Pure.

A body is written as one sequence of chunks under a key of its own, made of the object's data key and a salt that is
used once. The nonce of a chunk is its number, so no chunk can stand for another, of this body or of a different one. How long each
sequence is, and which follows which, is what the `Layout` says; whoever keeps it has to authenticate it.
"""

from __future__ import annotations

import hashlib
import hmac
import itertools
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from core.errors import Corrupt
from core.limits import KIB

CHUNK_BYTES = 64 * KIB
TAG_BYTES = 16
SALT_BYTES = 16
NONCE_BYTES = 12
DATA_KEY_BYTES = 32
_DOMAIN = b"ringstack body 1"


def derive_cipher(key: bytes, domain: bytes, salt: bytes) -> AESGCM:
    """A cipher of its own for one use of a key."""
    return AESGCM(hmac.digest(key, domain + salt, hashlib.sha256))


def ciphertext_size(size: int) -> int:
    """Bytes of a sequence that holds `size` bytes."""
    return size + TAG_BYTES * -(-size // CHUNK_BYTES)


class Body(NamedTuple):
    """One body as it was written: `size` in bytes of plain text."""

    salt: bytes
    size: int


class Layout(msgspec.Struct, array_like=True, frozen=True):
    """The sequences of an object, in order. `runs` are (size, how many of it follow each other)."""

    salts: bytes = b""
    runs: tuple[tuple[int, int], ...] = ()

    @property
    def size(self) -> int:
        """Bytes of plain text."""
        return sum(size * count for size, count in self.runs)

    @property
    def sealed_size(self) -> int:
        """Bytes that are stored."""
        return sum(ciphertext_size(size) * count for size, count in self.runs)

    def bodies(self, start: int, end: int) -> Iterator[tuple[Body, int, int]]:
        """Those that have any of the plain text from `start` to `end`, and where each begins: in the text, and as it is stored.

        Ten thousand parts cost no more than one where their sizes are equal.
        """
        number = begins = stored_at = 0
        for size, count in self.runs:
            if size and begins < end and start < begins + size * count:
                low = max(start - begins, 0) // size
                high = min(count, -(-(end - begins) // size))
                for index in range(low, high):
                    at = (number + index) * SALT_BYTES
                    body = Body(self.salts[at : at + SALT_BYTES], size)
                    yield body, begins + index * size, stored_at + index * ciphertext_size(size)
            number += count
            begins += size * count
            stored_at += ciphertext_size(size) * count


def layout_of(sequences: Sequence[Body]) -> Layout:
    """The layout of some sequences."""
    groups = itertools.groupby(one.size for one in sequences)
    runs = tuple((size, sum(1 for _ in group)) for size, group in groups)
    return Layout(b"".join(one.salt for one in sequences), runs)


class ChunkEncryptor:
    """Encrypts one body. `feed` and `finish` give what is to be stored, in order."""

    def __init__(self, data_key: bytes, salt: bytes) -> None:
        assert len(salt) == SALT_BYTES
        self._cipher = derive_cipher(data_key, _DOMAIN, salt)
        self._rest = b""
        self._count = 0

    def feed(self, data: bytes) -> bytes:
        """Every whole chunk that is there now."""
        data = self._rest + data if self._rest else data
        whole = len(data) - len(data) % CHUNK_BYTES
        self._rest = data[whole:]
        return self._sealed(memoryview(data)[:whole])

    def finish(self) -> bytes:
        """The last chunk, if anything is left."""
        rest, self._rest = self._rest, b""
        return self._sealed(memoryview(rest))

    def _sealed(self, data: memoryview) -> bytes:
        chunks = []
        for start in range(0, len(data), CHUNK_BYTES):
            nonce = self._count.to_bytes(NONCE_BYTES, "big")
            chunks.append(self._cipher.encrypt(nonce, data[start : start + CHUNK_BYTES], None))
            self._count += 1
        return b"".join(chunks)


class Piece(NamedTuple):
    """One chunk to be read: `length` stored bytes, of whose plain text [start, end) is wanted."""

    cipher: AESGCM
    number: int
    length: int
    start: int
    end: int

    def opened(self, data: bytes | memoryview) -> bytes:
        """The wanted bytes. Raises Corrupt when these are not the chunk's."""
        try:
            plain = self.cipher.decrypt(self.number.to_bytes(NONCE_BYTES, "big"), data, None)
        except InvalidTag:
            raise Corrupt("BadChunk", "an encrypted body does not verify") from None
        return plain if self.end - self.start == len(plain) else plain[self.start : self.end]


class Plan(NamedTuple):
    """How to read a range: `length` stored bytes from `start` on, and the chunks in them."""

    start: int
    length: int
    pieces: Iterator[Piece]


def plan(layout: Layout, data_key: bytes, start: int, length: int) -> Plan:
    """What has to be read for bytes [start, start+length) of the plain text."""
    first = last = 0
    found: list[tuple[Body, int, int]] = []
    for one, begins, stored_at in layout.bodies(start, start + length):
        low, high = max(start - begins, 0), min(start + length - begins, one.size)
        end = -(-high // CHUNK_BYTES) * CHUNK_BYTES
        if not found:
            first = stored_at + ciphertext_size(low // CHUNK_BYTES * CHUNK_BYTES)
        last = stored_at + ciphertext_size(min(end, one.size))
        found.append((one, low, high))
    return Plan(first, last - first, _pieces(data_key, found))


def _pieces(data_key: bytes, found: Sequence[tuple[Body, int, int]]) -> Iterator[Piece]:
    for one, low, high in found:
        cipher = derive_cipher(data_key, _DOMAIN, one.salt)
        for number in range(low // CHUNK_BYTES, -(-high // CHUNK_BYTES)):
            begins = number * CHUNK_BYTES
            size = min(CHUNK_BYTES, one.size - begins)
            yield Piece(
                cipher,
                number,
                size + TAG_BYTES,
                max(low - begins, 0),
                min(high - begins, size),
            )
