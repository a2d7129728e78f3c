"""Ring quality report: balance, dispersion and per-device figures. Pure.

Balance is the largest deviation of a device from its share, as a percentage of that share. It is
reported against the target share, which prioritizes replica separation, and against the weight
alone.

Dispersion is the percentage of partitions whose replicas are less far apart than the devices of
positive weight allow, regardless of their weights.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from ring.device import Device
from ring.epoch import Epoch
from ring.target import device_shares, even_bounds, weight_shares
from ring.tree import LEVELS, Tree, build_tree

MEMO_MAX = 65_536


@dataclass(frozen=True, slots=True)
class DeviceRow:
    """One device's partition counts in one table: actual, target and by weight alone."""

    device: Device
    assigned: int
    share: float
    by_weight: float

    @property
    def off_percent(self) -> float:
        """Deviation from the target share in percent.

        It is 100 for a non-empty device with no share.
        """
        return _off_percent(self.assigned, self.share)


@dataclass(frozen=True, slots=True)
class TableReport:
    """Balance and dispersion of the placement table with `width` devices per partition."""

    width: int
    balance_percent: float
    weight_balance_percent: float
    dispersion_percent: float
    rows: tuple[DeviceRow, ...]

    def to_json(self) -> dict[str, Any]:
        """Return the report as JSON-serializable data."""
        return {
            "width": self.width,
            "balance_percent": round(self.balance_percent, 4),
            "weight_balance_percent": round(self.weight_balance_percent, 4),
            "dispersion_percent": round(self.dispersion_percent, 4),
            "devices": [
                {
                    "device": row.device.id,
                    "partitions": row.assigned,
                    "share": round(row.share, 3),
                    "by_weight": round(row.by_weight, 3),
                    "off_percent": round(row.off_percent, 4),
                }
                for row in self.rows
            ],
        }


def report_table(epoch: Epoch, width: int) -> TableReport:
    """Compute the balance and dispersion of one table of an epoch."""
    weights = [device.weight for device in epoch.devices]
    tree = build_tree(epoch.devices)
    counts = Counter(epoch.tables[width])
    shares = device_shares(tree, weights, width, overload=epoch.settings.overload)
    by_weight = weight_shares(weights, width)
    rows = tuple(
        DeviceRow(
            device,
            counts[position],
            float(shares[position] * epoch.part_count),
            float(by_weight[position] * epoch.part_count),
        )
        for position, device in enumerate(epoch.devices)
    )
    undispersed = count_undispersed(epoch.tables[width], width, tree, weights)
    return TableReport(
        width,
        balance_percent=max(abs(row.off_percent) for row in rows),
        weight_balance_percent=max(abs(_off_percent(row.assigned, row.by_weight)) for row in rows),
        dispersion_percent=100 * undispersed / epoch.part_count,
        rows=rows,
    )


def count_undispersed(
    table: Sequence[int] | memoryview, width: int, tree: Tree, weights: Sequence[float]
) -> int:
    """Count the partitions whose replicas are not as far apart as possible.

    `table` lists positions in the device list, partition by partition.
    """
    check = _DispersionCheck(tree, weights)
    columns = [table[replica::width] for replica in range(width)]
    rows = Counter(zip(*columns, strict=True))
    return sum(count for row, count in rows.items() if not check.is_farthest(row))


class _DispersionCheck:
    """Per-partition dispersion checker.

    It caches results for the few patterns that occur on the upper levels.
    """

    def __init__(self, tree: Tree, weights: Sequence[float]) -> None:
        self._tree = tree
        self._usable = [weight > 0 for weight in weights]
        self._children = [tree.children(level) for level in range(len(LEVELS))]
        self._capacity = [
            tree.gather(level, map(int, self._usable)) for level in range(len(LEVELS))
        ]
        self._memo: dict[tuple[int, tuple[int, ...]], bool] = {}

    def is_farthest(self, row: tuple[int, ...]) -> bool:
        """Return True if a partition's devices, `row`, are optimally dispersed.

        This means that no other choice of devices would spread the replicas more evenly across
        regions, zones and nodes.
        """
        for position in row:
            if not self._usable[position]:
                return False
        for level, member in enumerate(self._tree.member):
            domains = tuple([member[position] for position in row])
            if len(set(domains)) == len(domains):
                # Domains that differ on this level also differ on every deeper level.
                return True
            if not self._is_even(level, domains):
                return False
        return False

    def _is_even(self, level: int, domains: tuple[int, ...]) -> bool:
        key = (level, domains)
        is_even = self._memo.get(key)
        if is_even is None:
            if len(self._memo) >= MEMO_MAX:
                self._memo.clear()
            is_even = self._memo[key] = self._evaluate(level, domains)
        return is_even

    def _evaluate(self, level: int, domains: tuple[int, ...]) -> bool:
        count = Counter(domains)
        parents = {self._tree.parent[level][domain] for domain in domains}
        for parent in parents:
            children = self._children[level][parent]
            lows, highs = even_bounds(
                [self._capacity[level][child] for child in children],
                sum(count[child] for child in children),
            )
            for child, low, high in zip(children, lows, highs, strict=True):
                if not low <= count[child] <= high:
                    return False
        return True


def _off_percent(actual: int, share: float) -> float:
    if share == 0:
        return 100.0 if actual else 0.0
    return 100 * (actual - share) / share
