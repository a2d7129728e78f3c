"""Transactional callbacks from a lower-level service to the services above it.

Dependencies between services go in one direction: servers depend on ports, but ports do not depend
on servers. Callbacks provide the reverse direction, using neutron-lib's terms. The upper service
subscribes to resources of the lower one when it opens.

A callback changes only its own service's rows, uses the transaction passed to it and makes no
remote calls. It may veto a `BEFORE_…` event by raising a Fault.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from enum import Enum

from core.sql.database import Connection

Callback = Callable[[Connection, Sequence[str]], Awaitable[None]]


class Event(Enum):
    """Lifecycle event of a resource."""

    BEFORE_DELETE = "before_delete"
    AFTER_UPDATE = "after_update"
    AFTER_DELETE = "after_delete"


class Callbacks:
    """Per-process registry of callbacks by resource type and event."""

    def __init__(self) -> None:
        self._subscribed: dict[tuple[str, Event], list[Callback]] = {}

    def subscribe(self, callback: Callback, resource: str, event: Event) -> None:
        """Register `callback(db, ids)` for an event.

        `resource` is the API's name for the resource type, such as `port`, `volume` or `image`.
        """
        self._subscribed.setdefault((resource, event), []).append(callback)

    async def notify(self, db: Connection, resource: str, event: Event, ids: Sequence[str]) -> None:
        """Call the subscribers in subscription order, propagating any Fault they raise."""
        for callback in self._subscribed.get((resource, event), ()) if ids else ():
            await callback(db, ids)
