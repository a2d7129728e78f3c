"""Whose turn it is when more want something than there are places: nobody stands behind a crowd.

Places go in turn to familiar askers and strangers, among each to every address, and for each address to every name it
asks for. A flood of one address, or about one name, so delays others by one turn; what is too much for one address is
refused at once.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterator, Sequence

from authd.login.known_addresses import LoginSource
from core.api.fault import Fault

WAITING_MAX = 64  # for strangers of one address together, and for each familiar asker
RETRY_S = 1

Ticket = asyncio.Future[None]


class WaitQueue:
    """People who wait, in lines of lines; `take` serves these one after the other."""

    def __init__(self) -> None:
        self.length = 0
        self._here: deque[Ticket] = deque()
        self._lines: dict[str, WaitQueue] = {}

    def add(self, path: Sequence[str], ticket: Ticket) -> None:
        """Stand at the end of the line that a path leads to."""
        self.length += 1
        if path:
            self._lines.setdefault(path[0], WaitQueue()).add(path[1:], ticket)
        else:
            self._here.append(ticket)

    def take(self) -> Ticket:
        """The next one; there must be one."""
        self.length -= 1
        if self._here:
            return self._here.popleft()
        name = next(iter(self._lines))
        line = self._lines.pop(name)
        ticket = line.take()
        if line.length:
            self._lines[name] = line
        return ticket

    def waiting(self, path: Sequence[str]) -> int:
        """How many wait below a path."""
        if not path:
            return self.length
        line = self._lines.get(path[0])
        return 0 if line is None else line.waiting(path[1:])


def _path(asker: LoginSource, *, familiar: bool) -> tuple[str, str, str]:
    return ("familiar" if familiar else "strange", *asker)


class FairQueue:
    """So many places, and the line before them."""

    def __init__(self, places: int) -> None:
        self._free = places
        self._line = WaitQueue()

    @contextlib.asynccontextmanager
    async def turn(self, asker: LoginSource, *, familiar: bool) -> AsyncIterator[None]:
        """Hold a place. Raises Fault 429 when too many wait already."""
        if self._free:
            self._free -= 1
        else:
            await self._wait(asker, familiar=familiar)
        try:
            yield
        finally:
            self._leave()

    def check_room(self, asker: LoginSource, *, familiar: bool) -> None:
        """Raises Fault 429 when too many wait already: known before anything is looked up for the asker."""
        path = _path(asker, familiar=familiar)
        if self._line.waiting(path if familiar else path[:2]) >= WAITING_MAX:
            retry = (("Retry-After", str(RETRY_S)),)
            raise Fault(429, "Too many log-ins at once. Try again in a moment.", headers=retry)

    async def _wait(self, asker: LoginSource, *, familiar: bool) -> None:
        self.check_room(asker, familiar=familiar)
        ticket: Ticket = asyncio.get_running_loop().create_future()
        self._line.add(_path(asker, familiar=familiar), ticket)
        try:
            await ticket
        except asyncio.CancelledError:
            if ticket.done() and not ticket.cancelled():
                self._leave()  # the place was given to somebody who has gone
            raise

    def _leave(self) -> None:
        """Give a place to the next one who still waits."""
        while self._line.length:
            ticket = self._line.take()
            if not ticket.done():
                ticket.set_result(None)
                return
        self._free += 1
