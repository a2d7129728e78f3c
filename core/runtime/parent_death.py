"""Termination of a child process when its parent exits.

The kernel sends SIGTERM when the parent dies, but that does not cover the child's start-up. The
parent therefore also passes its PID, and a child that finds a different parent exits immediately.
This module is cheap to import.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from pathlib import Path

PARENT = "RINGSTACK_PARENT"  # Environment variable with the supervisor's PID.
LISTEN_FD = "RINGSTACK_LISTEN_FD"  # Descriptor of the listening socket shared by proxies.
ALIVE_FD = "RINGSTACK_ALIVE_FD"  # Descriptor to which a daemon writes heartbeats.
PR_SET_PDEATHSIG = 1


def exit_with_parent(parent: str | None, number: int = signal.SIGTERM) -> None:
    """Request a signal on parent death, and exit now if the parent is already dead."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, number)
    if parent is not None and os.getppid() != int(parent):
        sys.exit("the parent process has exited")


def start_time_of(pid: int) -> str:
    """Return the start time of a process, which a reused PID does not share, or "" if it ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].split()
    except OSError:
        return ""
    return "" if fields[0] == b"Z" else fields[19].decode()
