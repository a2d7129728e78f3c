"""Reads that need no message and no disk access, so that a caller can use them without waiting."""

from __future__ import annotations

from store import names
from store.blobs import Blobs
from store.containers import ContainerHandle, Containers
from store.object_records import register_of
from store.record import ObjectName, StoredObject
from store.record_cache import RecordCache


class CachedReads:
    """Synchronous counterparts of the reads of a `ClusterStore`.

    Each method returns the same result as its counterpart, or None if the caller must use the
    counterpart instead. None is also the result for anything that does not exist.
    """

    def __init__(self, containers: Containers, cache: RecordCache | None, blobs: Blobs) -> None:
        self._cache = cache
        self._blobs = blobs
        self.container = containers.peek

    def get_object(self, handle: ContainerHandle, where: ObjectName) -> StoredObject | None:
        """Return an object's current version, unless it can expire or needs a second record."""
        stored = self._cache.get(register_of(handle, where)) if self._cache else None
        if stored is None or not stored.exists:
            return None
        record = names.decode_object(stored.record)
        if record.is_marker or record.expires_s or record.overflow:
            return None
        return StoredObject(where, record, stored.inline, stored.ballot)

    def body(self, stored_object: StoredObject) -> bytes | None:
        """Return a verified body that is inline, or is one local blob in the page cache."""
        manifest = stored_object.record.manifest
        if not manifest:
            return stored_object.inline
        reader = self._blobs.local_reader(manifest[0]) if len(manifest) == 1 else None
        if reader is None:
            return None
        data = bytearray(manifest[0].length)
        return bytes(data) if reader.fill(0, data) else None
