"""Limits for database searches with client-supplied filters of unknown cost."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from weakref import WeakValueDictionary

from core.errors import Unavailable
from core.fair_lock import REQUESTER
from core.sql.database import Connection, Database

SEARCH_TIMEOUT_S = 5.0  # Includes the time spent waiting.


class SearchLimiter:
    """Runner that serialises each project's searches.

    A project therefore uses at most one of the few database connections.
    """

    def __init__(self, timeout_s: float = SEARCH_TIMEOUT_S) -> None:
        self.timeout_s = timeout_s
        self._project_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @contextlib.asynccontextmanager
    async def read(self, database: Database) -> AsyncIterator[Connection]:
        """Open a read snapshot for one search.

        Raises:
            Unavailable: Waiting and searching together take longer than `timeout_s` seconds.
        """
        lock = self._project_locks.setdefault(REQUESTER.get(), asyncio.Lock())
        try:
            async with asyncio.timeout(self.timeout_s), lock, database.read() as db:
                yield db
        except TimeoutError:
            message = "The search timed out: use fewer conditions or request fewer results."
            raise Unavailable("TooSlow", message) from None
