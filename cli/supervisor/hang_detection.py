"""When a daemon that says nothing hangs, and when it only waits. Pure.

Each daemon says every two seconds that its event loop goes round. Work that takes long is done beside the loop, so a daemon that recovers a
large log goes on saying so. One that waits for a disk is not helped by a new process, which would wait as well, and one that computes
may come to an end. All others are started again.
"""

from __future__ import annotations

LOOK_S = 2.0
SILENT_S = 6.0  # for so long nobody is worried
HUNG_S = 40.0
BUSY_HUNG_S = 120.0  # while it computes
WAITS_FOR_DISK, RUNS, TRACED = "DRt"  # states of a thread, see proc(5)


def is_hung(silent_s: float, threads: str) -> bool:
    """Whether a daemon has to be started again. `threads`: the state of each of its threads."""
    if WAITS_FOR_DISK in threads or TRACED in threads:
        return False
    return silent_s >= (BUSY_HUNG_S if RUNS in threads else HUNG_S)
