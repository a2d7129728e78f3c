"""The move of the control plane's data from SQLite to the managed PostgreSQL cluster.

Until `config.json` names PostgreSQL, SQLite is the database and PostgreSQL is disposable. That one
write happens after the copy is verified, while this process still has the only SQLite connection.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import sqlite3
from collections.abc import Iterable
from pathlib import Path

import click

from core import node_ports
from core.errors import Corrupt, Unavailable, describe
from core.installation import Installation
from core.node_ports import node_port
from core.real import make_directory, sync_directory
from ringstack.apid.services import SCHEMA_OWNERS
from ringstack.database_snapshot import decoded_rows, import_snapshot
from ringstack.ha.nodes import retry
from ringstack.noded.backup.snapshot import (
    SEQUENCES_TABLE,
    check_integrity,
    connect_postgresql,
    quoted,
    service_tables,
    table_names,
)
from ringstack.noded.database_cluster import steps
from ringstack.noded.database_cluster.api_pause import PAUSED_DAEMONS, pause_apis
from ringstack.noded.database_cluster.inspection import supervised_daemons
from ringstack.noded.database_cluster.layout import DATABASE, ROLE, SUPERUSER, loopback_host
from ringstack.noded.database_cluster.local_member import LocalMember
from ringstack.noded.database_cluster.record import managed_url

CONNECT_S = 60.0
STOP_S = 90.0
RETIRED_SUFFIX = ".before-ha"


async def move_to_postgresql(installation: Installation, cluster_id: str) -> None:
    """Stop this node's APIs, copy and verify the data, and switch this node to PostgreSQL.

    After a failure or a kill, the APIs resume on SQLite.

    Raises:
        Unavailable: PostgreSQL or the supervisor does not respond.
        Refused: PostgreSQL rejects a row.
        Corrupt: The SQLite database is damaged, or the copy differs from it.
    """
    config = installation.config()
    assert not config.database
    assert config.cluster_listen is not None
    url = managed_url(installation, config.cluster_listen)
    click.echo("Creating the PostgreSQL database")
    await retry(lambda: create_database(installation, replace=True), CONNECT_S)
    snapshot = installation.data / "scratch" / "ha-snapshot.db"
    make_directory(snapshot.parent)
    serial_columns = _serial_columns()  # This imports all services, so it precedes the pause.
    click.echo("Stopping the APIs; guests and storage keep running")
    with pause_apis(installation), contextlib.ExitStack() as cleanup:
        source = await retry(lambda: _open_exclusively(installation), STOP_S)
        cleanup.callback(source.close)
        cleanup.callback(snapshot.unlink, missing_ok=True)
        click.echo("Copying the data from SQLite")
        write_snapshot(source, snapshot, serial_columns)
        await import_snapshot(snapshot, url)
        table_count, row_count = await verify_copy(source, url)
        click.echo(f"Verified {row_count:,} rows in {table_count} tables")
        steps.use_database(installation, cluster_id)
        click.echo("This node now uses PostgreSQL")


async def create_database(installation: Installation, *, replace: bool) -> None:
    """Create the role and an empty database. An existing database is kept unless `replace` is set.

    Raises:
        Unavailable: PostgreSQL does not respond.
    """
    import asyncpg

    member = LocalMember(installation)
    member.tls.check_hostname = False  # HAProxy selects the server.
    address = member.member.address
    try:
        connection = await asyncpg.connect(
            host=loopback_host(address),
            port=node_port(address, node_ports.DATABASE_PROXY),
            user=SUPERUSER,
            database="postgres",
            ssl=member.tls,
            timeout=CONNECT_S / 4,
            command_timeout=CONNECT_S,
        )
        try:
            if not await connection.fetchval("SELECT 1 FROM pg_roles WHERE rolname = $1", ROLE):
                await connection.execute(f"CREATE ROLE {ROLE} LOGIN")
            if replace:
                await connection.execute(f"DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)")
            query = "SELECT 1 FROM pg_database WHERE datname = $1"
            if not await connection.fetchval(query, DATABASE):
                await connection.execute(f"CREATE DATABASE {DATABASE} OWNER {ROLE}")
        finally:
            connection.terminate()
    except (asyncpg.PostgresError, asyncpg.InterfaceError, OSError) as error:
        text = f"cannot create the PostgreSQL database: {describe(error)}"
        raise Unavailable("NoDatabase", text) from None


async def _open_exclusively(installation: Installation) -> sqlite3.Connection:
    """Return a connection that excludes all others until it closes, or raise Unavailable."""
    if running := sorted(PAUSED_DAEMONS.intersection(supervised_daemons(installation))):
        raise Unavailable("StillRunning", f"the supervisor has not stopped {', '.join(running)}")
    path = installation.database_file
    if not path.exists():
        raise Corrupt("NoDatabase", f"{path} is missing: restore a backup first")
    connection = sqlite3.connect(path, isolation_level=None)
    try:
        # Leaving WAL mode fails while any other process has the database open.
        for statement in ("PRAGMA journal_mode=DELETE", "PRAGMA locking_mode=EXCLUSIVE"):
            connection.execute(statement)
        connection.executescript("BEGIN EXCLUSIVE; COMMIT")
    except sqlite3.Error as error:
        connection.close()
        raise Unavailable("InUse", f"cannot get exclusive access to {path}: {error}") from None
    return connection


def _serial_columns() -> dict[str, str]:
    """Return the column whose values PostgreSQL generates, for each table that has one."""
    return {
        table.name: table.autoincrement_column.name
        for owner in SCHEMA_OWNERS
        for table in owner.load_schema().metadata.tables.values()
        if table.autoincrement_column is not None
    }


def write_snapshot(source: sqlite3.Connection, path: Path, serial_columns: dict[str, str]) -> None:
    """Copy the database to a file with the sequence values that `import_snapshot` needs.

    A sequence continues after the highest number that SQLite has ever assigned. Its row may be
    deleted, but proxies ignore a revocation whose number they have seen.
    """
    path.unlink(missing_ok=True)
    try:
        with contextlib.closing(sqlite3.connect(path)) as snapshot:
            source.backup(snapshot)
            tables = table_names(snapshot)
            assigned: dict[str, int] = {}
            if "sqlite_sequence" in tables:
                assigned = dict(snapshot.execute("SELECT name, seq FROM sqlite_sequence"))
            snapshot.execute(
                f"CREATE TABLE {SEQUENCES_TABLE} (table_name, column_name, last_value)"
            )
            for table in serial_columns.keys() & tables:
                column = serial_columns[table]
                query = f"SELECT max({quoted(column)}) FROM {quoted(table)}"  # noqa: S608
                (highest,) = snapshot.execute(query).fetchone()
                if (last_value := max(highest or 0, assigned.get(table, 0))) > 0:
                    insert = f"INSERT INTO {SEQUENCES_TABLE} VALUES (?, ?, ?)"  # noqa: S608
                    snapshot.execute(insert, (table, column, last_value))
            snapshot.commit()
    except sqlite3.Error as error:
        raise Unavailable("NoSnapshot", f"cannot copy the database to {path}: {error}") from None
    check_integrity(path)


async def verify_copy(source: sqlite3.Connection, url: str) -> tuple[int, int]:
    """Compare every row in both databases, and return the numbers of tables and of rows.

    Raises:
        Corrupt: The databases differ.
        Unavailable: PostgreSQL does not respond.
    """
    row_count = 0
    names = [name for name in table_names(source) if not name.startswith("sqlite_")]
    async with connect_postgresql(url) as connection, connection.transaction(readonly=True):
        tables = await service_tables(connection)
        for table in names:
            columns = tables.get(table, {})
            source_columns = {
                row[1] for row in source.execute(f"PRAGMA table_info({quoted(table)})")
            }
            if source_columns != columns.keys():
                raise Corrupt("BadCopy", f"the copy of table {table} has other columns")
            difference = sum(map(_row_digest, decoded_rows(source, table, columns)))
            query = f"SELECT {', '.join(map(quoted, columns))} FROM {quoted(table)}"  # noqa: S608
            async for row in connection.cursor(query, prefetch=500):
                difference -= _row_digest(row)
                row_count += 1
            if difference:
                raise Corrupt("BadCopy", f"the copy of table {table} has other rows")
    return len(names), row_count


def _row_digest(row: Iterable[object]) -> int:
    """Return a number whose sum over a table does not depend on the order of the rows."""
    return int.from_bytes(hashlib.sha256(repr(tuple(row)).encode()).digest())


def retire_sqlite(installation: Installation) -> Path | None:
    """Rename the SQLite file, which is no longer in use, and return its new path if it existed."""
    assert installation.config().database
    path = installation.database_file
    if not path.exists():
        return None
    suffixes = itertools.chain([""], (f"-{number}" for number in itertools.count(2)))
    candidates = (Path(f"{path}{RETIRED_SUFFIX}{suffix}") for suffix in suffixes)
    retired = path.rename(next(candidate for candidate in candidates if not candidate.exists()))
    sync_directory(path.parent)
    return retired
