"""Replica moves between two epochs. Pure.

A move transfers one replica of one partition to another device. A large change has hundreds of
thousands of moves, so they are stored as integer columns and converted to `Move` objects on demand.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from core.errors import Refused
from ring.epoch import Epoch

# Tables are compared in chunks of this size before entries are compared individually.
CHUNK_ENTRIES = 1024


class Move(NamedTuple):
    """Move of one replica in the table of `width`. `source` and `target` are device IDs."""

    width: int
    partition: int
    replica: int
    source: int
    target: int


class Moves:
    """The moves of all tables, ordered by width, partition and replica."""

    __slots__ = ("_columns",)

    def __init__(self) -> None:
        self._columns: tuple[array[int], ...] = tuple(array(code) for code in "HIHII")

    def append(self, move: Move) -> None:
        for column, value in zip(self._columns, move, strict=True):
            column.append(value)

    def extend(self, *columns: Iterable[int]) -> None:
        """Append moves that are given as one column for each field of `Move`."""
        for column, values in zip(self._columns, columns, strict=True):
            column.extend(values)

    def __len__(self) -> int:
        return len(self._columns[0])

    def __iter__(self) -> Iterator[Move]:
        return map(Move, *self._columns)


def _append_copies(moves: Moves, epoch: Epoch, width: int) -> None:
    for partition in range(epoch.part_count) if epoch.has_grown(width) else ():
        source = epoch.source(partition, width)
        assert source is not None
        target = epoch.primaries(partition, width)[source.replica].id
        moves.append(Move(width, partition, source.replica, source.device.id, target))


def moves_between(old: Epoch, new: Epoch) -> Moves:
    """Return the replicas whose device ID differs between two epochs.

    Replicas added to a grown table also count as moves. Other tables that exist in only one epoch
    are skipped, because nothing moves for them.

    Raises:
        Refused: The epochs differ in part power or seed, so their partitions do not correspond.
    """
    if (old.part_count, old.settings.seed) != (new.part_count, new.settings.seed):
        raise Refused("DifferentRings", "the epochs differ in part power or seed")
    old_ids = [device.id for device in old.devices]
    new_ids = [device.id for device in new.devices]
    same_positions = old_ids == new_ids
    moves = Moves()
    for width in sorted(new.tables):
        if width not in old.tables:
            _append_copies(moves, new, width)
            continue
        before, after = old.tables[width], new.tables[width]
        for first in range(0, len(after), CHUNK_ENTRIES):
            chunk_before = before[first : first + CHUNK_ENTRIES]
            chunk_after = after[first : first + CHUNK_ENTRIES]
            if same_positions and chunk_before == chunk_after:
                continue
            for offset, (source, target) in enumerate(
                zip(chunk_before, chunk_after, strict=True), first
            ):
                if old_ids[source] != new_ids[target]:
                    partition, replica = divmod(offset, width)
                    moves.append(Move(width, partition, replica, old_ids[source], new_ids[target]))
    return moves
