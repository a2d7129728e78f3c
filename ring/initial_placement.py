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
    """Return a new placement table that assigns `width` devices to each partition.

    The shape is (width, part_count). Each failure domain gets its target replica count from `grid`,
    and stays within its minimum and maximum per partition.
    """
    parent_domains: Table = np.zeros((width, part_count), dtype=np.int32)
    parent_high: Table = np.array([width], dtype=np.int32)
    for level in range(len(LEVELS)):
        domains = _assign_level(grid, level, parent_domains, rng)
        if _needs_mixing(grid, level, parent_high):
            for _ in range(MIXING_ROUNDS_PER_REPLICA * width):
                _swap_pairs(grid, level, parent_domains, domains, rng=rng)
        parent_domains, parent_high = domains, grid.high[level]
    device_of_leaf = np.argsort(grid.member[-1]).astype(np.int32)
    return _shuffle_replicas(device_of_leaf[parent_domains], rng)


def _assign_level(grid: Grid, level: int, parent_domains: Table, rng: SeededRandom) -> Table:
    """Assign every replica a domain on `level` under its domain in `parent_domains`."""
    width, part_count = parent_domains.shape
    # Ordinal of the replica among its partition's replicas in that domain.
    ordinal = np.empty_like(parent_domains)
    count = np.empty_like(parent_domains)
    for replica, domain in enumerate(parent_domains):
        ordinal[replica] = occurrences(parent_domains[:replica], domain)
        count[replica] = occurrences(parent_domains, domain)
    # Partitions with more replicas in the domain come first in every round. The last, shorter round
    # then stays a full cycle away from the previous round.
    max_count = np.zeros(int(parent_domains.max()) + 1, dtype=np.int32)
    np.maximum.at(max_count, parent_domains[0], count[0])
    for replica in range(1, width):
        np.maximum.at(max_count, parent_domains[replica], count[replica])
    group = (parent_domains * width + ordinal) * 2 + (count < max_count[parent_domains])

    # Each domain deals in its own order, which is the same in every round. `slots` runs partition
    # by partition, so equal keys keep a partition's replicas in order.
    salt = rng.words(part_count)[:, None] ^ (parent_domains.T.astype(np.uint64) * np.uint64(GAMMA))
    order = random_order(scramble(salt).ravel())
    slots = (np.arange(part_count)[:, None] + np.arange(width) * part_count).ravel()[order]
    slots = slots[_stable_order(group.ravel()[slots])]

    domains = np.empty(width * part_count, dtype=np.int32)
    children = rng.permutation(len(grid.parent[level]))
    children = children[_stable_order(grid.parent[level][children])]
    domains[slots] = np.repeat(children, grid.total[level][children])
    return domains.reshape(width, part_count)


def _needs_mixing(grid: Grid, level: int, parent_high: Table) -> bool:
    """Return True if random swaps between the domains of `level` are worthwhile.

    This requires a domain whose replica count may vary between partitions, under a parent domain
    that may hold several replicas of one partition.
    """
    loose = grid.low[level] < grid.high[level]
    return bool(np.any(loose & (parent_high[grid.parent[level]] > 1)))


def _swap_pairs(
    grid: Grid, level: int, parent_domains: Table, domains: Table, *, rng: SeededRandom
) -> None:
    """Pair partitions at random, and swap the failure domains of one replica from each.

    A swap is skipped if it would violate a domain's replica limits per partition.
    """
    width, part_count = parent_domains.shape
    rows = rng.permutation(part_count)
    replica = rng.below(np.full(part_count, width, dtype=np.int64))
    rows = rows[_stable_order(parent_domains[replica[rows], rows])]
    first, second = rows[0 : len(rows) // 2 * 2 : 2], rows[1::2]
    same = parent_domains[replica[first], first] == parent_domains[replica[second], second]
    first, second = first[same], second[same]
    first_domain, second_domain = domains[replica[first], first], domains[replica[second], second]
    low, high = grid.low[level], grid.high[level]
    first_rows, second_rows = domains[:, first], domains[:, second]
    legal = first_domain != second_domain
    legal &= occurrences(first_rows, second_domain) < high[second_domain]
    legal &= occurrences(second_rows, first_domain) < high[first_domain]
    legal &= occurrences(first_rows, first_domain) > low[first_domain]
    legal &= occurrences(second_rows, second_domain) > low[second_domain]
    first, second = first[legal], second[legal]
    domains[replica[first], first] = second_domain[legal]
    domains[replica[second], second] = first_domain[legal]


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
