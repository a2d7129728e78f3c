"""Reads that need no disk access and no retry, for callers that also have a slower path."""

from __future__ import annotations

from collections.abc import Sequence

from store.blob.blobs import Blobs
from store.container.containers import Containers
from store.record import Extent
from store.register.register_read import RegisterReader


class CachedReads:
    """Quick reads of a `ClusterStore` that has a record cache. Each gives None if it cannot serve.

    `container` returns a container's cached handle, and `record` a register's current record,
    without a message. `confirmed_record` takes one round trip. See also `RegisterReader.hand_over`.
    """

    def __init__(self, containers: Containers, registers: RegisterReader, blobs: Blobs) -> None:
        assert registers.cache is not None
        assert registers.batches is not None
        self._blobs = blobs
        self.container = containers.peek
        self.record = registers.cache.get
        self.confirmed_record = registers.batches.read
        self.hand_over = registers.hand_over

    def blob_body(self, manifest: Sequence[Extent]) -> bytes | None:
        """Return a verified body that is one local blob in the page cache."""
        reader = self._blobs.local_reader(manifest[0]) if len(manifest) == 1 else None
        if reader is None:
            return None
        data = bytearray(manifest[0].length)
        return bytes(data) if reader.fill(0, data) else None
