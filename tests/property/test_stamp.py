"""Ordering of ballots and monotonicity of the hybrid clock."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from core.ballot import (
    BALLOT_BYTES,
    CLOCK_MAX_US,
    ZERO,
    HybridClock,
    clock_of,
    config_of,
    pack_ballot,
    stage_of,
)

u24 = st.integers(0, 2**24 - 1)
u56 = st.integers(0, CLOCK_MAX_US)
parts = st.tuples(u24, u24, u56, u24)


def ballot_from_parts(config: int, stage: int, clock_us: int, proposer: int) -> bytes:
    return pack_ballot(stage, clock_us, proposer, config)


@given(parts, parts)
def test_ballots_sort_like_their_parts(
    one: tuple[int, int, int, int], two: tuple[int, int, int, int]
) -> None:
    """Byte order equals the order of (config, stage, clock, proposer)."""
    assert (ballot_from_parts(*one) < ballot_from_parts(*two)) == (one < two)
    ballot = ballot_from_parts(*one)
    assert len(ballot) == BALLOT_BYTES
    assert ballot >= ZERO
    assert (config_of(ballot), stage_of(ballot), clock_of(ballot)) == one[:3]


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 2**50)), min_size=1))
def test_clock_is_monotonic_for_any_wall_time(steps: list[tuple[bool, int]]) -> None:
    """Each tick exceeds all earlier and observed values, and is at least the wall time."""
    wall = [0]
    clock = HybridClock(lambda: wall[0], 5)
    highest = 0
    for observe, value in steps:
        if observe:
            clock.observe(value)
            highest = max(highest, value)
        else:
            wall[0] = value
            ticked = clock.tick()
            assert ticked > highest
            assert ticked >= value
            highest = ticked
            assert clock.ballot(3) > pack_ballot(3, ticked, 5)
            highest = clock.last_us
