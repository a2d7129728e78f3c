"""Initial placement of a table: round-robin assignment per level, then shuffling. Pure.

On each level, a failure domain's replicas are dealt to its children. The assignment cycles over the
partitions, and each child takes a contiguous run as long as its total. Every partition therefore
gets the floor or ceiling of the child's share, and every total is met exactly.

Dealing alone would pair the same devices repeatedly, so a lost device would be rebuilt from only a
few others. Random swaps within the bounds mix the pairs. Only the builder imports this module,
because it needs numpy.
"""

from __future__ import annotations

import numpy as np

from ring.grid import Grid, Integers, Table, occurrences
from ring.seeded_random import GAMMA, SeededRandom, random_order, scramble
from ring.tree import LEVELS

MIXING_ROUNDS_PER_REPLICA = 4


def initial_table(grid: Grid, part_count: int, width: int, rng: SeededRandom) -> Table:
    """Return a (width, part_count) table that meets all totals and bounds of the grid."""
    above: Table = np.zeros((width, part_count), dtype=np.int32)
    high_above: Table = np.array([width], dtype=np.int32)
    for level in range(len(LEVELS)):
        here = _assign_level(grid, level, above, rng)
        if _needs_mixing(grid, level, high_above):
            for _ in range(MIXING_ROUNDS_PER_REPLICA * width):
                _swap_pairs(grid, level, above, here, rng=rng)
        above, high_above = here, grid.high[level]
    device_of_place = np.argsort(grid.member[-1]).astype(np.int32)
    return _shuffle_replicas(device_of_place[above], rng)


def _assign_level(grid: Grid, level: int, above: Table, rng: SeededRandom) -> Table:
    """Assign every replica a domain on `level` under its domain in `above`."""
    width, part_count = above.shape
    # Ordinal of the replica among its partition's replicas in that domain.
    turn = np.empty_like(above)
    count = np.empty_like(above)
    for replica, domain in enumerate(above):
        turn[replica] = occurrences(above[:replica], domain)
        count[replica] = occurrences(above, domain)
    # Partitions with more replicas in the domain come first in every round. The last, shorter round
    # then stays a full cycle away from the previous round.
    most = np.zeros(int(above.max()) + 1, dtype=np.int32)
    np.maximum.at(most, above[0], count[0])
    for replica in range(1, width):
        np.maximum.at(most, above[replica], count[replica])
    group = (above * width + turn) * 2 + (count < most[above])

    # Each domain deals in its own order, which is the same in every round. `slots` runs partition
    # by partition, so equal keys keep a partition's replicas in order.
    salt = rng.words(part_count)[:, None] ^ (above.T.astype(np.uint64) * np.uint64(GAMMA))
    order = random_order(scramble(salt).ravel())
    slots = (np.arange(part_count)[:, None] + np.arange(width) * part_count).ravel()[order]
    slots = slots[_stable_order(group.ravel()[slots])]

    here = np.empty(width * part_count, dtype=np.int32)
    children = rng.permutation(len(grid.parent[level]))
    children = children[_stable_order(grid.parent[level][children])]
    here[slots] = np.repeat(children, grid.total[level][children])
    return here.reshape(width, part_count)


def _needs_mixing(grid: Grid, level: int, high_above: Table) -> bool:
    """Return True if a domain has several replicas of a partition that can be swapped."""
    loose = grid.low[level] < grid.high[level]
    return bool(np.any(loose & (high_above[grid.parent[level]] > 1)))


def _swap_pairs(grid: Grid, level: int, above: Table, here: Table, *, rng: SeededRandom) -> None:
    """Pair partitions at random and swap one replica's domain where bounds allow."""
    width, part_count = above.shape
    rows = rng.permutation(part_count)
    replica = rng.below(np.full(part_count, width, dtype=np.int64))
    rows = rows[_stable_order(above[replica[rows], rows])]
    first, two = rows[0 : len(rows) // 2 * 2 : 2], rows[1::2]
    same = above[replica[first], first] == above[replica[two], two]
    first, two = first[same], two[same]
    place_one, place_two = here[replica[first], first], here[replica[two], two]
    low, high = grid.low[level], grid.high[level]
    rows_one, rows_two = here[:, first], here[:, two]
    legal = place_one != place_two
    legal &= occurrences(rows_one, place_two) < high[place_two]
    legal &= occurrences(rows_two, place_one) < high[place_one]
    legal &= occurrences(rows_one, place_one) > low[place_one]
    legal &= occurrences(rows_two, place_two) > low[place_two]
    first, two = first[legal], two[legal]
    here[replica[first], first] = place_two[legal]
    here[replica[two], two] = place_one[legal]


def _shuffle_replicas(table: Table, rng: SeededRandom) -> Table:
    """Permute each partition's replicas, so that no domain is always the first."""
    width, part_count = table.shape
    low_bits = np.uint64((1 << width.bit_length()) - 1)
    keys = rng.words(width * part_count).reshape(width, part_count) & ~low_bits
    keys |= np.arange(width, dtype=np.uint64)[:, None]
    keys.sort(axis=0)
    return np.take_along_axis(table, (keys & low_bits).astype(np.int64), axis=0)


def _stable_order(keys: Table) -> Integers:
    """Return the stable sort order of non-negative integers.

    Radix sort is used if they fit in 16 bits.
    """
    small = keys.astype(np.uint16) if keys.size and int(keys.max()) < 2**16 else keys
    return np.argsort(small, kind="stable")
