"""Copies blocks from log objects to the end of the log: for the collector, and for clones that are flattened."""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple

from core.env import Env
from core.errors import NotFound
from volume.block_address import Run
from volume.branch import BranchTable
from volume.context import VolumeContext
from volume.contract import BLOCK_BYTES
from volume.entry import MOVE, Entry, Written, encode_footer
from volume.log_state import Progress, still_there
from volume.reader import Reader
from volume.recovery import LocatedEntry

AT_ONCE = 16
NEAR_AT_ONCE = 4  # entries in memory, between which somebody else has his turn
WHOLE_RUNS = 16  # more runs than that of one object are read as one


class MoveCargo:
    """Blocks on their way to another object."""

    def __init__(self, env: Env, size: int) -> None:
        self._env = env
        self._size = size
        self.runs: list[Written] = []
        self._data: list[bytes | memoryview] = []
        self.blocks = 0

    def take(self, run: Run, origin: int, data: bytes | memoryview) -> None:
        """One run with its bytes."""
        self.runs.append(Written(run.block, run.length, self.blocks, run.place, origin))
        self._data.append(data)
        self.blocks += run.length

    def load(self, branch: str, sequence: int) -> tuple[Entry, bytes]:
        """See volume.log.Cargo."""
        now_us = self._env.wall_us()
        entry = Entry(MOVE, branch, sequence, now_us, self._size, self.blocks, self.runs)
        return entry, b"".join((*self._data, encode_footer(entry)))


class Taken(NamedTuple):
    """A run that was read, and the entry in which a client wrote it."""

    run: Run
    origin: int
    data: bytes | memoryview


class Mover:
    """Prepares cargoes."""

    def __init__(
        self, site: VolumeContext, table: BranchTable, progress: Progress, reader: Reader
    ) -> None:
        self._reader = reader
        self._objects = site.objects
        self._recovery = site.recovery
        self._table = table
        self._progress = progress
        self._env = site.env

    async def live(self, numbers: Sequence[int]) -> MoveCargo:
        """What the map still takes from these entries."""
        limit = asyncio.Semaphore(AT_ONCE)

        async def read(number: int) -> list[Taken]:
            async with limit:
                return await self._living(number)

        near = [number for number in numbers if self._reader.holds(number)]
        far = set(numbers).difference(near)
        taken = await asyncio.gather(*(read(number) for number in sorted(far)))
        for number in near:
            taken.append(await self._living(number))
            if len(taken) % NEAR_AT_ONCE == 0:
                await asyncio.sleep(0)
        return self._loaded(taken)

    async def _living(self, number: int) -> list[Taken]:
        found = await self._find(number)
        if found is None:
            return []
        there = still_there(self._progress.map, number, found.entry.runs)
        runs = [Run(block, len(places), int(places[0])) for block, places in there]
        return await self._take(found, runs)

    def _loaded(self, found: Sequence[Sequence[Taken]]) -> MoveCargo:
        """All of it, in order of the volume: what is read together then lies together."""
        cargo = MoveCargo(self._env, self._progress.size)
        for taken in sorted((one for part in found for one in part), key=lambda one: one.run):
            cargo.take(taken.run, taken.origin, taken.data)
        return cargo

    async def _find(self, number: int) -> LocatedEntry | None:
        """An entry and its object, which the reader may have."""
        row = self._table.row(number)
        return await self._recovery.told(self._reader.piece(row, number), row, number)

    async def foreign(self, runs: Sequence[Run]) -> MoveCargo:
        """Runs of the map that lie in objects of a parent."""
        by_object: dict[int, list[Run]] = {}
        for run in runs:
            by_object.setdefault(run.object_number, []).append(run)
        found: list[list[Taken]] = []
        for number, group in by_object.items():
            there = await self._find(number)
            if there is None:
                raise NotFound("NoSuchObject", f"entry {number} of a parent has gone")
            found.append(await self._take(there, group))
        return self._loaded(found)

    async def _take(self, found: LocatedEntry, runs: Sequence[Run]) -> list[Taken]:
        """Read runs of one object. Raises NotFound when it has gone."""
        if not runs:
            return []
        entry, piece = found
        low = min(run.offset for run in runs)
        high = max(run.offset + run.length for run in runs)
        taken: list[Taken] = []
        whole: memoryview | None = None
        if len(runs) > WHOLE_RUNS:
            start, length = low * BLOCK_BYTES, (high - low) * BLOCK_BYTES
            whole = memoryview(await self._objects.read(piece, start, length))
        for run in runs:
            start, length = run.offset * BLOCK_BYTES, run.length * BLOCK_BYTES
            if whole is None:
                data = await self._objects.read(piece, start, length)
            else:
                data = whole[start - low * BLOCK_BYTES :][:length]
            for part, origin in origins(entry, run):
                at = (part.block - run.block) * BLOCK_BYTES
                taken.append(Taken(part, origin, data[at : at + part.length * BLOCK_BYTES]))
        return taken


def origins(entry: Entry, run: Run) -> list[tuple[Run, int]]:
    """Cut a run of an entry by the entries that clients wrote it with. What was moved lies in the order of its runs."""
    if entry.kind != MOVE:
        return [(run, entry.sequence)]
    parts = []
    low, high = run.offset, run.offset + run.length
    first = bisect_right(entry.runs, low, key=lambda one: one.offset) - 1
    for one in islice(entry.runs, first, None):
        if one.offset >= high:
            break
        start, end = max(low, one.offset), min(high, one.offset + one.length)
        skip = start - low
        parts.append((Run(run.block + skip, end - start, run.place + skip), one.origin))
    return parts
