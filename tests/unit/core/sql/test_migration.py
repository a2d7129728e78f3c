"""Tests that each service's migrations produce the same schema as a new cloud gets."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

from blockd.migrations import SCHEMA as BLOCK
from core.errors import Refused
from core.sql.database import Database, Schema
from core.sql.migration import config_of, draft, migrate_fully, revisions_of
from core.sql.schema_upgrade import migrate
from core.sql.table import ROW_TYPES
from ringstack.apid.services import SCHEMA_OWNERS

SCHEMA_BY_SERVICE = {entry.name: entry.load_schema() for entry in SCHEMA_OWNERS}
SCHEMAS = pytest.mark.parametrize("schema", SCHEMA_BY_SERVICE.values(), ids=SCHEMA_BY_SERVICE)


@SCHEMAS
def test_the_newest_revision_is_the_head(schema: Schema) -> None:
    """The revisions form a single chain that ends at the head named in the code."""
    assert revisions_of(schema).get_heads() == [schema.head]


@SCHEMAS
@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
def test_migrations_produce_the_tables_defined_in_code(
    schema: Schema, kind: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """No column, index or constraint differs between the two."""
    url = f"sqlite:///{tmp_path}/cloud.db"
    if kind == "postgresql":
        url = request.getfixturevalue("postgres").new_database()

    def differences(connection: sa.Connection) -> list[Any]:
        options = {
            "include_name": lambda name, kind, _: kind != "table" or name != schema.version_table
        }
        context = MigrationContext.configure(connection, opts=options)
        return list(compare_metadata(context, schema.metadata))

    async def compare() -> list[Any]:
        database = Database(url)
        await migrate_fully(database, schema)
        async with database.read() as connection:
            diffs: list[Any] = await connection.run_sync(differences)
        await database.close()
        return diffs

    assert asyncio.run(compare()) == []


async def _migrate_and_fill(database: Database, schema: Schema, revision: str) -> dict[str, int]:
    """Migrate to a revision, insert one linked row per table and return the row counts."""

    def fill(connection: sa.Connection) -> None:
        command.upgrade(config_of(connection, schema), revision)
        reflected = sa.MetaData()
        reflected.reflect(connection)
        for table in reflected.sorted_tables:
            if table.name != schema.version_table:
                connection.execute(
                    sa.insert(table).values({c.name: _sample_value(c) for c in table.c})
                )

    async with database.write() as connection:
        await connection.run_sync(fill)
    return await _row_counts(database)


def _sample_value(column: sa.Column[Any]) -> object:
    """Return the same value for all columns of a type, so that foreign keys match."""
    if isinstance(column.type, sa.JSON):
        return {}
    if column.name == "address":
        return "192.0.2.1"
    kind: type[object] = column.type.python_type
    if kind is bytes:
        return b"one"
    return "one" if kind is str else 1


async def _row_counts(database: Database) -> dict[str, int]:
    def count(connection: sa.Connection) -> dict[str, int]:
        names = sa.inspect(connection).get_table_names()
        select = sa.select(sa.func.count())
        return {
            name: connection.execute(select.select_from(sa.table(name))).scalar_one()
            for name in names
        }

    async with database.read() as connection:
        return await connection.run_sync(count)


@SCHEMAS
def test_an_upgrade_loses_no_row(schema: Schema, tmp_path: Path) -> None:
    """The test upgrades from every revision.

    SQLite recreates altered tables, which must not cascade to referencing rows.
    """
    revisions = [script.revision for script in revisions_of(schema).walk_revisions()]

    async def upgraded(revision: str) -> tuple[dict[str, int], dict[str, int]]:
        database = Database(f"sqlite:///{tmp_path}/{revision}.db")
        before = await _migrate_and_fill(database, schema, revision)
        await migrate(database, schema)
        after = await _row_counts(database)
        async with database.read() as connection:
            foreign_keys_pragma = await connection.exec_driver_sql("PRAGMA foreign_keys")
            assert foreign_keys_pragma.scalar_one() == 1
        await database.close()
        surviving = before.keys() & schema.metadata.tables.keys()
        return {name: before[name] for name in surviving}, {name: after[name] for name in surviving}

    for revision in revisions:
        before, after = asyncio.run(upgraded(revision))
        if (schema.version_table, revision) == ("database_version", "0001"):
            before["database_quota"] += 1  # The existing project gets an unlimited history quota.
        assert after == before, f"from {revision}"


def test_draft_of_the_first_revision_has_the_services_tables(tmp_path: Path) -> None:
    (tmp_path / "versions").mkdir()
    asyncio.run(draft(BLOCK._replace(scripts=str(tmp_path)), "start"))
    (written,) = (tmp_path / "versions").glob("*.py")
    assert written.name == "0001_start.py"
    assert "block_volume" in written.read_text()


def test_older_release_rejects_a_newer_database(tmp_path: Path) -> None:
    """The error names the revision, for an operator that has downgraded."""

    async def work() -> None:
        database = Database(f"sqlite:///{tmp_path}/cloud.db")
        await migrate(database, BLOCK._replace(head="9999"))
        with pytest.raises(Refused, match="revision 9999"):
            await migrate(database, BLOCK)
        await database.close()

    asyncio.run(work())


@SCHEMAS
def test_every_table_has_a_row_type_with_exactly_its_columns(schema: Schema) -> None:
    for table in schema.metadata.tables.values():
        assert list(ROW_TYPES[table.name].__annotations__) == table.c.keys()
