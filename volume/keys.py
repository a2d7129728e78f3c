"""Storage of the keys of encrypted volumes.

A key has users, which are the IDs of a volume and its clones. The key is destroyed with its last
user, which makes the encrypted data unreadable.

`StoreKeys` stores keys next to the volumes, wrapped with AES-256-GCM and bound to their IDs. The
wrapping keys are in `DATA/keys/volume` on every node, readable only by the file owner, and are
never put on the store.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

import msgspec
from cryptography.exceptions import InvalidTag

from core.auth import keyring as keys
from core.auth.keyring import Keyring
from core.auth.token import FINGERPRINT_BYTES, NONCE_BYTES
from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import Corrupt, NotFound, PreconditionFailed, Refused
from store.log_objects import Objects
from volume.format.cipher import KEY_BYTES

_DOMAIN = b"ringstack volume 1/"
_ID = re.compile(r"[0-9a-f]{32}\Z")
CONTAINER = ".keys"  # Not a valid volume name, so it cannot collide.
MARK = "key"


class KeyStore(Protocol):
    """Interface of a store for volume keys."""

    async def create(self, key_id: str, user: str) -> None:
        """Create a random key for `user`, or add the user if the key already exists."""
        ...

    async def get(self, key_id: str) -> bytes:
        """Return the 64-byte key.

        Raises:
            NotFound: The key does not exist (NoSuchKey).
            Corrupt: The stored key fails verification.
        """
        ...

    async def share(self, key_id: str, user: str) -> None:
        """Add a user to a key, or raise NotFound("NoSuchKey")."""
        ...

    async def release(self, key_id: str, user: str) -> None:
        """Remove a user, and destroy the key with its last one. Unknown IDs are ignored."""
        ...


class _KeyRecord(msgspec.Struct, frozen=True):
    key: bytes
    users: frozenset[str]


class MemoryKeys:
    """In-memory key store for tests and simulations."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._keys: dict[str, _KeyRecord] = {}

    async def create(self, key_id: str, user: str) -> None:
        if key_id not in self._keys:
            self._keys[key_id] = _KeyRecord(self._env.random_bytes(KEY_BYTES), frozenset())
        await self.share(key_id, user)

    async def get(self, key_id: str) -> bytes:
        return self._record(key_id).key

    def _record(self, key_id: str) -> _KeyRecord:
        record = self._keys.get(key_id)
        if record is None:
            raise _no_such_key(key_id)
        return record

    async def share(self, key_id: str, user: str) -> None:
        record = self._record(key_id)
        self._keys[key_id] = _KeyRecord(record.key, record.users | {user})

    async def release(self, key_id: str, user: str) -> None:
        record = self._keys.get(key_id)
        if record is None:
            return
        users = record.users - {user}
        if users:
            self._keys[key_id] = _KeyRecord(record.key, users)
        else:
            del self._keys[key_id]


class StoreKeys:
    """Key store of wrapped keys on the object store, accessible from every node."""

    def __init__(self, env: Env, objects: Objects, directory: Path) -> None:
        keys.create(directory, env)
        self._env = env
        self._objects = objects
        self._keyring = Keyring(directory)
        self._keyring.load()

    async def _load(self, key_id: str) -> tuple[_KeyRecord, str]:
        """Return a key that has users, and the tag of its object.

        Raises:
            NotFound: The key does not exist (NoSuchKey).
            Corrupt: The stored key fails verification.
        """
        try:
            piece = await self._objects.find(CONTAINER, _validate_id(key_id))
        except NotFound:
            raise _no_such_key(key_id) from None
        record = self._unwrap(key_id, bytes(piece.inline or b""))
        if not record.users:
            raise _no_such_key(key_id)
        return record, piece.tag

    def _unwrap(self, key_id: str, wrapped: bytes) -> _KeyRecord:
        fingerprint, rest = wrapped[:FINGERPRINT_BYTES], wrapped[FINGERPRINT_BYTES:]
        if fingerprint not in self._keyring.keys:
            self._keyring.load()
        key = self._keyring.keys.get(fingerprint)
        try:
            if key is None:
                raise InvalidTag
            raw = key.cipher.decrypt(
                rest[:NONCE_BYTES], rest[NONCE_BYTES:], _associated_data(key_id)
            )
            return msgspec.msgpack.decode(raw, type=_KeyRecord)
        except (InvalidTag, *DECODE_ERRORS, ValueError):
            raise Corrupt("BadKey", f"key {key_id} failed verification") from None

    def _wrap(self, key_id: str, record: _KeyRecord) -> bytes:
        self._keyring.reload_if_changed()
        key = self._keyring.primary
        assert key is not None
        nonce = self._env.random_bytes(NONCE_BYTES)
        return (
            key.fingerprint
            + nonce
            + key.cipher.encrypt(nonce, msgspec.msgpack.encode(record), _associated_data(key_id))
        )

    async def create(self, key_id: str, user: str) -> None:
        record = _KeyRecord(self._env.random_bytes(KEY_BYTES), frozenset({user}))
        wrapped = self._wrap(_validate_id(key_id), record)
        try:
            await self._objects.add(CONTAINER, key_id, wrapped, MARK)
        except NotFound:  # This is the first key, so its container does not exist yet.
            await self._objects.create_container(CONTAINER, None)
            await self.create(key_id, user)
        except PreconditionFailed:
            await self.share(key_id, user)

    async def get(self, key_id: str) -> bytes:
        return (await self._load(key_id))[0].key

    async def share(self, key_id: str, user: str) -> None:
        await self._update_users(key_id, lambda users: users | {user})

    async def release(self, key_id: str, user: str) -> None:
        try:
            remaining = await self._update_users(key_id, lambda users: users - {user})
        except NotFound:
            return
        if not remaining:
            await self._objects.remove(CONTAINER, key_id)

    async def _update_users(
        self, key_id: str, change: Callable[[frozenset[str]], frozenset[str]]
    ) -> frozenset[str]:
        """Update a key's users.

        A key that loses its last user is overwritten, so that it cannot be shared again.
        """
        while True:
            record, tag = await self._load(key_id)
            users = change(record.users)
            updated = _KeyRecord(record.key if users else b"", users)
            try:
                await self._objects.swap(CONTAINER, key_id, self._wrap(key_id, updated), tag)
            except PreconditionFailed:
                continue
            return users


def _validate_id(key_id: str) -> str:
    if not _ID.match(key_id):
        raise Refused("BadId", "a key id must be 32 hexadecimal digits")
    return key_id


def _no_such_key(key_id: str) -> NotFound:
    return NotFound("NoSuchKey", f"there is no key {key_id}")


def _associated_data(key_id: str) -> bytes:
    return _DOMAIN + key_id.encode()
