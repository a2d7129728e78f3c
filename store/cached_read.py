"""Reads that need no message and no disk access, so that a caller can use them without waiting."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from store.blob.blobs import Blobs
from store.container.containers import Containers
from store.record import Extent
from store.register.record_cache import RecordCache
from store.register.register_types import Register, StoredRecord


class CachedReads:
    """Synchronous reads of a `ClusterStore`, each of which returns None if it would have to wait.

    `container` returns a container's cached handle, and `record` a register's current record.
    """

    def __init__(self, containers: Containers, cache: RecordCache | None, blobs: Blobs) -> None:
        self._blobs = blobs
        self.container = containers.peek
        self.record: Callable[[Register], StoredRecord | None] = (
            (lambda _: None) if cache is None else cache.get
        )

    def blob_body(self, manifest: Sequence[Extent]) -> bytes | None:
        """Return a verified body that is one local blob in the page cache."""
        reader = self._blobs.local_reader(manifest[0]) if len(manifest) == 1 else None
        if reader is None:
            return None
        data = bytearray(manifest[0].length)
        return bytes(data) if reader.fill(0, data) else None
