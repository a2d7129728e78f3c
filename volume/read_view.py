"""What a position of a volume reads: the map, the table that says where objects are, the key.

`Window` is the reading side of an attachment and of a view alike. It reads ahead of whoever reads in order.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from typing import NamedTuple

import numpy as np

from core.env import Buffer
from core.errors import Corrupt, NotFound, RingstackError
from volume.block_address import (
    HOLE,
    OFFSET_BITS,
    Group,
    Places,
    Run,
    groups_of,
    holds_data,
    run_count,
    runs_of,
)
from volume.branch import BranchTable
from volume.cipher import BlockCipher
from volume.contract import BLOCK_BYTES
from volume.log_state import Progress
from volume.reader import CHUNK_BYTES, DIRECT_BYTES, Part, Reader

STREAMS_MAX = 8
FETCHES_AT_ONCE = 16
TRIES = 5
SCATTERED_RUNS = 8  # from so many on, they are read object by object
SHORT_BYTES = 64 * BLOCK_BYTES  # less of an object is asked for together with others
GROUPS_AT_ONCE = 32  # read before others get their turn
LARGE_BLOCKS = DIRECT_BYTES // BLOCK_BYTES
LARGE_PIECES = 4
AHEAD_BLOCKS_MIN = 16


class Stream(NamedTuple):
    """Somebody who reads in order: how many blocks so far, and up to which block it was read ahead."""

    length: int
    fetched: int


def _part(group: Group) -> Part:
    """The bytes from its first block to its last."""
    first, last = group[0][0], group[-1][0]
    start = (first & HOLE) * BLOCK_BYTES
    return Part(first >> OFFSET_BITS, start, (last - first + 1) * BLOCK_BYTES)


class Window:
    """Reads blocks of a log's state."""

    def __init__(
        self,
        progress: Progress,
        table: BranchTable,
        reader: Reader,
        cipher: BlockCipher | None,
        *,
        ahead_bytes: int,
    ) -> None:
        self.progress = progress
        self.table = table
        self.reader = reader
        self.cipher = cipher
        self._ahead_blocks = ahead_bytes // BLOCK_BYTES
        self._streams: dict[int, Stream] = {}  # by where a reader would go on
        self._tasks: set[asyncio.Task[None]] = set()

    async def read(self, pieces: Iterable[tuple[int, int]], target: memoryview, first: int) -> None:
        """Fill runs (block, blocks) into a target that begins at block `first` and is zero.

        They are looked up before anything is awaited.
        """
        wanted: list[Run] = []
        scattered: list[tuple[int, Places]] = []
        for block, count in pieces:
            if count < SCATTERED_RUNS:
                wanted += self._stored(block, count)
                continue
            places = self.progress.map.places(block, count)
            if run_count(places) < SCATTERED_RUNS:
                wanted += [run for run in runs_of(block, places) if run.data]
            else:
                scattered.append((block, places))
        for block, places in scattered:
            low = (block - first) * BLOCK_BYTES
            part = target[low : low + len(places) * BLOCK_BYTES]
            wanted += await self._collect(block, places, part)
        if len(wanted) == 1:
            await self._fetch(wanted[0], target, first)
        elif wanted:
            limit = asyncio.Semaphore(FETCHES_AT_ONCE)

            async def take(run: Run) -> None:
                async with limit:
                    await self._fetch(run, target, first)

            await asyncio.gather(*(take(run) for run in wanted))

    async def read_large(self, block: int, count: int) -> memoryview | None:
        """A run that lies in a few long pieces, as it comes from the store; None when it does not."""
        places = self.progress.map.places(block, count)
        if run_count(places) > LARGE_PIECES or self.cipher is not None:
            return None
        runs = runs_of(block, places)
        if not all(run.data for run in runs):
            return None
        wanted = [
            Part(run.object_number, run.offset * BLOCK_BYTES, run.length * BLOCK_BYTES)
            for run in runs
        ]
        parts = await asyncio.gather(*(self.reader.whole(self.table, one) for one in wanted))
        found = [part for part in parts if part is not None]
        if len(found) < len(wanted):  # the collector has moved it since
            return None
        return memoryview(found[0] if len(found) == 1 else b"".join(found))

    async def _collect(self, first: int, places: Places, target: memoryview) -> list[Run]:
        """Fill blocks that are scattered over many objects, object by object; returns runs to be fetched alone."""
        far: list[tuple[Part, Group]] = []
        for turn, group in enumerate(groups_of(places), 1):
            if not self._fill(group, first, target):
                far.append((_part(group), group))
            if turn % GROUPS_AT_ONCE == 0:
                await asyncio.sleep(0)
        if not far:
            return []
        few = [part for part, _ in far if part.length < SHORT_BYTES]
        long = [part for part, _ in far if part.length >= SHORT_BYTES]
        some, whole = await asyncio.gather(
            self.reader.some(self.table, few),
            asyncio.gather(*(self.reader.whole(self.table, part) for part in long)),
        )
        found = dict(zip([*few, *long], [*some, *whole], strict=True))
        rest = np.zeros_like(places)
        for part, group in far:
            data = found[part]
            if data is None:
                for place, position in group:
                    rest[position] = place
            else:
                self._put(group, data, first, target)
        return [run for run in runs_of(first, rest) if run.data]

    def _fill(self, group: Group, first: int, target: memoryview) -> bool:
        """Have a group where it belongs if nobody has to be waited for. A block that lies alone is read right there."""
        number, start, length = _part(group)
        if len(group) > 1:
            data = bytearray(length)
            if not self.reader.fill(number, start, data):
                return False
            self._put(group, data, first, target)
            return True
        position = group[0][1]
        block = target[position * BLOCK_BYTES : (position + 1) * BLOCK_BYTES]
        if not self.reader.fill(number, start, block):
            return False
        if self.cipher is not None:
            block[:] = self.cipher.decrypt(first + position, block)
        return True

    def _put(self, group: Group, data: Buffer, first: int, target: memoryview) -> None:
        """Copy the wanted blocks of a group to where they belong."""
        view, base, cipher = memoryview(data), group[0][0], self.cipher
        for place, position in group:
            start, low = (place - base) * BLOCK_BYTES, position * BLOCK_BYTES
            block = view[start : start + BLOCK_BYTES]
            if cipher is not None:
                block = memoryview(cipher.decrypt(first + position, block))
            target[low : low + BLOCK_BYTES] = block

    def _stored(self, block: int, count: int) -> list[Run]:
        return [run for run in self.progress.map.runs(block, count) if holds_data(run.place)]

    async def _fetch(self, run: Run, target: memoryview, first: int) -> None:
        low = (run.block - first) * BLOCK_BYTES
        part = target[low : low + run.length * BLOCK_BYTES]
        number = run.object_number
        try:
            await self.reader.fetch(self.table.row(number), number, run.offset, part)
        except NotFound:
            await self._fetch_again(run, part)
            return
        if self.cipher is not None:
            part[:] = self.cipher.decrypt(run.block, part)

    async def _fetch_again(self, run: Run, part: memoryview) -> None:
        """The collector has moved it since it was looked up. Raises Corrupt when it is nowhere."""
        for _ in range(TRIES):
            self.reader.forget(run.object_number)
            moved = [one for one in self._stored(run.block, run.length) if one.data]
            try:
                for one in moved:
                    low = (one.block - run.block) * BLOCK_BYTES
                    piece = part[low : low + one.length * BLOCK_BYTES]
                    number = one.object_number
                    await self.reader.fetch(self.table.row(number), number, one.offset, piece)
                    if self.cipher is not None:
                        piece[:] = self.cipher.decrypt(one.block, piece)
                return
            except NotFound:
                await asyncio.sleep(0)
        raise Corrupt("LostObject", f"entry {run.object_number} of the log has gone")

    # -- reading ahead -------------------------------------------------------------------------

    def follow(self, block: int, count: int, end: int) -> None:
        """Somebody read a run; if it went on where an earlier one ended, the next blocks are fetched.

        The longer it has gone on, the further: two neighbours alone fetch nothing. Nor do large reads: they keep the
        store busy by themselves, and what is fetched ahead is copied once more.
        """
        after = block + count
        known = self._streams.pop(block, Stream(0, 0))
        if len(self._streams) >= STREAMS_MAX:
            self._streams.pop(next(iter(self._streams)))
        length = known.length + count
        ahead = known.length and count < LARGE_BLOCKS
        distance = min(2 * length, self._ahead_blocks) if ahead else 0
        start = max(known.fetched, after)
        stop = min(end, after + distance)
        if distance < AHEAD_BLOCKS_MIN or stop - start < distance // 2:
            self._streams[after] = Stream(length, start)
            return
        self._streams[after] = Stream(length, stop)
        task = asyncio.get_running_loop().create_task(self._prefetch(start, stop - start))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _prefetch(self, block: int, count: int) -> None:
        """Chunks of a run into the cache; whoever reads them meets the errors."""
        with contextlib.suppress(RingstackError):
            async with asyncio.TaskGroup() as group:
                for run in self._stored(block, count)[:FETCHES_AT_ONCE]:
                    group.create_task(self._load(run))

    async def _load(self, run: Run) -> None:
        number = run.object_number
        with contextlib.suppress(RingstackError):
            piece = await self.reader.piece(self.table.row(number), number)
            if piece.inline is None:
                first = run.offset * BLOCK_BYTES // CHUNK_BYTES
                last = ((run.offset + run.length) * BLOCK_BYTES - 1) // CHUNK_BYTES
                await self.reader.load(piece, number, first, last)

    def close(self) -> None:
        """Stop reading ahead, and hold no data any more: what refers to this may live on for long."""
        for task in self._tasks:
            task.cancel()
        self.reader.clear()
