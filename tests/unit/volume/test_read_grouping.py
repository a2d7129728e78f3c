"""Tests that reads from many log objects are grouped into few requests."""

from __future__ import annotations

import numpy as np

from volume.format.block_address import GAP_BLOCKS, HOLE, address_of, groups_of, run_count, runs_of


def test_nearby_blocks_of_an_object_form_one_group() -> None:
    """Order and small gaps do not matter. Large gaps, other objects and holes do."""
    far = 5 + GAP_BLOCKS + 2
    addresses = [
        address_of(7, 5),
        address_of(7, 0),
        0,
        address_of(8, 5),
        address_of(7, 3),
        address_of(9, HOLE),
        address_of(7, far),
    ]
    assert groups_of(np.array(addresses, np.uint64)) == [
        [(address_of(7, 0), 1), (address_of(7, 3), 4), (address_of(7, 5), 0)],
        [(address_of(7, far), 6)],
        [(address_of(8, 5), 3)],
    ]
    assert groups_of(np.array([0, address_of(9, HOLE)], np.uint64)) == []


def test_run_count_does_not_need_to_build_runs() -> None:
    """The count is exact when every block holds data."""
    addresses = [
        address_of(3, 0),
        address_of(3, 1),
        address_of(3, 5),
        address_of(4, 6),
        address_of(4, 7),
    ]
    assert run_count(np.array(addresses, np.uint64)) == 3
    assert len(runs_of(0, np.array(addresses, np.uint64))) == 3
