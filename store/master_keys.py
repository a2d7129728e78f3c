"""Master keys: cluster keys in files on every node, and named keys in the store.

The files `DATA/keys/objects/N` follow the `core.auth.keyring` format. The highest number encrypts,
0 is the next key, and all of them decrypt. They are copied to joining nodes, but never to a device.

A named key (a KMS key in S3) is stored wrapped and also has versions, of which the last encrypts.
An object is unreadable without its master key, so rotation never removes a version.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple, Protocol

import msgspec

from core.auth import keyring
from core.auth.key_wrap import DEFAULT_KEY_NAME, SALT_BYTES, unwrap, wrap
from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import Corrupt, NotFound, PreconditionFailed, Refused, Unavailable
from store.contract import Store
from store.record import Draft, ListQuery, ObjectName, ObjectRecord, StoredObject

KEY_BYTES = 32
FINGERPRINT_BYTES = 8
CLUSTER_KEY_VERSIONS_MAX = 100_000  # Limit for versions of the cluster key. None is ever removed.
VERSIONS_MAX = 100  # Limit for versions of a named key.
ACCOUNT, CONTAINER = ".encryption", "keys"
# Cache lifetime. Other processes may use a disabled key for this long.
CACHE_TTL_US = 5_000_000
CACHED_KEYS_MAX = 1000  # Maximum number of cached keys.
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}\Z")


class KeyVersions(NamedTuple):
    """The versions of one master key, indexed by their fingerprints."""

    newest: bytes
    secrets: Mapping[bytes, bytes]

    def wrap(self, secret: bytes, associated_data: bytes, salt: bytes) -> tuple[bytes, bytes]:
        """Wrap a secret with the newest version, and return its fingerprint and the result."""
        return self.newest, wrap(self.secrets[self.newest], secret, associated_data, salt)

    def unwrap(self, fingerprint: bytes, wrapped: bytes, associated_data: bytes) -> bytes:
        """Unwrap a secret with the version that has the given fingerprint.

        Raises:
            Unavailable: This machine lacks that version.
            Corrupt: The wrapped secret does not verify.
        """
        secret = self.secrets.get(fingerprint)
        if secret is None:
            raise Unavailable(
                "KeyMissing",
                f"master key {fingerprint.hex()} has not reached this machine; is its node daemon "
                "running?",
            )
        unwrapped = unwrap(secret, wrapped, associated_data)
        if unwrapped is None:
            raise Corrupt("BadSeal", "an object's data key failed verification")
        return unwrapped


def keys_of(secrets: list[bytes], newest: int = -1) -> KeyVersions:
    """Build `KeyVersions` from secrets, where `newest` indexes the one that encrypts."""
    fingerprints = [
        hashlib.sha256(b"mark" + secret).digest()[:FINGERPRINT_BYTES] for secret in secrets
    ]
    return KeyVersions(fingerprints[newest], dict(zip(fingerprints, secrets, strict=True)))


class MasterKeys(Protocol):
    """A source of the cluster's master keys."""

    def current(self) -> KeyVersions:
        """Return all versions. Raise Unavailable if there are none."""
        ...


class FixedMasterKeys:
    """Fixed master keys for tests and simulations."""

    def __init__(self, *secrets: bytes) -> None:
        self.secrets = list(secrets)

    def current(self) -> KeyVersions:
        return keys_of(self.secrets)


class FileMasterKeys:
    """Master keys read from local files, and reloaded when the files change."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._loaded_stamp: keyring.Stamp = ()
        self._keys: KeyVersions | None = None

    def current(self) -> KeyVersions:
        """Return all versions.

        Raise Corrupt if a file holds no key or is accessible to other users.
        """
        file_stamp = keyring.stamp(self._directory)
        if file_stamp != self._loaded_stamp or self._keys is None:
            self._keys = self._load()
            self._loaded_stamp = file_stamp
        return self._keys

    def _load(self) -> KeyVersions:
        secrets = keyring.read(self._directory)
        if len(secrets) < 2:
            raise Unavailable(
                "NoMasterKey",
                f"there are no master keys in {self._directory} yet: the first node creates "
                "them, and they are replicated to the other nodes automatically",
            )
        return keys_of(
            [secrets[number] for number in sorted(secrets)]
        )  # Key 0, the next key, sorts first.


# -- Named keys -----------------------------------------------------------------------------------


class NamedKey(msgspec.Struct, array_like=True, frozen=True):
    """A named key.

    `versions` holds its secrets, newest last, and times are in microseconds since 1970.
    """

    versions: tuple[bytes, ...]
    created_us: int
    rotated_us: int
    enabled: bool = True


class NamedKeys(Protocol):
    """A source of named keys, equivalent to S3's KMS."""

    async def get(self, name: str) -> NamedKey:
        """Return a key, or raise Refused("KMS.NotFoundException")."""
        ...


class _WrappedKey(msgspec.Struct, array_like=True, frozen=True):
    master: bytes
    sealed: bytes


_encode = msgspec.msgpack.Encoder().encode
_decode_wrapped = msgspec.msgpack.Decoder(_WrappedKey).decode
_decode_key = msgspec.msgpack.Decoder(NamedKey).decode


class StoredKeys:
    """Named keys, wrapped by the cluster key and stored in a reserved account.

    Every node can read them immediately.
    """

    def __init__(self, store: Store, env: Env, masters: MasterKeys) -> None:
        self._store = store
        self._env = env
        self._masters = masters
        self._cache: dict[str, tuple[int, NamedKey]] = {}

    async def get(self, name: str) -> NamedKey:
        """Return a key, from a cache that is at most CACHE_TTL_US old."""
        now_us = self._env.wall_us()
        cached = self._cache.get(name)
        if cached is not None and 0 <= now_us - cached[0] < CACHE_TTL_US:
            return cached[1]
        key = self._unwrap_key(name, await self._find(name))
        if len(self._cache) >= CACHED_KEYS_MAX:
            self._cache.clear()
        self._cache[name] = now_us, key
        return key

    async def _find(self, name: str) -> StoredObject:
        if not _NAME.match(name):
            raise _key_not_found(name)
        try:
            return await self._store.get_object(_object_name(name))
        except NotFound:
            raise _key_not_found(name) from None

    def _unwrap_key(self, name: str, key_object: StoredObject) -> NamedKey:
        try:
            wrapped = _decode_wrapped(key_object.inline)
            unwrapped = self._masters.current().unwrap(
                wrapped.master, wrapped.sealed, _associated_data(name)
            )
            return _decode_key(unwrapped)
        except DECODE_ERRORS:
            raise Corrupt("BadKey", f"key {name!r} cannot be read") from None

    async def _write(self, name: str, key: NamedKey, old: StoredObject | None) -> NamedKey:
        """Store a key, or raise PreconditionFailed if it changed since `old` was read."""
        salt = self._env.random_bytes(SALT_BYTES)
        wrapped = _WrappedKey(
            *self._masters.current().wrap(_encode(key), _associated_data(name), salt)
        )
        draft = Draft("application/octet-stream", {}, etag=self._env.random_bytes(16).hex())

        def check(record: ObjectRecord | None) -> None:
            if (record and record.etag) != (old and old.record.etag):
                raise PreconditionFailed(
                    "KeyChanged", f"key {name!r} already exists or has changed"
                )

        await self._store.put_bytes(_object_name(name), _encode(wrapped), draft, check=check)
        self._cache.pop(name, None)
        return key

    async def create(self, name: str) -> NamedKey:
        """Create a random key.

        Raises:
            Refused: The name is invalid (BadName).
            PreconditionFailed: A key of that name exists.
        """
        if not _NAME.match(name) or name == DEFAULT_KEY_NAME:
            raise Refused(
                "BadName",
                "a key name must have at most 128 letters, digits, dots, dashes and "
                "underscores, and must not be 'default'",
            )
        await self._store.create_container(ACCOUNT, CONTAINER, policy=None, change={})
        now_us = self._env.wall_us()
        key = NamedKey((self._env.random_bytes(KEY_BYTES),), now_us, now_us)
        return await self._write(name, key, None)

    async def rotate(self, name: str) -> NamedKey:
        """Add a version that encrypts from now on.

        Older versions still decrypt.

        Raises:
            Refused: The key does not exist or has too many versions.
        """
        key_object = await self._find(name)
        key = self._unwrap_key(name, key_object)
        if len(key.versions) >= VERSIONS_MAX:
            raise Refused("TooManyVersions", f"a key can have at most {VERSIONS_MAX} versions")
        versions = (*key.versions, self._env.random_bytes(KEY_BYTES))
        new = msgspec.structs.replace(key, versions=versions, rotated_us=self._env.wall_us())
        return await self._write(name, new, key_object)

    async def enable(self, name: str, *, enabled: bool) -> NamedKey:
        """Enable or disable a key.

        A disabled key neither encrypts nor decrypts objects.

        Raises:
            Refused: The key does not exist.
        """
        key_object = await self._find(name)
        key = msgspec.structs.replace(self._unwrap_key(name, key_object), enabled=enabled)
        return await self._write(name, key, key_object)

    async def names(self) -> list[str]:
        """Return the names of all keys."""
        names: list[str] = []
        marker, truncated = "", True
        while truncated:
            try:
                page = await self._store.list_objects(ACCOUNT, CONTAINER, ListQuery(marker=marker))
            except NotFound:
                return []
            names += [row.name for row in page.rows]
            truncated = page.truncated and bool(page.rows)
            marker = names[-1] if names else ""
        return names


def _object_name(name: str) -> ObjectName:
    return ObjectName(ACCOUNT, CONTAINER, name)


def _associated_data(name: str) -> bytes:
    return b"key/" + name.encode()


def _key_not_found(name: str) -> Refused:
    return Refused("KMS.NotFoundException", f"Key {name!r} does not exist")
