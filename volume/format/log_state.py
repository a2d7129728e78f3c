"""The state of a log at one position: its map, ledger and size. Pure.

Recovery and the live writer apply entries in the same way.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from volume.format.block_address import HOLE, Addresses, address_of, runs_of
from volume.format.entry import END, MOVE, Entry, EntryRun
from volume.format.extent_map import ExtentMap
from volume.format.space_accounting import Ledger


class LogState:
    """The result of applying all entries up to `position`."""

    def __init__(self, extents: ExtentMap, ledger: Ledger, position: int, size: int) -> None:
        self.map = extents
        self.ledger = ledger
        self.position = position
        self.size = size
        self.time_us = 0

    def apply(self, entry: Entry) -> None:
        """Apply the next entry."""
        assert entry.sequence == self.position + 1
        number = entry.sequence
        is_own_entry = number >= self.ledger.first
        if is_own_entry and entry.kind != END:
            # An END is never collected. If its name became free, the fenced attachment could write
            # again.
            self.ledger.add_entry(number, entry.blocks, moved=entry.kind == MOVE)
        if entry.kind == MOVE:
            self._move(entry)
        elif entry.kind != END:
            for run in entry.runs:
                self._write(run, number)
        self.position = number
        self.size = max(self.size, entry.size)
        self.time_us = entry.time_us

    def _write(self, run: EntryRun, number: int) -> None:
        displaced = self.map.assign(run.block, run.length, address_of(number, run.offset))
        if run.offset != HOLE:
            self.ledger.add_live(number, run.length)
        if displaced:
            self.ledger.remove_live(displaced, number)

    def _move(self, entry: Entry) -> None:
        """Point the extent map at the block copies in a garbage collector's MOVE entry.

        Blocks that were overwritten after they were copied keep their current address.
        """
        for run in entry.runs:
            # Fast path for blocks that were written and synced one at a time.
            if run.length == 1:
                if self.map.address(run.block) == run.source:
                    self._write(run, entry.sequence)
                continue
            current = self.map.addresses(run.block, run.length)
            same = current == np.arange(run.source, run.source + run.length, dtype=np.uint64)
            if same.all():
                self._write(run, entry.sequence)
                continue
            for low, high in spans(same):
                offset = run.offset + low
                self._write(EntryRun(run.block + low, high - low, offset), entry.sequence)


def spans(mask: np.ndarray[tuple[int], np.dtype[np.bool_]]) -> list[tuple[int, int]]:
    """Return the [low, high) bounds of each run of True values."""
    edges = np.flatnonzero(np.diff(np.concatenate(([False], mask, [False])).astype(np.int8)))
    pairs = edges.reshape(-1, 2).tolist()
    return [(low, high) for low, high in pairs]


def still_mapped(
    extents: ExtentMap, number: int, runs: Sequence[EntryRun]
) -> list[tuple[int, Addresses]]:
    """Return the block runs of log entry `number` that have not been overwritten or zeroed.

    Each item is (first block, addresses of the run's blocks).
    """
    live: list[tuple[int, Addresses]] = []
    for run in runs:
        if run.offset == HOLE:
            continue
        first = address_of(number, run.offset)
        if run.length == 1:
            if extents.address(run.block) == first:
                live.append((run.block, np.array([first], np.uint64)))
            continue
        current = extents.addresses(run.block, run.length)
        same = current == np.arange(first, first + run.length, dtype=np.uint64)
        live += [(run.block + low, current[low:high]) for low, high in spans(same)]
    return live


__all__ = ["LogState", "runs_of", "spans", "still_mapped"]
