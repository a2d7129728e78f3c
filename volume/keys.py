"""Keys of encrypted volumes: one interface, and objects that are wrapped by keys of the installation.

A key has users (volume ids: a volume and its clones share one) and is destroyed with the last of them, which makes
what was encrypted unreadable. `StoreKeys` keeps them beside the volumes, wrapped with AES-256-GCM and bound to their ids; what
unwraps them is in `DATA/keys/volume` of every node, readable by its owner alone, and never on the store.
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
from core.auth.token import NONCE_BYTES, PRINT_BYTES
from core.env import Env
from core.errors import Corrupt, NotFound, PreconditionFailed, Refused
from volume.cipher import KEY_BYTES
from volume.objects import Objects

_DOMAIN = b"ringstack volume 1/"
_ID = re.compile(r"[0-9a-f]{32}\Z")
ROOM = ".keys"  # no volume can have this name
MARK = "key"


class KeyStore(Protocol):
    """Where keys of volumes are."""

    async def make(self, key_id: str, user: str) -> None:
        """A new random key with its first user; one that exists gets the user."""
        ...

    async def get(self, key_id: str) -> bytes:
        """The key, 64 bytes. Raises NotFound("NoSuchKey"), Corrupt."""
        ...

    async def share(self, key_id: str, user: str) -> None:
        """Another user. Raises NotFound("NoSuchKey")."""
        ...

    async def release(self, key_id: str, user: str) -> None:
        """A user less; the last one takes the key along. Unknown ones are no error."""
        ...


class _Held(msgspec.Struct, frozen=True):
    key: bytes
    users: frozenset[str]


class MemoryKeys:
    """For tests and simulations."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._keys: dict[str, _Held] = {}

    async def make(self, key_id: str, user: str) -> None:
        """See the protocol."""
        if key_id not in self._keys:
            self._keys[key_id] = _Held(self._env.random_bytes(KEY_BYTES), frozenset())
        await self.share(key_id, user)

    async def get(self, key_id: str) -> bytes:
        """See the protocol."""
        return self._held(key_id).key

    def _held(self, key_id: str) -> _Held:
        found = self._keys.get(key_id)
        if found is None:
            raise _absent(key_id)
        return found

    async def share(self, key_id: str, user: str) -> None:
        """See the protocol."""
        held = self._held(key_id)
        self._keys[key_id] = _Held(held.key, held.users | {user})

    async def release(self, key_id: str, user: str) -> None:
        """See the protocol."""
        held = self._keys.get(key_id)
        if held is None:
            return
        users = held.users - {user}
        if users:
            self._keys[key_id] = _Held(held.key, users)
        else:
            del self._keys[key_id]


class StoreKeys:
    """Wrapped keys on the object store, so that every node can open every volume."""

    def __init__(self, env: Env, objects: Objects, directory: Path) -> None:
        keys.create(directory, env)
        self._env = env
        self._objects = objects
        self._keyring = Keyring(directory)
        self._keyring.load()

    async def _load(self, key_id: str) -> tuple[_Held, str]:
        """A key that has users, and the tag of its object. Raises NotFound("NoSuchKey"), Corrupt."""
        try:
            piece = await self._objects.find(ROOM, _checked(key_id))
        except NotFound:
            raise _absent(key_id) from None
        held = self._opened(key_id, bytes(piece.inline or b""))
        if not held.users:
            raise _absent(key_id)
        return held, piece.tag

    def _opened(self, key_id: str, sealed: bytes) -> _Held:
        mark, rest = sealed[:PRINT_BYTES], sealed[PRINT_BYTES:]
        if mark not in self._keyring.keys:
            self._keyring.load()
        key = self._keyring.keys.get(mark)
        try:
            if key is None:
                raise InvalidTag
            raw = key.cipher.decrypt(rest[:NONCE_BYTES], rest[NONCE_BYTES:], _bound(key_id))
            return msgspec.msgpack.decode(raw, type=_Held)
        except (InvalidTag, msgspec.MsgspecError, ValueError):
            raise Corrupt("BadKey", f"key {key_id} does not verify") from None

    def _sealed(self, key_id: str, held: _Held) -> bytes:
        self._keyring.reload_if_changed()
        key = self._keyring.primary
        assert key is not None
        nonce = self._env.random_bytes(NONCE_BYTES)
        return (
            key.print
            + nonce
            + key.cipher.encrypt(nonce, msgspec.msgpack.encode(held), _bound(key_id))
        )

    async def make(self, key_id: str, user: str) -> None:
        """See the protocol."""
        held = _Held(self._env.random_bytes(KEY_BYTES), frozenset({user}))
        sealed = self._sealed(_checked(key_id), held)
        try:
            await self._objects.add(ROOM, key_id, sealed, MARK)
        except NotFound:  # the first key of all
            await self._objects.make(ROOM, None)
            await self.make(key_id, user)
        except PreconditionFailed:
            await self.share(key_id, user)

    async def get(self, key_id: str) -> bytes:
        """See the protocol."""
        return (await self._load(key_id))[0].key

    async def share(self, key_id: str, user: str) -> None:
        """See the protocol."""
        await self._change(key_id, lambda users: users | {user})

    async def release(self, key_id: str, user: str) -> None:
        """See the protocol."""
        try:
            left = await self._change(key_id, lambda users: users - {user})
        except NotFound:
            return
        if not left:
            await self._objects.remove(ROOM, key_id)

    async def _change(
        self, key_id: str, change: Callable[[frozenset[str]], frozenset[str]]
    ) -> frozenset[str]:
        """Other users. A key that loses its last one is overwritten, so that nobody can share it any more."""
        while True:
            held, tag = await self._load(key_id)
            users = change(held.users)
            wanted = _Held(held.key if users else b"", users)
            try:
                await self._objects.swap(ROOM, key_id, self._sealed(key_id, wanted), tag)
            except PreconditionFailed:
                continue
            return users


def _checked(key_id: str) -> str:
    if not _ID.match(key_id):
        raise Refused("BadId", "a key id has 32 hexadecimal digits")
    return key_id


def _absent(key_id: str) -> NotFound:
    return NotFound("NoSuchKey", f"there is no key {key_id}")


def _bound(key_id: str) -> bytes:
    return _DOMAIN + key_id.encode()
