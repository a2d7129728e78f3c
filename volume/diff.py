"""Differences between two positions of a log, found by comparing their maps."""

from __future__ import annotations

from collections.abc import AsyncIterator

import numpy as np

from volume.context import VolumeContext
from volume.contract import BLOCK_BYTES, Extent
from volume.format.block_address import Addresses, Run, holds_data, runs_of
from volume.format.entry import Entry
from volume.format.extent_map import ExtentMap
from volume.format.log_state import spans
from volume.mover import origins
from volume.recovery import RecoveredLog

CACHED_ENTRIES_MAX = 256


async def differences(
    context: VolumeContext, older: RecoveredLog | None, newer: RecoveredLog, size: int
) -> AsyncIterator[Extent]:
    """Yield, in order, the extents that were written or zeroed between `older` and `newer`.

    A block differs if the two positions take it from different client writes. Data that the garbage
    collector only moved is not a difference.
    """
    compare = _Comparison(context, older, newer)
    last: Extent | None = None
    for block in compare.spans():
        async for low, length, data in compare.span(block):
            start = low * BLOCK_BYTES
            stop = min(size, start + length * BLOCK_BYTES)
            if stop <= start:
                continue
            if last is not None and (last.offset + last.length, last.data) == (start, data):
                last = last._replace(length=stop - last.offset)
                continue
            if last is not None:
                yield last
            last = Extent(start, stop - start, data)
    if last is not None:
        yield last


class _Comparison:
    def __init__(
        self, context: VolumeContext, older: RecoveredLog | None, newer: RecoveredLog
    ) -> None:
        self._context = context
        self._older = older
        self._newer = newer
        self._step = newer.progress.map.leaf_blocks
        self._entries: dict[int, Entry] = {}

    def spans(self) -> list[int]:
        """Return the first block of each fixed-size block range that must be compared.

        Ranges for which neither extent map has an entry are omitted.
        """
        maps = [
            recovered.progress.map
            for recovered in (self._older, self._newer)
            if recovered is not None
        ]
        return sorted(
            {
                number * extents.leaf_blocks // self._step * self._step
                for extents in maps
                for number in extents.leaves
            }
        )

    async def span(self, block: int) -> AsyncIterator[tuple[int, int, bool]]:
        """Yield (block, count, has_data) for each difference in the range starting at `block`.

        `block` is one of the values that `spans` returns.
        """
        empty = ExtentMap(self._step)
        before = empty if self._older is None else self._older.progress.map
        left = before.addresses(block, self._step)
        right = self._newer.progress.map.addresses(block, self._step)
        for low, high in spans(left != right):
            for at, length in _uniform_runs(right[low:high]):
                address = int(right[low + at])
                first = block + low + at
                old = left[low + at : low + at + length]
                for skip, count in await self._differing_runs(first, old, address):
                    yield first + skip, count, holds_data(address)

    async def _differing_runs(
        self, block: int, old: Addresses, address: int
    ) -> list[tuple[int, int]]:
        """Return (offset, length) of the parts of a block run that a client has changed.

        `old` holds the run's older addresses, and `address` is the start of its newer location.
        Blocks that the garbage collector only moved are omitted. Offsets are relative to `block`.
        """
        length = len(old)
        if self._older is None or not holds_data(address):
            return [(0, length)]
        new_origins = await self._origins(self._newer, Run(block, length, address))
        old_origins: list[int] = []
        for run in runs_of(block, old):
            old_origins += await self._origins(self._older, run)
        changed = np.array(
            [origin != other for origin, other in zip(new_origins, old_origins, strict=True)]
        )
        return [(low, high - low) for low, high in spans(changed)]

    async def _origins(self, log: RecoveredLog, run: Run) -> list[int]:
        """Return the entry in which a client wrote each block of a run, or 0 for none."""
        if not run.data:
            return [0] * run.length
        number = run.object_number
        if not log.progress.ledger.is_moved(number):
            return [number] * run.length
        entry = self._entries.get(number)
        if entry is None:
            loaded = await self._context.recovery.entry(log.table.row(number), number)
            if loaded is None:
                return [number] * run.length
            if len(self._entries) >= CACHED_ENTRIES_MAX:
                self._entries.clear()
            entry = self._entries[number] = loaded
        return [origin for part, origin in sorted(origins(entry, run)) for _ in range(part.length)]


def _uniform_runs(addresses: Addresses) -> list[tuple[int, int]]:
    """Return (first, length) of each contiguous run of data, holes or unwritten blocks."""
    runs: list[tuple[int, int]] = []
    for at, address in enumerate(addresses.tolist()):
        if runs:
            first, length = runs[-1]
            begin = int(addresses[first])
            follows = address == begin + (length if holds_data(begin) else 0)
            if follows and holds_data(address) == holds_data(begin):
                runs[-1] = (first, length + 1)
                continue
        runs.append((at, 1))
    return runs
