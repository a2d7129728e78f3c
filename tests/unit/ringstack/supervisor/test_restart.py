"""Tests of the restart backoff for daemons."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from ringstack.supervisor.backoff import DELAYS_S, STABLE_S, after_exit


def test_first_restart_is_immediate_and_later_ones_back_off() -> None:
    """The delay stays at its maximum while the daemon keeps crashing."""
    crashes = 0
    delays = []
    for _ in range(len(DELAYS_S) + 3):
        delay_s, crashes = after_exit(crashes, 0.1)
        delays.append(delay_s)
    assert delays == [*DELAYS_S, *[DELAYS_S[-1]] * 3]
    assert delays[0] == 0


def test_backoff_resets_after_stable_uptime() -> None:
    assert after_exit(50, STABLE_S) == (0.0, 1)
    assert after_exit(50, STABLE_S - 0.1) == (DELAYS_S[-1], 51)


@given(st.lists(st.floats(0, 100), max_size=60))
def test_restart_delay_is_bounded(uptimes: list[float]) -> None:
    crashes = 0
    for uptime_s in uptimes:
        delay_s, crashes = after_exit(crashes, uptime_s)
        assert 0 <= delay_s <= DELAYS_S[-1]
        assert crashes >= 1
