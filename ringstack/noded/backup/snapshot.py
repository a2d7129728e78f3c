"""A consistent snapshot of the control-plane database, as a SQLite file.

The snapshot of a PostgreSQL database has the tables and rows, but no constraints. The tables are
read from the server's catalog, so a database at an older revision is copied as it is.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

from core.errors import Corrupt, Unavailable, describe

BUSY_TIMEOUT_S = 30.0
CONNECT_TIMEOUT_S = 15.0
STATEMENT_TIMEOUT_S = 600.0
BATCH_ROWS = 500
SEQUENCES_TABLE = "archive_sequence"  # The last value of each serial column in PostgreSQL.
COLUMNS_QUERY = """
    SELECT table_name, column_name, data_type FROM information_schema.columns
    JOIN information_schema.tables USING (table_schema, table_name)
    WHERE table_schema = current_schema() AND table_type = 'BASE TABLE'
    ORDER BY table_name, ordinal_position"""
SEQUENCE_QUERY = "SELECT pg_sequence_last_value(pg_get_serial_sequence($1, $2)::regclass)"

# Receives the function that starts a snapshot's transaction, and calls it at the chosen moment.
Moment = Callable[[Callable[[], Awaitable[None]]], Awaitable[None]]


def quoted(name: str) -> str:
    """Return a table or column name as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def table_names(snapshot: sqlite3.Connection) -> list[str]:
    """Return the names of a snapshot's tables."""
    return [
        name for (name,) in snapshot.execute("SELECT name FROM sqlite_master WHERE type='table'")
    ]


def check_integrity(snapshot: Path) -> None:
    """Raise Corrupt if SQLite finds damage in a snapshot."""
    try:
        with contextlib.closing(sqlite3.connect(snapshot)) as database:
            (result,) = database.execute("PRAGMA integrity_check(1)").fetchone()
    except sqlite3.DatabaseError as error:
        result = str(error)
    if result != "ok":
        raise Corrupt("BadDatabase", f"the database is damaged ({result}): restore an older backup")


def snapshot_sqlite(
    source: Path, target: Path, begin: Callable[[sqlite3.Connection], None] | None = None
) -> None:
    """Copy a SQLite database in one read transaction, which blocks no writer.

    `begin` may start that transaction, from any thread.

    Raises:
        Corrupt: The database is damaged or cannot be read.
    """
    try:
        with (
            contextlib.closing(
                sqlite3.connect(source, timeout=BUSY_TIMEOUT_S, check_same_thread=False)
            ) as database,
            contextlib.closing(sqlite3.connect(target)) as snapshot,
        ):
            if begin is not None:
                begin(database)
            database.backup(snapshot)
            snapshot.execute("PRAGMA journal_mode=DELETE")
    except sqlite3.DatabaseError as error:
        raise Corrupt("BadDatabase", f"cannot copy the database {source}: {error}") from None
    check_integrity(target)


async def snapshot_sqlite_at(source: Path, target: Path, moment: Moment) -> None:
    """Run `snapshot_sqlite` in a thread, with a transaction that starts at the `moment`."""
    loop = asyncio.get_running_loop()

    async def begin_at_moment(database: sqlite3.Connection) -> None:
        async def begin() -> None:
            database.execute("BEGIN")
            table_names(database)

        table_names(database)  # Parsing the schema takes longer than the rest of `begin`.
        await moment(begin)

    def wait_for_moment(database: sqlite3.Connection) -> None:
        asyncio.run_coroutine_threadsafe(begin_at_moment(database), loop).result()

    await asyncio.to_thread(snapshot_sqlite, source, target, wait_for_moment)


@contextlib.asynccontextmanager
async def connect_postgresql(url: str) -> AsyncIterator[Any]:
    """Yield an asyncpg connection for a SQLAlchemy URL.

    Raises:
        Unavailable: The server is unreachable, or a statement in the block fails.
    """
    import asyncpg
    from sqlalchemy.dialects.postgresql.asyncpg import dialect
    from sqlalchemy.engine import make_url

    _, options = dialect().create_connect_args(make_url(url))  # type: ignore[no-untyped-call]
    options.pop("prepared_statement_cache_size", None)  # An option of SQLAlchemy's adapter.
    options = {"timeout": CONNECT_TIMEOUT_S, "command_timeout": STATEMENT_TIMEOUT_S, **options}
    try:
        connection = await asyncpg.connect(**options)
        try:
            yield connection
        finally:
            connection.terminate()
    except (asyncpg.PostgresError, asyncpg.InterfaceError, OSError) as error:
        # The lines after the first can quote the values of a row.
        reason = describe(error).partition("\n")[0]
        raise Unavailable("NoDatabase", f"cannot use the PostgreSQL database: {reason}") from None


async def service_tables(connection: Any) -> dict[str, dict[str, str]]:
    """Return the column types of each table that belongs to a service, by table and column.

    The tables of a service share a prefix with its Alembic table, `PREFIX_version`.
    """
    tables: dict[str, dict[str, str]] = {}
    for table, column, data_type in await connection.fetch(COLUMNS_QUERY):
        tables.setdefault(table, {})[column] = data_type
    prefixes = tuple(
        table.removesuffix("version")
        for table, columns in tables.items()
        if "version_num" in columns
    )
    return {table: columns for table, columns in tables.items() if table.startswith(prefixes)}


async def snapshot_postgresql(url: str, target: Path, moment: Moment | None = None) -> None:
    """Copy a PostgreSQL database in one repeatable-read transaction, or raise Unavailable."""
    with contextlib.closing(sqlite3.connect(target)) as snapshot:
        snapshot.execute(f"CREATE TABLE {SEQUENCES_TABLE} (table_name, column_name, last_value)")
        async with (
            connect_postgresql(url) as connection,
            connection.transaction(isolation="repeatable_read", readonly=True),
        ):
            if moment is not None:  # The first query fixes the state that the transaction sees.
                await moment(lambda: connection.execute("SELECT 1"))
            for table, columns in (await service_tables(connection)).items():
                await _copy_rows(connection, snapshot, table, list(columns))
                for column in (name for name, kind in columns.items() if "int" in kind):
                    if last_value := await connection.fetchval(SEQUENCE_QUERY, table, column):
                        insert = f"INSERT INTO {SEQUENCES_TABLE} VALUES (?, ?, ?)"  # noqa: S608
                        snapshot.execute(insert, (table, column, last_value))
        snapshot.commit()


async def _copy_rows(
    connection: Any, snapshot: sqlite3.Connection, table: str, columns: list[str]
) -> None:
    # Columns without a declared type store every value unchanged.
    names = ", ".join(map(quoted, columns))
    snapshot.execute(f"CREATE TABLE {quoted(table)} ({names})")
    insert = f"INSERT INTO {quoted(table)} VALUES ({', '.join('?' * len(columns))})"  # noqa: S608
    cursor = await connection.cursor(f"SELECT {names} FROM {quoted(table)}")  # noqa: S608
    while batch := await cursor.fetch(BATCH_ROWS):
        snapshot.executemany(insert, ([_storable(value) for value in row] for row in batch))


def _storable(value: object) -> object:
    """Return NaN as text, because SQLite would store it as NULL."""
    return "NaN" if isinstance(value, float) and math.isnan(value) else value
