"""SQL for the control plane: SQLite beside the data by default, PostgreSQL when configured.

Promises the same on both: reads see one consistent snapshot, writers run one after the other (an immediate
transaction in SQLite, an advisory lock in PostgreSQL), so that a check made inside a write transaction still
holds when it commits. Within a process they go round among projects. Statements take bound parameters only.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple

import aiosqlite
import msgspec
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, create_async_engine

from core.errors import Corrupt, Full, Refused, Unavailable
from core.observability.trace import Span
from core.sql import sqlite
from core.sql.clock import Clock
from core.sql.fair_lock import FairLock
from core.sql.outage import OutageTracker

log = logging.getLogger("ringstack.database")

BUSY_TIMEOUT_MS = 10_000
CLOSE_S = 5.0
POOL_SIZE = 5
WRITE = "ringstack_write"
ALTER = "ringstack_alter"
AFTER = "ringstack_after"
CHANGED = "ringstack_changed"
HAPPENED = "ringstack_happened"
ADVISORY_LOCK = 0x52_49_4E_47  # any number of ours
SERVER_US = "(extract(epoch from clock_timestamp()) * 1000000)::bigint"
CLOCK_OLD_S = 5.0
# what SQLite and PostgreSQL say when it is not the statement that is wrong: locked, input or output, full, cannot be opened;
# connections, resources, an operator who stops it, the system
SQLITE_AWAY = frozenset({5, 6, 10, 13, 14})
POSTGRESQL_FULL = "53100"
FULL = "The disk of the cloud's database is full: remove something, then try again."
AWAY = "The database cannot be used for now. Please try again later."
POSTGRESQL_AWAY = frozenset({"08", "53", "57", "58"})
POSTGRESQL_READ_ONLY = "25006"  # A standby, or a primary during a switchover.
# so that a client that lost its cable, or is frozen, keeps others from writing for some seconds only
POSTGRESQL_SETTINGS = {
    "idle_in_transaction_session_timeout": "8000",
    "tcp_keepalives_idle": "3",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "3",
}

Connection = AsyncConnection
Changes = Mapping[str, set[str]]  # ids by kind
Account = Callable[[AsyncConnection, Changes], Awaitable[None]]
Connect = Callable[[str], Awaitable[aiosqlite.Connection]]
# asked at the beginning of each write of a task; raises when the task may not write any more (see core/jobs/attempt.py)
GUARD: ContextVar[Callable[[AsyncConnection], Awaitable[None]] | None] = ContextVar(
    "guard", default=None
)


def after_commit(db: Connection, name: str, wake: Callable[[], None]) -> None:
    """Have somebody woken when this write transaction has been committed; once for each name, and not when it fails."""
    db.info[AFTER][name] = wake


def changed(db: Connection, kind: str, *names: str) -> None:
    """Say that things of a kind (`server`, `volume`) become others in this write transaction: who keeps account of them looks at its end."""
    db.info[CHANGED].setdefault(kind, set()).update(names)


class ResourceEvent(NamedTuple):
    """What has been done (`create`) to a thing of a kind. `row` has its id, and all of it if it is removed."""

    kind: str
    what: str
    row: Mapping[str, Any]


def happened(db: Connection, kind: str, what: str, row: Mapping[str, Any]) -> None:
    """Say that something is done with this write transaction: who keeps account finds it in `happenings` at its end."""
    db.info[HAPPENED].append(ResourceEvent(kind, what, row))


def happenings(db: Connection) -> list[ResourceEvent]:
    """What this write transaction has done, in order."""
    return list(db.info[HAPPENED])


def is_away(error: sa.exc.DBAPIError) -> bool:
    """Whether the database cannot be used for now, whatever it is asked. Pure."""
    number = getattr(error.orig, "sqlite_errorcode", 0) & 0xFF
    state = getattr(error.orig, "sqlstate", None) or ""
    away = number in SQLITE_AWAY or state[:2] in POSTGRESQL_AWAY or state == POSTGRESQL_READ_ONLY
    # asyncpg says so of a connection on which something was broken off
    return error.connection_invalidated or away or isinstance(error, sa.exc.InternalError)


def is_full(error: Exception) -> bool:
    """Whether the disk of the database has no room. Pure."""
    cause = getattr(error, "orig", error)
    number = getattr(cause, "sqlite_errorcode", 0) & 0xFF
    return number == sqlite3.SQLITE_FULL or getattr(cause, "sqlstate", None) == POSTGRESQL_FULL


TOGETHER: ContextVar[AsyncConnection | None] = ContextVar("together", default=None)


class Database:
    """One database of one process; `connect` opens the file of SQLite."""

    def __init__(self, url: str, connect: Connect = sqlite.connect) -> None:
        self.url = url
        self.sqlite = url.startswith("sqlite")
        self.engine: AsyncEngine = create_async_engine(
            url,
            pool_size=POOL_SIZE,
            hide_parameters=True,  # of statements that fail: they would be in the log
            json_serializer=partial(json.dumps, allow_nan=False),  # it could not be read again
            json_deserializer=msgspec.json.decode,
            async_creator=partial(connect, url) if self.sqlite else None,
            connect_args={} if self.sqlite else {"server_settings": POSTGRESQL_SETTINGS},
        )
        self._writing = FairLock()
        self._writer: asyncio.Task[Any] | None = None
        self._clock = Clock()
        self.outages = OutageTracker()
        # each sees what `changed` named, as it is at the end of a write transaction and inside it
        self.accounts: list[Account] = []
        # awaited after each commit, before the writer goes on
        self.committed: list[Callable[[], Awaitable[None]]] = []
        if self.sqlite:
            sa.event.listen(self.engine.sync_engine, "connect", _prepare_sqlite)
            sa.event.listen(self.engine.sync_engine, "begin", _begin_sqlite)

    def now_us(self, wall_us: int) -> int:
        """The time that all who use this database compare, microseconds since 1970 UTC; `wall_us` is this machine's."""
        return self._clock.follow(wall_us) if self.sqlite else self._clock.now_us()

    async def _hear_time(self, connection: AsyncConnection, first: str = "1") -> None:
        """Ask the server for the time, after something else."""
        found = await connection.execute(sa.text(f"SELECT {first}, {SERVER_US}"))
        self._clock.set(int(found.one()[1]))

    @contextlib.asynccontextmanager
    async def _connected(self) -> AsyncIterator[AsyncConnection]:
        """A connection. Raises Unavailable when the database is away, full or locked for too long."""
        connected = False
        try:
            async with self.engine.connect() as connection:
                connected = True
                yield connection
        except Exception as error:
            if connected and not (isinstance(error, sa.exc.DBAPIError) and is_away(error)):
                raise
            log.warning("the database cannot be used: %r", getattr(error, "orig", error))
            if self._clock.is_set:
                now_us = self._clock.now_us()
                self.outages.record(now_us, now_us)
            if is_full(error):
                raise Full("DatabaseFull", FULL) from error
            raise Unavailable("DatabaseAway", AWAY) from error

    @contextlib.asynccontextmanager
    async def together(self) -> AsyncIterator[AsyncConnection]:
        """`write`, and all that this task reads and writes meanwhile is in the same transaction, whichever service does it.

        So one service can have another answer a request as a client would, and keep what came of it or nothing. Each inner transaction is
        whole or not at all by itself. Nothing that waits for anything but the database may be asked here.
        """
        async with self.write() as connection:
            token = TOGETHER.set(connection)
            try:
                yield connection
            finally:
                TOGETHER.reset(token)

    def _shared(self) -> AsyncConnection | None:
        """The connection of `together` around this task, if it is."""
        found = TOGETHER.get()  # tasks that were begun inside it have it, too, and may outlive it
        is_ours = found is not None and not found.closed and self._writer is asyncio.current_task()
        return found if is_ours else None

    @contextlib.asynccontextmanager
    async def read(self) -> AsyncIterator[AsyncConnection]:
        """A snapshot to read from. Raises Unavailable, as `write` does."""
        if (shared := self._shared()) is not None:
            yield shared
            return
        async with Span("read", "database"), self._connected() as connection:
            if not self.sqlite:
                await connection.execution_options(isolation_level="REPEATABLE READ")
                if self._clock.age_s() > CLOCK_OLD_S:
                    await self._hear_time(connection)
            yield connection

    @contextlib.asynccontextmanager
    async def write(self) -> AsyncIterator[AsyncConnection]:
        """A transaction that commits when the block ends well, alone among writers: whoever has one already hands it on.

        Raises Unavailable when the database does not answer; when that happens at the end, it may have been committed.
        """
        if (shared := self._shared()) is not None:
            before = len(told := shared.info[HAPPENED])
            try:
                async with shared.begin_nested():
                    yield shared
            except BaseException:
                del told[before:]
                raise
            return
        assert self._writer is not asyncio.current_task(), "this task would wait for itself"
        async with Span("write", "database"), self._writing, self._connected() as connection:
            await connection.execution_options(**{WRITE: True})
            connection.info[AFTER] = after = dict[str, Callable[[], None]]()
            connection.info[CHANGED] = changes = dict[str, set[str]]()
            connection.info[HAPPENED] = told = list[ResourceEvent]()
            self._writer = asyncio.current_task()
            try:
                async with connection.begin():
                    if not self.sqlite:
                        await self._hear_time(connection, f"pg_advisory_xact_lock({ADVISORY_LOCK})")
                    if (guard := GUARD.get()) is not None:
                        await guard(connection)
                    yield connection
                    for look in self.accounts if changes or told else ():
                        await self._account(look, connection, changes)
                    await self._check_open(connection)
            finally:
                self._writer = None
        for wake in after.values():
            wake()
        for tell in self.committed:
            await tell()

    async def _account(self, look: Account, connection: AsyncConnection, changes: Changes) -> None:
        """Have somebody look. What he cannot do keeps nobody from his work: then only his own part is taken back."""
        try:
            async with connection.begin_nested():
                await look(connection, changes)
        except Exception as error:
            if isinstance(error, sa.exc.DBAPIError) and is_away(error):
                raise
            await self._check_open(connection)
            log.exception("no account is kept of %s", ", ".join(sorted(changes)))

    async def _check_open(self, connection: AsyncConnection) -> None:
        """Raise Unavailable when SQLite has taken back the whole transaction with one statement of it, as it does when a disk fails or is full.

        Who has caught the error of that statement would else commit nothing, and believe that it was everything.
        """
        if self.sqlite:
            raw = await connection.get_raw_connection()
            if not getattr(raw.driver_connection, "in_transaction", False):
                raise Unavailable("DatabaseAway", AWAY)

    @contextlib.asynccontextmanager
    async def alter(self) -> AsyncIterator[AsyncConnection]:
        """`write` for whoever changes tables.

        SQLite changes a column by making the table anew, and with the old one would go every row that refers to it. So references
        are not acted on meanwhile, but must be whole at the end. Raises Corrupt, and changes nothing, when they are not.
        """
        if not self.sqlite:
            async with self.write() as connection:
                yield connection
            return
        async with self._writing, self.engine.connect() as connection:
            await connection.execution_options(**{WRITE: True, ALTER: True})
            try:
                async with connection.begin():
                    yield connection
                    torn = (await connection.exec_driver_sql("PRAGMA foreign_key_check")).all()
                    if torn:
                        tables = ", ".join(sorted({str(row[0]) for row in torn}))
                        raise Corrupt("References", f"rows would refer to nothing in {tables}")
            finally:
                await connection.invalidate()  # the next one acts on references again

    async def close(self) -> None:
        """Close all connections; one that does not answer is left to the system after a while."""
        try:
            async with asyncio.timeout(CLOSE_S):
                await self.engine.dispose()
        except TimeoutError:
            log.warning("a connection to the database does not close")


def _prepare_sqlite(connection: Any, record: object) -> None:
    del record
    connection.isolation_level = None  # transactions begin where we say, see `_begin_sqlite`
    cursor = connection.cursor()
    for pragma in (
        "journal_mode=WAL",
        "synchronous=FULL",
        "foreign_keys=ON",
        f"busy_timeout={BUSY_TIMEOUT_MS}",
    ):
        cursor.execute(f"PRAGMA {pragma}")
    cursor.close()


def _begin_sqlite(connection: sa.Connection) -> None:
    options = connection.get_execution_options()
    if options.get(ALTER):  # has no effect inside a transaction
        connection.exec_driver_sql("PRAGMA foreign_keys=OFF")
    write = options.get(WRITE)
    connection.exec_driver_sql(sqlite.BEGIN_TO_WRITE if write else "BEGIN")


class Schema(NamedTuple):
    """A service's tables: as they are now, and the Alembic scripts that lead to revision `head`."""

    metadata: sa.MetaData
    scripts: str
    version_table: str
    head: str


async def migrate(database: Database, schema: Schema) -> None:
    """Bring a service's tables to the newest revision, in one transaction.

    Alembic is imported only when there is something to change: it costs time and memory at each start. An
    empty database gets the newest tables at once (a test proves that both ways lead to the same). Raises Refused for a database
    that a newer version has changed, and leaves it as it is.
    """
    async with database.read() as connection:
        current = await connection.run_sync(lambda c: _revision(c, schema.version_table))
    if current == schema.head:
        return
    async with database.alter() as connection:
        await connection.run_sync(lambda c: _migrate(c, schema))


def _migrate(connection: sa.Connection, schema: Schema) -> None:
    """Another process may have done it meanwhile."""
    current = _revision(connection, schema.version_table)
    if current is None:
        _create(connection, schema)
    elif current > schema.head:
        text = f"the database is at revision {current} of {schema.version_table}, this version knows {schema.head}"
        raise Refused("NewerDatabase", f"{text}: install the newer version again")
    elif current != schema.head:
        _upgrade(connection, schema)


def _revision(connection: sa.Connection, version_table: str) -> str | None:
    if not sa.inspect(connection).has_table(version_table):
        return None
    table = sa.table(version_table, sa.column("version_num"))
    found = connection.execute(sa.select(table.c.version_num)).scalar()
    return None if found is None else str(found)


def _create(connection: sa.Connection, schema: Schema) -> None:
    version = sa.Table(
        schema.version_table,
        sa.MetaData(),
        sa.Column("version_num", sa.String(32), primary_key=True),
    )
    schema.metadata.create_all(connection, checkfirst=False)
    version.create(connection)
    connection.execute(sa.insert(version).values(version_num=schema.head))


def _upgrade(connection: sa.Connection, schema: Schema) -> None:
    from core.sql.migration import upgrade

    upgrade(connection, schema)
