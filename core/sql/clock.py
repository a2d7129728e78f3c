"""The time that all processes of one database compare: hosts' signs of life, leases, deadlines.

With PostgreSQL it is the server's, heard with every write and carried on between. With SQLite all processes are on one
machine, whose clock it is. When that is put right by some minutes, the difference is made up slowly, so that nobody's lease ends and
no host seems silent because a clock was wrong; and time never goes backwards.
"""

from __future__ import annotations

import asyncio

STEP_US_MAX = 600 * 1_000_000  # beyond it the clock was never right, or the machine slept
SLEW = 0.5  # how much quicker or slower than time itself a difference is made up


class Clock:
    """Microseconds since 1970 UTC, as one process knows them."""

    def __init__(self) -> None:
        self._us = 0
        self._at_s = 0.0

    @property
    def is_set(self) -> bool:
        """Whether the clock has been set at least once."""
        return bool(self._us)

    def set(self, now_us: int) -> None:
        """It is so late now."""
        self._us, self._at_s = now_us, asyncio.get_running_loop().time()

    def age_s(self) -> float:
        """How long nobody has set it."""
        return asyncio.get_running_loop().time() - self._at_s if self._us else float("inf")

    def now_us(self) -> int:
        """As it was set, and the time since."""
        return self._us + int(self.age_s() * 1e6)

    def follow(self, wall_us: int) -> int:
        """The time by this machine's clock, whose steps are made up slowly."""
        if self._us:
            passed_us, expected_us = int(self.age_s() * 1e6), self.now_us()
            error_us = wall_us - expected_us
            if abs(error_us) <= STEP_US_MAX:
                most_us = int(passed_us * SLEW)
                wall_us = expected_us + max(-most_us, min(most_us, error_us))
        self.set(wall_us)
        return wall_us
