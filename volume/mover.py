"""Copying of live blocks to the log's end, for compaction and for flattening."""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple

from core.env import Env
from core.errors import NotFound
from volume.context import VolumeContext
from volume.contract import BLOCK_BYTES
from volume.format.block_address import Run
from volume.format.branch import BranchTable
from volume.format.entry import MOVE, Entry, EntryRun, encode_footer
from volume.format.log_state import LogState, still_mapped
from volume.reader import Reader
from volume.recovery import LocatedEntry

CONCURRENCY = 16
CACHED_PER_YIELD = 4  # Cached entries processed before yielding to the event loop.
SINGLE_READ_RUNS = 16  # An object with more runs than this is read in one call.


class MovePayload:
    """The payload of a MOVE entry: blocks being copied to a new object."""

    def __init__(self, env: Env, size: int) -> None:
        self._env = env
        self._size = size
        self.runs: list[EntryRun] = []
        self._data: list[bytes | memoryview] = []
        self.blocks = 0

    def add(self, run: Run, origin: int, data: bytes | memoryview) -> None:
        """Add one run and its data."""
        self.runs.append(EntryRun(run.block, run.length, self.blocks, run.address, origin))
        self._data.append(data)
        self.blocks += run.length

    def load(self, branch: str, sequence: int) -> tuple[Entry, bytes]:
        """Return the MOVE entry and its object body. See `volume.log.Payload`."""
        now_us = self._env.wall_us()
        entry = Entry(MOVE, branch, sequence, now_us, self._size, self.blocks, self.runs)
        return entry, b"".join((*self._data, encode_footer(entry)))


class LoadedRun(NamedTuple):
    """A run with its data and the entry in which a client wrote it."""

    run: Run
    origin: int
    data: bytes | memoryview


class Mover:
    """Builder of MOVE payloads."""

    def __init__(
        self, context: VolumeContext, table: BranchTable, progress: LogState, reader: Reader
    ) -> None:
        self._reader = reader
        self._objects = context.objects
        self._recovery = context.recovery
        self._table = table
        self._progress = progress
        self._env = context.env

    async def live_payload(self, numbers: Sequence[int]) -> MovePayload:
        """Build a MOVE payload that copies the live blocks of the log entries in `numbers`.

        A block is live if the extent map still points to it.
        """
        limit = asyncio.Semaphore(CONCURRENCY)

        async def read(number: int) -> list[LoadedRun]:
            async with limit:
                return await self._load_live(number)

        cached = [number for number in numbers if self._reader.is_cached_inline(number)]
        uncached = set(numbers).difference(cached)
        by_entry = await asyncio.gather(*(read(number) for number in sorted(uncached)))
        for number in cached:
            by_entry.append(await self._load_live(number))
            if len(by_entry) % CACHED_PER_YIELD == 0:
                await asyncio.sleep(0)
        return self._build_payload(by_entry)

    async def _load_live(self, number: int) -> list[LoadedRun]:
        located = await self._find(number)
        if located is None:
            return []
        live_runs = still_mapped(self._progress.map, number, located.entry.runs)
        runs = [Run(block, len(addresses), int(addresses[0])) for block, addresses in live_runs]
        return await self._read_runs(located, runs)

    def _build_payload(self, by_entry: Sequence[Sequence[LoadedRun]]) -> MovePayload:
        """Build a payload in block order, so that adjacent blocks are stored together."""
        payload = MovePayload(self._env, self._progress.size)
        for piece in sorted(
            (item for part in by_entry for item in part), key=lambda item: item.run
        ):
            payload.add(piece.run, piece.origin, piece.data)
        return payload

    async def _find(self, number: int) -> LocatedEntry | None:
        """Return an entry and its object, using the reader's cache if possible."""
        row = self._table.row(number)
        return await self._recovery.located_entry(self._reader.piece(row, number), row, number)

    async def parent_payload(self, runs: Sequence[Run]) -> MovePayload:
        """Build a payload of mapped runs that are stored in a parent's objects."""
        by_object: dict[int, list[Run]] = {}
        for run in runs:
            by_object.setdefault(run.object_number, []).append(run)
        by_entry: list[list[LoadedRun]] = []
        for number, group in by_object.items():
            located = await self._find(number)
            if located is None:
                raise NotFound("NoSuchObject", f"log entry {number} of a parent volume is missing")
            by_entry.append(await self._read_runs(located, group))
        return self._build_payload(by_entry)

    async def _read_runs(self, located: LocatedEntry, runs: Sequence[Run]) -> list[LoadedRun]:
        """Read runs of one object. Raise NotFound if the object has been deleted."""
        if not runs:
            return []
        entry, piece = located
        low = min(run.offset for run in runs)
        high = max(run.offset + run.length for run in runs)
        pieces: list[LoadedRun] = []
        span: memoryview | None = None
        if len(runs) > SINGLE_READ_RUNS:
            start, length = low * BLOCK_BYTES, (high - low) * BLOCK_BYTES
            span = memoryview(await self._objects.read(piece, start, length))
        for run in runs:
            start, length = run.offset * BLOCK_BYTES, run.length * BLOCK_BYTES
            if span is None:
                data = await self._objects.read(piece, start, length)
            else:
                data = span[start - low * BLOCK_BYTES :][:length]
            for part, origin in origins(entry, run):
                at = (part.block - run.block) * BLOCK_BYTES
                pieces.append(LoadedRun(part, origin, data[at : at + part.length * BLOCK_BYTES]))
        return pieces


def origins(entry: Entry, run: Run) -> list[tuple[Run, int]]:
    """Split a run into (part, origin) pairs.

    The origin is the sequence number of the entry in which a client first wrote the part. It
    differs from `entry.sequence` only for a MOVE entry, which holds copied blocks.
    """
    if entry.kind != MOVE:
        return [(run, entry.sequence)]
    parts = []
    low, high = run.offset, run.offset + run.length
    first = bisect_right(entry.runs, low, key=lambda moved_run: moved_run.offset) - 1
    for moved_run in islice(entry.runs, first, None):
        if moved_run.offset >= high:
            break
        start, end = max(low, moved_run.offset), min(high, moved_run.offset + moved_run.length)
        skip = start - low
        parts.append((Run(run.block + skip, end - start, run.address + skip), moved_run.origin))
    return parts
