"""States of ports: {event: in which states it may happen, what it leads to}. Pure.

A floating address has none of its own: it is up while the router is that it goes through.
"""

from __future__ import annotations

from enum import Enum

from core.sql.states import step

ACTIVE, DOWN, NOT_APPLICABLE = "ACTIVE", "DOWN", "N/A"
ERROR = (
    "ERROR"  # shown of what a host says that it cannot make as it should be; nothing is kept in it
)


class PortEvent(Enum):
    """What happens to a port."""

    BOUND = step(DOWN, DOWN, ACTIVE)  # to another host, or to none
    WIRED = step(ACTIVE, DOWN)
    UNWIRED = step(DOWN, ACTIVE)
