from __future__ import annotations

import numpy as np
import pytest

from core.errors import Bug
from ring.device import Device
from ring.exact_rebalance import rebalance_exactly
from ring.grid import Grid, build_grid
from ring.seeded_random import SeededRandom
from ring.target import PartitionTargets, device_shares, partition_goal
from ring.tree import build_tree
from tests.model import rings


def grid_for(devices: tuple[Device, ...], width: int, part_count: int) -> Grid:
    tree = build_tree(devices)
    shares = device_shares(tree, [device.weight for device in devices], width, overload=None)
    return build_grid(tree, partition_goal(tree, shares, part_count, [0] * len(devices)))


@pytest.mark.parametrize("width", [1, 2, 3, 4])
@pytest.mark.parametrize("shape", [(1, 1, 6), (1, 5, 1), (2, 2, 2), (3, 2, 1)])
def test_any_table_is_rebalanced_exactly(width: int, shape: tuple[int, int, int]) -> None:
    """All totals and bounds are met from the worst start and from a random one."""
    grid = grid_for(rings.devices(*shape), width, 16)
    device_count = len(grid.member[-1])
    crowded = np.repeat(np.arange(width, dtype=np.int32)[:, None], 16, axis=1)
    noise = (SeededRandom(3).words(width * 16) % np.uint64(device_count)).astype(np.int32)
    for start in (crowded, noise.reshape(width, 16)):
        unmoved = np.zeros(start.shape, dtype=np.bool_)
        goal = rebalance_exactly(grid, start, unmoved, SeededRandom(4))
        assert np.bincount(goal.ravel(), minlength=device_count).tolist() == (
            grid.device_total.tolist()
        )
        assert not grid.violation(goal).any()


def test_balanced_table_is_unchanged() -> None:
    grid = grid_for(rings.devices(3, 2, 1), 3, 16)
    start = np.zeros((3, 16), dtype=np.int32)
    unmoved = np.zeros(start.shape, dtype=np.bool_)
    balanced = rebalance_exactly(grid, start, unmoved, SeededRandom(4))
    assert (rebalance_exactly(grid, balanced, unmoved, SeededRandom(5)) == balanced).all()


def test_totals_are_met_through_the_only_eligible_partition() -> None:
    """Partition 1 must swap device 0 for device 2, which partition 0 already has."""
    tree = build_tree(rings.devices(1, 1, 3))
    goal = PartitionTargets(
        total=((4,), (4,), (4,), (1, 1, 2)),
        low=((2,), (2,), (2,), (0, 0, 1)),
        high=((2,), (2,), (2,), (1, 1, 1)),
    )
    start = np.array([[0, 0], [2, 1]], dtype=np.int32)
    grid = build_grid(tree, goal)
    result = rebalance_exactly(grid, start, np.zeros((2, 2), dtype=np.bool_), SeededRandom(1))
    assert [sorted(row) for row in result.T.tolist()] == [[0, 2], [1, 2]]


def test_impossible_goal_raises_bug_instead_of_looping() -> None:
    """`ring.target` never produces totals that its bounds forbid."""
    tree = build_tree(rings.devices(1, 1, 2))
    bad = PartitionTargets(
        total=((2,), (2,), (2,), (0, 2)),
        low=((1,), (1,), (1,), (0, 0)),
        high=((1,), (1,), (1,), (1, 0)),
    )
    with pytest.raises(Bug):
        rebalance_exactly(
            build_grid(tree, bad),
            np.zeros((1, 2), dtype=np.int32),
            np.zeros((1, 2), dtype=np.bool_),
            SeededRandom(1),
        )
