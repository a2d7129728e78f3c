"""Quorum rule: a strict majority of each replica set of a range. Pure.

Positions number the replicas that a round contacts. While a range moves, it has an old and a new
replica set. A majority of each must know every decision, so that a later query to either set finds
it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from core.rpc.frame import Frame
from objectd import wire


class Majority(NamedTuple):
    """A quorum rule that requires a majority of each replica set of a range.

    The replicas are numbered from 0 to `total` - 1, and `sets` lists the numbers in each set. There
    is normally one set. While the range moves, there is an old and a new set.
    """

    total: int
    sets: tuple[tuple[int, ...], ...]

    def is_met_by(self, positions: Collection[int]) -> bool:
        """Return True if `positions` include a majority of every set."""
        if len(self.sets) == 1:
            return len(positions) * 2 > self.total
        return all(
            sum(position in positions for position in members) * 2 > len(members)
            for members in self.sets
        )

    def granted(self, replies: Mapping[int, Frame]) -> bool:
        """Return True if a majority of every set replied OK."""
        if len(self.sets) == 1:
            count = 0
            # This is on every request's path, and a plain loop is fastest.
            for frame in replies.values():
                if frame.status == wire.OK:
                    count += 1
            return count * 2 > self.total
        return self.is_met_by([p for p, frame in replies.items() if frame.status == wire.OK])

    def in_all_sets(self, position: int) -> bool:
        """Return True if the replica belongs to every set."""
        return all(position in members for members in self.sets)


def simple_majority(count: int) -> Majority:
    """Return the quorum rule for a single set of `count` replicas."""
    return Majority(count, (tuple(range(count)),))
