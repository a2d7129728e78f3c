from __future__ import annotations

from fractions import Fraction

import pytest

from ring.target import device_shares, even_bounds, partition_goal, weight_shares
from ring.tree import build_tree
from tests.model import rings


def test_shares_follow_weight_and_stop_at_one() -> None:
    """A device heavier than one replica gets exactly one, and the others share the rest."""
    assert weight_shares([10, 1, 1, 0], 2) == [1, Fraction(1, 2), Fraction(1, 2), 0]


def test_dispersion_beats_weight_without_an_overload_limit() -> None:
    """Each of three zones gets one replica, although one zone has more weight."""
    devices = [rings.device(n, zone=zone, node=n) for n, zone in enumerate((1, 2, 3, 3))]
    tree = build_tree(devices)
    shares = device_shares(tree, [1.0] * 4, 3, overload=None)
    assert shares == [1, 1, Fraction(1, 2), Fraction(1, 2)]


@pytest.mark.parametrize(
    ("overload", "share"), [(0.0, Fraction(3, 4)), (0.25, Fraction(15, 16)), (1.0, Fraction(1))]
)
def test_overload_limits_excess_share_for_dispersion(overload: float, share: Fraction) -> None:
    """A device alone in a zone may exceed its weighted share by at most the overload."""
    devices = [rings.device(n, zone=zone, node=n) for n, zone in enumerate((1, 2, 3, 3))]
    shares = device_shares(build_tree(devices), [1.0] * 4, 3, overload=overload)
    assert shares[0] == share
    assert sum(shares) == 3


@pytest.mark.parametrize(
    ("capacities", "amount", "lows", "highs"),
    [
        ([4, 4, 4], 3, [1, 1, 1], [2, 2, 2]),
        ([4, 4, 4], 2, [0, 0, 0], [1, 1, 1]),
        ([1, 1, 9], 5, [1, 1, 3], [1, 1, 4]),
        ([0, 2], 2, [0, 2], [0, 2]),
        ([], 0, [], []),
    ],
)
def test_even_bounds_use_water_filling(
    capacities: list[int], amount: int, lows: list[int], highs: list[int]
) -> None:
    """Every domain is filled to the same level or to its capacity."""
    assert even_bounds(capacities, amount) == (lows, highs)


def test_rounding_meets_every_sum_and_prefers_current_holders() -> None:
    """With ten partitions on three equal devices, the one holding four keeps four."""
    tree = build_tree(rings.devices(1, 3, 1))
    shares = weight_shares([1.0] * 3, 1)
    for fullest in range(3):
        counts = [3, 3, 3]
        counts[fullest] = 4
        goal = partition_goal(tree, shares, 10, counts)
        assert goal.total[-1] == tuple(counts)
    assert goal.total[0] == (10,)
    assert (goal.low[0], goal.high[0]) == ((1,), (1,))
    assert (goal.low[-1], goal.high[-1]) == ((0, 0, 0), (1, 1, 1))
