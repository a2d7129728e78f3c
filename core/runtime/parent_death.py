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

PARENT = "RINGSTACK_PARENT"  # Environment variable with the supervisor's PID.
LISTEN_FD = "RINGSTACK_LISTEN_FD"  # Descriptor of the listening socket shared by proxies.
ALIVE_FD = "RINGSTACK_ALIVE_FD"  # Descriptor to which a daemon writes heartbeats.
PR_SET_PDEATHSIG = 1


def exit_with_parent(parent: str | None, number: int = signal.SIGTERM) -> None:
    """Request a signal on parent death, and exit now if the parent is already dead."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, number)
    if parent is not None and os.getppid() != int(parent):
        sys.exit("the parent process has exited")
