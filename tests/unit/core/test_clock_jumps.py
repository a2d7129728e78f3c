"""Tests that a forward clock jump is accepted only after it has lasted an hour."""

from __future__ import annotations

from core.jump_safe_clock import JUMP_CONFIRM_S, SECOND_US, JumpSafeClock

YEAR_US = 365 * 86_400 * SECOND_US


def test_clock_jump_is_accepted_after_an_hour_despite_earlier_jitter() -> None:
    """Two clocks are never read at the same instant, so one is always slightly ahead."""
    clock = JumpSafeClock(0, 0.0)
    for steady_s in range(0, 3590, 10):
        wall_us = steady_s * SECOND_US + steady_s % 7
        assert clock.read_us(wall_us, steady_s) == wall_us
    for steady_s in range(3600, 7190, 10):
        known_us = clock.read_us(steady_s * SECOND_US + YEAR_US, steady_s)
        assert abs(known_us - steady_s * SECOND_US) < SECOND_US
    after_s = 3600 + JUMP_CONFIRM_S
    assert clock.read_us(YEAR_US, after_s) == YEAR_US


def test_larger_clock_jump_restarts_the_waiting_period() -> None:
    """A jump that is reverted has no effect."""
    clock = JumpSafeClock(0, 0.0)
    assert clock.read_us(5 * SECOND_US, 1.0) == SECOND_US
    assert clock.read_us(YEAR_US, JUMP_CONFIRM_S) == int(JUMP_CONFIRM_S) * SECOND_US
    assert clock.read_us(YEAR_US, JUMP_CONFIRM_S + 10) == int(JUMP_CONFIRM_S + 10) * SECOND_US
    assert clock.read_us(0, JUMP_CONFIRM_S + 20) == 0
