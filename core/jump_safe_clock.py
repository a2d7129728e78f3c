"""A clock that ignores a forward jump of the wall clock until it has persisted. Pure.

Code that deletes data by age uses it, because a briefly wrong clock would otherwise expire
everything.
"""

from __future__ import annotations

JUMP_CONFIRM_S = 3600.0
SECOND_US = 1_000_000
# Tolerance between readings, since the two clocks are never read at exactly the same moment.
JUMP_TOLERANCE_US = SECOND_US


class JumpSafeClock:
    """A wall clock that accepts forward jumps only after `JUMP_CONFIRM_S`.

    `known_us` is a trusted time, taken when the monotonic clock showed `steady_s`.
    """

    def __init__(self, known_us: int, steady_s: float) -> None:
        # Offset from the monotonic clock.
        self._offset_us = known_us - int(steady_s * SECOND_US)
        # The offset after a pending jump, and when the jump was first observed.
        self._pending_jump: tuple[int, float] | None = None

    def read_us(self, wall_us: int, steady_s: float) -> int:
        """Return the wall time `wall_us`, minus any forward jump that is not yet confirmed.

        `steady_s` is the current monotonic time in seconds. The result is in microseconds.
        """
        steady_us = int(steady_s * SECOND_US)
        offset_us = wall_us - steady_us
        if offset_us > self._offset_us + JUMP_TOLERANCE_US:
            if self._pending_jump is None or offset_us > self._pending_jump[0] + JUMP_TOLERANCE_US:
                self._pending_jump = offset_us, steady_s
            if steady_s - self._pending_jump[1] < JUMP_CONFIRM_S:
                return steady_us + self._offset_us
        self._offset_us, self._pending_jump = offset_us, None
        return wall_us
