"""Backup manifests, which map volume chunks to object names and digests. Pure.

Each manifest is complete: for chunks that an incremental backup did not change, it references the
objects of parent backups. A chunk that is not listed reads as zeros.
"""

from __future__ import annotations

import hashlib

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt

CHUNK_BYTES = 4 << 20
FORMAT = 1


class Chunk(msgspec.Struct, frozen=True, array_like=True):
    """A stored chunk: its object name, hexadecimal SHA-256 digest and length."""

    name: str
    digest: str
    length: int


class VolumeAttributes(msgspec.Struct, frozen=True):
    """Volume attributes that are saved with a backup and applied on restore."""

    bootable: bool = False
    metadata: dict[str, str] = {}
    image_metadata: dict[str, str] | None = None


class Manifest(msgspec.Struct, frozen=True):
    """The contents of a backup. `size` is the volume size in bytes."""

    backup_id: str
    volume_id: str
    size: int
    chunks: dict[int, Chunk]
    about: VolumeAttributes = VolumeAttributes()
    chunk_bytes: int = CHUNK_BYTES
    format: int = FORMAT


def digest_of(data: bytes) -> str:
    """Return the hexadecimal SHA-256 digest of a chunk or manifest."""
    return hashlib.sha256(data).hexdigest()


def encode(manifest: Manifest) -> bytes:
    """Serialize a manifest for storage."""
    return msgspec.json.encode(manifest)


def decode(data: bytes, digest: str | None) -> Manifest:
    """Parse and validate a stored manifest.

    Raises:
        Corrupt: The digest does not match, or the manifest is unreadable or inconsistent.
    """
    if digest is not None and digest_of(data) != digest:
        raise Corrupt("BadManifest", "the backup's manifest does not match its digest")
    try:
        manifest = msgspec.json.decode(data, type=Manifest)
    except DECODE_ERRORS:
        raise Corrupt("BadManifest", "the backup's manifest cannot be read") from None
    chunk_count = -(-manifest.size // manifest.chunk_bytes) if manifest.chunk_bytes > 0 else 0
    is_valid = (
        manifest.format == FORMAT and manifest.chunk_bytes == CHUNK_BYTES and manifest.size > 0
    )
    if not is_valid or not all(
        0 <= index < chunk_count and 0 < chunk.length <= manifest.chunk_bytes
        for index, chunk in manifest.chunks.items()
    ):
        raise Corrupt("BadManifest", "the backup's manifest is inconsistent")
    return manifest


def verify_chunk(data: bytes, chunk: Chunk) -> bytes:
    """Return `data`, or raise Corrupt if its length or digest differs from `chunk`."""
    if len(data) != chunk.length or digest_of(data) != chunk.digest:
        raise Corrupt("BadChunk", f"the backup's object {chunk.name} does not match its digest")
    return data


def count_own_objects(manifest: Manifest, prefix: str) -> int:
    """Count the objects stored under a backup's prefix, including the manifest."""
    return 1 + sum(1 for chunk in manifest.chunks.values() if chunk.name.startswith(f"{prefix}/"))
