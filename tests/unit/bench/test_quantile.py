from __future__ import annotations

import statistics

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bench.quantile import percentiles_ms, quantile

VALUES = st.lists(st.floats(0, 1e6), min_size=1, max_size=300)


@given(VALUES, st.floats(0, 1))
def test_quantile_is_smallest_value_covering_its_share(values, share):
    ordered = sorted(values)
    result = quantile(ordered, share)
    assert result in ordered
    assert sum(value <= result for value in ordered) >= share * len(ordered)
    smaller = [value for value in ordered if value < result]
    assert not smaller or len(smaller) < share * len(ordered)


@given(VALUES)
def test_quantile_matches_min_median_low_and_max(values):
    ordered = sorted(values)
    assert quantile(ordered, 0.5) == statistics.median_low(values)
    assert quantile(ordered, 1) == max(values)
    assert quantile(ordered, 0) == min(values)


def test_percentiles_are_in_milliseconds_and_zero_if_empty():
    """For latencies of 1 to 100 ms, p50 is 50 and p99 is 99."""
    seconds = [number / 1000 for number in range(100, 0, -1)]
    assert percentiles_ms(seconds) == pytest.approx((50, 99))
    assert percentiles_ms([]) == (0, 0)


def test_quantile_above_one_is_rejected():
    """This catches passing 99 instead of 0.99."""
    with pytest.raises(ValueError):
        quantile([1.0], 99)
