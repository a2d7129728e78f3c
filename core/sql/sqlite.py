"""SQLite connections that run non-blocking calls directly in the event loop.

aiosqlite sends every call to the connection's thread, and that round trip takes several times as
long as most calls. Here, only calls that may wait for the disk or for another writing process use
the thread.

The connection periodically yields to the event loop, so that a long transaction does not delay
other tasks. A slow SELECT is interrupted, which does not affect its transaction, and is run again
in the thread.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable
from functools import partial
from typing import Any

import aiosqlite
import sqlalchemy as sa

from core.real import thread_cpu_s

BEGIN_TO_WRITE = "BEGIN IMMEDIATE"
BLOCKING_CALLS = {"commit", "close"}
CHUNK_ROWS = 64
# Calls between yields: about four per statement, a few milliseconds in total.
CALLS_PER_YIELD = 64
BATCH_ROWS = 200  # Takes about a millisecond for wide rows.
READ_S = 0.02  # Longest time for which a SELECT may block the event loop.
PROGRESS_STEPS = 1000  # SQLite VM instructions between clock checks.
THREAD_STEPS = (
    # VM instructions between cancellation checks in the thread. Each check needs the GIL.
    50_000
)


class Connection(aiosqlite.Connection):
    """SQLite connection for use by one task at a time."""

    _queued = False
    _calls = 0
    _select: tuple[Any, ...] = ()  # The last statement and its parameters, if it is a SELECT.
    _until_s = 0.0

    async def _execute(self, fn: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Run an SQLite call in the event loop or, if it may block, in the worker thread."""
        cursor, name = getattr(fn, "__self__", None), fn.__name__
        of_cursor = isinstance(cursor, sqlite3.Cursor)
        if name.startswith("execute"):
            self._select = args if args[0].startswith("SELECT") else ()
        blocks = args[:1] == (BEGIN_TO_WRITE,) or (name in BLOCKING_CALLS and not of_cursor)
        if blocks or self._queued:
            return await self._in_thread(partial(fn, *args, **kwargs))
        self._calls += 1
        if self._calls % CALLS_PER_YIELD == 0:
            await asyncio.sleep(0)
        if self._select and name == "execute":
            return await self._read(partial(fn, *args))
        if self._select and name == "fetchall" and isinstance(cursor, sqlite3.Cursor):
            return await self._rows(cursor)
        return fn(*args, **kwargs)

    async def _in_thread(self, call: Callable[[], Any]) -> Any:
        # Stays set on cancellation, so that later calls queue behind this one.
        self._queued = True
        result = await super()._execute(call)  # type: ignore[no-untyped-call]
        self._queued = False
        return result

    async def _read(self, execute: Callable[[], Any]) -> Any:
        """Start a SELECT in the event loop, and rerun it in the worker thread if it is slow."""
        result = self._read_inline(execute)
        return await self._read_in_thread(execute) if result is None else result

    async def _rows(self, cursor: sqlite3.Cursor) -> Any:
        """Fetch all rows in batches, rerunning the SELECT in the thread if it is slow."""
        all_rows: list[Any] = []
        while (batch := self._read_inline(partial(cursor.fetchmany, BATCH_ROWS))) is not None:
            all_rows += batch
            if len(batch) < BATCH_ROWS:
                return all_rows
            await asyncio.sleep(0)
        return await self._read_in_thread(lambda: cursor.execute(*self._select).fetchall())

    def _read_inline(self, read: Callable[[], Any]) -> Any:
        """Run a read inline and return its result, or None if it was interrupted."""
        self._until_s = 0.0
        self._conn.set_progress_handler(self._is_late, PROGRESS_STEPS)
        try:
            return read()
        except sqlite3.OperationalError as error:
            if getattr(error, "sqlite_errorcode", 0) != sqlite3.SQLITE_INTERRUPT:
                raise
            return None
        finally:
            self._conn.set_progress_handler(None, 0)

    def _is_late(self) -> bool:
        """Return True if a SELECT in the event loop has used over `READ_S` of CPU time.

        Timing starts at the first call of this method, because most statements finish earlier.
        """
        self._until_s = self._until_s or thread_cpu_s() + READ_S
        return thread_cpu_s() > self._until_s

    async def _read_in_thread(self, read: Callable[[], Any]) -> Any:
        """Run a read in the thread, interrupting it if the caller is cancelled."""
        raw_connection, abandoned = self._conn, False

        def stoppable() -> Any:
            raw_connection.set_progress_handler(lambda: abandoned, THREAD_STEPS)
            try:
                return read()
            finally:
                raw_connection.set_progress_handler(None, 0)

        try:
            return await self._in_thread(stoppable)
        finally:
            abandoned = True


async def connect(url: str) -> aiosqlite.Connection:
    """Open the SQLite file named by an SQLAlchemy URL.

    Raises:
        sqlite3.OperationalError: The file cannot be opened.
    """
    path = sa.make_url(url).database
    assert path, "the database must be a file, not in memory"
    # Open the file before starting the thread. Otherwise the thread could report a failure to an
    # event loop that has already closed.
    raw_connection = sqlite3.connect(path, check_same_thread=False)
    connection = Connection(lambda: raw_connection, CHUNK_ROWS)
    connection._thread.daemon = True  # noqa: SLF001 - as SQLAlchemy does: no process waits for it
    return await connection
