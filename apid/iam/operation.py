"""What an action is to whoever dispatches it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from apid.iam.request import IamRequest, Result

Handler = Callable[[IamRequest], Awaitable[Result]]
PAGED = frozenset({"Marker", "MaxItems"})


class Operation(NamedTuple):
    """A handler, the parameters that are built, and whether it changes anything."""

    handler: Handler
    parameters: frozenset[str] = frozenset()
    changes: bool = False


def reading(handler: Handler, *parameters: str) -> Operation:
    """One that changes nothing."""
    return Operation(handler, frozenset(parameters))


def listing(handler: Handler, *parameters: str) -> Operation:
    """One that answers page by page."""
    return Operation(handler, PAGED | set(parameters))


def changing(handler: Handler, *parameters: str) -> Operation:
    """One that changes something."""
    return Operation(handler, frozenset(parameters), changes=True)
