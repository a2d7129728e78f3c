"""Port state machine: each event with its source states and its target state. Pure.

A floating IP has no state of its own. It is active while its router is up.
"""

from __future__ import annotations

from enum import Enum

from core.sql.states import step

ACTIVE, DOWN, NOT_APPLICABLE = "ACTIVE", "DOWN", "N/A"
ERROR = "ERROR"  # Displayed for a resource that a host failed to set up. It is never stored.


class PortEvent(Enum):
    """Events that change the status of a port."""

    BOUND = step(DOWN, DOWN, ACTIVE)  # The port was bound to another host, or unbound.
    WIRED = step(ACTIVE, DOWN)
    UNWIRED = step(DOWN, ACTIVE)
