"""States of things as tables: in which states an event may happen, and which state it leads to. Pure.

A service lists the events of a kind of thing (`blockd/states.py`) and changes a status by `core.sql.rows.transition` alone: the condition is in the
same statement as the change, so nothing is decided on a state that has passed.
"""

from __future__ import annotations

from typing import NamedTuple


class Step(NamedTuple):
    """An event: the states in which it may happen, and the one after it."""

    sources: frozenset[str]
    to: str


def step(to: str, *sources: str) -> Step:
    """One row of a table."""
    return Step(frozenset(sources), to)
