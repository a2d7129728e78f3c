"""Clock shared by all processes of a database, for heartbeats, leases, deadlines.

With PostgreSQL, the server's time is read on every write and extrapolated in between. With SQLite,
all processes run on one machine and use its clock. A clock step of a few minutes is slewed
gradually, so that it neither expires leases nor makes hosts appear down. Time never goes backwards
while slewing.
"""

from __future__ import annotations

import asyncio

# A larger step means a wrong clock or a suspend, and is not slewed.
STEP_US_MAX = 600 * 1_000_000
SLEW = 0.5  # Maximum slew, as a fraction of the elapsed time.


class Clock:
    """One process's estimate of the shared time, in microseconds since 1970 UTC."""

    def __init__(self) -> None:
        self._us = 0
        self._at_s = 0.0

    @property
    def is_set(self) -> bool:
        """Whether the clock has been set at least once."""
        return bool(self._us)

    def set(self, now_us: int) -> None:
        """Set the current time."""
        self._us, self._at_s = now_us, asyncio.get_running_loop().time()

    def age_s(self) -> float:
        """Return the seconds since the clock was last set, or infinity if it never was."""
        return asyncio.get_running_loop().time() - self._at_s if self._us else float("inf")

    def now_us(self) -> int:
        """Return the last set time plus the time elapsed since then."""
        return self._us + int(self.age_s() * 1e6)

    def follow(self, wall_us: int) -> int:
        """Follow the local wall clock and return the time in microseconds.

        A difference of at most `STEP_US_MAX` is corrected gradually. A larger one applies
        immediately.
        """
        if self._us:
            passed_us, expected_us = int(self.age_s() * 1e6), self.now_us()
            error_us = wall_us - expected_us
            if abs(error_us) <= STEP_US_MAX:
                slew_max_us = int(passed_us * SLEW)
                wall_us = expected_us + max(-slew_max_us, min(slew_max_us, error_us))
        self.set(wall_us)
        return wall_us
