"""Per-daemon state that the supervisor publishes in `DATA/run/state.json`."""

from __future__ import annotations

import msgspec

# The supervisor reports "ready" or the names of failed daemons to the process that started it. It
# reports this value instead if it was stopped before start-up finished.
STOPPED = b"stopped"
# Prefix of a line that a daemon may send before its ready report; see `daemon.report_waiting`.
WAITING = b"waiting "


class DaemonState(msgspec.Struct):
    """State of one daemon, as shown by `ringstack status`."""

    name: str
    pid: int
    ports: dict[str, int]
    restarts: int
    ready: bool
    # Number of devices that a storage node serves; `refused` counts rejected ones.
    served: int = 0
    refused: int = 0
    module: str = ""
    starting: bool = False  # Running, but has not yet reported readiness.
    silent: bool = False  # Ready, but has sent no heartbeat for several seconds.
    waiting_for: str = ""  # The external dependency that blocks its start-up, if any.
