"""The files of a backup repository, and their encryption. Pure.

docs/reference/formats/repository.md describes the layout.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterator
from typing import Any, TypeVar

import cramjam
import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from core.errors import Corrupt, Refused
from objectd import wire
from store import names
from store.record import Extent

FORMAT = 1
NONCE_BYTES = 12
SAMPLE_BYTES = 4096
PLAIN, ZSTD = 0, 1

T = TypeVar("T")


class Record(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A register without its ballot. If `inline` is None, the chunk `digest` holds that data."""

    name: bytes
    flags: int
    size: int
    expires_s: int
    digest: bytes
    summary: bytes
    meta: bytes
    inline: bytes | None

    def blobs(self) -> Iterator[Extent]:
        """Yield the blobs that the record references. A blob's ID is also that of its chunk."""
        return names.blobs_of(self.meta) if self.flags & wire.HAS_BLOBS else iter(())


PageList = list[tuple[bytes, bytes]]  # The first index key and the chunk ID of each page.


class Range(msgspec.Struct, array_like=True, frozen=True):
    """An index range. The chunk `pages` holds its `PageList`, and a page is a list of records."""

    range_id: bytes
    stage: int
    pages: bytes
    record_count: int


class Manifest(msgspec.Struct, frozen=True):
    """A complete backup.

    Attributes:
        epoch: The number of the ring at the backup.
        archive: The chunks of the archive with the database and the keys.
        excluded: The projects and buckets that the operator has excluded.
        excluded_volumes: The containers of the volumes of those projects.
        unreadable: The range ID and name of each record whose data the cloud had already lost.
        lost_blobs: The blobs that those records lack.
    """

    created_us: int
    epoch: int
    archive: list[bytes]
    ranges: list[Range]
    unreadable: list[tuple[bytes, bytes]]
    lost_blobs: list[bytes]
    excluded: list[str] = []
    excluded_volumes: list[str] = []


class BlockHeader(msgspec.Struct, array_like=True, frozen=True):
    """The encrypted size of a block, and the original size of each of its chunks, by ID."""

    size_bytes: int
    chunks: dict[bytes, int]


class Cipher:
    """The encryption of one recovery key's files. `directory` is a one-way hash of the key."""

    def __init__(self, recovery_key: str) -> None:
        secret = recovery_key.encode()
        self.directory = hmac.digest(secret, b"repository directory", "sha256")[:8].hex() + "/"
        self._aead = AESGCM(hmac.digest(secret, b"repository encryption", "sha256"))

    def seal(self, value: object, context: str, nonce: bytes) -> tuple[bytes, bytes]:
        """Encode, compress and encrypt a value. Return the two parts to store, in order."""
        data: Any = msgspec.msgpack.encode(value)
        compression = ZSTD if _is_compressible(data) else PLAIN
        if compression:
            data = memoryview(cramjam.zstd.compress(data, level=1))
        head = bytes((FORMAT, compression))
        return head + nonce, self._aead.encrypt(nonce, data, head + context.encode())

    def open(self, sealed: bytes | memoryview, context: str, kind: type[T]) -> T:
        """Return the value that was sealed with `context`.

        Raises:
            Corrupt: The data is damaged or forged.
            Refused: A newer release wrote the data.
        """
        view, start = memoryview(sealed), 2 + NONCE_BYTES
        try:
            data: Any = self._aead.decrypt(
                view[2:start], view[start:], bytes(view[:2]) + context.encode()
            )
        except (InvalidTag, ValueError):
            raise Corrupt("DamagedBackup", f"{context} in the repository is damaged") from None
        if view[0] > FORMAT:
            text = f"the repository has format {view[0]}: install the release that wrote it"
            raise Refused("NewerRepository", text)
        if view[1] == ZSTD:
            data = bytes(cramjam.zstd.decompress(data))
        return msgspec.msgpack.decode(data, type=kind)


def _is_compressible(data: bytes) -> bool:
    """Compress eight samples, because a large block of encrypted data is not worth the time."""
    step = max(SAMPLE_BYTES, len(data) // 8)
    sample = b"".join(data[start : start + SAMPLE_BYTES] for start in range(0, len(data), step))
    return len(cramjam.zstd.compress(sample, level=1)) < 0.97 * len(sample)


encode = msgspec.msgpack.Encoder().encode
decode_page = msgspec.msgpack.Decoder(list[Record]).decode
decode_page_list = msgspec.msgpack.Decoder(PageList).decode
