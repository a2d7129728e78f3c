"""The source of a read or copy: a plain object or a Swift large object.

A plain object is read directly from the store. A large object is stored as a manifest and is read
as its segments' bytes. Links and segments are followed only if the caller may read them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

from core.errors import Conflict, NotFound
from proxy import large_objects
from proxy.bucket_directory import BucketLocation
from proxy.s3 import encryption
from proxy.s3.authorization import require
from proxy.s3.call import Call, http_date
from proxy.s3.protocol.errors import S3Error
from proxy.s3.versioning import marker_headers
from proxy.snapshot import Snapshot
from store.contract import Store
from store.object_lock import INDIRECT_KEYS
from store.record import ObjectRecord, StoredObject


class Source:
    """A readable object, with links and manifests resolved. `size` is in bytes."""

    __slots__ = ("etag", "large", "record", "size", "store", "stored_object")

    def __init__(
        self,
        store: Store,
        stored_object: StoredObject,
        large_object: large_objects.LargeObject | None,
    ) -> None:
        self.store = store
        self.stored_object = stored_object
        # A link shows its target's record.
        self.record: ObjectRecord = (
            stored_object.record if large_object is None else large_object.manifest_object.record
        )
        self.large = large_object
        self.size = stored_object.record.size if large_object is None else large_object.size
        self.etag = stored_object.record.etag if large_object is None else large_object.etag

    def read(self, start: int, length: int) -> AsyncIterator[bytes]:
        """Stream bytes [start, start+length)."""
        if self.large is not None:
            return self.large.read(start, length)
        return self.store.read(self.stored_object, start, length)


async def open_source(call: Call, snapshot: Snapshot) -> Source:
    """Open an object or version for reading, resolving Swift symlinks and manifests.

    The caller must already have authorized the read of `snapshot`. Raise NotFound or S3Error if the
    object cannot be read.
    """
    stored_object = await read_object(call, snapshot)
    if INDIRECT_KEYS.isdisjoint(stored_object.record.attributes):
        await encryption.check_source(call, stored_object)
        return Source(call.store, stored_object, None)

    async def permit(target: Snapshot) -> None:
        where = target.where
        attributes = await call.store.container_attributes(where.account, where.container)
        location = BucketLocation(where.account, attributes)
        action = "s3:GetObject" if where.name else "s3:ListBucket"
        if target.version_id is not None:
            action = "s3:GetObjectVersion"
        await require(call, action, location, target)

    try:
        large_object = await large_objects.open_large(call.store, stored_object, permit=permit)
    except NotFound:
        raise S3Error("NoSuchKey") from None
    except Conflict as error:
        raise S3Error("OperationAborted", error.message) from None
    await encryption.check_source(
        call, stored_object if large_object is None else large_object.manifest_object
    )
    return Source(call.store, stored_object, large_object)


async def read_object(call: Call, snapshot: Snapshot) -> StoredObject:
    """Read an object or version.

    Raise NotFound if it is missing, or MethodNotAllowed if the version is a delete marker.
    """
    stored_object = await snapshot.read()
    if stored_object.record.is_marker:
        raise S3Error(
            "MethodNotAllowed",
            fields=(("Method", call.method), ("ResourceType", "DeleteMarker")),
            headers=[
                *marker_headers(stored_object.record),
                ("Last-Modified", http_date(stored_object.record.modified_us)),
                ("Allow", "DELETE"),
            ],
        )
    return stored_object


class PrimedStream:
    """A stream whose first piece is read early, before the response starts.

    A failure of that read can still become an error document.
    """

    def __init__(self, stream: AsyncIterator[bytes], first: bytes) -> None:
        self._stream = stream
        self._first: bytes | None = first

    def __aiter__(self) -> PrimedStream:
        return self

    async def __anext__(self) -> bytes:
        first = self._first
        if first is not None:
            self._first = None
            return first
        return await anext(self._stream)

    async def aclose(self) -> None:
        """Close the underlying stream."""
        close = getattr(self._stream, "aclose", None)
        if close is not None:
            await close()


async def prime_stream(stream: AsyncIterator[bytes]) -> PrimedStream:
    """Read the first piece of a stream."""
    return PrimedStream(stream, await anext(stream, b""))
