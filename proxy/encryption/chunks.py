"""Chunked AES-256-GCM encryption of bodies, which allows range reads. Pure.

Each chunk is encrypted and authenticated separately. A body is one sequence of chunks under its own
key, derived from the object's data key and a single-use salt. A chunk's nonce is its number, so no
chunk can replace another, in this body or any other.

The `Layout` records the length and order of the sequences. The code that stores the layout must
authenticate it.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from core.auth.key_wrap import NONCE_BYTES, SALT_BYTES, derive_cipher
from core.errors import Corrupt
from core.limits import KIB

CHUNK_BYTES = 64 * KIB
TAG_BYTES = 16
DATA_KEY_BYTES = 32
_DOMAIN = b"ringstack body 1"


def ciphertext_size(size: int) -> int:
    """Return the stored size of a sequence with `size` bytes of plaintext."""
    return size + TAG_BYTES * -(-size // CHUNK_BYTES)


class ChunkSequence(NamedTuple):
    """A run of chunks encrypted with one salt: a whole object body or one multipart part.

    `size` is the plaintext size in bytes.
    """

    salt: bytes
    size: int


class Layout(msgspec.Struct, array_like=True, frozen=True):
    """The salts and plaintext sizes of an object's separately encrypted parts, in order.

    Each part is a `ChunkSequence`. `runs` holds (size, count) pairs for consecutive parts of equal
    size.
    """

    salts: bytes = b""
    runs: tuple[tuple[int, int], ...] = ()

    @property
    def size(self) -> int:
        """Plaintext size in bytes."""
        return sum(size * count for size, count in self.runs)

    @property
    def stored_size(self) -> int:
        """Stored size in bytes."""
        return sum(ciphertext_size(size) * count for size, count in self.runs)

    def sequences(self, start: int, end: int) -> Iterator[tuple[ChunkSequence, int, int]]:
        """Yield the chunk sequences that overlap the plaintext byte range [start, end).

        Each item is (sequence, plaintext offset, stored offset). A run of equal-sized sequences
        outside the range is skipped in constant time.
        """
        number = plain_offset = stored_offset = 0
        for size, count in self.runs:
            if size and plain_offset < end and start < plain_offset + size * count:
                low = max(start - plain_offset, 0) // size
                high = min(count, -(-(end - plain_offset) // size))
                for index in range(low, high):
                    at = (number + index) * SALT_BYTES
                    body = ChunkSequence(self.salts[at : at + SALT_BYTES], size)
                    yield (
                        body,
                        plain_offset + index * size,
                        stored_offset + index * ciphertext_size(size),
                    )
            number += count
            plain_offset += size * count
            stored_offset += ciphertext_size(size) * count


def layout_of(sequences: Sequence[ChunkSequence]) -> Layout:
    """Return the layout of the given sequences."""
    groups = itertools.groupby(sequence.size for sequence in sequences)
    runs = tuple((size, sum(1 for _ in group)) for size, group in groups)
    return Layout(b"".join(sequence.salt for sequence in sequences), runs)


class ChunkEncryptor:
    """Encryptor for one body. `feed` and `finish` return the ciphertext in order."""

    def __init__(self, data_key: bytes, salt: bytes) -> None:
        assert len(salt) == SALT_BYTES
        self._cipher = derive_cipher(data_key, _DOMAIN, salt)
        self._pending = b""
        self._count = 0

    def feed(self, data: bytes) -> bytes:
        """Add plaintext and return the ciphertext of all complete chunks."""
        data = self._pending + data if self._pending else data
        complete_bytes = len(data) - len(data) % CHUNK_BYTES
        self._pending = data[complete_bytes:]
        return self._encrypt(memoryview(data)[:complete_bytes])

    def finish(self) -> bytes:
        """Return the ciphertext of the final partial chunk, if any."""
        rest, self._pending = self._pending, b""
        return self._encrypt(memoryview(rest))

    def _encrypt(self, data: memoryview) -> bytes:
        chunks = []
        for start in range(0, len(data), CHUNK_BYTES):
            nonce = self._count.to_bytes(NONCE_BYTES, "big")
            chunks.append(self._cipher.encrypt(nonce, data[start : start + CHUNK_BYTES], None))
            self._count += 1
        return b"".join(chunks)


class ChunkRead(NamedTuple):
    """One chunk to read: `length` stored bytes, for plaintext range [start, end)."""

    cipher: AESGCM
    number: int
    length: int
    start: int
    end: int

    def decrypt(self, data: bytes | memoryview) -> bytes:
        """Decrypt the chunk and return the requested bytes.

        Raise Corrupt if it fails authentication.
        """
        try:
            plain = self.cipher.decrypt(self.number.to_bytes(NONCE_BYTES, "big"), data, None)
        except InvalidTag:
            raise Corrupt("BadChunk", "an encrypted body failed verification") from None
        return plain if self.end - self.start == len(plain) else plain[self.start : self.end]


class ReadPlan(NamedTuple):
    """A range read: `length` stored bytes from `start`, and the chunks in them."""

    start: int
    length: int
    pieces: Iterator[ChunkRead]


def plan_read(layout: Layout, data_key: bytes, start: int, length: int) -> ReadPlan:
    """Return the read plan for plaintext bytes [start, start+length)."""
    first = last = 0
    body_ranges: list[tuple[ChunkSequence, int, int]] = []
    for body, plain_offset, stored_offset in layout.sequences(start, start + length):
        low, high = max(start - plain_offset, 0), min(start + length - plain_offset, body.size)
        end = -(-high // CHUNK_BYTES) * CHUNK_BYTES
        if not body_ranges:
            first = stored_offset + ciphertext_size(low // CHUNK_BYTES * CHUNK_BYTES)
        last = stored_offset + ciphertext_size(min(end, body.size))
        body_ranges.append((body, low, high))
    return ReadPlan(first, last - first, _chunk_reads(data_key, body_ranges))


def _chunk_reads(
    data_key: bytes, body_ranges: Sequence[tuple[ChunkSequence, int, int]]
) -> Iterator[ChunkRead]:
    for body, low, high in body_ranges:
        cipher = derive_cipher(data_key, _DOMAIN, body.salt)
        for number in range(low // CHUNK_BYTES, -(-high // CHUNK_BYTES)):
            plain_offset = number * CHUNK_BYTES
            size = min(CHUNK_BYTES, body.size - plain_offset)
            yield ChunkRead(
                cipher,
                number,
                size + TAG_BYTES,
                max(low - plain_offset, 0),
                min(high - plain_offset, size),
            )
