"""Connections to SQLite that answer at once what does not wait.

aiosqlite hands each call to a thread of the connection and waits for it there and back, which takes several times as long as
most calls themselves. Here only those go to the thread that may wait for the disk or for another process that writes. So that a long
transaction does not hold up everybody who waits for no database, others have their turn after some calls. A SELECT that turns out
to take long is broken off, which leaves its transaction as it was, and asked again in the thread.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable
from functools import partial
from typing import Any

import aiosqlite
import sqlalchemy as sa

from core.real import worked_s

BEGIN_TO_WRITE = "BEGIN IMMEDIATE"
WAITING = {"commit", "close"}
CHUNK_ROWS = 64
CALLS_AT_ONCE = 64  # of which each statement makes some four; a few milliseconds
ROWS_AT_ONCE = 200  # wide ones take a millisecond
READ_S = 0.02  # for which a SELECT may have the loop at a time
LOOK_STEPS = 1000  # of SQLite's machine, between two looks at the clock
THREAD_STEPS = (
    50_000  # between two looks of the thread, for each of which it waits for the interpreter
)


class Connection(aiosqlite.Connection):
    """One connection, for one task at a time."""

    _queued = False
    _calls = 0
    _select: tuple[Any, ...] = ()  # the last statement with its parameters, if it only reads
    _until_s = 0.0

    async def _execute(self, fn: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Every call of the connection and its cursors comes this way."""
        cursor, name = getattr(fn, "__self__", None), fn.__name__
        of_cursor = isinstance(cursor, sqlite3.Cursor)
        if name.startswith("execute"):
            self._select = args if args[0].startswith("SELECT") else ()
        waits = args[:1] == (BEGIN_TO_WRITE,) or (name in WAITING and not of_cursor)
        if waits or self._queued:
            return await self._in_thread(partial(fn, *args, **kwargs))
        self._calls += 1
        if self._calls % CALLS_AT_ONCE == 0:
            await asyncio.sleep(0)
        if self._select and name == "execute":
            return await self._read(partial(fn, *args))
        if self._select and name == "fetchall" and isinstance(cursor, sqlite3.Cursor):
            return await self._rows(cursor)
        return fn(*args, **kwargs)

    async def _in_thread(self, call: Callable[[], Any]) -> Any:
        self._queued = True  # whoever is cancelled leaves it so: what follows waits for its turn
        result = await super()._execute(call)  # type: ignore[no-untyped-call]
        self._queued = False
        return result

    async def _read(self, execute: Callable[[], Any]) -> Any:
        """Begin a SELECT."""
        found = self._briefly(execute)
        return await self._at_length(execute) if found is None else found

    async def _rows(self, cursor: sqlite3.Cursor) -> Any:
        """All rows of a SELECT: some at a time while they come quickly."""
        found: list[Any] = []
        while (some := self._briefly(partial(cursor.fetchmany, ROWS_AT_ONCE))) is not None:
            found += some
            if len(some) < ROWS_AT_ONCE:
                return found
            await asyncio.sleep(0)
        return await self._at_length(lambda: cursor.execute(*self._select).fetchall())

    def _briefly(self, read: Callable[[], Any]) -> Any:
        """What is read here and now; None when it was broken off."""
        self._until_s = 0.0
        self._conn.set_progress_handler(self._is_late, LOOK_STEPS)
        try:
            return read()
        except sqlite3.OperationalError as error:
            if getattr(error, "sqlite_errorcode", 0) != sqlite3.SQLITE_INTERRUPT:
                raise
            return None
        finally:
            self._conn.set_progress_handler(None, 0)

    def _is_late(self) -> bool:
        """Counted from the first look: most statements are over before it."""
        self._until_s = self._until_s or worked_s() + READ_S
        return worked_s() > self._until_s

    async def _at_length(self, read: Callable[[], Any]) -> Any:
        """What is read in the thread, which stops when its caller is cancelled."""
        opened, is_left = self._conn, False

        def stoppable() -> Any:
            opened.set_progress_handler(lambda: is_left, THREAD_STEPS)
            try:
                return read()
            finally:
                opened.set_progress_handler(None, 0)

        try:
            return await self._in_thread(stoppable)
        finally:
            is_left = True


async def connect(url: str) -> aiosqlite.Connection:
    """Open the file that SQLAlchemy's address of a database names. Raises sqlite3.OperationalError when it cannot be opened."""
    path = sa.make_url(url).database
    assert path, "connections share a file, never memory"
    # before there is a thread: one whose file does not open would answer a loop that may have ended
    opened = sqlite3.connect(path, check_same_thread=False)
    connection = Connection(lambda: opened, CHUNK_ROWS)
    connection._thread.daemon = True  # noqa: SLF001 - as SQLAlchemy does: no process waits for it
    return await connection
