"""The sessions of the PostgreSQL backend, and their pool.

A round trip costs more than most statements. The message that ends a transaction therefore also
begins the next one. Until its first statement, such a chained transaction has no snapshot and no
locks. The message has its own BEGIN, because `AND CHAIN` can lose the isolation level in an abort.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
from collections.abc import Iterator
from typing import Any

import asyncpg
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

from core.sql.connection import Result
from core.sql.statements import Prepared, convert_rows

RESPONSE_S = 5.0  # Limit for connecting, and for a statement that does no work.
ROLLBACK_WAIT_S = 1.0  # After this wait for a rollback, a transaction uses another session.
CANCEL_S = 2.0  # Limit for the rollback of an interrupted session.
CHAINED_S = 3.0  # An unused transaction ends well before `idle_in_transaction_session_timeout`.
BATCH_ROWS = 200  # Rows decoded before other tasks may run.
CACHED_STATEMENTS = 256
DRIVER_ERRORS = (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)
ERROR_TYPES = (
    (asyncpg.IntegrityConstraintViolationError, sa.exc.IntegrityError),
    (asyncpg.SyntaxOrAccessError, sa.exc.ProgrammingError),
    ((asyncpg.InternalServerError, asyncpg.InternalClientError), sa.exc.InternalError),
    (Exception, sa.exc.DBAPIError),
)


class Mode(enum.Enum):
    """A kind of transaction, and the statement that begins it."""

    AUTOCOMMIT = ""
    SNAPSHOT = "BEGIN ISOLATION LEVEL REPEATABLE READ"
    WRITE = "BEGIN ISOLATION LEVEL READ COMMITTED"  # Sees the commits of earlier lock holders.


class Session:
    """One connection to the server. Statements run on `driver`, which is asyncpg's connection."""

    def __init__(self, pool: Pool, sqlalchemy: AsyncConnection, driver: Any) -> None:
        self.pool = pool
        self.sqlalchemy = sqlalchemy
        self.driver = driver
        self.mode = Mode.AUTOCOMMIT
        self.last_use = Mode.AUTOCOMMIT  # Unlike `mode`, this outlasts a chained transaction.
        self.statements: dict[str, tuple[Any, tuple[str, ...]]] = {}  # In order of last use.
        # After a cancellation, the driver's cancel request could reach a later statement.
        self.is_interrupted = False
        # A statement that fails in the client leaves its implicit transaction open, with its locks.
        self.has_failed = False
        self.rollback: asyncio.Task[None] | None = None  # Set while it runs in the background.
        self.expires_s = 0.0
        self.expiry: asyncio.TimerHandle | None = None

    async def control(self, sql: str) -> None:
        """Run statements that return nothing, in one round trip."""
        with self._translated_errors(sql):
            await self.driver.execute(sql)

    async def begin(self, mode: Mode) -> None:
        """Begin a transaction, unless a chained one has this mode."""
        self.last_use, self.has_failed = mode, False
        if mode is not self.mode:
            rollback = "" if self.mode is Mode.AUTOCOMMIT else "ROLLBACK;"
            self.mode = mode
            await self.control(rollback + mode.value)

    async def run(self, prepared: Prepared) -> Result[*tuple[Any, ...]]:
        """Run a translated statement, which takes a second round trip on its first use."""
        with self._translated_errors(prepared.sql):
            statement, names = await self._prepare(prepared.sql)
            if len(prepared.values) > 1:
                await statement.executemany(prepared.values)
                return Result((), [], -1)
            records = await statement.fetch(*prepared.values[0])
            count = (statement.get_statusmsg() or "").rpartition(" ")[2]
        all_rows: list[Any] = []
        for start in range(0, len(records), BATCH_ROWS):
            if start:
                await asyncio.sleep(0)
            batch = [*map(tuple, records[start : start + BATCH_ROWS])]
            all_rows += convert_rows(batch, prepared.processors)
        return Result(names, all_rows, int(count) if count.isdecimal() else -1)

    async def _prepare(self, sql: str) -> tuple[Any, tuple[str, ...]]:
        if (entry := self.statements.pop(sql, None)) is None:
            statement = await self.driver.prepare(sql)
            entry = statement, tuple(column.name for column in statement.get_attributes())
        self.statements[sql] = entry
        if len(self.statements) > CACHED_STATEMENTS:
            del self.statements[next(iter(self.statements))]
        return entry

    @contextlib.contextmanager
    def _translated_errors(self, sql: str) -> Iterator[None]:
        """Wrap a driver error as SQLAlchemy does, without the values, which may be secret."""
        try:
            yield
        except asyncio.CancelledError:
            self.is_interrupted = True
            raise
        except DRIVER_ERRORS as error:
            self.has_failed = True
            if isinstance(error, asyncpg.InvalidCachedStatementError | asyncpg.InternalServerError):
                self.pool.clear_statements()  # Another process has changed the schema.
            cause = self.sqlalchemy.dialect.loaded_dbapi.Error(error.args[0], error)
            wrapper = next(wrapper for kind, wrapper in ERROR_TYPES if isinstance(error, kind))
            is_lost = self.driver.is_closed()
            raise wrapper(sql, None, cause, connection_invalidated=is_lost) from error

    def start_rollback(self, *, chain: bool) -> asyncio.Task[None]:
        """Roll back in the background. A session that fails to do so is aborted."""
        if not chain:
            self.mode = Mode.AUTOCOMMIT
        sql = f"ROLLBACK;{self.mode.value}"
        self.rollback = asyncio.create_task(self._roll_back(sql, self.rollback))
        return self.rollback

    async def _roll_back(self, sql: str, previous: asyncio.Task[None] | None) -> None:
        is_reusable = False
        try:
            with contextlib.suppress(sa.exc.DBAPIError, OSError):
                async with asyncio.timeout(CANCEL_S if self.is_interrupted else RESPONSE_S):
                    if previous is not None:
                        await previous
                    await self.control(sql)
                is_reusable = not self.is_interrupted
        finally:
            if self.rollback is asyncio.current_task():
                self.rollback = None
            if not is_reusable:
                self.driver.terminate()  # The server rolls back a lost connection.


class Pool:
    """The sessions of one process. The caller limits their number. `engine` only connects."""

    def __init__(self, engine: AsyncEngine) -> None:
        self.sessions: set[Session] = set()
        self._engine = engine
        self._idle: list[Session] = []  # In order of release.

    async def acquire(self, mode: Mode) -> Session:
        """Return a session, or raise TimeoutError or any driver error.

        The latest session of `mode` is preferred, because it has prepared that mode's statements.
        """
        now_s = asyncio.get_running_loop().time()
        while self._idle:
            matching = [session for session in self._idle if session.last_use is mode]
            session = matching[-1] if matching else self._idle[0]
            self._remove_idle(session)
            # If the event loop has not run for a while, the server may have ended the session.
            if session.mode is not Mode.AUTOCOMMIT and now_s > session.expires_s:
                session.start_rollback(chain=False)
            if session.rollback is not None:
                try:
                    async with asyncio.timeout_at(now_s + ROLLBACK_WAIT_S):
                        await asyncio.wait([session.rollback])
                except TimeoutError:
                    session.driver.terminate()
                except BaseException:
                    self.release(session)
                    raise
            if not session.driver.is_closed():
                return session
            self.sessions.discard(session)
        async with asyncio.timeout_at(now_s + RESPONSE_S):
            connection = await self._engine.connect()
        raw = await connection.get_raw_connection()
        session = Session(self, connection, raw.driver_connection)
        raw.detach()
        self.sessions.add(session)
        return session

    def release(self, session: Session) -> None:
        """Accept a session whose transaction is unused, or whose rollback has started."""
        self._idle.append(session)
        if session.mode is not Mode.AUTOCOMMIT:
            loop = asyncio.get_running_loop()
            session.expires_s = loop.time() + CHAINED_S
            session.expiry = loop.call_later(CHAINED_S, lambda: session.start_rollback(chain=False))

    def _remove_idle(self, session: Session) -> None:
        self._idle.remove(session)
        if session.expiry is not None:
            session.expiry.cancel()

    def clear_statements(self) -> None:
        """Discard the prepared statements, whose types a schema change can invalidate."""
        for session in self.sessions:
            session.statements.clear()

    async def close(self) -> None:
        """Close the idle sessions."""
        while self._idle:
            self._remove_idle(session := self._idle[-1])
            self.sessions.discard(session)
            try:
                if session.rollback is not None:
                    await asyncio.wait([session.rollback])
                with contextlib.suppress(*DRIVER_ERRORS, OSError):
                    await session.driver.close()
            finally:
                session.driver.terminate()
