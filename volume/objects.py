"""What the library asks of the object store, and the store behind it.

Everything of a volume is in one container of the reserved account, which no dialect can name. Entries and checkpoints
are written once (`add` refuses a name that exists: G2 makes that a consensus), the state is swapped by its tag.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from typing import Any, NamedTuple, Protocol

import xxhash

from core.env import Buffer
from core.errors import NotFound, PreconditionFailed, UnknownOutcome
from store.contract import Near, Store
from store.record import BodyDigest, Draft, ListQuery, ObjectName, ObjectRecord, StoredObject

ACCOUNT = ".volumes"
DATA_MARK = "data"  # of an entry of a log, whose names one attachment adds in order
DISCARDED_MAX = 32  # at once: other calls wait that long for the replicas
TELLING_BYTES = 4096
_MARK = "application/x-ringstack-"


class Piece(NamedTuple):
    """An object as found. `tag` changes with every replacement; `inline` has the body of a small one.

    `handle`: what the store needs to read the others; of an entry that was just written, the entry.
    """

    volume: str
    name: str
    size: int
    mark: str
    tag: str
    inline: bytes | None
    handle: Any = None


class Objects(Protocol):
    """Objects of volumes. Errors beside those named: Full, Unavailable, UnknownOutcome, Corrupt."""

    async def make(self, volume: str, policy: str | None) -> str:
        """Make room for a volume (no error when it is there); the name of its policy."""
        ...

    async def volumes(self, after: str, limit: int) -> list[str]:
        """The next volumes that have a room, after one, in order."""
        ...

    async def drop(self, volume: str) -> None:
        """Remove the empty room of a volume, if it is there. Raises Conflict when it is not empty."""
        ...

    def add(
        self,
        volume: str,
        name: str,
        body: bytes,
        mark: str,
        stored: Callable[[], None] | None = None,
    ) -> Coroutine[Any, Any, object]:
        """Store a new object, which may be on its way when this returns.

        `stored` is called as soon as it is, if that is known before the end. Raises, to who awaits it, PreconditionFailed when the
        name exists and NotFound without a room.
        """
        ...

    async def swap(self, volume: str, name: str, body: bytes, tag: str) -> None:
        """Replace an object that still has this tag. Raises PreconditionFailed, NotFound."""
        ...

    async def find(self, volume: str, name: str) -> Piece:
        """Raises NotFound."""
        ...

    async def read(self, piece: Piece, start: int, length: int) -> bytes | memoryview:
        """Bytes [start, start+length) of an object that was found. Raises NotFound when it has gone since."""
        ...

    def near(self, piece: Piece) -> Near | None:
        """An object that is not inline, if it is known to be in the memory of this machine."""
        ...

    async def read_some(self, wanted: Sequence[tuple[Piece, int, int]]) -> list[Buffer | None]:
        """(start, length), a little of many objects that are not inline; None for what `read` must give."""
        ...

    async def remove(self, volume: str, name: str) -> None:
        """Remove an object, if it is there."""
        ...

    async def discard(self, volume: str, names: Sequence[str]) -> None:
        """The same for inline ones that nobody else changes, in one round for all (at most DISCARDED_MAX)."""
        ...

    async def names(self, volume: str, prefix: str, after: str, limit: int) -> list[str]:
        """The next names after one, in order. Raises NotFound without a room."""
        ...


class StoreObjects:
    """Objects on `store`, in an account that no dialect can name: whatever else is kept as volumes are has its own."""

    def __init__(self, store: Store, account: str = ACCOUNT) -> None:
        self._store = store
        self._account = account

    async def make(self, volume: str, policy: str | None) -> str:
        """See the protocol."""
        await self._store.create_container(self._account, volume, policy=policy, change={})
        record = await self._store.get_container(self._account, volume)
        names = {one.id: one.name for one in self._store.policies}
        return names.get(record.policy, "")

    async def volumes(self, after: str, limit: int) -> list[str]:
        """See the protocol."""
        page = await self._store.list_containers(
            self._account, ListQuery(marker=after, limit=limit)
        )
        return [row.name for row in page.rows]

    async def drop(self, volume: str) -> None:
        """See the protocol."""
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
        """See the protocol."""

        def absent(current: ObjectRecord | None) -> None:
            if current is not None:
                raise PreconditionFailed("Exists", f"{name} exists")

        where = ObjectName(self._account, volume, name)
        # an entry is never replaced, and ends with a checksum of its branch, number and time: that tells it from all others
        telling = body[-TELLING_BYTES:] if mark == DATA_MARK else body
        draft = Draft(_MARK + mark, {}, etag=xxhash.xxh3_128_hexdigest(telling))
        series = f"{name.rpartition('/')[0]}/" if mark == DATA_MARK else ""
        return self._store.put_bytes(where, body, draft, check=absent, series=series, stored=stored)

    async def swap(self, volume: str, name: str, body: bytes, tag: str) -> None:
        """See the protocol."""

        def same(current: ObjectRecord | None) -> None:
            if current is None or current.etag != tag:
                raise PreconditionFailed("Changed", f"{name} has changed")

        await self._put(volume, name, body, "state", same)

    async def _put(self, volume: str, name: str, body: bytes, mark: str, check: Any) -> None:
        def finish(_: BodyDigest) -> Draft:
            return Draft(_MARK + mark, {})

        where = ObjectName(self._account, volume, name)
        await self._store.put_object(where, _once(body), finish, check=check)

    async def find(self, volume: str, name: str) -> Piece:
        """See the protocol."""
        found = await self._store.get_object(ObjectName(self._account, volume, name))
        record = found.record
        inline = None if record.manifest else found.inline
        mark = record.content_type.removeprefix(_MARK)
        handle = None if inline is not None else found
        return Piece(volume, name, record.body_size, mark, record.etag, inline, handle)

    async def read(self, piece: Piece, start: int, length: int) -> bytes | memoryview:
        """See the protocol."""
        if piece.inline is not None:
            return piece.inline[start : start + length]
        found: StoredObject = piece.handle
        parts = [part async for part in self._store.read(found, start, length)]
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def near(self, piece: Piece) -> Near | None:
        """See the protocol."""
        return self._store.near(piece.handle)

    async def read_some(self, wanted: Sequence[tuple[Piece, int, int]]) -> list[Buffer | None]:
        """See the protocol."""
        return await self._store.read_stretches(
            [(piece.handle, start, length) for piece, start, length in wanted]
        )

    async def remove(self, volume: str, name: str) -> None:
        """See the protocol."""
        try:
            await self._store.delete_object(ObjectName(self._account, volume, name))
        except NotFound:
            return

    async def discard(self, volume: str, names: Sequence[str]) -> None:
        """See the protocol."""
        try:
            await self._store.discard_objects(self._account, volume, names)
        except NotFound:
            return
        except UnknownOutcome:  # nobody minds if they are removed twice
            for name in names:
                await self.remove(volume, name)

    async def names(self, volume: str, prefix: str, after: str, limit: int) -> list[str]:
        """See the protocol."""
        query = ListQuery(prefix=prefix, marker=after, limit=limit)
        page = await self._store.list_objects(self._account, volume, query)
        return [row.name for row in page.rows]


async def _once(body: bytes) -> AsyncIterator[bytes]:
    yield body
