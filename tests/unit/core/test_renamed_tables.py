"""Tests that stored values survive the renaming of orchestration and telemetry tables."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from alembic import command

from core.sql.database import Database, Schema, migrate
from core.sql.migration import config_of
from meterd.migrations import SCHEMA as TELEMETRY
from stackd.migrations import SCHEMA as ORCHESTRATION

NEW_TABLES = {
    "meter_alarm_work": "meter_alarm_job",
    "meter_turn": "meter_periodic_lease",
    "stack_work": "stack_job",
}
NEW_COLUMNS = {
    "meter_usage": {"thing_id": "resource_id"},
    "stack_resource": {"kind": "resolved_type", "needs": "requires"},
    "stack_stack": {
        "begun_us": "started_us",
        "brief": "summary",
        "former": "previous_definition",
        "wanted": "definition",
    },
}


def sample_value(column: sa.Column[Any], position: int) -> object:
    """Return a value that identifies its column and satisfies foreign keys."""
    for key in column.foreign_keys:
        return key.column.name
    if isinstance(column.type, sa.JSON):
        return {column.name: position}
    return {str: column.name, bool: True}.get(column.type.python_type, position)


@pytest.mark.parametrize(
    ("schema", "revision"), [(ORCHESTRATION, "0006"), (TELEMETRY, "0001")], ids=["stack", "meter"]
)
@pytest.mark.parametrize("engine", ["sqlite", "postgresql"])
def test_old_rows_are_readable_under_the_new_names(
    schema: Schema, revision: str, engine: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    url = f"sqlite+aiosqlite:///{tmp_path}/cloud.db"
    if engine == "postgresql":
        url = request.getfixturevalue("postgres").new_database()
    expected: dict[str, list[dict[str, object]]] = {}

    def fill(connection: sa.Connection) -> None:
        command.upgrade(config_of(connection, schema), revision)
        old = sa.MetaData()
        old.reflect(connection, only=lambda name, _: name != schema.version_table)
        for table in old.sorted_tables:
            row = {column.name: sample_value(column, at) for at, column in enumerate(table.c)}
            connection.execute(sa.insert(table).values(row))
            names = NEW_COLUMNS.get(table.name, {})
            renamed = {names.get(name, name): value for name, value in row.items()}
            expected[NEW_TABLES.get(table.name, table.name)] = [renamed]

    async def upgrade() -> dict[str, list[dict[str, object]]]:
        database = Database(url)
        try:
            async with database.alter() as connection:
                await connection.run_sync(fill)
            await migrate(database, schema)
            async with database.read() as connection:
                return {
                    name: [
                        dict(row) for row in (await connection.execute(table.select())).mappings()
                    ]
                    for name, table in schema.metadata.tables.items()
                }
        finally:
            await database.close()

    assert asyncio.run(upgrade()) == expected
