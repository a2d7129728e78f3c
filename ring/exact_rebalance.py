"""Final rebalance phase, which meets every bound and total exactly. Pure.

It resolves the imbalance left by random offers, level by level from the regions down. On each
level, every partition is first brought within its bounds. Replicas that exceed a failure domain's
bound, or have no domain yet, move to where the bounds require them.

Then totals are evened out among the children of each domain. A child with a surplus passes replicas
along the shortest chain of siblings to a child with a deficit. Each link uses a partition whose
bounds allow the move.

A chain always exists, because the goal is a transportation problem with integer bounds (see
`ring.target`). No partition serves two links of a shortest chain, or a shorter chain would exist. A
replica that changes domain has no device until the last level.

Only the builder imports this module, because it needs numpy.
"""

from __future__ import annotations

from collections import defaultdict, deque

import numpy as np

from core.errors import Bug
from ring.grid import Flags, Grid, Integers, Table, occurrences
from ring.seeded_random import SeededRandom
from ring.tree import LEVELS

UNASSIGNED = -1
Link = tuple[int, int]


def rebalance_exactly(grid: Grid, table: Table, moved: Flags, rng: SeededRandom) -> Table:
    """Return a placement table, similar to `table`, that meets the targets in `grid` exactly.

    Each failure domain gets its target number of replicas, and stays within its minimum and maximum
    per partition. `table` is not modified. `moved` marks replicas that are already moving, which
    can be redirected without copying extra data.
    """
    devices = table.copy()
    parent_domains: Table = np.zeros_like(table)
    for level in range(len(LEVELS)):
        rebalance = _LevelRebalance(grid, level, parent_domains, devices, moved=moved, rng=rng)
        rebalance.enforce_bounds()
        rebalance.even_out()
        parent_domains = rebalance.domains
    device_of_leaf = np.argsort(grid.member[-1]).astype(np.int32)
    return device_of_leaf[parent_domains]


class _LevelRebalance:
    """Rebalance state for one tree level.

    `domains` holds each replica's failure domain on this level, and `parent_domains` its domain one
    level up. `devices` holds the replica's device, if it has one.
    """

    def __init__(
        self,
        grid: Grid,
        level: int,
        parent_domains: Table,
        devices: Table,
        *,
        moved: Flags,
        rng: SeededRandom,
    ) -> None:
        self.devices = devices
        self.parent_domains = parent_domains
        self.domains: Table = np.where(
            devices == UNASSIGNED, UNASSIGNED, grid.member[level][devices]
        )
        self.moved = moved
        self.low, self.high = grid.low[level], grid.high[level]
        self.rng = rng
        self._parent = grid.parent[level]
        self._member = grid.member[level]
        self._domain_count = len(self._parent)
        self._excess = self._count() - grid.total[level]
        replica_counts = np.bincount(devices[devices != UNASSIGNED], minlength=len(self._member))
        self._device_excess = replica_counts - grid.device_total
        self._children: dict[int, list[int]] = defaultdict(list)
        for domain, parent in enumerate(self._parent):
            self._children[int(parent)].append(domain)

    def _count(self) -> Integers:
        return np.bincount(self.domains[self.domains != UNASSIGNED], minlength=self._domain_count)

    # Per-partition bounds.

    def enforce_bounds(self) -> None:
        """Move replicas until each failure domain is within its per-partition replica limits.

        Only domains on this level are considered. `even_out` corrects their total replica counts.
        """
        for row in np.flatnonzero(self._illegal()):
            column = int(row)
            for parent in sorted({int(domain) for domain in self.parent_domains[:, column]}):
                replicas = [
                    int(r) for r in np.flatnonzero(self.parent_domains[:, column] == parent)
                ]
                self._fix(column, replicas, self._children[parent])

    def _illegal(self) -> Flags:
        bad: Flags = (self.domains == UNASSIGNED).any(axis=0)
        for domain in self.domains:
            bad |= (domain != UNASSIGNED) & (occurrences(self.domains, domain) > self.high[domain])
        for needed in np.flatnonzero(self.low):
            bad |= occurrences(self.domains, needed) < self.low[needed]
        return bad

    def _fix(self, column: int, replicas: list[int], children: list[int]) -> None:
        """Bring one partition's `replicas` under one parent domain within their bounds."""
        count: dict[int, int] = defaultdict(int)
        unassigned: list[int] = []
        for replica in sorted(replicas, key=lambda r: self._release_cost(r, column)):
            if self.domains[replica, column] == UNASSIGNED:
                unassigned.append(replica)
            count[int(self.domains[replica, column])] += 1
        for replica in sorted(replicas, key=lambda r: self._release_cost(r, column)):
            domain = int(self.domains[replica, column])
            if domain != UNASSIGNED and count[domain] > self.high[domain]:
                count[domain] -= 1
                self._release(replica, column)
                unassigned.append(replica)
        for domain in children:
            while count[domain] < self.low[domain]:
                replica = (
                    unassigned.pop()
                    if unassigned
                    else self._cheapest_surplus(column, replicas, count)
                )
                if self.domains[replica, column] != UNASSIGNED:
                    count[int(self.domains[replica, column])] -= 1
                    self._release(replica, column)
                count[domain] += 1
                self._assign(replica, column, domain)
        for replica in unassigned:
            domain = min(
                (child for child in children if count[child] < self.high[child]),
                key=lambda child: (self._excess[child], child),
            )
            count[domain] += 1
            self._assign(replica, column, domain)

    def _release_cost(self, replica: int, column: int) -> tuple[bool, bool, int]:
        """Return a sort key that ranks replicas by how cheap they are to move.

        Replicas that are already moving sort first, followed by replicas on overfull devices.
        """
        device = self.devices[replica, column]
        in_place = device != UNASSIGNED and not self.moved[replica, column]
        return in_place, in_place and bool(self._device_excess[device] <= 0), replica

    def _cheapest_surplus(self, column: int, replicas: list[int], count: dict[int, int]) -> int:
        """Return the replica that is cheapest to move out of a domain that can spare one.

        A failure domain can spare a replica if it holds more than its minimum for this partition.
        """
        spare = [
            replica
            for replica in replicas
            if count[int(self.domains[replica, column])] > self.low[self.domains[replica, column]]
        ]
        return min(spare, key=lambda replica: self._release_cost(replica, column))

    def _release(self, replica: int, column: int) -> None:
        self._excess[self.domains[replica, column]] -= 1
        self.domains[replica, column] = UNASSIGNED
        device = self.devices[replica, column]
        if device != UNASSIGNED:
            self._device_excess[device] -= 1
            self.devices[replica, column] = UNASSIGNED

    def _assign(self, replica: int, column: int, domain: int) -> None:
        self.domains[replica, column] = domain
        self._excess[domain] += 1

    # Totals across all partitions.

    def even_out(self) -> None:
        """Move replicas between sibling failure domains until each has its target count."""
        while np.any(self._excess > 0):
            source = int(np.argmax(self._excess))
            chain = self._chain(source)
            count = int(min(self._excess[source], -self._excess[chain[-1][1]]))
            picks = [self._pick(link, count) for link in chain]
            count = min(len(pick) for pick in picks)
            for link, pick in zip(chain, picks, strict=True):
                self._transfer(link, pick[:count])

    def _chain(self, source: int) -> list[Link]:
        """Return the shortest sequence of moves that takes a surplus replica out of `source`.

        Each move is a (from, to) pair of failure domains with the same parent. The last move ends
        in a domain that is below its target replica count.
        """
        came_from: dict[int, int] = {source: source}
        queue = deque([source])
        while queue:
            domain = queue.popleft()
            for reached in self._reachable(domain):
                if reached in came_from:
                    continue
                came_from[reached] = domain
                if self._excess[reached] < 0:
                    return _walk_back(came_from, reached)
                queue.append(reached)
        raise Bug("NoChain", f"failure domain {source} cannot transfer its surplus replicas")

    def _reachable(self, domain: int) -> list[int]:
        """Return the siblings that can take a replica from a domain, underfull first."""
        rows = np.unique(self._slots_of(domain) % self.domains.shape[1])
        rows = rows[occurrences(self.domains[:, rows], domain) > self.low[domain]]
        columns = self.domains[:, rows]
        full = np.zeros(self._domain_count, dtype=np.int64)
        for replica, domains in enumerate(columns):
            at_bound = occurrences(columns[:replica], domains) == 0
            at_bound &= occurrences(columns, domains) >= self.high[domains]
            full += np.bincount(domains[at_bound], minlength=self._domain_count)
        siblings = self._children[int(self._parent[domain])]
        eligible = [
            child
            for child in siblings
            if child != domain and self.high[child] > 0 and full[child] < len(rows)
        ]
        return sorted(eligible, key=lambda child: (self._excess[child], child))

    def _slots_of(self, domain: int) -> Integers:
        return np.flatnonzero(self.domains.ravel() == domain)

    def _pick(self, link: Link, count: int) -> Integers:
        """Choose up to `count` replicas to move from the source domain of `link` to its target.

        At most one replica per partition is chosen. Replicas that are already moving are preferred,
        because redirecting them copies no extra data. Next come replicas of partitions in which
        nothing has moved yet, starting with replicas on overfull devices.
        """
        source, target = link
        slots = self._slots_of(source)
        slots = slots[self.rng.permutation(len(slots))]
        rows = slots % self.domains.shape[1]
        eligible = occurrences(self.domains[:, rows], source) > self.low[source]
        eligible &= occurrences(self.domains[:, rows], target) < self.high[target]
        slots, rows = slots[eligible], rows[eligible]
        order = np.argsort(self._transfer_cost(slots, rows), kind="stable")
        slots, rows = slots[order], rows[order]
        first = np.sort(np.unique(rows, return_index=True)[1])
        chosen: Integers = slots[first][:count]
        return chosen

    def _transfer_cost(self, slots: Integers, rows: Integers) -> Integers:
        device = self.devices.ravel()[slots]
        is_moving = (device == UNASSIGNED) | self.moved.ravel()[slots]
        rank = _occurrence_ranks(device)
        surplus = np.where(device == UNASSIGNED, 0, self._device_excess[device])
        cost = np.where(rank < surplus, 1, 2)
        cost += 2 * self.moved[:, rows].any(axis=0)
        return np.where(is_moving, 0, cost).astype(np.int64)

    def _transfer(self, link: Link, slots: Integers) -> None:
        source, target = link
        device = self.devices.ravel()[slots]
        np.subtract.at(self._device_excess, device[device != UNASSIGNED], 1)
        self.devices.ravel()[slots] = UNASSIGNED
        self.domains.ravel()[slots] = target
        self._excess[source] -= len(slots)
        self._excess[target] += len(slots)


def _walk_back(came_from: dict[int, int], end: int) -> list[Link]:
    links: list[Link] = []
    while came_from[end] != end:
        links.append((came_from[end], end))
        end = came_from[end]
    return links[::-1]


def _occurrence_ranks(values: Table) -> Integers:
    """Return, for each element, the number of equal elements before it."""
    order = np.argsort(values, kind="stable")
    ordered = values[order]
    starts = np.flatnonzero(np.r_[True, ordered[1:] != ordered[:-1]])
    lengths = np.diff(np.r_[starts, len(ordered)])
    ranks = np.empty(len(values), dtype=np.int64)
    ranks[order] = np.arange(len(ordered)) - np.repeat(starts, lengths)
    return ranks
