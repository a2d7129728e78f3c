"""Main rebalance phase: direct moves from overfull to underfull devices. Pure.

Each round offers, for every missing replica, a random replica from an overfull device. An offer is
accepted if it respects the partition's bounds or reduces their violation. Each accepted move helps
both devices, so this phase makes the minimum number of moves.

`ring.exact_rebalance` handles the remaining imbalance. Only the builder imports this module,
because it needs numpy.
"""

from __future__ import annotations

import numpy as np

from ring.grid import Flags, Grid, Integers, Table
from ring.seeded_random import SeededRandom

IDLE_ROUNDS_MAX = 40  # Stop after this many consecutive rounds with too few accepted offers.
ACCEPTED_PERCENT_MIN = 1


class Exchange:
    """In-place rebalance of one table, tracking which replicas have moved."""

    def __init__(self, grid: Grid, table: Table, rng: SeededRandom) -> None:
        self.grid = grid
        self.table = table
        self.moved: Flags = np.zeros(table.shape, dtype=np.bool_)
        self._row_moved: Flags = np.zeros(table.shape[1], dtype=np.bool_)
        self._rng = rng
        device_count = len(grid.member[-1])
        self._surplus: Integers = (
            np.bincount(table.ravel(), minlength=device_count) - grid.device_total
        )
        self._violation = grid.violation(table)
        self._slots, self._starts, self._lengths = _slots_by_device(table, device_count)

    def run(self, *, again: bool) -> None:
        """Move replicas from overfull to underfull devices, in rounds of random proposals.

        Stop when the table is balanced, or when several rounds in a row have too few valid
        proposals. With `again`, a partition that has moved one replica may move another.
        """
        idle_rounds = 0
        while idle_rounds < IDLE_ROUNDS_MAX and np.any(self._surplus > 0):
            offered, accepted = self._round(again=again)
            enough = accepted * 100 > offered * ACCEPTED_PERCENT_MIN
            idle_rounds = 0 if enough else idle_rounds + 1

    def _round(self, *, again: bool) -> tuple[int, int]:
        """Propose a move for each replica that an underfull device lacks, and apply the valid ones.

        Return the numbers of proposed and applied moves.
        """
        overfull = np.flatnonzero(self._surplus > 0)
        underfull = np.flatnonzero(self._surplus < 0)
        source = np.repeat(overfull, self._surplus[overfull])
        target = np.repeat(underfull, -self._surplus[underfull])
        target = target[self._rng.permutation(len(target))]
        offered = len(target)
        pick = self._starts[source] + self._rng.below(self._lengths[source])
        slot = self._slots[pick]
        replica, row = np.divmod(slot, self.table.shape[1])

        eligible = self.table[replica, row] == source
        eligible &= ~(self.moved[replica, row] if again else self._row_moved[row])
        chosen = np.flatnonzero(eligible)
        chosen = chosen[np.sort(np.unique(row[chosen], return_index=True)[1])]
        source, target, replica, row = (part[chosen] for part in (source, target, replica, row))
        change, harmful = self.grid.effect(
            self.table[:, row], source.astype(np.int32), target.astype(np.int32)
        )
        good = ~harmful & ((change < 0) | (self._violation[row] == 0))
        self._violation[row[good]] += change[good]
        self._move(source[good], target[good], replica[good], row[good])
        return offered, int(np.count_nonzero(good))

    def _move(self, source: Integers, target: Integers, replica: Integers, row: Integers) -> None:
        self.table[replica, row] = target
        self.moved[replica, row] = True
        self._row_moved[row] = True
        np.subtract.at(self._surplus, source, 1)
        np.add.at(self._surplus, target, 1)


def _slots_by_device(table: Table, device_count: int) -> tuple[Integers, Integers, Integers]:
    """Return flat table positions grouped by device, with group starts and lengths."""
    flat = table.ravel()
    keys = flat.astype(np.uint16) if device_count <= 2**16 else flat
    slots = np.argsort(keys, kind="stable")
    lengths = np.bincount(flat, minlength=device_count)
    starts = np.cumsum(lengths) - lengths
    return slots, starts, lengths
