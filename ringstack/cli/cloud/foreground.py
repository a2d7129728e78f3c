"""The program that waits for the supervisor of a foreground `ringstack up`: foreground.py PID.

It replaces the command's process, whose modules would occupy 30 MiB for as long as the cloud runs.
"""

import os
import signal
import sys

SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD)  # The caller must have blocked these.


def wait(supervisor: int) -> int:
    """Stop the supervisor on Ctrl-C or SIGTERM, and return its exit status."""
    while not (result := os.waitpid(supervisor, os.WNOHANG))[0]:
        if signal.sigwait(SIGNALS) != signal.SIGCHLD:
            os.kill(supervisor, signal.SIGTERM)
    print("stopped")
    return os.waitstatus_to_exitcode(result[1])


if __name__ == "__main__":
    sys.exit(wait(int(sys.argv[1])))
