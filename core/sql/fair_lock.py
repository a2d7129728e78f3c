"""A lock for which everybody waits in a queue of his own.

It goes round among those who ask: a thousand requests of one project wait for each other, and anybody else's next one comes after
one of these.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextvars import ContextVar

ASKER: ContextVar[str] = ContextVar("asker", default="")  # on whose behalf the task works


class FairLock:
    """So many holders at a time."""

    def __init__(self, places: int = 1) -> None:
        self._free = places
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}  # whose turn is next comes first

    async def __aenter__(self) -> None:
        if self._free:
            self._free -= 1
            return
        place = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(ASKER.get(), deque()).append(place)
        try:
            await place
        except asyncio.CancelledError:
            if not place.cancelled():  # the lock had come already
                self._pass_on()
            raise

    async def __aexit__(self, *_: object) -> None:
        self._pass_on()

    def _pass_on(self) -> None:
        while self._waiting:
            asker = next(iter(self._waiting))
            places = self._waiting.pop(asker)
            place = places.popleft()
            if places:
                self._waiting[asker] = places
            if not place.done():
                place.set_result(None)
                return
        self._free += 1
