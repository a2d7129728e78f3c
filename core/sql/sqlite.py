"""The SQLite backend, which runs calls that cannot block directly in the event loop.

A round trip to a thread takes several times as long as most statements. Only a commit, which waits
for the disk, and a slow SELECT use the connection's thread. A slow SELECT is interrupted, which
does not affect its transaction, and is run again there.

A connection periodically yields to the event loop, so that a long transaction does not delay other
tasks.
"""

from __future__ import annotations

import asyncio
import contextlib
import sqlite3
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Self

import sqlalchemy as sa

from core.errors import Corrupt
from core.fair_scheduler import pause_if_due
from core.real import thread_cpu_s
from core.sql.connection import Connection, Parameters, Result, T, database_unavailable
from core.sql.statements import JSON_OPTIONS, Prepared, convert_rows, prepare

BUSY_TIMEOUT_S = 10
LOCK_RETRY_S = 0.005
CONNECTIONS_MAX = 15
IDLE_CONNECTIONS_MAX = 5
CONNECTION_WAIT_S = 30.0
CACHED_STATEMENTS = 256
STATEMENTS_PER_YIELD = 32  # A few milliseconds in total.
BATCH_ROWS = 200  # Takes about a millisecond for wide rows.
DECODED_ROWS = 20  # A row can hold megabytes of JSON.
READ_S = 0.02  # Longest time for which a SELECT may block the event loop.
PROGRESS_STEPS = 1000  # SQLite VM instructions between clock checks.
THREAD_STEPS = 50_000  # VM instructions between cancellation checks, each of which needs the GIL.
WAIT_WHEN_BUSY = f"PRAGMA busy_timeout={BUSY_TIMEOUT_S * 1000}"
PRAGMAS = (WAIT_WHEN_BUSY, "PRAGMA journal_mode=WAL", "PRAGMA foreign_keys=ON")


def _statement_error(sql: str, error: sqlite3.Error) -> Exception:
    """Wrap a driver error as SQLAlchemy does, without the values, which may be secret."""
    return sa.exc.DBAPIError.instance(sql, None, error, sqlite3.Error)


class _BorrowedConnection:
    """A driver connection lent to SQLAlchemy, which must not end the transaction."""

    def __init__(self, raw: sqlite3.Connection) -> None:
        self._raw = raw

    def __getattr__(self, name: str) -> Any:
        ends_transaction = name in {"commit", "rollback", "close"}
        return (lambda: None) if ends_transaction else getattr(self._raw, name)


class SqliteConnection(Connection):
    """One connection to an SQLite file. Without `durable`, commits do not wait for the disk."""

    def __init__(self, path: str, *, durable: bool = True) -> None:
        super().__init__()
        self._raw = sqlite3.connect(
            path, isolation_level=None, check_same_thread=False, cached_statements=CACHED_STATEMENTS
        )
        self._thread = ThreadPoolExecutor(1, "sqlite")  # Starts its thread on first use.
        self._durable = durable
        self._statement_count = 0
        self._deadline_s = 0.0
        self._has_written = False
        # False once the connection is closed, or while a call may be running in the thread.
        self.usable = True

    async def configure(self) -> Self:
        """Apply the settings of a new connection, which may wait for another process."""
        synchronous = f"PRAGMA synchronous={'FULL' if self._durable else 'OFF'}"
        await self._in_thread(lambda: [self.control(sql) for sql in (*PRAGMAS, synchronous)])
        return self

    def control(self, sql: str) -> None:
        """Run a statement that returns nothing, such as BEGIN."""
        try:
            self._raw.execute(sql)
        except sqlite3.Error as error:
            raise _statement_error(sql, error) from error

    async def begin_write(self) -> None:
        """Begin a write transaction, waiting up to `BUSY_TIMEOUT_S` for other processes."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + BUSY_TIMEOUT_S
        self._has_written = False
        while True:
            self.control("PRAGMA busy_timeout=0")
            try:
                return self.control("BEGIN IMMEDIATE")
            except sa.exc.OperationalError as error:
                is_busy = getattr(error.orig, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_BUSY
                if not is_busy or loop.time() > deadline_s:
                    raise
            finally:
                self.control(WAIT_WHEN_BUSY)
            await asyncio.sleep(self._lock_retry_s())

    def _lock_retry_s(self) -> float:
        return LOCK_RETRY_S

    async def commit(self) -> None:
        """Commit the transaction, and wait until it is durable."""
        self.check_open()
        if self._has_written:
            await self._in_thread(partial(self.control, "COMMIT"))
        else:
            self.control("COMMIT")

    def reset(self) -> bool:
        """Roll back an open transaction, and return True if the connection can be used again."""
        try:
            if self.usable and self._raw.in_transaction:
                self._raw.rollback()
        except sqlite3.Error:
            return False
        return self.usable

    async def close(self) -> None:
        """Close the file, which may copy the write-ahead log into it and wait for the disk."""
        self.usable = False
        closing = self._thread.submit(self._raw.close)  # Runs after an abandoned call.
        self._thread.shutdown(wait=False)
        await asyncio.shield(asyncio.wrap_future(closing))

    def check_open(self) -> None:
        # SQLite rolls back when a statement hits a full or failing disk. If the caller caught that
        # error, its further statements would each be committed on their own.
        if not self.usable or not self._raw.in_transaction:
            raise database_unavailable()

    async def execute(
        self, statement: sa.Executable, values: Parameters | Sequence[Parameters] | None = None
    ) -> Result[*tuple[Any, ...]]:
        value_sets = values if isinstance(values, Sequence) else [values or {}]
        return await self.run(prepare(statement, value_sets))

    async def exec_driver_sql(
        self, sql: str, values: Sequence[object] = ()
    ) -> Result[*tuple[Any, ...]]:
        return await self.run(Prepared(sql, [values]))

    async def run(self, prepared: Prepared) -> Result[*tuple[Any, ...]]:
        """Run a translated statement."""
        self._statement_count += 1
        if self._statement_count % STATEMENTS_PER_YIELD == 0:
            await asyncio.sleep(0)
        await pause_if_due()
        self.check_open()
        try:
            if prepared.sql.startswith("SELECT"):
                return await self._select(prepared)
            self._has_written = True
            return self._run_whole(prepared)
        except sqlite3.Error as error:
            raise _statement_error(prepared.sql, error) from error

    def _run_whole(self, prepared: Prepared) -> Result[*tuple[Any, ...]]:
        if len(prepared.values) == 1:
            cursor = self._raw.execute(prepared.sql, prepared.values[0])
        else:
            cursor = self._raw.executemany(prepared.sql, prepared.values)
        all_rows = convert_rows(cursor.fetchall(), prepared.processors)
        return Result(_column_names(cursor), all_rows, cursor.rowcount)

    async def _select(self, prepared: Prepared) -> Result[*tuple[Any, ...]]:
        """Read in batches in the event loop, and start again in the thread if a batch is slow."""
        all_rows: list[Any] = []
        cursor = self._raw.cursor()
        try:
            self._read_inline(cursor.execute, prepared.sql, prepared.values[0])
            while True:
                batch = self._read_inline(cursor.fetchmany, BATCH_ROWS)
                for start in range(0, len(batch), DECODED_ROWS):
                    if start:
                        await pause_if_due()
                    part = batch[start : start + DECODED_ROWS]
                    all_rows += convert_rows(part, prepared.processors)
                if len(batch) < BATCH_ROWS:
                    return Result(_column_names(cursor), all_rows, -1)
                await asyncio.sleep(0)
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_INTERRUPT:
                raise
        finally:
            if self.usable:  # An unfinished SELECT would keep its snapshot after the rollback.
                cursor.close()
        return await self._select_in_thread(prepared)

    def _read_inline(self, read: Callable[..., T], *arguments: object) -> T:
        self._deadline_s = 0.0
        self._raw.set_progress_handler(self._is_late, PROGRESS_STEPS)
        try:
            return read(*arguments)
        finally:
            self._raw.set_progress_handler(None, 0)

    def _is_late(self) -> bool:
        """Return True if the inline read has exceeded `READ_S`.

        Timing starts at the first check, because most statements finish before it.
        """
        self._deadline_s = self._deadline_s or thread_cpu_s() + READ_S
        return thread_cpu_s() > self._deadline_s

    async def _select_in_thread(self, prepared: Prepared) -> Result[*tuple[Any, ...]]:
        """Run a SELECT in the thread, interrupting it if the caller is cancelled."""
        abandoned = False

        def select() -> Result[*tuple[Any, ...]]:
            self._raw.set_progress_handler(lambda: abandoned, THREAD_STEPS)
            try:
                return self._run_whole(prepared)
            finally:
                self._raw.set_progress_handler(None, 0)

        try:
            return await self._in_thread(select)
        finally:
            abandoned = True

    async def _in_thread(self, call: Callable[[], T]) -> T:
        self.usable = False  # Stays False if the caller is cancelled, as the call may still run.
        try:
            result = await asyncio.wrap_future(self._thread.submit(call))
        except Exception:
            self.usable = True
            raise
        self.usable = True
        return result

    async def run_sync(self, function: Callable[..., T], *arguments: object) -> T:
        self.check_open()
        self._has_written = True
        engine = sa.create_engine(
            "sqlite://",
            creator=partial(_BorrowedConnection, self._raw),
            poolclass=sa.NullPool,
            hide_parameters=True,
            **JSON_OPTIONS,
        )
        with engine.begin() as connection:
            return function(connection, *arguments)

    @contextlib.asynccontextmanager
    async def begin_nested(self) -> AsyncIterator[None]:
        self.check_open()
        self.control("SAVEPOINT nested")  # The name refers to the innermost savepoint.
        try:
            yield
        except BaseException:
            if self.usable and self._raw.in_transaction:
                self.control("ROLLBACK TO nested")
                self.control("RELEASE nested")
            raise
        self.check_open()
        self.control("RELEASE nested")


class _Transaction(Connection):
    """Access to a pooled connection that ends with the transaction.

    A caller that kept the connection itself could run statements in another task's transaction.
    """

    def __init__(self, connection: SqliteConnection) -> None:
        super().__init__()
        self.connection: SqliteConnection | None = connection

    def _open(self) -> SqliteConnection:
        assert self.connection is not None, "the transaction has ended"
        return self.connection

    async def execute(
        self, statement: sa.Executable, values: Parameters | Sequence[Parameters] | None = None
    ) -> Result[*tuple[Any, ...]]:
        return await self._open().execute(statement, values)

    async def exec_driver_sql(
        self, sql: str, values: Sequence[object] = ()
    ) -> Result[*tuple[Any, ...]]:
        return await self._open().exec_driver_sql(sql, values)

    async def run_sync(self, function: Callable[..., T], *arguments: object) -> T:
        return await self._open().run_sync(function, *arguments)

    def begin_nested(self) -> AbstractAsyncContextManager[object]:
        return self._open().begin_nested()

    def check_open(self) -> None:
        self._open().check_open()


def _column_names(cursor: sqlite3.Cursor) -> tuple[str, ...]:
    return tuple([column[0] for column in cursor.description or ()])


Connect = Callable[[str], SqliteConnection]  # Opens the file at a path.


class SqliteBackend:
    """A pool of connections to an SQLite file; implements `Backend`."""

    def __init__(self, url: str, connect: Connect) -> None:
        path = sa.make_url(url).database
        assert path, "the database must be a file, not in memory"
        self._open = partial(connect, path)
        self._idle: list[SqliteConnection] = []
        self._slots = asyncio.Semaphore(CONNECTIONS_MAX)

    def read(self, *, snapshot: bool = True) -> AbstractAsyncContextManager[Connection]:
        del snapshot  # A snapshot costs nothing here.
        return self._transaction(write=False)

    async def wait_for_recovery(self) -> None:
        """Return at once, because each transaction tries the file again."""

    def write(self) -> AbstractAsyncContextManager[Connection]:
        return self._transaction(write=True)

    async def has_waiting_tenant(self) -> bool:
        """Return False, because only one process serves tenants."""
        return False

    @contextlib.asynccontextmanager
    async def _transaction(self, *, write: bool) -> AsyncIterator[Connection]:
        await self._take_slot()
        connection = None
        try:
            connection = self._idle.pop() if self._idle else await self._connect()
            if write:
                await connection.begin_write()
            else:
                connection.control("BEGIN")
            transaction = _Transaction(connection)
            try:
                yield transaction
            finally:
                transaction.connection = None
            if write:
                await connection.commit()
        finally:
            self._slots.release()
            if connection is not None:
                await self._release(connection)

    async def _take_slot(self) -> None:
        if not self._slots.locked():  # Setting a timeout costs as much as a whole query.
            await self._slots.acquire()
            return
        try:
            async with asyncio.timeout(CONNECTION_WAIT_S):
                await self._slots.acquire()
        except TimeoutError:
            raise database_unavailable() from None

    async def _connect(self) -> SqliteConnection:
        try:
            connection = self._open()
        except sqlite3.Error as error:
            raise _statement_error("connect", error) from error
        try:
            return await connection.configure()
        except BaseException:
            await connection.close()
            raise

    async def _release(self, connection: SqliteConnection) -> None:
        if connection.reset() and len(self._idle) < IDLE_CONNECTIONS_MAX:
            self._idle.append(connection)
        else:
            await connection.close()

    @contextlib.asynccontextmanager
    async def alter(self) -> AsyncIterator[Connection]:
        # SQLite alters a column by recreating the table, and dropping the old table would cascade
        # to every referencing row. Foreign keys are therefore disabled and checked at the end.
        connection = await self._connect()
        try:
            connection.control("PRAGMA foreign_keys=OFF")  # This has no effect in a transaction.
            await connection.begin_write()
            yield connection
            if violations := (await connection.exec_driver_sql("PRAGMA foreign_key_check")).rows:
                tables = ", ".join(sorted({str(row[0]) for row in violations}))
                raise Corrupt(
                    "References", f"foreign key constraints would be violated in {tables}"
                )
            await connection.commit()
        finally:
            await connection.close()

    async def close(self) -> None:
        while self._idle:
            await self._idle.pop().close()
