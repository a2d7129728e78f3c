"""Reads of a volume at one position, using its map, branch table and key.

`ReadView` is the read path of both attachments and views. It reads ahead for sequential readers.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from typing import NamedTuple

import numpy as np

from core.env import Buffer
from core.errors import Corrupt, NotFound, RingstackError
from volume.contract import BLOCK_BYTES
from volume.format.block_address import (
    HOLE,
    OFFSET_BITS,
    Addresses,
    Group,
    Run,
    groups_of,
    holds_data,
    run_count,
    runs_of,
)
from volume.format.branch import BranchTable
from volume.format.cipher import BlockCipher
from volume.format.log_state import LogState
from volume.reader import CHUNK_BYTES, DIRECT_BYTES, EntryRange, Reader

STREAMS_MAX = 8
FETCH_CONCURRENCY = 16
TRIES = 5
SCATTERED_RUNS = 8  # With at least this many runs, blocks are read object by object.
SHORT_BYTES = 64 * BLOCK_BYTES  # Smaller reads from an object are batched with others.
GROUPS_PER_YIELD = 32  # Groups read before yielding to the event loop.
LARGE_BLOCKS = DIRECT_BYTES // BLOCK_BYTES
LARGE_PIECES = 4
AHEAD_BLOCKS_MIN = 16


class Stream(NamedTuple):
    """The read-ahead state of one sequence of adjacent reads.

    `length` counts the blocks read so far, and `fetched` is the block at which prefetching ended.
    """

    length: int
    fetched: int


def _part(group: Group) -> EntryRange:
    """Return the byte range of an object that spans a group's blocks."""
    first, last = group[0][0], group[-1][0]
    start = (first & HOLE) * BLOCK_BYTES
    return EntryRange(first >> OFFSET_BITS, start, (last - first + 1) * BLOCK_BYTES)


class ReadView:
    """Reader of the blocks of a log at its current position."""

    def __init__(
        self,
        progress: LogState,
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
        # Keyed by the block that the reader would read next.
        self._streams: dict[int, Stream] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def read(self, pieces: Iterable[tuple[int, int]], target: memoryview, first: int) -> None:
        """Read (block, count) runs into a zeroed `target` that starts at block `first`.

        All addresses are looked up before the first await.
        """
        pending: list[Run] = []
        scattered: list[tuple[int, Addresses]] = []
        for block, count in pieces:
            if count < SCATTERED_RUNS:
                pending += self._data_runs(block, count)
                continue
            addresses = self.progress.map.addresses(block, count)
            if run_count(addresses) < SCATTERED_RUNS:
                pending += [run for run in runs_of(block, addresses) if run.data]
            else:
                scattered.append((block, addresses))
        for block, addresses in scattered:
            low = (block - first) * BLOCK_BYTES
            part = target[low : low + len(addresses) * BLOCK_BYTES]
            pending += await self._read_scattered(block, addresses, part)
        if len(pending) == 1:
            await self._fetch(pending[0], target, first)
        elif pending:
            limit = asyncio.Semaphore(FETCH_CONCURRENCY)

            async def take(run: Run) -> None:
                async with limit:
                    await self._fetch(run, target, first)

            await asyncio.gather(*(take(run) for run in pending))

    async def read_large(self, block: int, count: int) -> memoryview | None:
        """Read blocks that are stored in a few long contiguous pieces, with little copying.

        Return None if the caller must use `read`: the blocks are scattered, encrypted, include
        holes or have just been moved.
        """
        addresses = self.progress.map.addresses(block, count)
        if run_count(addresses) > LARGE_PIECES or self.cipher is not None:
            return None
        runs = runs_of(block, addresses)
        if not all(run.data for run in runs):
            return None
        requests = [
            EntryRange(run.object_number, run.offset * BLOCK_BYTES, run.length * BLOCK_BYTES)
            for run in runs
        ]
        parts = await asyncio.gather(
            *(self.reader.read_large(self.table, request) for request in requests)
        )
        fetched = [part for part in parts if part is not None]
        if len(fetched) < len(requests):  # The garbage collector has moved the data meanwhile.
            return None
        return memoryview(fetched[0] if len(fetched) == 1 else b"".join(fetched))

    async def _read_scattered(
        self, first: int, addresses: Addresses, target: memoryview
    ) -> list[Run]:
        """Read scattered blocks object by object; return the runs to fetch individually."""
        remote: list[tuple[EntryRange, Group]] = []
        for number, group in enumerate(groups_of(addresses), 1):
            if not self._fill(group, first, target):
                remote.append((_part(group), group))
            if number % GROUPS_PER_YIELD == 0:
                await asyncio.sleep(0)
        if not remote:
            return []
        short = [part for part, _ in remote if part.length < SHORT_BYTES]
        long = [part for part, _ in remote if part.length >= SHORT_BYTES]
        short_data, long_data = await asyncio.gather(
            self.reader.read_parts(self.table, short),
            asyncio.gather(*(self.reader.read_large(self.table, part) for part in long)),
        )
        data_by_part = dict(zip([*short, *long], [*short_data, *long_data], strict=True))
        rest = np.zeros_like(addresses)
        for part, group in remote:
            data = data_by_part[part]
            if data is None:
                for address, position in group:
                    rest[position] = address
            else:
                self._copy_group(group, data, first, target)
        return [run for run in runs_of(first, rest) if run.data]

    def _fill(self, group: Group, first: int, target: memoryview) -> bool:
        """Read a group from local memory if possible. A single block is read in place."""
        number, start, length = _part(group)
        if len(group) > 1:
            data = bytearray(length)
            if not self.reader.fill(number, start, data):
                return False
            self._copy_group(group, data, first, target)
            return True
        position = group[0][1]
        block = target[position * BLOCK_BYTES : (position + 1) * BLOCK_BYTES]
        if not self.reader.fill(number, start, block):
            return False
        if self.cipher is not None:
            block[:] = self.cipher.decrypt(first + position, block)
        return True

    def _copy_group(self, group: Group, data: Buffer, first: int, target: memoryview) -> None:
        """Copy a group's blocks from `data` to their positions in `target`."""
        view, base, cipher = memoryview(data), group[0][0], self.cipher
        for address, position in group:
            start, low = (address - base) * BLOCK_BYTES, position * BLOCK_BYTES
            block = view[start : start + BLOCK_BYTES]
            if cipher is not None:
                block = memoryview(cipher.decrypt(first + position, block))
            target[low : low + BLOCK_BYTES] = block

    def _data_runs(self, block: int, count: int) -> list[Run]:
        return [run for run in self.progress.map.runs(block, count) if holds_data(run.address)]

    async def _fetch(self, run: Run, target: memoryview, first: int) -> None:
        low = (run.block - first) * BLOCK_BYTES
        part = target[low : low + run.length * BLOCK_BYTES]
        number = run.object_number
        try:
            await self.reader.fetch(self.table.row(number), number, run.offset, part)
        except NotFound:
            await self._refetch(run, part)
            return
        if self.cipher is not None:
            part[:] = self.cipher.decrypt(run.block, part)

    async def _refetch(self, run: Run, part: memoryview) -> None:
        """Refetch a run that the collector has moved, or raise Corrupt if it is lost."""
        for _ in range(TRIES):
            self.reader.evict(run.object_number)
            moved = [
                moved_run for moved_run in self._data_runs(run.block, run.length) if moved_run.data
            ]
            try:
                for moved_run in moved:
                    low = (moved_run.block - run.block) * BLOCK_BYTES
                    piece = part[low : low + moved_run.length * BLOCK_BYTES]
                    number = moved_run.object_number
                    await self.reader.fetch(self.table.row(number), number, moved_run.offset, piece)
                    if self.cipher is not None:
                        piece[:] = self.cipher.decrypt(moved_run.block, piece)
                return
            except NotFound:
                await asyncio.sleep(0)
        raise Corrupt("LostObject", f"log entry {run.object_number} is missing")

    # -- Read-ahead -------------------------------------------------------------------------------

    def read_ahead(self, block: int, count: int, end: int) -> None:
        """Record a read, and prefetch the next blocks if it continues an earlier one.

        The distance grows with the length of the sequence, and two adjacent reads alone prefetch
        nothing. Large reads never prefetch, because they already keep the store busy and prefetched
        data costs another copy.
        """
        after = block + count
        stream = self._streams.pop(block, Stream(0, 0))
        if len(self._streams) >= STREAMS_MAX:
            self._streams.pop(next(iter(self._streams)))
        length = stream.length + count
        ahead = stream.length and count < LARGE_BLOCKS
        distance = min(2 * length, self._ahead_blocks) if ahead else 0
        start = max(stream.fetched, after)
        stop = min(end, after + distance)
        if distance < AHEAD_BLOCKS_MIN or stop - start < distance // 2:
            self._streams[after] = Stream(length, start)
            return
        self._streams[after] = Stream(length, stop)
        task = asyncio.get_running_loop().create_task(self._prefetch(start, stop - start))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _prefetch(self, block: int, count: int) -> None:
        """Load a run's chunks into the cache, leaving errors to the actual read."""
        with contextlib.suppress(RingstackError):
            async with asyncio.TaskGroup() as group:
                for run in self._data_runs(block, count)[:FETCH_CONCURRENCY]:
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
        """Stop read-ahead and clear the cache, as references to this object may linger."""
        for task in self._tasks:
            task.cancel()
        self.reader.clear()
