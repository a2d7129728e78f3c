"""What a reader or a copy reads: a plain object, or one of the other dialect's large objects.

A plain object is read from the store as it is; a large one, a manifest in the store, is read as the
bytes it stands for. Links and segments are followed where the caller may read them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

from core.errors import Conflict, NotFound
from proxy import large_objects
from proxy.bucket_directory import BucketLocation
from proxy.s3 import encryption
from proxy.s3.authorization import require
from proxy.s3.call import Call, http_date
from proxy.s3.errors import S3Error
from proxy.s3.versioning import marker_headers
from proxy.snapshot import Snapshot
from store.contract import Store
from store.object_lock import ELSEWHERE
from store.record import ObjectRecord, StoredObject


class Source:
    """An object as it reads. `size` in bytes."""

    __slots__ = ("etag", "found", "large", "record", "size", "store")

    def __init__(
        self, store: Store, found: StoredObject, whole: large_objects.LargeObject | None
    ) -> None:
        self.store = store
        self.found = found
        # a link shows what its target is
        self.record: ObjectRecord = found.record if whole is None else whole.found.record
        self.large = whole
        self.size = found.record.size if whole is None else whole.size
        self.etag = found.record.etag if whole is None else whole.etag

    def read(self, start: int, length: int) -> AsyncIterator[bytes]:
        """Bytes [start, start+length)."""
        if self.large is not None:
            return self.large.read(start, length)
        return self.store.read(self.found, start, length)


async def open_source(call: Call, snapshot: Snapshot) -> Source:
    """Open the object or version of an authorized snapshot. Raises NotFound, S3Error."""
    found = await find(call, snapshot)
    if ELSEWHERE.isdisjoint(found.record.attributes):
        await encryption.check_source(call, found)
        return Source(call.store, found, None)

    async def permit(target: Snapshot) -> None:
        where = target.where
        attributes = await call.store.container_attributes(where.account, where.container)
        place = BucketLocation(where.account, attributes)
        action = "s3:GetObject" if where.name else "s3:ListBucket"
        if target.version_id is not None:
            action = "s3:GetObjectVersion"
        await require(call, action, place, target)

    try:
        whole = await large_objects.open_large(call.store, found, permit=permit)
    except NotFound:
        raise S3Error("NoSuchKey") from None
    except Conflict as error:
        raise S3Error("OperationAborted", error.message) from None
    await encryption.check_source(call, found if whole is None else whole.found)
    return Source(call.store, found, whole)


async def find(call: Call, snapshot: Snapshot) -> StoredObject:
    """The record of an object or version. Raises NotFound, and MethodNotAllowed for a version that is a marker."""
    found = await snapshot.read()
    if found.record.is_marker:
        raise S3Error(
            "MethodNotAllowed",
            fields=(("Method", call.method), ("ResourceType", "DeleteMarker")),
            headers=[
                *marker_headers(found.record),
                ("Last-Modified", http_date(found.record.modified_us)),
                ("Allow", "DELETE"),
            ],
        )
    return found


class Primed:
    """A stream whose first piece has been read, so that its failure is still an error document."""

    def __init__(self, stream: AsyncIterator[bytes], first: bytes) -> None:
        self._stream = stream
        self._first: bytes | None = first

    def __aiter__(self) -> Primed:
        return self

    async def __anext__(self) -> bytes:
        first = self._first
        if first is not None:
            self._first = None
            return first
        return await anext(self._stream)

    async def aclose(self) -> None:
        """Close the stream below."""
        close = getattr(self._stream, "aclose", None)
        if close is not None:
            await close()


async def primed(stream: AsyncIterator[bytes]) -> Primed:
    """Read the first piece of a stream."""
    return Primed(stream, await anext(stream, b""))
