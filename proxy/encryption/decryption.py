"""Decryption of stored object bodies."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

import msgspec

from core.errors import Corrupt, Refused
from proxy.encryption import chunks
from proxy.encryption.chunks import ChunkRead
from proxy.encryption.envelope import CUSTOMER, DataKey, EncryptionEnvelope, envelope_of
from proxy.encryption.key_wrapper import KeyWrapper
from proxy.encryption.view import View
from store.contract import Store
from store.record import StoredObject


async def to_plaintext(
    wrapper: KeyWrapper,
    view: View,
    stored: StoredObject,
    key: DataKey | None = None,
    *,
    is_read: bool = False,
) -> StoredObject:
    """Return an encrypted object with the size, ETag and inline body of its plaintext.

    If the data key is needed but unavailable, the inline body is omitted. With `is_read`, a
    disabled or missing server-side key raises Refused instead. A missing or wrong customer key
    (SSE-C) never raises here.
    """
    key_envelope = envelope_of(stored.record.attributes)
    assert key_envelope is not None
    size, inline, etag = key_envelope.layout.size, b"", stored.record.etag
    can_decrypt = key_envelope.kind != CUSTOMER or bool(view.sse.read_key)
    if key is None and can_decrypt and (stored.inline or key_envelope.hidden or view.shows_md5):
        try:
            key = await wrapper.data_key(stored.where, key_envelope, view.sse.read_key)
        except Refused:  # The key is disabled or wrong. A later read reports the error.
            if is_read and key_envelope.kind != CUSTOMER:
                raise
    if key is not None:
        if stored.inline:
            plan = chunks.plan_read(key_envelope.layout, key.key, 0, size)
            inline = b"".join(decrypt_all(plan.pieces, stored.inline))
        if view.shows_md5 and key_envelope.method.is_opaque and len(etag) == 2 * len(key.md5):
            etag = key.md5.hex()  # Entity tags of manifests and links are longer.
    attributes = stored.record.attributes
    if key_envelope.hidden and key is not None:
        attributes = {
            **attributes,
            **await wrapper.hidden_attributes(stored.where, key_envelope),
        }
    record = msgspec.structs.replace(
        stored.record, body_size=size, etag=etag, attributes=attributes
    )
    return stored._replace(record=record, inline=inline)


async def decrypt_range(
    store: Store,
    stored_object: StoredObject,
    object_envelope: EncryptionEnvelope,
    load_key: Callable[[], Awaitable[DataKey]],
    start: int,
    length: int,
) -> AsyncIterator[bytes]:
    """Stream a plaintext byte range of a body that is stored in blobs.

    `load_key` is called when the first piece is requested.

    Raises:
        Corrupt: The body is truncated or fails authentication.
    """
    key = await load_key()
    if length <= 0:
        return
    plan = chunks.plan_read(object_envelope.layout, key.key, start, length)
    stored = store.read(
        with_ciphertext_size(stored_object, object_envelope), plan.start, plan.length
    )
    try:
        # Batch the chunks, because each yielded piece has a cost.
        rest, ready = memoryview(b""), list[bytes]()
        for piece in plan.pieces:
            chunk, rest = rest[: piece.length], rest[piece.length :]
            while len(chunk) < piece.length:
                if ready:
                    yield b"".join(ready)
                    ready.clear()
                next_data = await anext(stored, None)
                if next_data is None:
                    raise Corrupt("BodyCut", "an encrypted body is truncated")
                rest = memoryview(next_data)
                missing = piece.length - len(chunk)
                chunk = memoryview(b"".join((chunk, rest[:missing])))
                rest = rest[missing:]
            ready.append(piece.decrypt(chunk))
        yield b"".join(ready)
    finally:
        close = getattr(stored, "aclose", None)
        if close is not None:
            await close()


def decrypt_all(pieces: Iterator[ChunkRead], stored: bytes) -> Iterator[bytes]:
    """Decrypt the consecutive chunks of a body that is in memory."""
    offset = 0
    for piece in pieces:
        yield piece.decrypt(stored[offset : offset + piece.length])
        offset += piece.length


def with_ciphertext_size(
    stored_object: StoredObject, object_envelope: EncryptionEnvelope
) -> StoredObject:
    """Return the object with the ciphertext size that the underlying store uses."""
    record = msgspec.structs.replace(
        stored_object.record, body_size=object_envelope.layout.stored_size
    )
    return stored_object._replace(record=record)
