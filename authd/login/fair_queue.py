"""Fair queue for a limited number of slots, so that no client can starve others.

Slots go round-robin at three levels: known and unknown sources, then addresses, then names. A flood
from one address or for one name therefore delays other clients by one turn. Excess requests from
one address are rejected immediately.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterator, Sequence

from authd.login.known_addresses import LoginSource
from core.api.fault import Fault

WAITING_MAX = 64  # Per address for unknown sources, and per known source.
RETRY_S = 1

Ticket = asyncio.Future[None]


class WaitQueue:
    """A tree of queues that `pop` serves round-robin."""

    def __init__(self) -> None:
        self.length = 0
        self._tickets: deque[Ticket] = deque()
        self._children: dict[str, WaitQueue] = {}

    def add(self, path: Sequence[str], ticket: Ticket) -> None:
        """Append a ticket to the queue at `path`."""
        self.length += 1
        if path:
            self._children.setdefault(path[0], WaitQueue()).add(path[1:], ticket)
        else:
            self._tickets.append(ticket)

    def pop(self) -> Ticket:
        """Remove and return the next ticket. The queue must not be empty."""
        self.length -= 1
        if self._tickets:
            return self._tickets.popleft()
        name = next(iter(self._children))
        child = self._children.pop(name)
        ticket = child.pop()
        if child.length:
            self._children[name] = child
        return ticket

    def waiting(self, path: Sequence[str]) -> int:
        """Return the number of tickets waiting under `path`."""
        if not path:
            return self.length
        child = self._children.get(path[0])
        return 0 if child is None else child.waiting(path[1:])


def _path(source: LoginSource, *, known_source: bool) -> tuple[str, str, str]:
    return ("familiar" if known_source else "strange", *source)


class FairQueue:
    """A fixed number of slots with a fair wait queue.

    In all methods, `known_source` is True if the source has authenticated successfully before.
    """

    def __init__(self, slots: int) -> None:
        self._free = slots
        self._queue = WaitQueue()

    @contextlib.asynccontextmanager
    async def slot(self, source: LoginSource, *, known_source: bool) -> AsyncIterator[None]:
        """Acquire and hold a slot, or raise a 429 Fault if too many requests wait."""
        if self._free:
            self._free -= 1
        else:
            await self._wait(source, known_source=known_source)
        try:
            yield
        finally:
            self._release()

    def check_capacity(self, source: LoginSource, *, known_source: bool) -> None:
        """Raise a 429 Fault if too many requests wait.

        This lets callers reject a request before any database lookup.
        """
        path = _path(source, known_source=known_source)
        if self._queue.waiting(path if known_source else path[:2]) >= WAITING_MAX:
            retry = (("Retry-After", str(RETRY_S)),)
            raise Fault(429, "Too many concurrent logins. Try again in a moment.", headers=retry)

    async def _wait(self, source: LoginSource, *, known_source: bool) -> None:
        self.check_capacity(source, known_source=known_source)
        ticket: Ticket = asyncio.get_running_loop().create_future()
        self._queue.add(_path(source, known_source=known_source), ticket)
        try:
            await ticket
        except asyncio.CancelledError:
            if ticket.done() and not ticket.cancelled():
                self._release()  # The slot was granted to a cancelled waiter.
            raise

    def _release(self) -> None:
        """Release a slot to the next waiter that is not cancelled."""
        while self._queue.length:
            ticket = self._queue.pop()
            if not ticket.done():
                ticket.set_result(None)
                return
        self._free += 1
