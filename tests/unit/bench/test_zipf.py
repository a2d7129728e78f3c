from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bench.key import KEY_COUNT, LARGE, MEDIUM, SMALL, key_body, key_name, key_size
from bench.zipf import Zipf


@given(st.integers(1, 200), st.floats(0, 2), st.floats(0, 1, exclude_max=True))
def test_every_probability_maps_to_a_valid_rank(count, exponent, chance):
    assert 0 <= Zipf(count, exponent).rank(chance) < count


def test_rank_frequencies_follow_zipf_law():
    """In 100,000 draws, each of the top ten ranks is within 10% of its share."""
    zipf, rng = Zipf(100), random.Random(7)
    drawn = [zipf.rank(rng.random()) for _ in range(100_000)]
    for rank in range(10):
        assert drawn.count(rank) == pytest.approx(100_000 * zipf.share(rank), rel=0.1)
    assert zipf.share(0) == pytest.approx(2 * zipf.share(1))
    assert sum(zipf.share(rank) for rank in range(100)) == pytest.approx(1)


@pytest.mark.parametrize(("count", "exponent"), [(0, 1.0), (3, -1.0)])
def test_zero_count_or_negative_exponent_is_rejected(count, exponent):
    with pytest.raises(ValueError):
        Zipf(count, exponent)


def test_key_number_determines_size_and_body():
    """Bodies are deterministic, names are unique and sizes follow the target mix."""
    sizes = [key_size(number) for number in range(KEY_COUNT)]
    assert sizes.count(SMALL) == pytest.approx(0.70 * KEY_COUNT, rel=0.1)
    assert sizes.count(MEDIUM) == pytest.approx(0.25 * KEY_COUNT, rel=0.2)
    assert sizes.count(LARGE) == pytest.approx(0.05 * KEY_COUNT, rel=0.5)
    assert len({key_name(number) for number in range(KEY_COUNT)}) == KEY_COUNT
    assert len(key_body(3)) == key_size(3)
    assert key_body(3) == key_body(3)
