"""Array form of the failure domain tree and its placement goal. Pure.

`rows` is always an array of shape (width, n), where column i lists the devices of one partition. A
partition's *violation* sums, over all failure domains, how far its replica count is above the
maximum or below the minimum. Only the builder imports this module, because it needs numpy.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from ring.target import PartitionTargets
from ring.tree import LEVELS, Tree

Table = NDArray[np.int32]
Flags = NDArray[np.bool_]
Integers = NDArray[np.int64]


@dataclass(frozen=True, slots=True)
class Grid:
    """The failure domain tree and its placement targets, as one array per tree level.

    `member` maps devices to domains, and `parent` maps domains to their parents. `total` is a
    domain's target replica count. `low` and `high` limit its replicas per partition.
    """

    member: tuple[Table, ...]
    parent: tuple[Table, ...]
    total: tuple[Integers, ...]
    low: tuple[Table, ...]
    high: tuple[Table, ...]

    @property
    def device_total(self) -> Integers:
        """Target partition count of each device, by position in the device list."""
        return self.total[-1][self.member[-1]]

    def violation(self, rows: Table) -> Table:
        """Return, for each partition, by how many replicas it violates failure domain limits.

        The result sums the replicas above each domain's maximum and below each domain's minimum.
        Each column of `rows` lists the devices of one partition.
        """
        result = np.zeros(rows.shape[1], dtype=np.int32)
        for level in range(len(LEVELS)):
            domains = self.member[level][rows]
            high = self.high[level]
            for replica, domain in enumerate(domains):
                first = np.ones(rows.shape[1], dtype=np.bool_)
                for earlier in domains[:replica]:
                    first &= earlier != domain
                excess = occurrences(domains, domain) - high[domain]
                result += np.where(first & (excess > 0), excess, 0)
            for needed in np.flatnonzero(self.low[level]):
                missing = self.low[level][needed] - occurrences(domains, needed)
                result += np.maximum(missing, 0)
        return result

    def effect(self, rows: Table, source: Table, target: Table) -> tuple[Table, Flags]:
        """Evaluate moving one replica of each partition from device `source` to `target`.

        Returns:
            Two arrays with one item per partition. The first is the change in `violation`. The
            second is True if the move leaves a failure domain below its minimum or takes one
            above its maximum. Such a move may still be a net improvement.
        """
        change = np.zeros(rows.shape[1], dtype=np.int32)
        harmful = np.zeros(rows.shape[1], dtype=np.bool_)
        for level in range(len(LEVELS)):
            member, low, high = self.member[level], self.low[level], self.high[level]
            domains = member[rows]
            source_domain, target_domain = member[source], member[target]
            leaving = occurrences(domains, source_domain)
            joining = occurrences(domains, target_domain)
            apart = source_domain != target_domain
            worse = (
                (leaving <= low[source_domain]) & apart,
                (joining >= high[target_domain]) & apart,
            )
            better = (
                (leaving > high[source_domain]) & apart,
                (joining < low[target_domain]) & apart,
            )
            for flags in worse:
                change += flags
                harmful |= flags
            for flags in better:
                change -= flags
        return change, harmful


def occurrences(domains: Table, domain: Table | np.int64 | int) -> Table:
    """Count, for each partition (column), the replicas that are in the failure domain `domain`.

    `domain` is either one domain for all partitions or an array with one domain per partition.
    """
    result = np.zeros(domains.shape[1], dtype=np.int32)
    for row in domains:
        result += row == domain
    return result


def build_grid(tree: Tree, goal: PartitionTargets) -> Grid:
    """Convert a failure domain tree and its target replica counts to numpy arrays."""
    return Grid(
        member=tuple(np.array(row, dtype=np.int32) for row in tree.member),
        parent=tuple(np.array(row, dtype=np.int32) for row in tree.parent),
        total=tuple(np.array(row, dtype=np.int64) for row in goal.total),
        low=tuple(np.array(row, dtype=np.int32) for row in goal.low),
        high=tuple(np.array(row, dtype=np.int32) for row in goal.high),
    )
