"""Target partition counts for every device. Pure.

A device's *share* is its replicas per partition, a fraction of at most 1. Weight-proportional
shares can conflict with replica dispersion. Dispersion wins, so that one lost node never takes two
of three replicas while a third node exists. `overload` limits how far a device may exceed its
weight's share for this (None: no limit).

With two nodes, one node holds the majority of every partition, so that the other may fail. This is
the older node, unless the other has twice its weight.

Shares are rounded to the floor or ceiling down the tree, towards each failure domain's current
count, so rounding never moves data. Each partition must then stay between the floor and ceiling of
every domain's share.

A valid assignment always exists. Lay the devices on a line in tree order, each as long as its
total, and give partition p the points p, p + P, p + 2P, and so on. Every domain is an interval, so
it gets the floor or ceiling of its share from every partition.

All arithmetic uses exact fractions, so the output is the same on every machine.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from fractions import Fraction
from math import ceil, floor

from ring.tree import LEVELS, Tree

ZERO = Fraction(0)
ONE = Fraction(1)


@dataclass(frozen=True, slots=True)
class PartitionTargets:
    """Integer targets per level and failure domain.

    `total` counts all replicas, and `low` and `high` bound the replicas per partition.
    """

    total: tuple[tuple[int, ...], ...]
    low: tuple[tuple[int, ...], ...]
    high: tuple[tuple[int, ...], ...]


def device_shares(
    tree: Tree, weights: Sequence[float], width: int, *, overload: float | None
) -> list[Fraction]:
    """Return each device's target replicas per partition, summing to `width`.

    At least `width` devices must have a positive weight.
    """
    by_weight = weight_shares(weights, width)
    spread = _spread_shares(tree, by_weight, width)
    if overload is None:
        return spread
    needed = max(
        dispersed / weighted - 1
        for dispersed, weighted in zip(spread, by_weight, strict=True)
        if weighted
    )
    if needed <= Fraction(overload):
        return spread
    part = Fraction(overload) / needed
    return [
        weighted + (dispersed - weighted) * part
        for dispersed, weighted in zip(spread, by_weight, strict=True)
    ]


def weight_shares(weights: Sequence[float], width: int) -> list[Fraction]:
    """Return each device's replicas per partition by weight alone, capped at one."""
    exact = [Fraction(weight) for weight in weights]
    highs = [ONE if weight else ZERO for weight in exact]
    return _divide(Fraction(width), exact, [ZERO] * len(exact), highs)


def partition_goal(
    tree: Tree, shares: Sequence[Fraction], part_count: int, counts: Sequence[int]
) -> PartitionTargets:
    """Convert fractional device shares to integer replica targets for each failure domain.

    Rounding proceeds from regions down to devices. It favours the devices' current replica
    `counts`, so that less data moves.
    """
    totals: list[list[int]] = []
    above = [int(sum(shares) * part_count)]
    for level in range(len(LEVELS)):
        exact = _gather(tree, level, [share * part_count for share in shares])
        current = tree.gather(level, counts)
        totals.append([0] * tree.domain_count(level))
        for parent, children in enumerate(tree.children(level)):
            rounded = _round(
                [exact[domain] for domain in children],
                [current[domain] for domain in children],
                above[parent],
            )
            for domain, total in zip(children, rounded, strict=True):
                totals[level][domain] = total
        above = totals[level]
    return PartitionTargets(
        total=tuple(tuple(row) for row in totals),
        low=tuple(tuple(total // part_count for total in row) for row in totals),
        high=tuple(tuple(-(-total // part_count) for total in row) for row in totals),
    )


def even_bounds(capacities: Sequence[int], amount: int) -> tuple[list[int], list[int]]:
    """Return each domain's minimum and maximum when `amount` replicas spread evenly.

    `capacities` holds the device count per domain and must sum to at least `amount`.
    """
    top = max(capacities, default=0)
    level = 0
    while level < top and sum(min(capacity, level + 1) for capacity in capacities) <= amount:
        level += 1
    lows = [min(capacity, level) for capacity in capacities]
    return lows, [min(capacity, level + 1) for capacity in capacities]


def _spread_shares(tree: Tree, by_weight: Sequence[Fraction], width: int) -> list[Fraction]:
    """Return each device's share when `width` replicas are placed as far apart as possible.

    On each level of the tree, an even spread sets the bounds of each failure domain. Weights
    determine the shares only within those bounds.
    """
    usable = [1 if share else 0 for share in by_weight]
    two_nodes = sum(map(bool, tree.gather(LEVELS.index("node"), usable))) == 2
    above = [Fraction(width)]
    amounts: list[Fraction] = []
    for level in range(len(LEVELS)):
        weights = _gather(tree, level, by_weight)
        capacities = tree.gather(level, usable)
        amounts = [ZERO] * tree.domain_count(level)
        for parent, children in enumerate(tree.children(level)):
            lows, highs = even_bounds(
                [capacities[domain] for domain in children], int(above[parent])
            )
            divided = _divide(
                above[parent],
                [weights[domain] for domain in children],
                [Fraction(low) for low in lows],
                [Fraction(high) for high in highs],
            )
            if two_nodes and LEVELS[level] != "device":
                first = tree.member[level][usable.index(1)]
                divided = _round_pair(divided, children.index(first) if first in children else None)
            for domain, amount in zip(children, divided, strict=True):
                amounts[domain] = amount
        above = amounts
    return [amounts[domain] for domain in tree.member[-1]]


def _round_pair(parts: list[Fraction], first: int | None) -> list[Fraction]:
    """Round up the part at `first` and round down the others.

    This preserves the sum when at most two parts are fractional.
    """
    return [Fraction(ceil(part) if n == first else floor(part)) for n, part in enumerate(parts)]


def _gather(tree: Tree, level: int, values: Sequence[Fraction]) -> list[Fraction]:
    sums = [ZERO] * tree.domain_count(level)
    for domain, value in zip(tree.member[level], values, strict=True):
        sums[domain] += value
    return sums


def _divide(
    amount: Fraction,
    weights: Sequence[Fraction],
    lows: Sequence[Fraction],
    highs: Sequence[Fraction],
) -> list[Fraction]:
    """Split `amount` in proportion to `weights`, with each part between its low and high bound.

    Each iteration compares the total excess above the high bounds with the total shortfall below
    the low bounds. The parts responsible for the larger total are fixed at their bounds, and the
    remaining amount is divided among the other parts.
    """
    parts = [low if low == high else ZERO for low, high in zip(lows, highs, strict=True)]
    free = [index for index, low in enumerate(lows) if low != highs[index]]
    rest = amount - sum(parts)
    while free:
        weight_sum = sum((weights[index] for index in free), ZERO)
        rate = rest / weight_sum
        ideal = {index: weights[index] * rate for index in free}
        above = {index: highs[index] for index in free if ideal[index] > highs[index]}
        below = {index: lows[index] for index in free if ideal[index] < lows[index]}
        over = sum((ideal[index] - bound for index, bound in above.items()), ZERO)
        under = sum((bound - ideal[index] for index, bound in below.items()), ZERO)
        if over == under:
            for index, part in (ideal | above | below).items():
                parts[index] = part
            break
        fixed = above if over > under else below
        for index, bound in fixed.items():
            parts[index] = bound
            rest -= bound
        free = [index for index in free if index not in fixed]
    return parts


def _round(exact: Sequence[Fraction], current: Sequence[int], total: int) -> list[int]:
    """Round each value in `exact` up or down, so that the results sum to `total`.

    A value is rounded up first if its `current` count already exceeds the rounded-down value,
    because that avoids moving data.
    """
    floors = [value.numerator // value.denominator for value in exact]
    missing = total - sum(floors)
    order = sorted(
        (index for index, value in enumerate(exact) if value != floors[index]),
        key=lambda index: (
            current[index] <= floors[index],
            floors[index] - exact[index],
            index,
        ),
    )
    for index in order[:missing]:
        floors[index] += 1
    return floors
