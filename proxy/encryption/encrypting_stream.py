"""Streaming hashing and encryption of one body, in bounded memory."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator
from functools import partial

from core.env import Env
from core.limits import KIB, MIB
from proxy.encryption.chunks import ChunkEncryptor, ChunkSequence, Layout, layout_of
from proxy.encryption.envelope import DataKey
from store.record import BodyDigest

OFFLOAD_BYTES = 64 * KIB  # Larger inputs are hashed and encrypted off the event loop.
BATCH_BYTES = 1 * MIB


class EncryptingStream:
    """Single-use encryptor of a body. Its properties are valid after `stream` ends."""

    def __init__(self, env: Env, data_key: bytes, salt: bytes) -> None:
        self._env = env
        self._data_key = data_key
        self._salt = salt
        self._encryptor = ChunkEncryptor(data_key, salt)
        self._md5 = hashlib.md5(usedforsecurity=False)
        self._size = 0

    @property
    def key(self) -> DataKey:
        """The data key and plaintext MD5, valid once the stream is complete."""
        return DataKey(self._data_key, self._md5.digest())

    @property
    def digest(self) -> BodyDigest:
        """The size and MD5 of the plaintext."""
        return BodyDigest(self._size, self._md5.hexdigest())

    @property
    def layout(self) -> Layout:
        """The layout of this single body."""
        return layout_of([ChunkSequence(self._salt, self._size)] if self._size else [])

    async def stream(self, body: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """Yield the encrypted body."""
        batch: list[bytes] = []
        batch_bytes = 0
        async for piece in body:
            batch.append(piece)
            batch_bytes += len(piece)
            if batch_bytes >= BATCH_BYTES:
                data = b"".join(batch)
                batch, batch_bytes = [], 0
                yield await self._env.offload(partial(self._encrypt, data))
        data = b"".join(batch)
        if len(data) > OFFLOAD_BYTES:
            yield await self._env.offload(partial(self._encrypt, data))
        elif data:
            yield self._encrypt(data)
        if last := self._encryptor.finish():
            yield last

    def _encrypt(self, data: bytes) -> bytes:
        self._md5.update(data)
        self._size += len(data)
        return self._encryptor.feed(data)
