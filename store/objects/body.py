"""Conversion between streamed object bodies and stripes on the ring.

Memory use is bounded for any object size. A write holds at most STRIPES_IN_FLIGHT stripes plus the
one being assembled, and a read holds two windows.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import logging
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from typing import NamedTuple

from core.env import Env
from core.errors import RingstackError
from core.limits import INLINE_BYTES_MAX, STRIPE_BYTES
from objectd.wire import BLOB_ID_BYTES, NOTHING_NEW
from ring.policy import Policy
from store.blob.blobs import Blobs, WrittenBlob
from store.capacity import CACHE_S, Capacity
from store.record import Extent, stripe_id

log = logging.getLogger("ringstack.store")

STRIPES_IN_FLIGHT = 3
MD5_OFFLOAD_BYTES = 64 * 1024


class StoredBody(NamedTuple):
    """A body that is stored durably as blobs, or is small enough to be inline.

    An inline body is stored in its register. `stamp` is the lowest generation in which one of its
    blobs was written or touched.
    """

    manifest: tuple[Extent, ...]
    inline: bytes
    size: int
    md5: str
    stamp: int = NOTHING_NEW


class BodyWriter:
    """Writer of one object body.

    `abandon` releases the blobs written so far. Given a `Capacity`, a slow upload protects its
    stripes from the frequent garbage collection passes that run while a device is nearly full.
    """

    def __init__(
        self, env: Env, blobs: Blobs, policy: Policy, owner: bytes, capacity: Capacity | None = None
    ) -> None:
        self._capacity = capacity
        self._refresher: asyncio.Task[None] | None = None
        self._refreshed_stamps: dict[bytes, int] = {}  # By blob ID.
        self._env = env
        self._blobs = blobs
        self._policy = policy
        self._owner = owner
        self._md5 = hashlib.md5(usedforsecurity=False)
        self._hashed = True
        self._size = 0
        self._first_blob = b""  # Blob ID of the first stripe.
        self._stripe_count = 0
        self._written: list[WrittenBlob] = []
        self._writes: deque[asyncio.Task[WrittenBlob]] = deque()

    async def write(
        self,
        body: AsyncIterator[bytes],
        *,
        hashed: bool = True,
        inline_bytes_max: int = INLINE_BYTES_MAX,
    ) -> StoredBody:
        """Consume and store the body. On any error, drop the written stripes and re-raise."""
        self._hashed = hashed
        try:
            rest = await self._write_full_stripes(body)
            if not self._written and not self._writes and len(rest) <= inline_bytes_max:
                self._md5.update(rest)
                return StoredBody((), rest, len(rest), self._digest)
            if rest:
                await self._write_and_hash(rest)
            return await self._finish()
        except BaseException:
            await self.abandon()
            raise
        finally:
            if self._refresher is not None:
                self._refresher.cancel()

    async def _refresh_stamps(self, capacity: Capacity) -> None:
        """While space is low, regularly stamp this upload's stripes with the current generation.

        No record references the stripes yet, so garbage collection could otherwise delete them.
        """
        while True:
            await asyncio.sleep(CACHE_S)
            if await capacity.low_duration_s() is None:
                continue
            extents = [stripe.extent for stripe in self._stored_stripes()]
            try:
                stamp = await self._blobs.touch(extents)
            except RingstackError as error:
                log.info("could not refresh the stripes of an upload: %s", error.message)
                continue
            self._refreshed_stamps |= {extent.blob: stamp for extent in extents}

    def _stored_stripes(self) -> list[WrittenBlob]:
        finished = (write for write in self._writes if write.done() and not write.cancelled())
        return self._written + [write.result() for write in finished if not write.exception()]

    async def _finish(self) -> StoredBody:
        while self._writes:
            self._written.append(await self._writes.popleft())
        extents = (Extent(self._first_blob, self._policy.id, self._size, 0, self._size),)
        stamp = min(
            self._refreshed_stamps.get(stripe.extent.blob, stripe.stamp) for stripe in self._written
        )
        return StoredBody(extents, b"", self._size, self._digest, stamp)

    @property
    def _digest(self) -> str:
        return self._md5.hexdigest() if self._hashed else ""

    async def write_bytes(self, body: bytes) -> StoredBody:
        """Store an in-memory body that is too large to be inline, without an MD5."""
        stripes = [body[at : at + STRIPE_BYTES] for at in range(0, len(body), STRIPE_BYTES)]
        try:
            for stripe in stripes:
                await self._start_stripe(stripe)
            return await self._finish()
        except BaseException:
            await self.abandon()
            raise

    async def _write_full_stripes(self, body: AsyncIterator[bytes]) -> bytes:
        """Start writing each complete stripe, and return the remaining bytes."""
        parts: list[bytes | memoryview] = []
        buffered_bytes = 0
        async for chunk in body:
            rest = memoryview(chunk)
            while buffered_bytes + len(rest) >= STRIPE_BYTES:
                cut = STRIPE_BYTES - buffered_bytes
                parts.append(rest[:cut])
                await self._write_and_hash(b"".join(parts))
                if self._refresher is None and self._capacity is not None:
                    self._refresher = asyncio.create_task(self._refresh_stamps(self._capacity))
                parts, buffered_bytes, rest = [], 0, rest[cut:]
            if rest:
                parts.append(rest if len(rest) < len(chunk) else chunk)
                buffered_bytes += len(rest)
        return b"".join(parts)

    async def _start_stripe(self, stripe: bytes) -> None:
        while len(self._writes) >= STRIPES_IN_FLIGHT:
            self._written.append(await self._writes.popleft())
        self._first_blob = self._first_blob or self._env.random_bytes(BLOB_ID_BYTES)
        blob = stripe_id(self._first_blob, self._stripe_count)
        self._size += len(stripe)
        self._stripe_count += 1
        writing = self._blobs.write(self._policy, self._owner, stripe, blob)
        self._writes.append(asyncio.get_running_loop().create_task(writing))

    async def _write_and_hash(self, stripe: bytes) -> None:
        await self._start_stripe(stripe)
        if not self._hashed:
            return
        if len(stripe) > MD5_OFFLOAD_BYTES:
            await self._env.offload(lambda: self._md5.update(stripe))
        else:
            self._md5.update(stripe)

    async def abandon(self) -> None:
        """Wait for pending writes, then drop all blobs written so far."""
        results = await asyncio.gather(*self._writes, return_exceptions=True)
        self._writes.clear()
        written = self._written + [done for done in results if isinstance(done, WrittenBlob)]
        self._blobs.drop((stripe.extent.blob, stripe.extent.policy) for stripe in written)


async def read_inline(body: bytes) -> AsyncIterator[bytes]:
    """Yield an inline body as one chunk."""
    yield body


async def read_extents(
    blobs: Blobs, manifest: Sequence[Extent], start: int, length: int
) -> AsyncGenerator[bytes | memoryview, None]:
    """Yield bytes [start, start+length) of a body, reading one window ahead."""
    windows = _windows(blobs, manifest, start, length)
    first = next(windows, None)
    if first is None:
        return
    if first[2] == length:
        yield await blobs.read(*first)
        return
    ahead: asyncio.Task[bytes | memoryview] | None = None
    loop = asyncio.get_running_loop()
    try:
        for extent, offset, size in itertools.chain((first,), windows):
            following = loop.create_task(_read(blobs, extent, offset, size))
            following.add_done_callback(_retrieve_exception)
            if ahead is not None:
                current, ahead = ahead, following
                yield await current
            else:
                ahead = following
        if ahead is not None:
            yield await ahead
    finally:
        if ahead is not None:
            ahead.cancel()


def _retrieve_exception(reading: asyncio.Task[bytes | memoryview]) -> None:
    """Mark a read-ahead failure as retrieved, because the reader may have gone."""
    if not reading.cancelled():
        reading.exception()


async def _read(blobs: Blobs, extent: Extent, offset: int, size: int) -> bytes | memoryview:
    return await blobs.read(extent, offset, size)


def _windows(
    blobs: Blobs, manifest: Sequence[Extent], start: int, length: int
) -> Iterator[tuple[Extent, int, int]]:
    """Yield (extent, offset, size) for each read needed to cover the range."""
    position, end = 0, start + length
    for extent in manifest:
        low, high = max(start, position), min(end, position + extent.length)
        if low < high:
            for blob in extent.blobs(low - position, high - low):
                window = blobs.window_bytes(blob)
                for at in range(0, blob.length, window):
                    yield blob, at, min(window, blob.length - at)
        position += extent.length
        if position >= end:
            return


def slice_extents(manifest: Sequence[Extent], start: int, length: int) -> list[Extent]:
    """Return the extents for bytes [start, start+length) of a body, copying no data."""
    result: list[Extent] = []
    position, end = 0, start + length
    for extent in manifest:
        low, high = max(start, position), min(end, position + extent.length)
        if low < high:
            result.append(
                Extent(
                    extent.blob,
                    extent.policy,
                    extent.blob_size,
                    extent.start + low - position,
                    high - low,
                )
            )
        position += extent.length
    return result
