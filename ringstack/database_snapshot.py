"""Preparation of a database snapshot for a restore, and its import into PostgreSQL."""

from __future__ import annotations

import contextlib
import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import sqlalchemy as sa
from alembic import command
from sqlalchemy.ext.asyncio import create_async_engine

from core.errors import Refused, Unavailable, describe
from core.sql.migration import config_of
from ringstack.apid.services import SCHEMA_OWNERS, ServiceEntry
from ringstack.noded.backup.snapshot import (
    SEQUENCES_TABLE,
    connect_postgresql,
    quoted,
    service_tables,
    table_names,
)
from ringstack.noded.cluster_state.cache import TOKENS
from ringstack.noded.cluster_state.tables import document

CANCELLED = "The operation was cancelled, because the database was restored from a backup."
# The tables with an operation status, and the column that explains a failure.
STACK_TABLES = {"stack_stack": "reason", "stack_resource": "reason", "stack_snapshot": "reason"}
FOREIGN_KEYS_QUERY = """
    SELECT conrelid::regclass::text, conname, pg_get_constraintdef(oid) FROM pg_constraint
    WHERE contype = 'f' AND connamespace = quote_ident(current_schema())::regnamespace"""
# Conversions from the values of a snapshot, by PostgreSQL type.
DECODERS: Mapping[str, Callable[[Any], object]] = {
    "boolean": bool,
    "double precision": float,
    "json": str,  # SQLite stores a JSON number as a number.
}


def cancel_operations(path: Path) -> list[str]:
    """Remove the unfinished operations from a snapshot, and return a description of each.

    Such an operation has usually completed since the backup. A second run would overwrite newer
    data, as a revert or a rebuild does. Its timeout would delete data, as a stack's rollback does.
    """
    cancelled = []
    with contextlib.closing(sqlite3.connect(path)) as snapshot, snapshot:
        for table in table_names(snapshot):
            if table.endswith("_job"):
                jobs = snapshot.execute(f"SELECT kind, subject_id FROM {quoted(table)}")  # noqa: S608
                cancelled += [f"{kind} of {subject_id}" for kind, subject_id in jobs]
                snapshot.execute(f"DELETE FROM {quoted(table)}")  # noqa: S608
            elif table == document.name:  # A join token may have been used since the backup.
                snapshot.execute(f"UPDATE {table} SET body = NULL WHERE name = ?", (TOKENS,))  # noqa: S608
            elif table in STACK_TABLES:
                snapshot.execute(
                    f"UPDATE {table} SET status = 'FAILED', {STACK_TABLES[table]} = ? "  # noqa: S608
                    "WHERE status = 'IN_PROGRESS'",
                    (CANCELLED,),
                )
    return cancelled


async def has_tables(url: str) -> bool:
    """Return True if a PostgreSQL database has any table, or raise Unavailable."""
    query = "SELECT count(*) FROM pg_tables WHERE schemaname = current_schema()"
    async with connect_postgresql(url) as connection:
        return bool(await connection.fetchval(query))


async def import_snapshot(path: Path, url: str) -> None:
    """Create a snapshot's tables and rows in an empty PostgreSQL database, in one transaction.

    The tables are created at the snapshot's revisions, and the next start migrates them.

    Raises:
        Refused: The snapshot has a revision or a table that this release does not have, or a
            value that does not fit its column.
        Unavailable: The server is unreachable or rejects the import.
    """
    import asyncpg

    engine = create_async_engine(url, hide_parameters=True)
    try:
        with contextlib.closing(sqlite3.connect(path)) as snapshot:
            async with engine.begin() as connection:
                await connection.run_sync(create_tables, snapshot, SCHEMA_OWNERS)
                await _load_rows(
                    (await connection.get_raw_connection()).driver_connection, snapshot
                )
    except (sa.exc.DBAPIError, asyncpg.PostgresError, asyncpg.InterfaceError, OSError) as error:
        reason = describe(error).partition("\n")[0]
        raise Unavailable("NoDatabase", f"cannot import the database: {reason}") from None
    finally:
        await engine.dispose()


def create_tables(
    connection: sa.Connection, snapshot: sqlite3.Connection, owners: Iterable[ServiceEntry]
) -> None:
    """Create the tables of `owners` at a snapshot's revisions, or raise Refused for a newer one."""
    tables = table_names(snapshot)
    for schema in (entry.load_schema() for entry in owners):
        if schema.version_table not in tables:
            continue
        (revision,) = snapshot.execute(f"SELECT * FROM {schema.version_table}").fetchone()  # noqa: S608
        if revision > schema.head:
            raise _newer_release(f"revision {revision} of {schema.version_table}")
        command.upgrade(config_of(connection, schema), revision)


async def _load_rows(connection: Any, snapshot: sqlite3.Connection) -> None:
    tables = await service_tables(connection)
    names = {name for name in table_names(snapshot) if not name.startswith("sqlite_")}
    if unknown := sorted(names - {SEQUENCES_TABLE, *tables}):
        raise _newer_release(f"the table {unknown[0]}")
    # Without the foreign keys, the tables can be loaded in any order.
    foreign_keys = await connection.fetch(FOREIGN_KEYS_QUERY)
    for table, name, _ in foreign_keys:
        await connection.execute(f"ALTER TABLE {table} DROP CONSTRAINT {quoted(name)}")
    for table, columns in tables.items():
        await connection.execute(f"DELETE FROM {quoted(table)}")  # noqa: S608 - rows of migrations
        await copy_table(connection, snapshot, table, columns)
    for table, name, definition in foreign_keys:
        await connection.execute(f"ALTER TABLE {table} ADD CONSTRAINT {quoted(name)} {definition}")
    for sequence in snapshot.execute(f"SELECT * FROM {SEQUENCES_TABLE}"):  # noqa: S608
        await connection.execute("SELECT setval(pg_get_serial_sequence($1, $2), $3)", *sequence)


async def copy_table(
    connection: Any, snapshot: sqlite3.Connection, table: str, columns: Mapping[str, str]
) -> None:
    """Copy the rows of a SQLite table through an asyncpg connection.

    Raises:
        Refused: A value does not fit its column. SQLite enforces neither lengths nor ranges.
    """
    import asyncpg

    records = decoded_rows(snapshot, table, columns)
    try:
        await connection.copy_records_to_table(table, records=records, columns=list(columns))
    except (asyncpg.DataError, OverflowError) as error:
        # The rest of the context quotes the value.
        place = re.search(r"line \d+, column \w+", getattr(error, "context", None) or "")
        where = f"table {table}, {place[0]}" if place else f"table {table}"
        reason = str(error).partition("\n")[0]
        text = f"PostgreSQL rejects a value in {where} ({reason}): change or delete that resource"
        raise Refused("BadRow", text) from None


def decoded_rows(
    snapshot: sqlite3.Connection, table: str, columns: Mapping[str, str]
) -> Iterator[list[object]]:
    """Yield the rows of a SQLite table, converted to the PostgreSQL types in `columns`."""
    decoders = [DECODERS.get(data_type) for data_type in columns.values()]
    # SQLite would read an unqualified name of a missing column as a string.
    names = ", ".join(f"{quoted(table)}.{quoted(column)}" for column in columns)
    for row in snapshot.execute(f"SELECT {names} FROM {quoted(table)}"):  # noqa: S608
        yield [
            value if decode is None or value is None else decode(value)
            for decode, value in zip(decoders, row, strict=True)
        ]


def _newer_release(subject: str) -> Refused:
    return Refused(
        "NewerDatabase",
        f"the archive has {subject}, which this release does not have: install the release that "
        "created the archive",
    )
