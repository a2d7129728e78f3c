"""Master keys: those of the cluster, in files that every node has, and named ones, which lie wrapped in the store.

`DATA/keys/objects/N` are files as `core.auth.keyring` keeps them: the highest number seals, 0 comes next, all of them open. They go to
nodes that join and never to a device. A named key (what S3 calls a KMS key) has versions, too: the last one seals. Without its master key an
object cannot be read by anybody; so no rotation removes any.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple, Protocol

import msgspec

from core.auth import keyring
from core.env import Env
from core.errors import Corrupt, NotFound, PreconditionFailed, Refused, Unavailable
from proxy.encryption.chunks import SALT_BYTES
from proxy.encryption.envelope import DEFAULT, unwrap, wrap
from store.contract import Store
from store.record import Draft, ListQuery, ObjectName, ObjectRecord, StoredObject

KEY_BYTES = 32
MARK_BYTES = 8
KEPT_MAX = 100_000  # versions of the cluster's key: none is ever removed
VERSIONS_MAX = 100  # of a named key
ACCOUNT, ROOM = ".encryption", "keys"
REMEMBERED_US = 5_000_000  # so long a key that was disabled may still be used elsewhere
NAMES_MAX = 1000  # remembered at a time
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}\Z")


class Keys(NamedTuple):
    """Versions of one master key by their marks."""

    newest: bytes
    secrets: Mapping[bytes, bytes]

    def seal(self, secret: bytes, bound: bytes, salt: bytes) -> tuple[bytes, bytes]:
        """The mark of the version that seals, and what it has sealed."""
        return self.newest, wrap(self.secrets[self.newest], secret, bound, salt)

    def open(self, mark: bytes, sealed: bytes, bound: bytes) -> bytes:
        """What was sealed. Raises Unavailable when this version is not here, Corrupt."""
        secret = self.secrets.get(mark)
        if secret is None:
            raise Unavailable(
                "KeyMissing",
                f"master key {mark.hex()} has not reached this machine; is its node daemon running?",
            )
        opened = unwrap(secret, sealed, bound)
        if opened is None:
            raise Corrupt("BadSeal", "the key of an object does not verify")
        return opened


def keys_of(secrets: list[bytes], newest: int = -1) -> Keys:
    """Keys from their secrets."""
    marks = [hashlib.sha256(b"mark" + secret).digest()[:MARK_BYTES] for secret in secrets]
    return Keys(marks[newest], dict(zip(marks, secrets, strict=True)))


class MasterKeys(Protocol):
    """Where the cluster's master keys are."""

    def current(self) -> Keys:
        """All versions. Raises Unavailable when there are none."""
        ...


class FixedMasters:
    """For tests and simulations: a key that is given."""

    def __init__(self, *secrets: bytes) -> None:
        self.secrets = list(secrets)

    def current(self) -> Keys:
        """See the protocol."""
        return keys_of(self.secrets)


class FileMasters:
    """The files of a machine, read again when they change."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._seen: keyring.Stamp = ()
        self._keys: Keys | None = None

    def current(self) -> Keys:
        """See the protocol. Raises Corrupt for a file that holds no key or is open to others."""
        seen = keyring.stamp(self._directory)
        if seen != self._seen or self._keys is None:
            self._keys = self._load()
            self._seen = seen
        return self._keys

    def _load(self) -> Keys:
        secrets = keyring.read(self._directory)
        if len(secrets) < 2:
            raise Unavailable(
                "NoMasterKey",
                f"there are no master keys in {self._directory} yet: the first node makes them, and they reach the others by themselves",
            )
        return keys_of(
            [secrets[number] for number in sorted(secrets)]
        )  # 0, which is to come, first


# -- named keys ----------------------------------------------------------------------------------


class NamedKey(msgspec.Struct, array_like=True, frozen=True):
    """A key that has a name. `versions` are secrets, the newest last; times are microseconds since 1970."""

    versions: tuple[bytes, ...]
    created_us: int
    rotated_us: int
    enabled: bool = True


class NamedKeys(Protocol):
    """Where named keys are: S3's KMS."""

    async def get(self, name: str) -> NamedKey:
        """A key. Raises Refused("KMS.NotFoundException")."""
        ...


class _Kept(msgspec.Struct, array_like=True, frozen=True):
    master: bytes
    sealed: bytes


_encode = msgspec.msgpack.Encoder().encode
_decode_kept = msgspec.msgpack.Decoder(_Kept).decode
_decode_key = msgspec.msgpack.Decoder(NamedKey).decode


class StoredKeys:
    """Named keys in a reserved account of the store, wrapped by the cluster's: every node knows them at once."""

    def __init__(self, store: Store, env: Env, masters: MasterKeys) -> None:
        self._store = store
        self._env = env
        self._masters = masters
        self._known: dict[str, tuple[int, NamedKey]] = {}

    async def get(self, name: str) -> NamedKey:
        """See the protocol; at most REMEMBERED_US old."""
        now_us = self._env.wall_us()
        known = self._known.get(name)
        if known is not None and 0 <= now_us - known[0] < REMEMBERED_US:
            return known[1]
        key = self._opened(name, await self._find(name))
        if len(self._known) >= NAMES_MAX:
            self._known.clear()
        self._known[name] = now_us, key
        return key

    async def _find(self, name: str) -> StoredObject:
        if not _NAME.match(name):
            raise _absent(name)
        try:
            return await self._store.get_object(_where(name))
        except NotFound:
            raise _absent(name) from None

    def _opened(self, name: str, found: StoredObject) -> NamedKey:
        try:
            kept = _decode_kept(found.inline)
            opened = self._masters.current().open(kept.master, kept.sealed, _bound(name))
            return _decode_key(opened)
        except msgspec.MsgspecError:
            raise Corrupt("BadKey", f"key {name!r} cannot be read") from None

    async def _write(self, name: str, key: NamedKey, old: StoredObject | None) -> NamedKey:
        """Store a key if nobody else has changed it. Raises PreconditionFailed."""
        salt = self._env.random_bytes(SALT_BYTES)
        kept = _Kept(*self._masters.current().seal(_encode(key), _bound(name), salt))
        draft = Draft("application/octet-stream", {}, etag=self._env.random_bytes(16).hex())

        def check(record: ObjectRecord | None) -> None:
            if (record and record.etag) != (old and old.record.etag):
                raise PreconditionFailed("KeyChanged", f"key {name!r} is there, or has changed")

        await self._store.put_bytes(_where(name), _encode(kept), draft, check=check)
        self._known.pop(name, None)
        return key

    async def create(self, name: str) -> NamedKey:
        """A new random key. Raises Refused("BadName"), PreconditionFailed when there is one of that name."""
        if not _NAME.match(name) or name == DEFAULT:
            raise Refused(
                "BadName",
                "a key's name has up to 128 letters, digits, dots, dashes and underscores, and is not 'default'",
            )
        await self._store.create_container(ACCOUNT, ROOM, policy=None, change={})
        now_us = self._env.wall_us()
        key = NamedKey((self._env.random_bytes(KEY_BYTES),), now_us, now_us)
        return await self._write(name, key, None)

    async def rotate(self, name: str) -> NamedKey:
        """Another version, which seals from now on; the others still open. Raises Refused."""
        found = await self._find(name)
        key = self._opened(name, found)
        if len(key.versions) >= VERSIONS_MAX:
            raise Refused("TooManyVersions", f"a key has at most {VERSIONS_MAX} versions")
        versions = (*key.versions, self._env.random_bytes(KEY_BYTES))
        new = msgspec.structs.replace(key, versions=versions, rotated_us=self._env.wall_us())
        return await self._write(name, new, found)

    async def enable(self, name: str, *, enabled: bool) -> NamedKey:
        """Let a key be used, or not: neither for new objects nor to read old ones. Raises Refused."""
        found = await self._find(name)
        key = msgspec.structs.replace(self._opened(name, found), enabled=enabled)
        return await self._write(name, key, found)

    async def names(self) -> list[str]:
        """All of them."""
        names: list[str] = []
        marker, truncated = "", True
        while truncated:
            try:
                page = await self._store.list_objects(ACCOUNT, ROOM, ListQuery(marker=marker))
            except NotFound:
                return []
            names += [row.name for row in page.rows]
            truncated = page.truncated and bool(page.rows)
            marker = names[-1] if names else ""
        return names


def _where(name: str) -> ObjectName:
    return ObjectName(ACCOUNT, ROOM, name)


def _bound(name: str) -> bytes:
    return b"key/" + name.encode()


def _absent(name: str) -> Refused:
    return Refused("KMS.NotFoundException", f"Key {name!r} does not exist")
