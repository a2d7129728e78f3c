"""Failure domain tree: root, region, zone, node, device. Pure.

Every vertex below the root is a failure domain. On each of the four levels, domains are numbered
from 0 in name order, so equal device lists always give equal numbers.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from ring.device import Device

LEVELS = ("region", "zone", "node", "device")


@dataclass(frozen=True, slots=True)
class Tree:
    """Mapping of devices to failure domains.

    `member[level][device]` is the domain of the device at that list position. On the last level, it
    is the device itself. `parent[level][domain]` is the domain one level up, which for regions is
    the root, 0.
    """

    member: tuple[tuple[int, ...], ...]
    parent: tuple[tuple[int, ...], ...]

    @property
    def device_count(self) -> int:
        """Number of devices, which are the leaves of the tree."""
        return len(self.member[0])

    def domain_count(self, level: int) -> int:
        """Return the number of failure domains on one level."""
        return len(self.parent[level])

    def children(self, level: int) -> list[list[int]]:
        """Return the domains of `level`, grouped by their parent."""
        above = self.domain_count(level - 1) if level else 1
        groups: list[list[int]] = [[] for _ in range(above)]
        for domain, parent in enumerate(self.parent[level]):
            groups[parent].append(domain)
        return groups

    def gather(self, level: int, values: Iterable[int]) -> list[int]:
        """Sum per-device values into the domains of one level."""
        sums = [0] * self.domain_count(level)
        for domain, value in zip(self.member[level], values, strict=True):
            sums[domain] += value
        return sums


def build_tree(devices: Sequence[Device]) -> Tree:
    """Build the failure domain tree of a device list."""
    names = [(device.region, device.zone, device.node, device.id) for device in devices]
    member: list[tuple[int, ...]] = []
    parent: list[tuple[int, ...]] = []
    above: dict[tuple[object, ...], int] = {(): 0}
    for level in range(len(LEVELS)):
        keys = sorted({name[: level + 1] for name in names})
        numbers: dict[tuple[object, ...], int] = {key: number for number, key in enumerate(keys)}
        member.append(tuple(numbers[name[: level + 1]] for name in names))
        parent.append(tuple(above[key[:-1]] for key in keys))
        above = numbers
    return Tree(tuple(member), tuple(parent))
