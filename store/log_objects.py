"""The volume engine's interface to the object store, and its implementation.

Each volume uses one container in a reserved account that the S3 and Swift APIs cannot name. Entries
and checkpoints are written once. `add` rejects an existing name, and the store is linearizable, so
exactly one of several competing writers succeeds. The state is replaced by compare-and-swap on its
tag.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from typing import Any, NamedTuple, Protocol

import xxhash

from core.env import Buffer
from core.errors import NotFound, PreconditionFailed, UnknownOutcome
from store.contract import LocalReader, Store
from store.record import BodyDigest, Draft, ListQuery, ObjectName, ObjectRecord, StoredObject

ACCOUNT = ".volumes"
DATA_MARK = "data"  # Marks a log entry. One attachment adds the names of entries in order.
DISCARDED_MAX = 32  # Per round. Other calls to the replicas wait while a round runs.
FINGERPRINT_BYTES = 4096
_MARK = "application/x-ringstack-"


class VolumeObject(NamedTuple):
    """An object found in the store.

    `tag` changes with every replacement, and `inline` holds the body of a small object. For a
    larger object, `handle` is the `StoredObject` needed to read it. For a log entry that the reader
    cached when it was written, `handle` is the `Entry`.
    """

    volume: str
    name: str
    size: int
    mark: str
    tag: str
    inline: bytes | None
    handle: Any = None


class Objects(Protocol):
    """Storage of the objects of volumes.

    Every method may also raise Full, Unavailable, UnknownOutcome or Corrupt.
    """

    async def create_container(self, volume: str, policy: str | None) -> str:
        """Create a volume's container if it is missing, and return its policy name."""
        ...

    async def volumes(self, after: str, limit: int) -> list[str]:
        """List the volumes that have a container, in order, starting after `after`."""
        ...

    async def drop(self, volume: str) -> None:
        """Delete a volume's container if it exists. Raise Conflict if it is not empty."""
        ...

    def add(
        self,
        volume: str,
        name: str,
        body: bytes,
        mark: str,
        stored: Callable[[], None] | None = None,
    ) -> Coroutine[Any, Any, object]:
        """Store a new object.

        The write may already be in flight when this returns. `stored` is called as soon as the
        object is stored, if that is known early. Awaiting the result raises PreconditionFailed if
        the name exists, or NotFound if the container is missing.
        """
        ...

    async def swap(self, volume: str, name: str, body: bytes, tag: str) -> None:
        """Replace an object if it still has `tag`.

        Raises:
            PreconditionFailed: The tag differs.
            NotFound: The container does not exist.
        """
        ...

    async def find(self, volume: str, name: str) -> VolumeObject:
        """Look up an object, or raise NotFound."""
        ...

    async def read(self, piece: VolumeObject, start: int, length: int) -> bytes | memoryview:
        """Read bytes [start, start+length) of an object, or raise NotFound if deleted."""
        ...

    def local_reader(self, piece: VolumeObject) -> LocalReader | None:
        """Return a local reader for a non-inline object known to be in local memory."""
        ...

    async def read_byte_ranges(
        self, ranges: Sequence[tuple[VolumeObject, int, int]]
    ) -> list[Buffer | None]:
        """Read many small (object, start, length) ranges of non-inline objects.

        A result is None if that range must be fetched with `read`.
        """
        ...

    async def remove(self, volume: str, name: str) -> None:
        """Delete an object if it exists."""
        ...

    async def discard(self, volume: str, names: Sequence[str]) -> None:
        """Delete up to DISCARDED_MAX inline objects in one round.

        They must have no concurrent writers.
        """
        ...

    async def names(self, volume: str, prefix: str, after: str, limit: int) -> list[str]:
        """List the object names after `after`, or raise NotFound without a container."""
        ...


class StoreObjects:
    """Implementation of `Objects` in a reserved account that S3 and Swift cannot access.

    `account` defaults to the account for volumes. Callers that store other data pass their own.
    """

    def __init__(self, store: Store, account: str = ACCOUNT) -> None:
        self._store = store
        self._account = account

    async def create_container(self, volume: str, policy: str | None) -> str:
        await self._store.create_container(self._account, volume, policy=policy, change={})
        record = await self._store.get_container(self._account, volume)
        names = {known_policy.id: known_policy.name for known_policy in self._store.policies}
        return names.get(record.policy, "")

    async def volumes(self, after: str, limit: int) -> list[str]:
        page = await self._store.list_container_records(
            self._account, ListQuery(marker=after, limit=limit)
        )
        return list(page.records)

    async def drop(self, volume: str) -> None:
        try:
            await self._store.delete_container(self._account, volume)
        except NotFound:
            return

    def add(
        self,
        volume: str,
        name: str,
        body: bytes,
        mark: str,
        stored: Callable[[], None] | None = None,
    ) -> Coroutine[Any, Any, object]:

        def absent(current: ObjectRecord | None) -> None:
            if current is not None:
                raise PreconditionFailed("Exists", f"{name} exists")

        where = ObjectName(self._account, volume, name)
        # An entry is never replaced and ends with a checksum of its branch, number and time, so its
        # tail identifies it.
        fingerprint = body[-FINGERPRINT_BYTES:] if mark == DATA_MARK else body
        draft = Draft(_MARK + mark, {}, etag=xxhash.xxh3_128_hexdigest(fingerprint))
        series = f"{name.rpartition('/')[0]}/" if mark == DATA_MARK else ""
        return self._store.put_bytes(where, body, draft, check=absent, series=series, stored=stored)

    async def swap(self, volume: str, name: str, body: bytes, tag: str) -> None:

        def same(current: ObjectRecord | None) -> None:
            if current is None or current.etag != tag:
                raise PreconditionFailed("Changed", f"{name} has changed")

        await self._put(volume, name, body, "state", same)

    async def _put(self, volume: str, name: str, body: bytes, mark: str, check: Any) -> None:
        def finish(_: BodyDigest) -> Draft:
            return Draft(_MARK + mark, {})

        where = ObjectName(self._account, volume, name)
        await self._store.put_object(where, _single_chunk(body), finish, check=check)

    async def find(self, volume: str, name: str) -> VolumeObject:
        return volume_object(await self._store.get_object(ObjectName(self._account, volume, name)))

    async def read(self, piece: VolumeObject, start: int, length: int) -> bytes | memoryview:
        if piece.inline is not None:
            return piece.inline[start : start + length]
        stored: StoredObject = piece.handle
        parts = [part async for part in self._store.read(stored, start, length)]
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def local_reader(self, piece: VolumeObject) -> LocalReader | None:
        return self._store.local_reader(piece.handle)

    async def read_byte_ranges(
        self, ranges: Sequence[tuple[VolumeObject, int, int]]
    ) -> list[Buffer | None]:
        return await self._store.read_byte_ranges(
            [(piece.handle, start, length) for piece, start, length in ranges]
        )

    async def remove(self, volume: str, name: str) -> None:
        try:
            await self._store.delete_object(ObjectName(self._account, volume, name))
        except NotFound:
            return

    async def discard(self, volume: str, names: Sequence[str]) -> None:
        try:
            await self._store.discard_objects(self._account, volume, names)
        except NotFound:
            return
        except UnknownOutcome:  # Deleting them twice is harmless.
            for name in names:
                await self.remove(volume, name)

    async def names(self, volume: str, prefix: str, after: str, limit: int) -> list[str]:
        query = ListQuery(prefix=prefix, marker=after, limit=limit)
        page = await self._store.list_objects(self._account, volume, query)
        return [row.name for row in page.rows]


def volume_object(stored: StoredObject) -> VolumeObject:
    """Return the volume engine's view of an object."""
    (_, volume, name, _), record = stored.where, stored.record
    inline = None if record.manifest else stored.inline
    mark = record.content_type.removeprefix(_MARK)
    handle = None if inline is not None else stored
    return VolumeObject(volume, name, record.body_size, mark, record.etag, inline, handle)


async def _single_chunk(body: bytes) -> AsyncIterator[bytes]:
    yield body
