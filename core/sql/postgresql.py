"""The PostgreSQL backend, on asyncpg.

The server, the network and other clients may each stop at any point without closing a connection,
so every wait has a limit. See "Database outages" in docs/internals/high-availability.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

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
from core.sql.postgresql_pool import RESPONSE_S, Mode, Pool, Session
from core.sql.statements import JSON_OPTIONS, Prepared, prepare

log = logging.getLogger("ringstack.database")

READERS_MAX = 14
CLOCK_MAX_AGE_S = 5.0

WATCHDOG_S = 1.0
SUSPECT_S = 2.0  # After this much silence, a second connection checks that the server responds.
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
        session: The session, which `release` returns to its pool.
        on_silence: Called repeatedly while the transaction makes no progress.
    """

    def __init__(self, session: Session, on_silence: Callable[[], object]) -> None:
        super().__init__()
        self.limit_s = STATEMENT_S  # The longest time between the starts of two statements.
        self.has_timed_out = False
        self._session = session
        self._driver = session.driver
        self._has_committed = self._is_released = False
        self._on_silence = on_silence
        self._loop = asyncio.get_running_loop()
        self._progress_s = self._loop.time()
        self._watchdog = self._loop.call_later(WATCHDOG_S, self._check_progress)

    async def execute(
        self, statement: sa.Executable, values: Parameters | Sequence[Parameters] | None = None
    ) -> Result[*tuple[Any, ...]]:
        value_sets = values if isinstance(values, Sequence) else [values or {}]
        session = self._use()
        return await session.run(prepare(statement, value_sets, session.sqlalchemy.dialect))

    async def exec_driver_sql(
        self, sql: str, values: Sequence[object] = ()
    ) -> Result[*tuple[Any, ...]]:
        return await self._use().run(Prepared(sql, [values]))

    async def control(self, sql: str) -> None:
        """Run statements that return nothing, such as SAVEPOINT."""
        await self._use().control(sql)

    async def run_sync(self, function: Callable[..., T], *arguments: object) -> T:
        session = self._use()
        try:
            async with session.sqlalchemy.begin():  # With AUTOCOMMIT, this sends no statements.
                return await session.sqlalchemy.run_sync(function, *arguments)
        except asyncio.CancelledError:
            session.is_interrupted = True
            raise
        finally:
            session.pool.clear_statements()

    @contextlib.asynccontextmanager
    async def begin_nested(self) -> AsyncIterator[None]:
        await self.control("SAVEPOINT nested")  # The name refers to the innermost savepoint.
        try:
            yield
            await self.control("RELEASE nested")
        except BaseException:
            if not self._is_lost():
                await self.control("ROLLBACK TO nested; RELEASE nested")
            raise

    def _use(self) -> Session:
        assert not self._is_released, "the transaction has ended"
        self.check_open()
        self._progress_s = self._loop.time()
        return self._session

    def _is_lost(self) -> bool:
        return self._session.is_interrupted or bool(self._driver.is_closed())

    def check_open(self) -> None:
        if self._is_lost():
            raise database_unavailable()

    async def commit(self) -> None:
        """Commit, or raise ServerUnavailable if the commit may not survive a failover.

        If the wait for a synchronous standby is cancelled, PostgreSQL makes the transaction visible
        and reports success with a warning. Such a commit is never acknowledged. When this task is
        cancelled, the connection is aborted, because asyncpg would otherwise cancel that wait.
        """
        self.check_open()
        warnings: list[str] = []

        def on_message(_driver: object, message: object) -> None:
            warnings.append(str(message))

        self.limit_s, self._progress_s = COMMIT_S, self._loop.time()
        self._driver.add_log_listener(on_message)
        # In an aborted transaction, COMMIT would roll back without an error, but SELECT fails.
        check = "SELECT 1;" if self._session.has_failed else ""
        committing = asyncio.create_task(self.control(f"{check}COMMIT;{Mode.WRITE.value}"))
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
        self._has_committed = True

    async def release(self) -> None:
        """Return the session to the pool. A write or a lost session waits for its rollback."""
        session, rollback = self._session, None
        self._is_released = True
        self._watchdog.cancel()
        has_begun = session.mode is not Mode.AUTOCOMMIT or session.has_failed
        if self._is_lost() or (
            not self._has_committed and (has_begun or self._driver.is_in_transaction())
        ):
            rollback = session.start_rollback(chain=True)
        session.pool.release(session)
        if rollback is not None and (session.mode is Mode.WRITE or self._is_lost()):
            await asyncio.wait([rollback])

    def _check_progress(self) -> None:
        silent_s = self._loop.time() - self._progress_s
        if silent_s >= self.limit_s:
            self.has_timed_out = True
            self._driver.terminate()
            return
        if silent_s >= SUSPECT_S:
            self._on_silence()
        self._watchdog = self._loop.call_later(WATCHDOG_S, self._check_progress)


class PostgresBackend:
    """A pool of connections to a PostgreSQL server, whose time `clock` follows.

    Reads and writes have separate circuit breakers, because reads still work while the write lock
    is stuck or no synchronous standby responds.
    """

    def __init__(self, url: str, clock: Clock) -> None:
        self._clock = clock
        engine = create_async_engine(
            url,
            poolclass=sa.NullPool,
            isolation_level="AUTOCOMMIT",  # Sessions begin and end their own transactions.
            hide_parameters=True,  # Keep the parameters of failed statements out of the log.
            # A standby would serve outdated rows, and would grant the advisory lock.
            connect_args={"server_settings": SERVER_SETTINGS, "target_session_attrs": "primary"},
            **JSON_OPTIONS,
        )
        self._pool = Pool(engine)  # `_readers` and the caller's write lock limit its size.
        self._readers = asyncio.Semaphore(READERS_MAX)
        self._reads = CircuitBreaker(self._probe_server)
        self._writes = CircuitBreaker(self._probe_lock)

    @contextlib.asynccontextmanager
    async def read(self, *, snapshot: bool = True) -> AsyncIterator[Connection]:
        await self._reads.wait_for_recovery()
        self._reads.check()
        async with asyncio.timeout(STATEMENT_S if self._readers.locked() else None):
            await self._readers.acquire()
        try:
            self._reads.check()
            async with self._connect(Mode.SNAPSHOT if snapshot else Mode.AUTOCOMMIT) as connection:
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
        async with self._connect(Mode.WRITE) as connection:
            await self._take_lock(connection, LOCK_WAIT_S)
            yield connection
            await connection.commit()

    async def has_waiting_tenant(self) -> bool:
        async with self.read() as connection:
            return bool((await connection.execute(HAS_WAITING_TENANT)).scalar_one())

    @contextlib.asynccontextmanager
    async def alter(self) -> AsyncIterator[Connection]:
        async with self._connect(Mode.WRITE) as connection:
            await self._take_lock(connection, math.inf)  # Another node may be migrating.
            await connection.execute(ALLOW_SCHEMA_CHANGE)
            connection.limit_s = math.inf
            yield connection
            await connection.commit()

    async def close(self) -> None:
        await self._reads.close()
        await self._writes.close()
        await self._pool.close()

    @contextlib.asynccontextmanager
    async def _connect(self, mode: Mode) -> AsyncIterator[PostgresConnection]:
        """Yield a connection and roll it back at the end. Raise ServerUnavailable if it fails."""
        try:
            session = await self._pool.acquire(mode)
        except Exception as error:  # The driver's errors have no common base class.
            raise self._trip(describe(getattr(error, "orig", error))) from error
        connection = PostgresConnection(session, self._reads.start_probe)
        try:
            connection.limit_s = RESPONSE_S
            await session.begin(mode)
            connection.limit_s = STATEMENT_S
            yield connection
        except Exception as error:
            if connection.has_timed_out:
                reason = f"no response within {connection.limit_s:.0f} s"
                raise self._trip(reason) from TimeoutError(reason)
            if session.driver.is_closed():
                raise ServerUnavailable(describe(getattr(error, "orig", error))) from error
            raise
        finally:
            await connection.release()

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
            await connection.control(f"ROLLBACK;{Mode.WRITE.value}")
            if (await connection.execute(EVICT_STALLED_HOLDER)).scalar():
                log.warning("ended the session of a stalled client that held the write lock")
        self._writes.trip(reason := f"the write lock was not released within {wait_s:.0f} s")
        raise ServerUnavailable(reason)

    async def _probe_server(self) -> None:
        """Run a trivial statement. If the server is silent, abort all older connections too."""
        older_drivers = [session.driver for session in self._pool.sessions]
        try:
            async with self._connect(Mode.AUTOCOMMIT) as connection:
                connection.limit_s = RESPONSE_S
                await connection.execute(READ_CLOCK)
        except (ServerUnavailable, sa.exc.SQLAlchemyError) as error:
            if isinstance(error.__cause__, TimeoutError):
                for driver in older_drivers:
                    driver.terminate()
            raise self._trip(describe(getattr(error, "orig", error))) from error

    async def _probe_lock(self) -> None:
        try:
            async with self._connect(Mode.WRITE) as connection:
                await self._take_lock(connection, LOCK_WAIT_S)
        except sa.exc.SQLAlchemyError as error:
            raise ServerUnavailable(describe(getattr(error, "orig", error))) from error
        self._reads.reset()  # Their own probe may still be waiting for the previous server.
