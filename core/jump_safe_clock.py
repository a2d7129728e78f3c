"""A clock that is not believed when it leaps ahead, until it has stayed there for a while. Pure.

Whoever removes what is old by the wall clock asks here: a clock that was wrong for a moment would have him remove everything.
"""

from __future__ import annotations

LASTING_S = 3600.0
SECOND_US = 1_000_000
NO_LEAP_US = SECOND_US  # between two looks: clocks are never read at quite the same moment


class JumpSafeClock:
    """`known_us`: what time it has been for certain when the steady clock, which only measures, showed `steady_s`."""

    def __init__(self, known_us: int, steady_s: float) -> None:
        self._ahead_us = known_us - int(steady_s * SECOND_US)  # of the steady clock
        self._leap: tuple[int, float] | None = None  # how far ahead it is since, and since when

    def read_us(self, wall_us: int, steady_s: float) -> int:
        """The time, never later than `wall_us`."""
        steady_us = int(steady_s * SECOND_US)
        ahead_us = wall_us - steady_us
        if ahead_us > self._ahead_us + NO_LEAP_US:
            if self._leap is None or ahead_us > self._leap[0] + NO_LEAP_US:
                self._leap = ahead_us, steady_s
            if steady_s - self._leap[1] < LASTING_S:
                return steady_us + self._ahead_us
        self._ahead_us, self._leap = ahead_us, None
        return wall_us
