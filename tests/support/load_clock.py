"""A clock for test deadlines that runs slower while processes wait for a CPU.

On an idle machine it follows `time.monotonic`, so a deadline still detects code that waits too
long. On an overloaded machine it runs up to ten times slower, so that load does not fail a test.
The waiting time comes from Linux's pressure stall information. Without that, this is a plain clock.
"""

from __future__ import annotations

import functools
import time
from pathlib import Path

PRESSURE = Path("/proc/pressure/cpu")
STALL_SHARE = 0.9  # The rest of the stalled time counts, so that every deadline passes eventually.
READ_EVERY_S = 0.05  # The kernel drops the stalls of intervals shorter than a timer tick.


@functools.lru_cache(maxsize=1)
def _stalled_s(_interval: int) -> float:
    try:
        return int(PRESSURE.read_text().splitlines()[0].rpartition("total=")[2]) / 1e6
    except OSError:
        return 0.0


def now_s() -> float:
    """Return the time in seconds. It can step back by up to `READ_EVERY_S`."""
    monotonic_s = time.monotonic()
    return monotonic_s - STALL_SHARE * _stalled_s(int(monotonic_s / READ_EVERY_S))
