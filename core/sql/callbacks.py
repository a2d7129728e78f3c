"""How a service hears of what happens to things of another, below it, in the transaction in which it happens.

Services depend on each other in one direction only: servers know ports, ports know no servers. The way back is here, with the words of
neutron-lib: whoever puts the services together (`apid`) subscribes the upper one to resources of the lower. A callback changes rows of its
own service alone, in the transaction that it is given, calls nothing remote, and may refuse what is about to happen (`BEFORE_…`) with a Fault.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from enum import Enum

from core.sql.database import Connection

Callback = Callable[[Connection, Sequence[str]], Awaitable[None]]


class Event(Enum):
    """What happens to a resource."""

    BEFORE_DELETE = "before_delete"
    AFTER_UPDATE = "after_update"
    AFTER_DELETE = "after_delete"


class Callbacks:
    """Who hears of what, for one process."""

    def __init__(self) -> None:
        self._subscribed: dict[tuple[str, Event], list[Callback]] = {}

    def subscribe(self, callback: Callback, resource: str, event: Event) -> None:
        """Have `callback(db, ids)` called for each such event. `resource` is the API's own word: `port`, `volume`, `image`."""
        self._subscribed.setdefault((resource, event), []).append(callback)

    async def notify(self, db: Connection, resource: str, event: Event, ids: Sequence[str]) -> None:
        """Tell all, in the order of their subscription. Raises the Fault of whoever refuses."""
        for callback in self._subscribed.get((resource, event), ()) if ids else ():
            await callback(db, ids)
