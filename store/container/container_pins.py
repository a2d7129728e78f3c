"""The rule that one request uses only one container of each name.

A request is authorized on one read of a container's record, and executed later. If the container
has been deleted and created again by then, the permission must not apply to its successor. The
first record that a request sees therefore *pins* its incarnation, and any other one counts as
missing. Tasks that the request starts inherit its pins.
"""

from __future__ import annotations

from contextvars import ContextVar

from core.errors import NotFound

_PINS: ContextVar[dict[tuple[str, str], bytes] | None] = ContextVar("container_pins", default=None)


def begin() -> None:
    """Start a request in the current task. The pins also cover its streamed response."""
    _PINS.set({})


def release() -> None:
    """Let the current task use any container, for work that is independent of its request."""
    _PINS.set(None)


def check(account: str, container: str, incarnation: bytes) -> None:
    """Pin a container, or raise NotFound if the current request has pinned its predecessor."""
    pins = _PINS.get()
    if pins is not None and pins.setdefault((account, container), incarnation) != incarnation:
        raise no_container(container)


def unpin(account: str, container: str) -> None:
    """Let the current request use a container that it has created itself."""
    if pins := _PINS.get():
        pins.pop((account, container), None)


def no_container(container: str) -> NotFound:
    """Return the error for a missing container."""
    return NotFound("NoSuchContainer", f"there is no container {container!r}")
