"""Creation and upgrade of a service's tables at startup."""

from __future__ import annotations

from collections.abc import Iterable

import sqlalchemy as sa

from core.errors import Refused
from core.sql.database import Database, Schema


async def migrate(database: Database, schema: Schema) -> None:
    """Upgrade a service's tables to the latest revision in one transaction.

    Alembic is imported only when a migration is needed, because it costs time and memory at each
    start. An empty database gets the latest tables directly; a test verifies that both paths give
    the same schema.

    Raises:
        Refused: A newer version has already migrated the database, which is left unchanged.
    """
    async with database.read() as connection:
        current = await connection.run_sync(lambda c: _revision(c, schema.version_table))
    if current == schema.head:
        return
    async with database.alter() as connection:
        await connection.run_sync(lambda c: migrate_in_transaction(c, schema))


async def read_revisions(database: Database, version_tables: Iterable[str]) -> dict[str, str]:
    """Return the revision in each version table that exists, or raise Unavailable."""
    async with database.read() as connection:
        revisions = await connection.run_sync(
            lambda c: {table: _revision(c, table) for table in version_tables}
        )
    return {table: revision for table, revision in revisions.items() if revision is not None}


def migrate_in_transaction(connection: sa.Connection, schema: Schema) -> None:
    """Create or upgrade the tables, unless another process has done so in the meantime."""
    current = _revision(connection, schema.version_table)
    if current is None:
        _create(connection, schema)
    elif current > schema.head:
        text = (
            f"the database is at revision {current} of {schema.version_table}, but this "
            f"version supports only up to {schema.head}"
        )
        raise Refused("NewerDatabase", f"{text}: install the newer version again")
    elif current != schema.head:
        _upgrade(connection, schema)


def _revision(connection: sa.Connection, version_table: str) -> str | None:
    if not sa.inspect(connection).has_table(version_table):
        return None
    table = sa.table(version_table, sa.column("version_num"))
    revision = connection.execute(sa.select(table.c.version_num)).scalar()
    return None if revision is None else str(revision)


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
