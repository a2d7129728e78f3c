"""Signed, hash-chained batches of host measurements for the Metric API. Pure.

A host sends one batch per interval, which includes the digest of the previous batch. A node cannot
repudiate a batch, and any modified, dropped or replayed batch is detectable. Timestamps are
microseconds since 1970 UTC.
"""

from __future__ import annotations

import hashlib
import zlib
from typing import TYPE_CHECKING, Any

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

SERVER, DISK, INTERFACE = "server", "disk", "interface"
BATCH_BYTES_MAX = 4 << 20  # Limit on the encoded size.
UNPACKED_BYTES_MAX = 32 << 20
# Domain separator, because the node key also signs other data.
PURPOSE = b"ringstack meter batch\0"


class Reading(msgspec.Struct, array_like=True, frozen=True):
    """Values by meter for a server, or one of its disks or interfaces.

    `part` is the disk name (`vda`) or the interface's tap device.
    """

    server_id: str
    kind: str
    part: str
    values: dict[str, float]


class Batch(msgspec.Struct, array_like=True, frozen=True):
    """All readings of a host at one time.

    `number` increases by one per batch of a host, and `previous` is the digest of the preceding
    batch.
    """

    host: str
    number: int
    taken_us: int
    previous: bytes
    readings: tuple[Reading, ...] = ()


class Signed(msgspec.Struct, array_like=True, frozen=True):
    """Wire and storage form of a batch.

    It holds the compressed batch, a signature over the compressed bytes and the node's public key.
    """

    packed: bytes
    signature: bytes
    key: bytes


class Settings(msgspec.Struct, frozen=True):
    """The meters that hosts collect and the collection interval."""

    interval_s: int
    meters: tuple[str, ...]


def sign(batch: Batch, key: Ed25519PrivateKey) -> bytes:
    """Compress, sign and encode a batch."""
    packed = zlib.compress(msgspec.msgpack.encode(batch), 6)
    public = key.public_key().public_bytes_raw()
    return msgspec.msgpack.encode(Signed(packed, key.sign(PURPOSE + packed), public))


def digest(raw: bytes) -> bytes:
    """Return the SHA-256 of an encoded batch, for the next batch's `previous`."""
    return hashlib.sha256(raw).digest()


def read(raw: bytes) -> tuple[Batch, bytes]:
    """Verify and decode a batch, returning it with the signer's public key.

    Raises:
        Corrupt: The batch is damaged or its signature does not match that key.
    """
    # Importing here saves memory in the meter daemon, which never verifies a batch.
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    signed: Signed = _decoded(raw, Signed)
    try:
        Ed25519PublicKey.from_public_bytes(signed.key).verify(
            signed.signature, PURPOSE + signed.packed
        )
    except (InvalidSignature, ValueError):
        raise Corrupt("BadSignature", "the batch signature is invalid") from None
    unpacking = zlib.decompressobj()
    try:
        plain = unpacking.decompress(signed.packed, UNPACKED_BYTES_MAX)
    except zlib.error:
        raise Corrupt("BadBatch", "the batch cannot be decompressed") from None
    if not unpacking.eof or unpacking.unused_data:
        raise Corrupt("BadBatch", "the batch is too large or incomplete")
    return _decoded(plain, Batch), signed.key


def _decoded(raw: bytes, kind: type[Any]) -> Any:
    try:
        return msgspec.msgpack.decode(raw, type=kind)
    except DECODE_ERRORS as error:
        raise Corrupt("BadBatch", f"the batch cannot be decoded: {error}") from None
