"""Control plane database: SQLite in the data directory, or PostgreSQL.

Both backends give the same guarantees. Reads see one consistent snapshot. Writers are serialised,
by an immediate transaction in SQLite and an advisory lock in PostgreSQL, so a check made in a write
transaction still holds at commit.

Within a process, projects share the write lock by time, and their transactions have a deadline
(docs/internals/fairness.md). Statements use bound parameters only.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import sqlalchemy as sa

from core.errors import Full, Unavailable
from core.fair_lock import REQUESTER, FairLock, is_tenant
from core.fair_scheduler import current_meter
from core.observability.trace import Span
from core.sql.clock import Clock
from core.sql.connection import Backend, ServerUnavailable, database_unavailable
from core.sql.connection import Connection as Connection  # noqa: PLC0414
from core.sql.deadline import Deadline, limited
from core.sql.outage import OutageTracker
from core.sql.sqlite import Connect, SqliteBackend, SqliteConnection

log = logging.getLogger("ringstack.database")

CLOSE_S = 5.0
WRITE_QUEUE_S = 30.0
PROJECT_READERS_MAX = 8  # The backends have more connections, so some remain for other projects.
LONG_WRITE_S = 0.02  # The CPU time above which a project leaves the writer to others afterwards.
AFTER = "ringstack_after"
CHANGED = "ringstack_changed"
EVENTS = "ringstack_happened"
# Error codes that mean the database is unavailable, rather than that the statement is wrong.
# SQLite: locked, I/O error, full, cannot open. PostgreSQL: connection, resources, operator
# intervention, system error.
SQLITE_UNAVAILABLE = frozenset({5, 6, 10, 13, 14})
POSTGRESQL_FULL = "53100"
FULL_MESSAGE = "The database disk is full: free some space, then try again."
POSTGRESQL_UNAVAILABLE = frozenset({"08", "53", "57", "58"})
POSTGRESQL_READ_ONLY = "25006"  # A standby, or a primary during a switchover.

Changes = Mapping[str, set[str]]  # Changed IDs by resource type.
AccountingHook = Callable[[Connection, Changes], Awaitable[None]]
# Called at the start of each write transaction of a task. It raises if the task may no longer write
# (see core/jobs/attempt.py).
GUARD: ContextVar[Callable[[Connection], Awaitable[None]] | None] = ContextVar(
    "guard", default=None
)


def after_commit(db: Connection, name: str, wake: Callable[[], None]) -> None:
    """Call `wake` after this write transaction commits, but not if it fails.

    If several callbacks are registered under the same `name`, only the last one is called.
    """
    db.info[AFTER][name] = wake


def changed(db: Connection, kind: str, *names: str) -> None:
    """Mark resources as changed in this write transaction.

    `kind` is a resource type such as `server` or `volume`. The hooks in `Database.accounting_hooks`
    process the changes just before commit.
    """
    db.info[CHANGED].setdefault(kind, set()).update(names)


class ResourceEvent(NamedTuple):
    """Action, such as `create`, performed on a resource.

    `row` contains the resource's ID, or the whole row if the resource was deleted.
    """

    kind: str
    action: str
    row: Mapping[str, Any]


def record_event(db: Connection, kind: str, action: str, row: Mapping[str, Any]) -> None:
    """Record a resource event in this write transaction.

    The hooks in `Database.accounting_hooks` read it with `recorded_events` just before commit.
    """
    db.info[EVENTS].append(ResourceEvent(kind, action, row))


def recorded_events(db: Connection) -> list[ResourceEvent]:
    """Return the resource events of this write transaction, in order."""
    return list(db.info[EVENTS])


def is_unavailable(error: sa.exc.DBAPIError) -> bool:
    """Return True if the error means that the database is temporarily unavailable."""
    number = getattr(error.orig, "sqlite_errorcode", 0) & 0xFF
    state = getattr(error.orig, "sqlstate", None) or ""
    unavailable = (
        number in SQLITE_UNAVAILABLE
        or state[:2] in POSTGRESQL_UNAVAILABLE
        or state == POSTGRESQL_READ_ONLY
    )
    # asyncpg raises InternalError on a connection whose operation was interrupted.
    return error.connection_invalidated or unavailable or isinstance(error, sa.exc.InternalError)


def is_full(error: Exception) -> bool:
    """Return True if the error means that the database's disk is full."""
    cause = getattr(error, "orig", error)
    number = getattr(cause, "sqlite_errorcode", 0) & 0xFF
    return number == sqlite3.SQLITE_FULL or getattr(cause, "sqlstate", None) == POSTGRESQL_FULL


class _Writer(NamedTuple):
    """A write transaction in progress."""

    task: asyncio.Task[Any] | None
    connection: Connection
    ended: asyncio.Event


SHARED_TRANSACTION: ContextVar[_Writer | None] = ContextVar("shared_transaction", default=None)
_IS_READING: ContextVar[bool] = ContextVar("is_reading", default=False)


class Database:
    """One process's handle to the database. `connect` opens the SQLite file."""

    def __init__(self, url: str, connect: Connect = SqliteConnection) -> None:
        self.url = url
        self.sqlite = url.startswith("sqlite")
        self._writing = FairLock()
        self._writer: _Writer | None = None
        self._project_writers: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._project_readers: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._clock = Clock()
        self.outages = OutageTracker()
        # Accounting hooks. Each runs inside a write transaction, just before commit, and receives
        # the IDs passed to `changed`.
        self.accounting_hooks: list[AccountingHook] = []
        # The resources that a service holds for a user's project, which is billed for them. Each
        # entry has the kind, the column with the resource's ID and the column with the project's.
        self.billed_resources: list[tuple[str, sa.Column[str], sa.Column[str]]] = []
        # Hooks awaited after each commit, before the writer continues.
        self.commit_hooks: list[Callable[[], Awaitable[None]]] = []
        self._backend: Backend
        if self.sqlite:
            self._backend = SqliteBackend(url, connect)
        else:
            from core.sql.postgresql import PostgresBackend

            self._backend = PostgresBackend(url, self._clock)

    def now_us(self, wall_us: int) -> int:
        """Return the shared database time in microseconds since 1970 UTC.

        `wall_us` is this machine's wall-clock time.
        """
        return self._clock.follow(wall_us) if self.sqlite else self._clock.now_us()

    @contextlib.asynccontextmanager
    async def _connected(
        self, transaction: AbstractAsyncContextManager[Connection]
    ) -> AsyncIterator[Connection]:
        """Yield the connection of one of the backend's transactions.

        Raises:
            Full: The database's disk is full.
            Unavailable: The database is unreachable or stays locked for too long.
        """
        connected = False
        try:
            async with transaction as connection:
                connected = True
                yield connection
        except Exception as error:
            is_outage = isinstance(error, ServerUnavailable) or (
                isinstance(error, sa.exc.DBAPIError) and is_unavailable(error)
            )
            if connected and not is_outage:
                raise
            log.warning("the database is unavailable: %r", getattr(error, "orig", error))
            if self._clock.is_set:
                now_us = self._clock.now_us()
                self.outages.record(now_us, now_us)
            if is_full(error):
                raise Full("DatabaseFull", FULL_MESSAGE) from error
            raise database_unavailable() from error

    @contextlib.asynccontextmanager
    async def shared_transaction(self) -> AsyncIterator[Connection]:
        """Open a write transaction that all of this task's reads and writes join.

        One service can thus call another as a client would, and commit or roll back the combined
        result.

        Each inner transaction is a savepoint and is atomic on its own. Code in the block must not
        wait for anything except the database. The transaction has a deadline, even in a job.
        """
        with limited():
            async with self.write() as connection:
                token = SHARED_TRANSACTION.set(self._writer)
                try:
                    yield connection
                finally:
                    SHARED_TRANSACTION.reset(token)

    def _shared(self) -> Connection | None:
        """Return the connection of this task's `shared_transaction` block, or None outside one."""
        writer = SHARED_TRANSACTION.get()
        # Child tasks inherit the variable and may outlive the block.
        if writer is None or writer is not self._writer:
            return None
        return writer.connection if writer.task is asyncio.current_task() else None

    @contextlib.asynccontextmanager
    async def read(self, *, snapshot: bool = True) -> AsyncIterator[Connection]:
        """Yield a connection with a consistent snapshot, or raise Unavailable.

        With `snapshot=False`, each statement may see newer commits, and must be a SELECT. That
        saves a round trip to PostgreSQL, so use it for a frequent read of one statement.
        """
        if (shared := self._shared()) is not None:
            yield shared
            return
        async with (
            Span("read", "database"),
            self._turn_to_read(),
            self._connected(self._backend.read(snapshot=snapshot)) as connection,
        ):
            yield connection

    @contextlib.asynccontextmanager
    async def _turn_to_read(self) -> AsyncIterator[None]:
        """Limit a project's concurrent reads, except those inside another transaction."""
        is_writing = self._writer is not None and self._writer.task is asyncio.current_task()
        if current_meter() is None or not is_tenant() or is_writing or _IS_READING.get():
            yield
            return
        readers = asyncio.Semaphore(PROJECT_READERS_MAX)
        async with self._project_readers.setdefault(REQUESTER.get(), readers):
            _IS_READING.set(True)
            try:
                yield
            finally:
                _IS_READING.set(False)

    @contextlib.asynccontextmanager
    async def write(self) -> AsyncIterator[Connection]:
        """Open an exclusive write transaction that commits if the block succeeds.

        Calls must not be nested: a caller that already has a transaction must pass its connection
        on.

        Raises:
            Unavailable: The database does not respond. If this happens at commit, the transaction
                may have been committed.
            Refused: The transaction has exceeded its deadline, and was rolled back.
        """
        if (shared := self._shared()) is not None:
            before = len(resource_events := shared.info[EVENTS])
            try:
                async with shared.begin_nested():
                    yield shared
            except BaseException:
                del resource_events[before:]
                raise
            return
        assert self._writer is None or self._writer.task is not asyncio.current_task(), (
            "a nested write transaction would deadlock"
        )
        await self._backend.wait_for_recovery()
        async with (
            Span("write", "database"),
            self._turn_to_write() as deadline,
            deadline.enforced(),
            self._connected(self._backend.write()) as connection,
        ):
            connection.info[AFTER] = after = dict[str, Callable[[], None]]()
            connection.info[CHANGED] = changes = dict[str, set[str]]()
            connection.info[EVENTS] = resource_events = list[ResourceEvent]()
            self._writer = writer = _Writer(asyncio.current_task(), connection, asyncio.Event())
            try:
                with deadline.running():
                    if (guard := GUARD.get()) is not None:
                        await guard(connection)
                    yield connection
                    for hook in self.accounting_hooks if changes or resource_events else ():
                        await self._run_accounting_hook(hook, connection, changes)
            finally:
                self._writer = None
                writer.ended.set()
        for wake in after.values():
            wake()
        for commit_hook in self.commit_hooks:
            await commit_hook()

    async def yield_to_writer(self) -> None:
        """Pause a bulk transfer until this process's write transaction has run its statements.

        Each PostgreSQL statement needs several iterations of the event loop. A transfer makes those
        iterations long, and the writers of all nodes would wait for the lock meanwhile. The caller
        must not be in a transaction.
        """
        if self._writer is not None and not self.sqlite:
            await self._writer.ended.wait()

    @contextlib.asynccontextmanager
    async def _turn_to_write(self) -> AsyncIterator[Deadline]:
        """Hold this process's write lock, and yield the deadline for a transaction.

        Raises:
            Unavailable: With PostgreSQL, the wait exceeds `WRITE_QUEUE_S`. A slow server trips no
                other limit, and the queue would grow long after its clients left.
        """
        meter = current_meter()
        deadline = Deadline(meter, self._is_contended)
        async with contextlib.AsyncExitStack() as stack:
            try:
                async with asyncio.timeout(None if self.sqlite else WRITE_QUEUE_S):
                    if meter is not None and is_tenant():
                        await stack.enter_async_context(self._project_turn(deadline))
                    await stack.enter_async_context(self._writing)
            except TimeoutError:
                log.warning("the database is overloaded: a write waited %.0f s", WRITE_QUEUE_S)
                raise database_unavailable() from None
            try:
                yield deadline
            finally:
                deadline.has_delayed_others = self._others_wait() or deadline.error is not None

    @contextlib.asynccontextmanager
    async def _project_turn(self, deadline: Deadline) -> AsyncIterator[None]:
        """Admit one transaction of a project at a time to the queue for the write lock.

        If a long transaction has delayed another project, the next one is admitted after an equally
        long pause. The other project can then run several short transactions in a row.
        """
        lock = self._project_writers.setdefault(REQUESTER.get(), asyncio.Lock())
        await lock.acquire()
        try:
            yield
        finally:
            if deadline.has_delayed_others and (pause_s := deadline.cpu_s()) > LONG_WRITE_S:
                asyncio.get_running_loop().call_later(pause_s, lock.release)
            else:
                lock.release()

    def _others_wait(self) -> bool:
        """Return True if another project waits for the write lock in this process."""
        return any(map(is_tenant, self._writing.waiting_requesters() - {REQUESTER.get()}))

    async def _is_contended(self) -> bool:
        try:
            return self._others_wait() or await self._backend.has_waiting_tenant()
        except (Unavailable, ServerUnavailable, sa.exc.DBAPIError, TimeoutError) as error:
            log.warning("the waiters for the write lock are unknown: %r", error)
            return True

    async def _run_accounting_hook(
        self, account_hook: AccountingHook, connection: Connection, changes: Changes
    ) -> None:
        """Run an accounting hook in a savepoint.

        If the hook fails, only its changes are rolled back and the transaction continues.
        """
        try:
            async with connection.begin_nested():
                await account_hook(connection, changes)
        except Exception as error:
            if isinstance(error, sa.exc.DBAPIError) and is_unavailable(error):
                raise
            connection.check_open()
            log.exception("the accounting hook failed for %s", ", ".join(sorted(changes)))

    @contextlib.asynccontextmanager
    async def alter(self) -> AsyncIterator[Connection]:
        """Open a write transaction for schema changes.

        Raises:
            Corrupt: A foreign key would be violated. Nothing is changed.
        """
        async with self._writing, self._connected(self._backend.alter()) as connection:
            yield connection

    async def close(self) -> None:
        """Close all connections, abandoning any that do not close within `CLOSE_S`."""
        try:
            async with asyncio.timeout(CLOSE_S):
                await self._backend.close()
        except TimeoutError:
            log.warning("a database connection did not close in time")


class Schema(NamedTuple):
    """A service's current tables and the Alembic revisions that lead to revision `head`.

    `scripts` is the directory that contains `versions/`. `version_table` is `PREFIX_version`, where
    `PREFIX_` starts the name of each of the service's tables.
    """

    metadata: sa.MetaData
    scripts: str
    version_table: str
    head: str
