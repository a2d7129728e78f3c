from __future__ import annotations

import numpy as np

from ring.grid import build_grid
from ring.step import take_step
from ring.target import device_shares, partition_goal
from ring.tree import build_tree
from tests.model import rings

DEVICES = (*rings.devices(3, 2, 1), rings.device(6, zone=9, node=9, weight=0.0))
TREE = build_tree(DEVICES)
GRID = build_grid(
    TREE,
    partition_goal(
        TREE,
        device_shares(TREE, [device.weight for device in DEVICES], 3, overload=None),
        1,
        [0] * 7,
    ),
)


def step(before: list[int], goal: list[int]) -> tuple[list[int], int]:
    table, pending = take_step(
        GRID, np.array([before], dtype=np.int32).T, np.array([goal], dtype=np.int32).T
    )
    return table.T.tolist()[0], pending


def test_single_move_completes_in_one_step() -> None:
    assert step([0, 2, 4], [0, 3, 4]) == ([0, 3, 4], 0)


def test_reordering_devices_is_not_a_move() -> None:
    """A fragment number is tied to its position."""
    assert step([0, 2, 4], [2, 4, 0]) == ([0, 2, 4], 0)


def test_remaining_device_keeps_its_position_when_another_moves() -> None:
    """Only the replica that actually moves gets the new device."""
    assert step([0, 2, 4], [2, 5, 0]) == ([0, 2, 5], 0)


def test_second_move_of_a_partition_stays_pending() -> None:
    """The other replicas stay in place, and the zones remain distinct."""
    table, pending = step([0, 2, 4], [1, 3, 4])
    assert pending == 1
    assert table in ([1, 2, 4], [0, 3, 4])


def test_crossing_moves_are_paired_to_keep_zones_distinct() -> None:
    """The goal swaps positions between zones 0 and 1, but the step stays in one zone."""
    table, pending = step([0, 2, 4], [3, 1, 4])
    assert pending == 1
    assert {device_index // 2 for device_index in table} == {0, 1, 2}


def test_device_being_emptied_moves_first() -> None:
    """The preference applies among equally good moves."""
    assert step([6, 2, 4], [0, 3, 4]) == ([0, 2, 4], 1)
