"""The tables a new cloud gets are those that the migrations lead to, for every service."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.script import ScriptDirectory

from authd.migrations import SCHEMA as IDENTITY
from blockd.migrations import SCHEMA as BLOCK
from computed.migrations import SCHEMA as COMPUTE
from core.errors import Refused
from core.sql.database import Database, Schema, migrate
from core.sql.migration import config_of, draft, migrate_fully
from imaged.migrations import SCHEMA as IMAGE
from meterd.migrations import SCHEMA as TELEMETRY
from networkd.migrations import SCHEMA as NETWORK
from stackd.migrations import SCHEMA as ORCHESTRATION

SCHEMAS = pytest.mark.parametrize(
    "schema",
    [IDENTITY, BLOCK, IMAGE, NETWORK, COMPUTE, ORCHESTRATION, TELEMETRY],
    ids=["identity", "block", "image", "network", "compute", "orchestration", "telemetry"],
)


@SCHEMAS
def test_the_newest_revision_is_the_head(schema: Schema) -> None:
    """One line of revisions, which ends where the code says."""
    assert ScriptDirectory(schema.scripts).get_heads() == [schema.head]


@SCHEMAS
@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
def test_migrations_lead_to_the_tables_of_the_code(
    schema: Schema, kind: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """No column, index or constraint is in one and not in the other."""
    url = f"sqlite+aiosqlite:///{tmp_path}/cloud.db"
    if kind == "postgresql":
        url = request.getfixturevalue("postgres").new_database()

    def differences(connection: sa.Connection) -> list[Any]:
        options = {
            "include_name": lambda name, kind, _: kind != "table" or name != schema.version_table
        }
        context = MigrationContext.configure(connection, opts=options)
        return list(compare_metadata(context, schema.metadata))

    async def look() -> list[Any]:
        database = Database(url)
        await migrate_fully(database, schema)
        async with database.read() as connection:
            found: list[Any] = await connection.run_sync(differences)
        await database.close()
        return found

    assert asyncio.run(look()) == []


async def _filled(database: Database, schema: Schema, revision: str) -> dict[str, int]:
    """Tables of a revision with one row each, which refer to each other; how many rows each has."""

    def fill(connection: sa.Connection) -> None:
        command.upgrade(config_of(connection, schema), revision)
        found = sa.MetaData()
        found.reflect(connection)
        for table in found.sorted_tables:
            if table.name != schema.version_table:
                connection.execute(sa.insert(table).values({c.name: _any(c) for c in table.c}))

    async with database.write() as connection:
        await connection.run_sync(fill)
    return await _counts(database)


def _any(column: sa.Column[Any]) -> object:
    """The same text, number or object everywhere, so that what refers to something finds it."""
    if isinstance(column.type, sa.JSON):
        return {}
    if column.name == "address":
        return "192.0.2.1"
    kind: type[object] = column.type.python_type
    if kind is bytes:
        return b"one"
    return "one" if kind is str else 1


async def _counts(database: Database) -> dict[str, int]:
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
    """From every revision on; SQLite makes altered tables anew, and what refers to them must not go with the old ones."""
    revisions = [one.revision for one in ScriptDirectory(schema.scripts).walk_revisions()]

    async def upgraded(revision: str) -> tuple[dict[str, int], dict[str, int]]:
        database = Database(f"sqlite+aiosqlite:///{tmp_path}/{revision}.db")
        before = await _filled(database, schema, revision)
        await migrate(database, schema)
        after = await _counts(database)
        async with database.read() as connection:
            acted_on = await connection.exec_driver_sql("PRAGMA foreign_keys")
            assert acted_on.scalar_one() == 1
        await database.close()
        lasting = before.keys() & schema.metadata.tables.keys()
        return {name: before[name] for name in lasting}, {name: after[name] for name in lasting}

    for revision in revisions:
        before, after = asyncio.run(upgraded(revision))
        assert after == before, f"from {revision}"


def test_a_draft_of_the_first_revision_has_the_service_s_own_tables(tmp_path: Path) -> None:
    """Alembic's own files are all that a new service needs."""
    scripts = Path(BLOCK.scripts)
    for name in ("env.py", "script.py.mako"):
        (tmp_path / name).write_bytes((scripts / name).read_bytes())
    (tmp_path / "versions").mkdir()
    asyncio.run(draft(BLOCK._replace(scripts=str(tmp_path), head=""), "start"))
    (written,) = (tmp_path / "versions").glob("*.py")
    assert written.name == "0001_start.py"
    assert "block_volume" in written.read_text()


def test_an_older_version_leaves_a_newer_database_alone(tmp_path: Path) -> None:
    """And says so, in words for whoever went back to it."""

    async def work() -> None:
        database = Database(f"sqlite+aiosqlite:///{tmp_path}/cloud.db")
        await migrate(database, BLOCK._replace(head="9999"))
        with pytest.raises(Refused, match="revision 9999"):
            await migrate(database, BLOCK)
        await database.close()

    asyncio.run(work())
