"""Recovery of a log's state from a checkpoint and the entries after it.

The result is exactly the data committed up to the requested position. Many entries are read
concurrently, ahead of being applied. A missing entry inside the log raises Corrupt, while the first
missing entry of the open branch marks the end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from typing import NamedTuple

from core.errors import Corrupt, NotFound
from store.log_objects import Objects, VolumeObject
from volume.format.branch import BranchRow, BranchTable, entry_name
from volume.format.checkpoint import (
    TRAILER_BYTES,
    LeafAddress,
    Root,
    decode_delta,
    decode_root,
    root_bytes,
)
from volume.format.entry import END, Entry, decode_footer, footer_bytes
from volume.format.extent_map import ExtentMap
from volume.format.leaf import Leaf
from volume.format.log_state import LogState
from volume.format.space_accounting import Ledger
from volume.format.state import Checkpoint, CheckpointPart, VolumeState
from volume.tuning import Tuning

TAIL_BYTES = 64 * 1024
LEAF_CONCURRENCY = 8
NO_CONTAINER = "NoSuchContainer"


class ReplayLimit(NamedTuple):
    """Where replay stops: at a position, or before the first entry after a time."""

    position: int | None
    time_us: int | None = None


class RecoveredLog(NamedTuple):
    """A log recovered to one position.

    Attributes:
        leaves: Locations of the leaves in the base checkpoint.
        base_runs: Number of runs in the deltas after that base.
        fresh: Replayed entries that no delta contains.
        tail: The entries of the last delta.
    """

    progress: LogState
    table: BranchTable
    leaves: dict[int, LeafAddress]
    base_runs: int
    fresh: list[Entry]
    tail: list[Entry]


class LocatedEntry(NamedTuple):
    """A log entry and the object that stores it."""

    entry: Entry
    piece: VolumeObject


class Recovery:
    """Reader of log entries and checkpoints."""

    def __init__(self, objects: Objects, tuning: Tuning) -> None:
        self._objects = objects
        self._tuning = tuning

    # -- Entries ----------------------------------------------------------------------------------

    async def entry(self, row: BranchRow, sequence: int) -> Entry | None:
        """Return a log entry, or None if it does not exist.

        Raises:
            NotFound: The volume does not exist.
        """
        lookup = self._objects.find(row.volume, entry_name(row, sequence))
        located = await self.located_entry(lookup, row, sequence)
        return None if located is None else located.entry

    async def located_entry(
        self, lookup: Awaitable[VolumeObject], row: BranchRow, sequence: int
    ) -> LocatedEntry | None:
        """Await an object lookup and return the entry with its object, or None if missing."""
        try:
            piece = await lookup
            if isinstance(piece.handle, Entry):
                return LocatedEntry(piece.handle, piece)
            entry = decode_footer(await self._read_tail(piece, TAIL_BYTES, footer_bytes))
        except NotFound as error:
            if error.code == NO_CONTAINER:
                raise
            return None
        if (entry.sequence, entry.branch) != (sequence, row.branch):
            raise Corrupt(
                "BadEntry",
                f"entry {sequence} of {row.volume} has an unexpected sequence number or branch",
            )
        return LocatedEntry(entry, piece)

    async def _read_tail(
        self, piece: VolumeObject, guess: int, measure: object
    ) -> bytes | memoryview:
        """Read the last `guess` bytes of an object, or more if its footer is longer.

        `measure` takes the bytes read and returns the length needed. A small, inline object is
        returned whole.
        """
        if piece.inline is not None:
            return piece.inline
        length = min(piece.size, guess)
        tail = await self._objects.read(piece, piece.size - length, length)
        assert callable(measure)
        needed = min(piece.size, measure(tail))
        if needed > length:
            tail = await self._objects.read(piece, piece.size - needed, needed)
        return tail

    # -- Whole logs -------------------------------------------------------------------------------

    async def recover(
        self,
        state: VolumeState,
        checkpoint: Checkpoint,
        until: int | None,
        *,
        time_us: int | None = None,
    ) -> RecoveredLog:
        """Recover the log up to `until`, up to `time_us`, or to its end.

        Raises:
            Corrupt: The log or checkpoint is damaged.
            NotFound: A required object was deleted meanwhile.
        """
        progress, leaves = await self._load_base(state, checkpoint)
        base_runs, tail = 0, list[Entry]()
        for part in checkpoint.deltas:
            tail = list(decode_delta(await self._read_object(part)))
            base_runs += sum(len(entry.runs) for entry in tail)
            for entry in tail:
                progress.apply(entry)
        if progress.position != checkpoint.position:
            raise Corrupt(
                "BadCheckpoint", f"a checkpoint of {state.id} ends at an unexpected position"
            )
        fresh: list[Entry] = []
        table = await self._replay(state, progress, ReplayLimit(until, time_us), fresh)
        return RecoveredLog(progress, table, leaves, base_runs, fresh, tail)

    async def _read_object(self, part: CheckpointPart) -> bytes | memoryview:
        piece = await self._objects.find(part.volume, part.name)
        if piece.inline is not None:
            return piece.inline
        return await self._objects.read(piece, 0, piece.size)

    async def _load_base(
        self, state: VolumeState, checkpoint: Checkpoint
    ) -> tuple[LogState, dict[int, LeafAddress]]:
        extents = ExtentMap(self._tuning.leaf_blocks)
        if checkpoint.base is None:
            start = state.rows[0].first - 1
            return LogState(extents, Ledger(state.first), start, 0), {}
        piece = await self._objects.find(checkpoint.base.volume, checkpoint.base.name)
        root = decode_root(await self._read_tail(piece, TAIL_BYTES, root_bytes))
        extents = ExtentMap(root.leaf_blocks)
        addresses = root.leaf_addresses()
        await self._load_leaves(extents, addresses)
        progress = LogState(extents, _ledger(state, root, extents), root.position, root.size)
        progress.time_us = root.time_us
        return progress, addresses

    async def _load_leaves(self, extents: ExtentMap, addresses: dict[int, LeafAddress]) -> None:
        """Load all leaves, reading adjacent ones of an object together."""
        by_part: dict[CheckpointPart, list[tuple[int, LeafAddress]]] = {}
        for number, address in addresses.items():
            by_part.setdefault(address.part, []).append((number, address))
        limit = asyncio.Semaphore(LEAF_CONCURRENCY)

        async def take(part: CheckpointPart, group: Sequence[tuple[int, LeafAddress]]) -> None:
            async with limit:
                piece = await self._objects.find(part.volume, part.name)
                start = group[0][1].start
                end = max(address.start + address.length for _, address in group)
                raw = memoryview(await self._objects.read(piece, start, end - start))
            for number, address in group:
                low = address.start - start
                leaf = Leaf.decode(extents.leaf_blocks, raw[low : low + address.length])
                extents.leaves[number] = leaf

        groups = [
            (part, group)
            for part, part_leaves in by_part.items()
            for group in grouped(sorted(part_leaves, key=lambda item: item[1].start))
        ]
        await asyncio.gather(*(take(part, group) for part, group in groups))

    async def _replay(
        self, state: VolumeState, progress: LogState, end: ReplayLimit, fresh: list[Entry]
    ) -> BranchTable:
        """Apply entries in order until `end` or the first missing entry."""
        table = BranchTable(state.rows)
        ahead, until = self._tuning.replay_ahead, end.position
        while until is None or progress.position < until:
            first = progress.position + 1
            row = table.row(first)
            last = table.end_of(first) or first + ahead - 1
            last = min(last, first + ahead - 1, until or last)
            entries = await asyncio.gather(
                *(self.entry(row, number) for number in range(first, last + 1))
            )
            for entry in entries:
                if entry is None:
                    if until is not None or table.end_of(first) is not None:
                        raise Corrupt("LogGap", f"the log of {state.id} has a gap after {first}")
                    return table
                # A clone includes all entries up to its origin, whichever clock dated them.
                is_inherited = state.origin is not None and entry.sequence <= state.origin.position
                if end.time_us is not None and entry.time_us > end.time_us and not is_inherited:
                    return table
                progress.apply(entry)
                fresh.append(entry)
                if entry.kind == END and table.end_of(first) is None:
                    row = BranchRow(entry.sequence + 1, state.id, entry.successor)
                    table = table.extended(row)
                    break
        return table


def _ledger(state: VolumeState, root: Root, extents: ExtentMap) -> Ledger:
    """Return the per-object block counts (the ledger) stored in a base checkpoint.

    If this volume is a clone and the checkpoint belongs to its parent, return an empty ledger.
    """
    live = extents.live_counts()
    ledger = Ledger.decode(root.ledger, live)
    return ledger if ledger.first == state.first else Ledger(state.first)


def grouped(
    addresses: Sequence[tuple[int, LeafAddress]], bytes_max: int = 4 << 20
) -> list[list[tuple[int, LeafAddress]]]:
    """Split the sorted leaf locations of one object into groups, one per read."""
    groups: list[list[tuple[int, LeafAddress]]] = []
    for item in addresses:
        start = groups[-1][0][1].start if groups else 0
        gap = item[1].start - (groups[-1][-1][1].start + groups[-1][-1][1].length) if groups else 0
        if groups and item[1].start + item[1].length - start <= bytes_max and gap <= TAIL_BYTES:
            groups[-1].append(item)
        else:
            groups.append([item])
    return groups


__all__ = ["TRAILER_BYTES", "RecoveredLog", "Recovery", "grouped"]
