"""Dispatch table entries for IAM and STS actions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from ringstack.services.iam.request import IamRequest, Result

Handler = Callable[[IamRequest], Awaitable[Result]]
PAGED = frozenset({"Marker", "MaxItems"})


class Operation(NamedTuple):
    """An action's handler, its supported parameters, and whether it modifies state."""

    handler: Handler
    parameters: frozenset[str] = frozenset()
    writes: bool = False


def read_operation(handler: Handler, *parameters: str) -> Operation:
    """Return a read-only operation."""
    return Operation(handler, frozenset(parameters))


def list_operation(handler: Handler, *parameters: str) -> Operation:
    """Return a read-only operation that accepts pagination parameters."""
    return Operation(handler, PAGED | set(parameters))


def write_operation(handler: Handler, *parameters: str) -> Operation:
    """Return an operation that modifies state."""
    return Operation(handler, frozenset(parameters), writes=True)
