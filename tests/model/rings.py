"""Test rings and slow, simple ring checkers that are independent of the builder."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterable, Sequence
from fractions import Fraction

from ring.device import Device
from ring.draft import Draft
from ring.epoch import Epoch
from ring.policy import Policy
from ring.settings import Settings


def device(
    device_id: int, *, region: int = 1, zone: int = 1, node: int = 1, weight: float = 100.0
) -> Device:
    return Device(
        device_id,
        f"d{device_id}",
        region,
        zone,
        f"node-{node}",
        f"tcp:node-{node}:7000",
        f"/srv/{device_id}",
        weight,
    )


def devices(zones: int, nodes: int, per_node: int, *, first_id: int = 0) -> tuple[Device, ...]:
    """Return equal devices: `zones` zones of `nodes` nodes of `per_node` devices."""
    positions = itertools.product(range(zones), range(nodes), range(per_node))
    return tuple(
        device(first_id + number, zone=zone, node=zone * 100 + node)
        for number, (zone, node, _) in enumerate(positions)
    )


def policies(*widths: int) -> tuple[Policy, ...]:
    return tuple(
        Policy(number, f"p{number}", "replicated", replicas=width, is_default=number == 0)
        for number, width in enumerate(widths)
    )


def draft(
    ring_devices: Iterable[Device],
    *,
    part_power: int = 6,
    widths: tuple[int, ...] = (3,),
    seed: int = 7,
    overload: float | None = None,
) -> Draft:
    """Return a ring draft. The first width is also the index's replica count."""
    settings = Settings(part_power, seed, index_replicas=widths[0], overload=overload)
    return Draft(settings, policies(*widths), tuple(ring_devices))


def rows(epoch: Epoch, width: int) -> list[tuple[int, ...]]:
    """Return the device IDs of each partition, in replica order."""
    ids = [ring_device.id for ring_device in epoch.devices]
    table = [ids[position] for position in epoch.tables[width]]
    return [tuple(table[first : first + width]) for first in range(0, len(table), width)]


def partition_counts(epoch: Epoch, width: int) -> Counter[int]:
    """Return the number of partitions on each device, keyed by device ID."""
    return Counter(device_id for row in rows(epoch, width) for device_id in row)


def domains(ring_device: Device) -> tuple[tuple[int | str, ...], ...]:
    """Return the full names of a device's region, zone, node and device domains."""
    name = (ring_device.region, ring_device.zone, ring_device.node, ring_device.id)
    return tuple(name[: level + 1] for level in range(4))


def is_maximally_dispersed(row: Sequence[int], all_devices: Sequence[Device]) -> bool:
    """Return whether a partition's replicas are spread as widely as possible.

    That holds if no replica could move to a sibling domain that has at least two fewer replicas and
    a free device.
    """
    by_id = {ring_device.id: ring_device for ring_device in all_devices if ring_device.weight > 0}
    usable = list(by_id.values())
    if len(set(row)) < len(row) or not set(row) <= by_id.keys():
        return False
    for level in range(4):
        count = Counter(domains(by_id[device_id])[level] for device_id in row)
        capacity = Counter(domains(ring_device)[level] for ring_device in usable)
        for crowded, roomy in itertools.permutations(capacity, 2):
            siblings = crowded[:-1] == roomy[:-1]
            if siblings and count[crowded] >= count[roomy] + 2 and count[roomy] < capacity[roomy]:
                return False
    return True


def shares_by_weight(weights: Sequence[float], width: int) -> list[Fraction]:
    """Return each device's replicas per partition by weight, capped at 1.

    The excess above the cap is redistributed by weight among the other devices.
    """
    shares = [Fraction(0)] * len(weights)
    capped: set[int] = set()
    while True:
        uncapped = [n for n, weight in enumerate(weights) if weight > 0 and n not in capped]
        rest = Fraction(width - len(capped))
        weight_sum = sum(Fraction(weights[n]) for n in uncapped)
        for n in uncapped:
            shares[n] = rest * Fraction(weights[n]) / weight_sum
        over = [n for n in uncapped if shares[n] > 1]
        if not over:
            return shares
        for n in over:
            shares[n] = Fraction(1)
        capped.update(over)


def fewest_moves(
    before: Sequence[tuple[int, ...]], all_devices: Sequence[Device], totals: Counter[int]
) -> int:
    """Return the fewest replica moves that reach `totals` with maximum dispersion.

    The search tries every legal device set for every partition, so it suits only a handful of
    devices and partitions.
    """
    usable = sorted(ring_device.id for ring_device in all_devices if ring_device.weight > 0)
    width = len(before[0])
    legal = [
        choice
        for choice in itertools.combinations(usable, width)
        if is_maximally_dispersed(choice, all_devices)
    ]
    states: dict[tuple[int, ...], int] = {tuple(totals[device_id] for device_id in usable): 0}
    for row in before:
        next_states: dict[tuple[int, ...], int] = {}
        for remaining, cost in states.items():
            for choice in legal:
                rest = tuple(n - (i in choice) for i, n in zip(usable, remaining, strict=True))
                if min(rest) >= 0:
                    new_cost = cost + len(set(choice) - set(row))
                    next_states[rest] = min(new_cost, next_states.get(rest, new_cost))
        states = next_states
    return states[(0,) * len(usable)]
