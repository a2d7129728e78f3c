"""What is wanted of many log objects is asked for in few pieces."""

from __future__ import annotations

import numpy as np

from volume.block_address import GAP_BLOCKS, HOLE, groups_of, place_of, run_count, runs_of


def test_neighbours_in_an_object_are_read_as_one() -> None:
    """In any order, with a small gap; not beyond the gap, nor of another object, nor holes."""
    far = 5 + GAP_BLOCKS + 2
    wanted = [
        place_of(7, 5),
        place_of(7, 0),
        0,
        place_of(8, 5),
        place_of(7, 3),
        place_of(9, HOLE),
        place_of(7, far),
    ]
    assert groups_of(np.array(wanted, np.uint64)) == [
        [(place_of(7, 0), 1), (place_of(7, 3), 4), (place_of(7, 5), 0)],
        [(place_of(7, far), 6)],
        [(place_of(8, 5), 3)],
    ]
    assert groups_of(np.array([0, place_of(9, HOLE)], np.uint64)) == []


def test_runs_are_counted_without_being_made() -> None:
    """As many as there are where everything holds data."""
    places = [place_of(3, 0), place_of(3, 1), place_of(3, 5), place_of(4, 6), place_of(4, 7)]
    assert run_count(np.array(places, np.uint64)) == 3
    assert len(runs_of(0, np.array(places, np.uint64))) == 3
