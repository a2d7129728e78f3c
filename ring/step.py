"""One rebalance step, in which at most one replica per partition moves. Pure.

If the goal moves several replicas of a partition, one moves now and the others wait for later
epochs. A majority of the partition's replicas therefore always stays in place.

The move that gives the best dispersion goes first. Ties favour leaving a device that is being
emptied. Only the builder imports this module, because it needs numpy.
"""

from __future__ import annotations

import numpy as np

from ring.grid import Flags, Grid, Table


def take_step(grid: Grid, before: Table, goal: Table) -> tuple[Table, int]:
    """Move at most one replica per partition from placement table `before` towards `goal`.

    Return the new table and the number of partitions that need further moves.
    """
    goal = _preserve_replica_positions(before, goal)
    changed = before != goal
    table = goal.copy()
    rows = np.flatnonzero(np.count_nonzero(changed, axis=0) > 1)
    if len(rows):
        table[:, rows] = _best_moves(grid, before[:, rows], goal[:, rows])
    return table, len(rows)


def add_replica(grid: Grid, before: Table, goal: Table) -> tuple[Table, int]:
    """Place each partition's new last replica on one of its goal devices.

    The other replicas stay in place.

    Returns:
        The table and the number of partitions that still need to move.
    """
    best = before.copy()
    best_score = np.full(before.shape[1], np.iinfo(np.int32).max, dtype=np.int32)
    missing = np.zeros(before.shape[1], dtype=np.int32)
    for candidate in goal:
        eligible = ~(before == candidate).any(axis=0)
        missing += eligible
        score, _ = grid.effect(before, before[-1], candidate)
        better = eligible & (score < best_score)
        best[-1, better] = candidate[better]
        best_score[better] = score[better]
    return best, int(np.count_nonzero(missing > 1))


def _preserve_replica_positions(before: Table, goal: Table) -> Table:
    """Reorder each partition's goal so that retained devices keep their replica index.

    Erasure-coded fragments are tied to their position, so a swap alone would move data.
    """
    goal = goal.copy()
    width = len(goal)
    for replica in range(width):
        for other in range(width):
            if other == replica:
                continue
            swap = (goal[replica] == before[other]) & (goal[other] != before[other])
            goal[replica, swap], goal[other, swap] = goal[other, swap], goal[replica, swap]
    return goal


def _best_moves(grid: Grid, before: Table, goal: Table) -> Table:
    """Return `before` with one replica of each partition moved to a device in `goal`.

    The move that gives the best dispersion across failure domains is chosen.
    """
    width, count = before.shape
    changed: Flags = before != goal
    emptied = grid.device_total[before] == 0
    best = before.copy()
    best_score = np.full(count, np.iinfo(np.int32).max, dtype=np.int32)
    for replica in range(width):
        for other in range(width):
            eligible = changed[replica] & changed[other]
            if not eligible.any():
                continue
            change, _ = grid.effect(before, before[replica], goal[other])
            score = change * 2 + ~emptied[replica]
            better = eligible & (score < best_score)
            best[:, better] = before[:, better]
            best[replica, better] = goal[other, better]
            best_score[better] = score[better]
    return best
