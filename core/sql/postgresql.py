"""The PostgreSQL backend, on SQLAlchemy's asyncio engine and asyncpg.

The server, the network and other clients may each stop at any point without closing a connection,
so every wait has a limit. See "Database outages" in docs/internals/high-availability.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import weakref
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncConnection, create_async_engine

from core.errors import describe
from core.fair_lock import is_tenant
from core.sql.circuit_breaker import CircuitBreaker
from core.sql.clock import Clock
from core.sql.connection import (
    Connection,
    Parameters,
    Result,
    ServerUnavailable,
    T,
    database_unavailable,
)
from core.sql.sqlite_statements import JSON_OPTIONS

log = logging.getLogger("ringstack.database")

READERS_MAX = 14
# The pool retains a connection for each reader and the writer. A smaller pool would make a busy
# server start a new process, with a TLS handshake, for many transactions.
POOL_SIZE = READERS_MAX + 1
BATCH_ROWS = 200  # Rows decoded before other tasks may run.
CLOCK_MAX_AGE_S = 5.0

WATCHDOG_S = 1.0
SUSPECT_S = 2.0  # After this much silence, a second connection checks that the server responds.
RESPONSE_S = 5.0  # Limit for connecting, and for a statement that does no work.
STATEMENT_S = 30.0
COMMIT_S = 10.0
LOCK_WAIT_S = 8.0
LOCK_ATTEMPT_S = 1.0
STALLED_HOLDER_S = 5.0  # A client that holds the write lock and is silent for this long is evicted.

ADVISORY_LOCK = 0x52_49_4E_47  # Arbitrary application-specific lock ID.
TENANT_MARK = ADVISORY_LOCK + 1  # Held in shared mode by each write transaction of a tenant.
LOCK_NOT_AVAILABLE = "55P03"
SCHEMA_CHANGE = "ringstack schema change"
SERVER_US = "(extract(epoch from clock_timestamp()) * 1000000)::bigint"
SERVER_SETTINGS = {
    "client_min_messages": "warning",  # `PostgresConnection.commit` depends on warnings.
    "idle_in_transaction_session_timeout": "8000",
    "statement_timeout": f"{STATEMENT_S * 1000:.0f}",
    "tcp_keepalives_idle": "3",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "3",
}
READ_CLOCK = sa.text(f"SELECT {SERVER_US}")
_LOCK = (
    f"set_config('lock_timeout', '{LOCK_ATTEMPT_S * 1000:.0f}', true), "
    f"pg_advisory_xact_lock({ADVISORY_LOCK}), set_config('lock_timeout', '0', true), {SERVER_US}"
)
TAKE_LOCK = sa.text(f"SELECT {_LOCK}")
TAKE_LOCK_AS_TENANT = sa.text(f"SELECT pg_advisory_xact_lock_shared({TENANT_MARK}), {_LOCK}")
HAS_WAITING_TENANT = sa.text(
    "SELECT count(*) > 0 FROM pg_locks AS mark JOIN pg_locks AS waiter USING (pid) "
    "WHERE mark.locktype = 'advisory' AND mark.objid::bigint = :mark AND NOT waiter.granted "
    "AND waiter.locktype = 'advisory' "
    "AND mark.database = (SELECT oid FROM pg_database WHERE datname = current_database())"
).bindparams(mark=TENANT_MARK)
# A migration may run long statements, and imports code between them.
ALLOW_SCHEMA_CHANGE = sa.text(
    f"SELECT set_config('application_name', '{SCHEMA_CHANGE}', true), "
    "set_config('statement_timeout', '0', true), "
    "set_config('idle_in_transaction_session_timeout', '60000', true)"
)
# The server's own timeouts miss a client that stops between the messages of one statement, or that
# stops reading a result. A commit that waits for a standby has another wait event.
EVICT_STALLED_HOLDER = sa.text(
    "SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid) "
    "WHERE locktype = 'advisory' AND granted AND classid = 0 AND objid::bigint = :lock "
    "AND datname = current_database() AND usename = current_user AND wait_event_type = 'Client' "
    "AND application_name <> :exempt "
    "AND state_change < clock_timestamp() - make_interval(secs => :silent_s)"
).bindparams(lock=ADVISORY_LOCK, exempt=SCHEMA_CHANGE, silent_s=STALLED_HOLDER_S)


class PostgresConnection(Connection):
    """One transaction's connection, which a watchdog aborts if the server stays silent.

    Args:
        connection: SQLAlchemy's connection.
        driver: The asyncpg connection underneath.
        on_silence: Called repeatedly while the transaction makes no progress.
    """

    def __init__(
        self, connection: AsyncConnection, driver: Any, on_silence: Callable[[], object]
    ) -> None:
        super().__init__()
        self.sqlalchemy = connection
        self.limit_s = STATEMENT_S  # The longest time between the starts of two statements.
        self.has_timed_out = False
        self._driver = driver
        self._on_silence = on_silence
        self._loop = asyncio.get_running_loop()
        self._progress_s = self._loop.time()
        self._watchdog = self._loop.call_later(WATCHDOG_S, self._check_progress)

    async def execute(
        self, statement: sa.Executable, values: Parameters | Sequence[Parameters] | None = None
    ) -> Result[*tuple[Any, ...]]:
        self._progress_s = self._loop.time()
        return await _result(await self.sqlalchemy.execute(statement, values))

    async def exec_driver_sql(
        self, sql: str, values: Sequence[object] = ()
    ) -> Result[*tuple[Any, ...]]:
        self._progress_s = self._loop.time()
        return await _result(await self.sqlalchemy.exec_driver_sql(sql, tuple(values)))

    async def run_sync(self, function: Callable[..., T], *arguments: object) -> T:
        self._progress_s = self._loop.time()
        return await self.sqlalchemy.run_sync(function, *arguments)

    def begin_nested(self) -> AbstractAsyncContextManager[object]:
        return self.sqlalchemy.begin_nested()

    def check_open(self) -> None:
        if self._driver.is_closed():
            raise database_unavailable()

    async def commit(self) -> None:
        """Commit, or raise ServerUnavailable if the commit may not survive a failover.

        If the wait for a synchronous standby is cancelled, PostgreSQL makes the transaction visible
        and reports success with a warning. Such a commit is never acknowledged. When this task is
        cancelled, the connection is aborted, because asyncpg would otherwise cancel that wait.
        """
        self.check_open()  # The driver's commit does nothing on a closed connection.
        warnings: list[str] = []

        def on_message(_driver: object, message: object) -> None:
            warnings.append(str(message))

        self.limit_s, self._progress_s = COMMIT_S, self._loop.time()
        self._driver.add_log_listener(on_message)
        committing = asyncio.create_task(self.sqlalchemy.commit())
        try:
            await asyncio.shield(committing)
        except asyncio.CancelledError:
            self._driver.terminate()
            await asyncio.gather(committing, return_exceptions=True)
            raise
        finally:
            self._driver.remove_log_listener(on_message)
        if warnings:
            raise ServerUnavailable(f"the commit is not confirmed: {warnings[0]}")

    async def release(self) -> None:
        """Roll back, and return the connection to the pool or discard it."""
        self.limit_s, self._progress_s = RESPONSE_S, self._loop.time()
        try:
            if not self._driver.is_closed():
                await self.sqlalchemy.rollback()
        except (sa.exc.SQLAlchemyError, OSError):  # The server rolls back a lost connection.
            self._driver.terminate()
        finally:
            self._watchdog.cancel()
        if self._driver.is_closed():
            await self.sqlalchemy.invalidate()
        await self.sqlalchemy.close()

    def _check_progress(self) -> None:
        silent_s = self._loop.time() - self._progress_s
        if silent_s >= self.limit_s:
            self.has_timed_out = True
            self._driver.terminate()
            return
        if silent_s >= SUSPECT_S:
            self._on_silence()
        self._watchdog = self._loop.call_later(WATCHDOG_S, self._check_progress)


async def _result(result: sa.CursorResult[Any]) -> Result[*tuple[Any, ...]]:
    if not result.returns_rows:
        return Result((), [], result.rowcount)
    all_rows: list[Any] = []
    while batch := result.fetchmany(BATCH_ROWS):
        all_rows += map(tuple, batch)
        if len(batch) == BATCH_ROWS:
            await asyncio.sleep(0)
    # SQLAlchemy's names are a subclass of str, which msgspec rejects as a key.
    return Result(tuple(map(str, result.keys())), all_rows, result.rowcount)


class PostgresBackend:
    """A pool of connections to a PostgreSQL server, whose time `clock` follows.

    Reads and writes have separate circuit breakers, because reads still work while the write lock
    is stuck or no synchronous standby responds.
    """

    def __init__(self, url: str, clock: Clock) -> None:
        self._clock = clock
        self._engine = create_async_engine(
            url,
            pool_size=POOL_SIZE,
            max_overflow=-1,  # `_readers` and the caller's write lock limit the connections.
            hide_parameters=True,  # Keep the parameters of failed statements out of the log.
            # A standby would serve outdated rows, and would grant the advisory lock.
            connect_args={"server_settings": SERVER_SETTINGS, "target_session_attrs": "primary"},
            **JSON_OPTIONS,
        )
        self._drivers: weakref.WeakSet[Any] = weakref.WeakSet()
        self._readers = asyncio.Semaphore(READERS_MAX)
        self._reads = CircuitBreaker(self._probe_server)
        self._writes = CircuitBreaker(self._probe_lock)
        sa.event.listen(self._engine.sync_engine, "checkout", _reject_closed)

    @contextlib.asynccontextmanager
    async def read(self) -> AsyncIterator[Connection]:
        await self._reads.wait_for_recovery()
        self._reads.check()
        async with asyncio.timeout(STATEMENT_S):
            await self._readers.acquire()
        try:
            self._reads.check()
            async with self._connect() as connection:
                await connection.sqlalchemy.execution_options(isolation_level="REPEATABLE READ")
                if self._clock.age_s() > CLOCK_MAX_AGE_S:
                    self._clock.set((await connection.execute(READ_CLOCK)).scalar_one())
                yield connection
        finally:
            self._readers.release()

    async def wait_for_recovery(self) -> None:
        await self._writes.wait_for_recovery()

    @contextlib.asynccontextmanager
    async def write(self) -> AsyncIterator[Connection]:
        self._writes.check()
        async with self._connect() as connection:
            await self._take_lock(connection, LOCK_WAIT_S)
            yield connection
            await connection.commit()

    async def has_waiting_tenant(self) -> bool:
        async with self.read() as connection:
            return bool((await connection.execute(HAS_WAITING_TENANT)).scalar_one())

    @contextlib.asynccontextmanager
    async def alter(self) -> AsyncIterator[Connection]:
        async with self._connect() as connection:
            await self._take_lock(connection, math.inf)  # Another node may be migrating.
            await connection.execute(ALLOW_SCHEMA_CHANGE)
            connection.limit_s = math.inf
            yield connection
            await connection.commit()

    async def close(self) -> None:
        await self._reads.close()
        await self._writes.close()
        await self._engine.dispose()

    @contextlib.asynccontextmanager
    async def _connect(self) -> AsyncIterator[PostgresConnection]:
        """Yield a connection and roll it back at the end. Raise ServerUnavailable if it fails."""
        try:
            async with asyncio.timeout(RESPONSE_S):
                pooled = await self._engine.connect()
        except Exception as error:  # The driver's errors have no common base class.
            raise self._trip(describe(getattr(error, "orig", error))) from error
        driver: Any = (await pooled.get_raw_connection()).driver_connection
        self._drivers.add(driver)
        connection = PostgresConnection(pooled, driver, self._reads.start_probe)
        try:
            yield connection
        except Exception as error:
            if connection.has_timed_out:
                raise self._trip(f"no response within {connection.limit_s:.0f} s") from error
            if driver.is_closed():
                raise ServerUnavailable(describe(getattr(error, "orig", error))) from error
            raise
        finally:
            await asyncio.shield(connection.release())

    def _trip(self, reason: str) -> ServerUnavailable:
        self._reads.trip(reason)
        self._writes.trip(reason)
        return ServerUnavailable(reason)

    async def _take_lock(self, connection: PostgresConnection, wait_s: float) -> None:
        """Take the write lock and set the clock, or raise ServerUnavailable after `wait_s`."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + wait_s
        connection.limit_s = LOCK_ATTEMPT_S + RESPONSE_S
        statement = TAKE_LOCK_AS_TENANT if is_tenant() else TAKE_LOCK
        while loop.time() < deadline_s:
            try:
                self._clock.set((await connection.execute(statement)).one()[-1])
            except sa.exc.DBAPIError as error:
                if getattr(error.orig, "sqlstate", None) != LOCK_NOT_AVAILABLE:
                    raise
            else:
                connection.limit_s = STATEMENT_S
                return
            await connection.sqlalchemy.rollback()
            if (await connection.execute(EVICT_STALLED_HOLDER)).scalar():
                log.warning("ended the session of a stalled client that held the write lock")
        self._writes.trip(reason := f"the write lock was not released within {wait_s:.0f} s")
        raise ServerUnavailable(reason)

    async def _probe_server(self) -> None:
        """Run a trivial statement. If the server is silent, abort all older connections too."""
        connection, older_drivers = None, list(self._drivers)
        try:
            async with self._connect() as connection:
                connection.limit_s = RESPONSE_S
                await connection.execute(READ_CLOCK)
        except (ServerUnavailable, sa.exc.SQLAlchemyError) as error:
            if isinstance(error.__cause__, TimeoutError) or (
                connection is not None and connection.has_timed_out
            ):
                for driver in older_drivers:
                    driver.terminate()
            raise self._trip(describe(getattr(error, "orig", error))) from error

    async def _probe_lock(self) -> None:
        try:
            async with self._connect() as connection:
                await self._take_lock(connection, LOCK_WAIT_S)
        except sa.exc.SQLAlchemyError as error:
            raise ServerUnavailable(describe(getattr(error, "orig", error))) from error
        self._reads.reset()  # Their own probe may still be waiting for the previous server.


def _reject_closed(connection: Any, _record: object, _proxy: object) -> None:
    """Make the pool replace a connection that was closed while it was idle."""
    if connection.driver_connection.is_closed():
        raise sa.exc.DisconnectionError
