"""The body of an object that is composed of (object, start, length) pieces of other objects."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence

from objectd import wire
from ring.policy import Policy
from store.blob.blobs import Blobs
from store.objects.body import StoredBody, slice_extents
from store.record import Extent, StoredObject

Pieces = Sequence[tuple[StoredObject, int, int]]


async def inline_body(
    read: Callable[[StoredObject, int, int], AsyncIterator[bytes]], pieces: Pieces, etag: str
) -> StoredBody:
    """Read the pieces of a small object, and return them as one inline body."""
    inline = b"".join([bytes(chunk) for piece in pieces async for chunk in read(*piece)])
    return StoredBody((), inline, len(inline), etag)


async def manifest_of(
    blobs: Blobs, policy: Policy, owner: bytes, pieces: Pieces
) -> tuple[list[Extent], int]:
    """Return the extents of the pieces, writing inline ones to new blobs of the range `owner`.

    Also return the lowest garbage collection generation of those new blobs.
    """
    manifest: list[Extent] = []
    stamp = wire.NOTHING_NEW
    for source, start, length in pieces:
        if not length:
            continue
        if source.record.manifest:
            manifest.extend(slice_extents(source.record.manifest, start, length))
        else:
            written = await blobs.write(policy, owner, source.inline[start : start + length])
            manifest.append(written.extent)
            stamp = min(stamp, written.stamp)
    return manifest, stamp
