from __future__ import annotations

import numpy as np

from ring.device import Device
from ring.exchange import Exchange
from ring.grid import Grid, build_grid
from ring.initial_placement import initial_table
from ring.seeded_random import SeededRandom
from ring.target import device_shares, partition_goal
from ring.tree import build_tree
from tests.model import rings

PART_COUNT = 512


def grids_before_and_after(
    before: tuple[Device, ...], added: tuple[Device, ...]
) -> tuple[Grid, Grid]:
    """Return two grids over all devices: without and with weight on `added`."""
    devices = before + added
    tree = build_tree(devices)
    result = []
    for usable in (len(before), len(devices)):
        weights = [1.0] * usable + [0.0] * (len(devices) - usable)
        shares = device_shares(tree, weights, 3, overload=None)
        result.append(
            build_grid(tree, partition_goal(tree, shares, PART_COUNT, [0] * len(devices)))
        )
    return result[0], result[1]


def test_new_devices_are_filled_with_fewest_moves_one_per_partition() -> None:
    """Every move goes from an overfull device to an underfull one."""
    old, new = grids_before_and_after(rings.devices(4, 3, 2), rings.devices(4, 1, 1, first_id=100))
    before = initial_table(old, PART_COUNT, 3, SeededRandom(1))
    exchange = Exchange(new, before.copy(), SeededRandom(2))
    exchange.run(again=False)
    counts = np.bincount(exchange.table.ravel(), minlength=28)
    assert counts.tolist() == new.device_total.tolist()
    assert exchange.moved.sum() == new.device_total[24:].sum()
    assert exchange.moved.sum(axis=0).max() == 1
    assert (exchange.moved == (exchange.table != before)).all()
    assert not new.violation(exchange.table).any()


def test_partition_moves_twice_only_with_again() -> None:
    """Empty nodes replace two of three full nodes, one replica per run."""
    nodes = [rings.device(n, node=n) for n in range(5)]
    old, new = grids_before_and_after(tuple(nodes[:3]), tuple(nodes[3:]))
    tree = build_tree(nodes)
    shares = device_shares(tree, [1.0, 0.0, 0.0, 1.0, 1.0], 3, overload=None)
    new = build_grid(tree, partition_goal(tree, shares, PART_COUNT, [0] * 5))
    exchange = Exchange(new, initial_table(old, PART_COUNT, 3, SeededRandom(1)), SeededRandom(2))
    exchange.run(again=False)
    assert exchange.moved.sum(axis=0).tolist() == [1] * PART_COUNT
    exchange.run(again=True)
    moved = exchange.moved.sum(axis=0)
    assert moved.max() == 2
    assert np.count_nonzero(moved == 2) > 0.95 * PART_COUNT  # `rebalance_exactly` handles the rest.
