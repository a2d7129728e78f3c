"""What the supervisor writes down of each daemon, in `DATA/run/state.json`, for whoever wants to know."""

from __future__ import annotations

import msgspec

# A supervisor tells who has started it "ready", or the names of daemons that failed, or this: it was told to stop first.
STOPPED = b"stopped"
# Prefix of a line that a daemon may send before its ready report; see `process.report_waiting`.
WAITING = b"waiting "


class DaemonState(msgspec.Struct):
    """What `status` shows of a daemon."""

    name: str
    pid: int
    ports: dict[str, int]
    restarts: int
    ready: bool
    served: int = 0  # devices of a storage node, and those that it had to refuse
    refused: int = 0
    module: str = ""
    starting: bool = False  # it runs, and has yet to say that it serves
    silent: bool = False  # it serves, and has not said for some seconds that it is alive
    waiting_for: str = ""  # The external dependency that blocks its start-up, if any.
