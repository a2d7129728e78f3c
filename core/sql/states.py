"""State machines as tables of events with their source and target states. Pure.

A service lists the events of a resource type (see `blockd/states.py`) and applies them with
`core.sql.rows.transition`. That function checks and updates the status in one statement, so it
never acts on a stale state. The block storage and network services use it.
"""

from __future__ import annotations

from typing import NamedTuple


class Step(NamedTuple):
    """Transition with its allowed source states and its target state."""

    sources: frozenset[str]
    to: str


def step(to: str, *sources: str) -> Step:
    """Return a transition from any of `sources` to `to`."""
    return Step(frozenset(sources), to)
