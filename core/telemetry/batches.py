"""What hosts measure, on its way to the Metric API: one batch for each interval, signed, with the digest of the one before. Pure.

What a node has signed it can not deny later, and nobody can change, drop or repeat one of its batches without leaving a trace.
Instants are microseconds since 1970 UTC.
"""

from __future__ import annotations

import hashlib
import zlib
from typing import Any

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from core.errors import Corrupt

SERVER, DISK, INTERFACE = "server", "disk", "interface"
BATCH_BYTES_MAX = 4 << 20  # as it travels
UNPACKED_BYTES_MAX = 32 << 20
PURPOSE = b"ringstack meter batch\0"  # a node's key signs other things as well


class Reading(msgspec.Struct, array_like=True, frozen=True):
    """Values of one server, or of one disk (`vda`) or interface (its tap) of it, by meter."""

    server_id: str
    kind: str
    part: str
    values: dict[str, float]


class Batch(msgspec.Struct, array_like=True, frozen=True):
    """All that a host has measured at one instant. Numbers of a host grow by one; `previous` is the digest of the batch before."""

    host: str
    number: int
    taken_us: int
    previous: bytes
    readings: tuple[Reading, ...] = ()


class Signed(msgspec.Struct, array_like=True, frozen=True):
    """A batch as it travels and is kept: compressed, signed as it stands there, and the public key of the node."""

    packed: bytes
    signature: bytes
    key: bytes


class Settings(msgspec.Struct, frozen=True):
    """What hosts are to measure, and how often."""

    interval_s: int
    meters: tuple[str, ...]


def sign(batch: Batch, key: Ed25519PrivateKey) -> bytes:
    """A batch as it travels."""
    packed = zlib.compress(msgspec.msgpack.encode(batch), 6)
    public = key.public_key().public_bytes_raw()
    return msgspec.msgpack.encode(Signed(packed, key.sign(PURPOSE + packed), public))


def digest(raw: bytes) -> bytes:
    """SHA-256 of a batch as it travels: what the next one names."""
    return hashlib.sha256(raw).digest()


def read(raw: bytes) -> tuple[Batch, bytes]:
    """A batch and the public key that has signed it. Raises Corrupt for one that is damaged or was not signed by it."""
    signed: Signed = _decoded(raw, Signed)
    try:
        Ed25519PublicKey.from_public_bytes(signed.key).verify(
            signed.signature, PURPOSE + signed.packed
        )
    except (InvalidSignature, ValueError):
        raise Corrupt("BadSignature", "its signature does not fit") from None
    unpacking = zlib.decompressobj()
    try:
        plain = unpacking.decompress(signed.packed, UNPACKED_BYTES_MAX)
    except zlib.error:
        raise Corrupt("BadBatch", "it can not be decompressed") from None
    if not unpacking.eof or unpacking.unused_data:
        raise Corrupt("BadBatch", "it is too long, or not whole")
    return _decoded(plain, Batch), signed.key


def _decoded(raw: bytes, kind: type[Any]) -> Any:
    try:
        return msgspec.msgpack.decode(raw, type=kind)
    except msgspec.MsgspecError as error:
        raise Corrupt("BadBatch", f"it can not be read: {error}") from None
