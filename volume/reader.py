"""Bytes of log objects: manifests and recent chunks are remembered, what is under way is asked for once.

Log objects never change, so nothing here ever has to be invalidated. A chunk is what is asked of a device at least; of what lies in
this machine's own memory no more is read than is wanted.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from core.env import Buffer
from core.errors import NotFound
from store.contract import Near
from volume.branch import BranchTable, Row, entry_name
from volume.contract import BLOCK_BYTES
from volume.entry import Entry
from volume.objects import DATA_MARK, Objects, Piece

CHUNK_BYTES = 64 * 1024
DIRECT_BYTES = 512 * 1024  # a run of this length does not go through the cache, unless it is there
FINDS_AT_ONCE = 16
TRIES = 2

Key = tuple[int, int]  # entry number, chunk


class Part(NamedTuple):
    """Bytes [start, start+length) of an entry."""

    number: int
    start: int
    length: int


class Reader:
    """Reads data of entries. Bounded by bytes of chunks and by number of manifests."""

    def __init__(self, objects: Objects, *, cache_bytes: int, pieces_max: int) -> None:
        self._objects = objects
        self._cache_bytes = cache_bytes
        self._pieces_max = pieces_max
        self._pieces: OrderedDict[int, Piece] = OrderedDict()
        self._near: dict[int, Near] = {}  # of the pieces
        self._chunks: OrderedDict[Key, bytes] = OrderedDict()
        self._held_bytes = 0
        self._coming: dict[Key, asyncio.Future[None]] = {}

    def clear(self) -> None:
        """Drop what is kept; it may be read again."""
        self._pieces.clear()
        self._near.clear()
        self._chunks.clear()
        self._held_bytes = 0

    async def piece(self, row: Row, number: int) -> Piece:
        """An entry's object. Raises NotFound."""
        found = self._pieces.get(number)
        if found is None:
            found = await self._objects.find(row.volume, entry_name(row, number))
            self._keep_piece(number, found)
        else:
            self._pieces.move_to_end(number)
        return found

    def holds(self, number: int) -> bool:
        """A small object is here in full."""
        piece = self._pieces.get(number)
        return piece is not None and piece.inline is not None

    def remember(self, row: Row, entry: Entry, body: bytes) -> None:
        """A small object that was just stored: it is read soon, by the collector if by nobody else."""
        number = entry.sequence
        name = entry_name(row, number)
        self._keep_piece(number, Piece(row.volume, name, len(body), DATA_MARK, "", body, entry))

    def _keep_piece(self, number: int, piece: Piece) -> None:
        self._pieces[number] = piece
        if len(self._pieces) > self._pieces_max:
            self._near.pop(self._pieces.popitem(last=False)[0], None)

    async def fetch(self, row: Row, number: int, offset: int, target: memoryview) -> None:
        """Copy blocks from `offset` on into the target. Raises NotFound when the object has gone."""
        start, length = offset * BLOCK_BYTES, len(target)
        piece = await self.piece(row, number)
        if piece.inline is not None:
            target[:] = piece.inline[start : start + length]
            return
        first, last = start // CHUNK_BYTES, (start + length - 1) // CHUNK_BYTES
        if self._copy(number, start, target):
            return
        if length < CHUNK_BYTES and self.fill(number, start, target):
            return
        large = length >= DIRECT_BYTES and not self._any(number, first, last)
        for _ in range(0 if large else TRIES):
            await self.load(piece, number, first, last)
            if self._copy(number, start, target):
                return
        target[:] = await self._objects.read(piece, start, length)

    def fill(self, number: int, start: int, target: bytearray | memoryview) -> bool:
        """Bytes of an entry from `start` on into the target; False, with anything in it, if somebody has to be waited for."""
        near = self._near.get(number)
        if near is None:
            piece = self._pieces.get(number)
            if piece is None:
                return False
            if piece.inline is not None:
                target[:] = piece.inline[start : start + len(target)]
                return True
            near = self._objects.near(piece)
            if near is None:
                return self._copy(number, start, target)
            self._near[number] = near
        filled = near.fill(start, target)
        if near.lost:
            del self._near[number]
        return filled

    async def some(self, table: BranchTable, wanted: Sequence[Part]) -> list[Buffer | None]:
        """A little of many entries, with few calls; None for each that has to be fetched alone."""
        pieces = await self._find({one.number: table.row(one.number) for one in wanted})
        found: dict[Part, Buffer | None] = {}
        asked: list[Part] = []
        for one in wanted:
            piece = pieces.get(one.number)
            if piece is None:
                continue
            if piece.inline is None:
                asked.append(one)
            else:
                found[one] = piece.inline[one.start : one.start + one.length]
        parts = [(pieces[number], start, length) for number, start, length in asked]
        found.update(zip(asked, await self._objects.read_some(parts), strict=True))
        return [found.get(one) for one in wanted]

    async def _find(self, rows: Mapping[int, Row]) -> dict[int, Piece]:
        """Objects by number; those that have gone are left out."""
        found: dict[int, Piece] = {}
        limit = asyncio.Semaphore(FINDS_AT_ONCE)

        async def find(number: int, row: Row) -> None:
            async with limit:
                with contextlib.suppress(NotFound):
                    found[number] = await self.piece(row, number)

        missing = []
        for number, row in rows.items():
            known = self._pieces.get(number)
            if known is None:
                missing.append(find(number, row))
            else:
                self._pieces.move_to_end(number)
                found[number] = known
        if missing:
            await asyncio.gather(*missing)
        return found

    async def whole(self, table: BranchTable, part: Part) -> Buffer | None:
        """Much of an entry, copied only if some of it is here; None when the object has gone."""
        number, start, length = part
        row = table.row(number)
        try:
            piece = await self.piece(row, number)
            first, last = start // CHUNK_BYTES, (start + length - 1) // CHUNK_BYTES
            if piece.inline is None and not self._any(number, first, last):
                return await self._objects.read(piece, start, length)
            target = bytearray(length)
            await self.fetch(row, number, start // BLOCK_BYTES, memoryview(target))
        except NotFound:
            return None
        return target

    def _any(self, number: int, first: int, last: int) -> bool:
        """Some chunk is here or on its way."""
        keys = [(number, chunk) for chunk in range(first, last + 1)]
        return any(key in self._chunks or key in self._coming for key in keys)

    def _copy(self, number: int, start: int, target: bytearray | memoryview) -> bool:
        """Fill the target from chunks that are here; False when one is missing."""
        length = len(target)
        first, last = start // CHUNK_BYTES, (start + length - 1) // CHUNK_BYTES
        chunks = self._chunks
        if (number, first) not in chunks:  # mostly there is but one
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

    async def load(self, piece: Piece, number: int, first: int, last: int) -> None:
        """Have chunks [first, last] here: those that are missing are read, neighbours at once."""
        waiting: list[asyncio.Future[None]] = []
        run: list[int] = []
        runs: list[list[int]] = []
        for chunk in range(first, last + 1):
            coming = self._coming.get((number, chunk))
            if coming is not None:
                waiting.append(coming)
            if coming is not None or (number, chunk) in self._chunks:
                run = []
                continue
            if not run:
                runs.append(run)
            run.append(chunk)
        begun = [(self._begin(number, one), one) for one in runs]
        try:
            works = [self._read(piece, number, one) for one in runs]
            if len(works) == 1 and not waiting:
                await works[0]
            else:
                await asyncio.gather(*works, *waiting)
        finally:
            for future, chunks in begun:
                self._end(number, chunks, future)

    def _begin(self, number: int, chunks: list[int]) -> asyncio.Future[None]:
        """From now on these are on their way: nobody else needs to ask for them."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        for chunk in chunks:
            self._coming[number, chunk] = future
        return future

    def _end(self, number: int, chunks: list[int], future: asyncio.Future[None]) -> None:
        """Whoever waited looks again, and asks itself if it must."""
        for chunk in chunks:
            if self._coming.get((number, chunk)) is future:
                del self._coming[number, chunk]
        if not future.done():
            future.set_result(None)

    async def _read(self, piece: Piece, number: int, chunks: list[int]) -> None:
        start = chunks[0] * CHUNK_BYTES
        length = min(len(chunks) * CHUNK_BYTES, piece.size - start)
        try:
            raw = memoryview(await self._objects.read(piece, start, length))
            for position, chunk in enumerate(chunks):
                low = position * CHUNK_BYTES
                self._keep((number, chunk), bytes(raw[low : low + CHUNK_BYTES]))
        except NotFound:
            self.forget(number)
            raise

    def _keep(self, key: Key, data: bytes) -> None:
        self._held_bytes += len(data) - len(self._chunks.get(key, b""))
        self._chunks[key] = data
        while self._held_bytes > self._cache_bytes and len(self._chunks) > 1:
            _, gone = self._chunks.popitem(last=False)
            self._held_bytes -= len(gone)

    def forget(self, number: int) -> None:
        """An object has gone."""
        self._pieces.pop(number, None)
        self._near.pop(number, None)
