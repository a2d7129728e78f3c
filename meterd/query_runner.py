"""Questions to the database whose conditions a client has written: nobody knows before what they cost."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from weakref import WeakValueDictionary

from core.errors import Unavailable
from core.sql.database import Connection, Database
from core.sql.fair_lock import ASKER

SEARCH_S = 5.0  # with the time for which it waits


class Searches:
    """A project's come one after the other, so that they take one connection of the few that there are."""

    def __init__(self, most_s: float = SEARCH_S) -> None:
        self.most_s = most_s
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @contextlib.asynccontextmanager
    async def read(self, database: Database) -> AsyncIterator[Connection]:
        """A snapshot to search in. Raises Unavailable when that takes too long."""
        turn = self._turns.setdefault(ASKER.get(), asyncio.Lock())
        try:
            async with asyncio.timeout(self.most_s), turn, database.read() as db:
                yield db
        except TimeoutError:
            told = "The search takes too long: ask with fewer conditions, or less at a time."
            raise Unavailable("TooSlow", told) from None
