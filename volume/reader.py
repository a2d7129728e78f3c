"""Cached reads of log objects, with deduplication of concurrent fetches.

Manifests and recent chunks are cached. Log objects never change, so no invalidation is needed. A
device read fetches at least one chunk, while a read from local memory fetches only the requested
bytes.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from core.env import Buffer
from core.errors import NotFound
from store.contract import LocalReader
from store.log_objects import DATA_MARK, Objects, VolumeObject
from volume.contract import BLOCK_BYTES
from volume.format.branch import BranchRow, BranchTable, entry_name
from volume.format.entry import Entry

CHUNK_BYTES = 64 * 1024
# Reads of at least this size bypass the cache, unless it already has part of them.
DIRECT_BYTES = 512 * 1024
LOOKUP_CONCURRENCY = 16
TRIES = 2

Key = tuple[int, int]  # Entry number and chunk index.


class EntryRange(NamedTuple):
    """Bytes [start, start+length) of an entry."""

    number: int
    start: int
    length: int


class Reader:
    """Reader of entry data, caching up to `cache_bytes` and `pieces_max` manifests."""

    def __init__(self, objects: Objects, *, cache_bytes: int, pieces_max: int) -> None:
        self._objects = objects
        self._cache_bytes = cache_bytes
        self._pieces_max = pieces_max
        self._pieces: OrderedDict[int, VolumeObject] = OrderedDict()
        self._local_readers: dict[int, LocalReader] = {}  # Local readers for the cached objects.
        self._chunks: OrderedDict[Key, bytes] = OrderedDict()
        self._cached_bytes = 0
        self._pending: dict[Key, asyncio.Future[None]] = {}

    def clear(self) -> None:
        """Empty the caches. The reader remains usable."""
        self._pieces.clear()
        self._local_readers.clear()
        self._chunks.clear()
        self._cached_bytes = 0

    async def piece(self, row: BranchRow, number: int) -> VolumeObject:
        """Look up the stored object of log entry `number`, with caching, or raise NotFound."""
        cached = self._pieces.get(number)
        if cached is None:
            cached = await self._objects.find(row.volume, entry_name(row, number))
            self._cache_piece(number, cached)
        else:
            self._pieces.move_to_end(number)
        return cached

    def is_cached_inline(self, number: int) -> bool:
        """Return True if the entry is a small object whose whole body is cached."""
        piece = self._pieces.get(number)
        return piece is not None and piece.inline is not None

    def cache_entry(self, row: BranchRow, entry: Entry, body: bytes) -> None:
        """Cache a small object that was just stored, because compaction will soon read it."""
        number = entry.sequence
        name = entry_name(row, number)
        self._cache_piece(
            number, VolumeObject(row.volume, name, len(body), DATA_MARK, "", body, entry)
        )

    def _cache_piece(self, number: int, piece: VolumeObject) -> None:
        self._pieces[number] = piece
        if len(self._pieces) > self._pieces_max:
            self._local_readers.pop(self._pieces.popitem(last=False)[0], None)

    async def fetch(self, row: BranchRow, number: int, offset: int, target: memoryview) -> None:
        """Copy blocks from block `offset` into `target`, or raise NotFound if deleted."""
        start, length = offset * BLOCK_BYTES, len(target)
        piece = await self.piece(row, number)
        if piece.inline is not None:
            target[:] = piece.inline[start : start + length]
            return
        first, last = start // CHUNK_BYTES, (start + length - 1) // CHUNK_BYTES
        if self._copy_from_cache(number, start, target):
            return
        if length < CHUNK_BYTES and self.fill(number, start, target):
            return
        large = length >= DIRECT_BYTES and not self._has_any_chunk(number, first, last)
        for _ in range(0 if large else TRIES):
            await self.load(piece, number, first, last)
            if self._copy_from_cache(number, start, target):
                return
        target[:] = await self._objects.read(piece, start, length)

    def fill(self, number: int, start: int, target: bytearray | memoryview) -> bool:
        """Copy an entry's bytes from `start` into `target` without waiting.

        On False, the data is not available locally and `target` has undefined contents.
        """
        local_reader = self._local_readers.get(number)
        if local_reader is None:
            piece = self._pieces.get(number)
            if piece is None:
                return False
            if piece.inline is not None:
                target[:] = piece.inline[start : start + len(target)]
                return True
            local_reader = self._objects.local_reader(piece)
            if local_reader is None:
                return self._copy_from_cache(number, start, target)
            self._local_readers[number] = local_reader
        filled = local_reader.fill(start, target)
        if local_reader.lost:
            del self._local_readers[number]
        return filled

    async def read_parts(
        self, table: BranchTable, requests: Sequence[EntryRange]
    ) -> list[Buffer | None]:
        """Read small parts of many entries in few calls.

        A result is None if that part must be fetched individually.
        """
        pieces = await self._find(
            {request.number: table.row(request.number) for request in requests}
        )
        results: dict[EntryRange, Buffer | None] = {}
        remote: list[EntryRange] = []
        for request in requests:
            piece = pieces.get(request.number)
            if piece is None:
                continue
            if piece.inline is None:
                remote.append(request)
            else:
                results[request] = piece.inline[request.start : request.start + request.length]
        parts = [(pieces[number], start, length) for number, start, length in remote]
        results.update(zip(remote, await self._objects.read_byte_ranges(parts), strict=True))
        return [results.get(request) for request in requests]

    async def _find(self, rows: Mapping[int, BranchRow]) -> dict[int, VolumeObject]:
        """Look up objects by entry number, omitting deleted ones."""
        pieces: dict[int, VolumeObject] = {}
        limit = asyncio.Semaphore(LOOKUP_CONCURRENCY)

        async def find(number: int, row: BranchRow) -> None:
            async with limit:
                with contextlib.suppress(NotFound):
                    pieces[number] = await self.piece(row, number)

        missing = []
        for number, row in rows.items():
            cached = self._pieces.get(number)
            if cached is None:
                missing.append(find(number, row))
            else:
                self._pieces.move_to_end(number)
                pieces[number] = cached
        if missing:
            await asyncio.gather(*missing)
        return pieces

    async def read_large(self, table: BranchTable, part: EntryRange) -> Buffer | None:
        """Read a large part of an entry, or return None if the object was deleted.

        The data is copied only if some of it is cached.
        """
        number, start, length = part
        row = table.row(number)
        try:
            piece = await self.piece(row, number)
            first, last = start // CHUNK_BYTES, (start + length - 1) // CHUNK_BYTES
            if piece.inline is None and not self._has_any_chunk(number, first, last):
                return await self._objects.read(piece, start, length)
            target = bytearray(length)
            await self.fetch(row, number, start // BLOCK_BYTES, memoryview(target))
        except NotFound:
            return None
        return target

    def _has_any_chunk(self, number: int, first: int, last: int) -> bool:
        """Return True if any chunk in [first, last] is cached or being fetched."""
        keys = [(number, chunk) for chunk in range(first, last + 1)]
        return any(key in self._chunks or key in self._pending for key in keys)

    def _copy_from_cache(self, number: int, start: int, target: bytearray | memoryview) -> bool:
        """Fill `target` from cached chunks, or return False if one is missing."""
        length = len(target)
        first, last = start // CHUNK_BYTES, (start + length - 1) // CHUNK_BYTES
        chunks = self._chunks
        if (number, first) not in chunks:  # Fast path, as most reads need only one chunk.
            return False
        if any((number, chunk) not in chunks for chunk in range(first + 1, last + 1)):
            return False
        for chunk in range(first, last + 1):
            data = chunks[number, chunk]
            chunks.move_to_end((number, chunk))
            base = chunk * CHUNK_BYTES
            low, high = max(start, base), min(start + length, base + len(data))
            target[low - start : high - start] = data[low - base : high - base]
        return True

    async def load(self, piece: VolumeObject, number: int, first: int, last: int) -> None:
        """Load chunks [first, last] into the cache, reading adjacent ones together."""
        waiting: list[asyncio.Future[None]] = []
        run: list[int] = []
        runs: list[list[int]] = []
        for chunk in range(first, last + 1):
            pending = self._pending.get((number, chunk))
            if pending is not None:
                waiting.append(pending)
            if pending is not None or (number, chunk) in self._chunks:
                run = []
                continue
            if not run:
                runs.append(run)
            run.append(chunk)
        started = [(self._begin_fetch(number, chunk_run), chunk_run) for chunk_run in runs]
        try:
            reads = [self._read(piece, number, chunk_run) for chunk_run in runs]
            if len(reads) == 1 and not waiting:
                await reads[0]
            else:
                await asyncio.gather(*reads, *waiting)
        finally:
            for future, chunks in started:
                self._end_fetch(number, chunks, future)

    def _begin_fetch(self, number: int, chunks: list[int]) -> asyncio.Future[None]:
        """Mark chunks as being fetched, so that other readers wait for them."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        for chunk in chunks:
            self._pending[number, chunk] = future
        return future

    def _end_fetch(self, number: int, chunks: list[int], future: asyncio.Future[None]) -> None:
        """Wake the waiters, which recheck the cache and fetch the chunks if necessary."""
        for chunk in chunks:
            if self._pending.get((number, chunk)) is future:
                del self._pending[number, chunk]
        if not future.done():
            future.set_result(None)

    async def _read(self, piece: VolumeObject, number: int, chunks: list[int]) -> None:
        start = chunks[0] * CHUNK_BYTES
        length = min(len(chunks) * CHUNK_BYTES, piece.size - start)
        try:
            raw = memoryview(await self._objects.read(piece, start, length))
            for position, chunk in enumerate(chunks):
                low = position * CHUNK_BYTES
                self._cache_chunk((number, chunk), bytes(raw[low : low + CHUNK_BYTES]))
        except NotFound:
            self.evict(number)
            raise

    def _cache_chunk(self, key: Key, data: bytes) -> None:
        self._cached_bytes += len(data) - len(self._chunks.get(key, b""))
        self._chunks[key] = data
        while self._cached_bytes > self._cache_bytes and len(self._chunks) > 1:
            _, evicted = self._chunks.popitem(last=False)
            self._cached_bytes -= len(evicted)

    def evict(self, number: int) -> None:
        """Evict a deleted object from the manifest cache."""
        self._pieces.pop(number, None)
        self._local_readers.pop(number, None)
