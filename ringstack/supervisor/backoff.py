"""Restart backoff for daemons. Pure.

The first crash causes an immediate restart, and repeated crashes back off up to a limit. The
backoff resets once a daemon has run for `STABLE_S` seconds.

A daemon that never became ready does not delay the others.
"""

from __future__ import annotations

from typing import NamedTuple

DELAYS_S = (0.0, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0)
STABLE_S = 10.0


class Restart(NamedTuple):
    """The delay before the next start, and the number of consecutive crashes."""

    delay_s: float
    crashes: int


def after_exit(crashes: int, uptime_s: float) -> Restart:
    """Return the restart decision after an unexpected exit.

    `crashes` is the number of earlier consecutive crashes.
    """
    crashes = 0 if uptime_s >= STABLE_S else crashes
    return Restart(DELAYS_S[min(crashes, len(DELAYS_S) - 1)], crashes + 1)
