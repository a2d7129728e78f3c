"""SQLite for simulated processes, without threads and with virtual-time waits.

A process can be killed before or after any commit.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Generator
from typing import Any

import sqlalchemy as sa

from core.sql import sqlite

BUSY_TIMEOUT_S = 10.0
CHUNK_ROWS = 64

Commit = Callable[[Callable[[], Any]], Awaitable[Any]]


class _InlineQueue:
    """Replacement for aiosqlite's worker queue that runs each call immediately.

    The queue itself must be replaced, because SQLAlchemy adds calls to it directly when it sets
    `isolation_level`.
    """

    def put_nowait(self, item: tuple[asyncio.Future[Any] | None, Callable[[], Any]]) -> None:
        future, function = item
        result = function()
        if future is not None:
            future.set_result(result)


class Connection(sqlite.Connection):
    """Database connection of one simulated process.

    Each commit runs through the `commit` callback, which lets the simulator delay the commit or
    kill the process.
    """

    def __init__(self, path: str, commit: Commit, random: Callable[[], float]) -> None:
        super().__init__(lambda: sqlite3.connect(path), CHUNK_ROWS)
        self._tx = _InlineQueue()  # type: ignore[assignment]
        self._commit = commit
        self._random = random
        self._has_busy_timeout = True

    def __await__(self) -> Generator[Any, None, Connection]:
        return self._open().__await__()

    async def _open(self) -> Connection:
        self._connection = self._connector()
        return self

    def stop(self) -> None:
        """Close the database file, rolling back uncommitted changes."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    async def close(self) -> None:
        self.stop()

    async def _execute(self, fn: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        if args[:1] == (sqlite.BEGIN_TO_WRITE,):
            return await self._begin(lambda: fn(*args, **kwargs))
        if fn.__name__ == "commit":
            return await self._commit(fn)
        return fn(*args, **kwargs)

    async def _begin(self, begin: Callable[[], Any]) -> Any:
        """Begin a write transaction, waiting up to the production busy timeout."""
        if self._has_busy_timeout:
            self._conn.execute("PRAGMA busy_timeout=0")
            self._has_busy_timeout = False
        loop = asyncio.get_running_loop()
        deadline = loop.time() + BUSY_TIMEOUT_S
        while True:
            try:
                return begin()
            except sqlite3.OperationalError as error:
                if "locked" not in str(error) or loop.time() > deadline:
                    raise
            await asyncio.sleep(0.001 + 0.02 * self._random())


def path_of(url: str) -> str:
    """Return the file path in a SQLAlchemy database URL."""
    path = sa.make_url(url).database
    assert path
    return path
