"""Rules that distinguish a hung daemon from one that is only waiting. Pure.

Each daemon sends a heartbeat from its event loop every two seconds. Long operations run outside the
loop, so a daemon that recovers a large log keeps sending heartbeats.

A daemon blocked on disk I/O is not restarted, because a new process would block too. A daemon that
is computing gets more time, because it may finish. Any other silent daemon is restarted.
"""

from __future__ import annotations

CHECK_INTERVAL_S = 2.0
SILENT_S = 6.0  # Shorter silences are ignored.
HUNG_S = 40.0
BUSY_HUNG_S = 120.0  # The limit while a thread is running.
DISK_SLEEP, RUNNING, TRACED = "DRt"  # Thread states, as defined in proc(5).


def is_hung(silent_s: float, threads: str) -> bool:
    """Return True if a daemon that sent no heartbeat for `silent_s` seconds must be restarted.

    `threads` holds the proc(5) state letter of each thread. A daemon that is blocked on disk I/O or
    stopped by a debugger never counts as hung.
    """
    if DISK_SLEEP in threads or TRACED in threads:
        return False
    return silent_s >= (BUSY_HUNG_S if RUNNING in threads else HUNG_S)
