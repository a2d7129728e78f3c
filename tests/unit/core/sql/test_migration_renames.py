"""Tests that the migrations that rename tables and columns preserve every stored value."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from alembic import command

from authd.migrations import SCHEMA as IDENTITY
from blockd.migrations import SCHEMA as BLOCK
from computed.migrations import SCHEMA as COMPUTE
from core.sql.database import Database, Schema
from core.sql.migration import config_of
from imaged.migrations import SCHEMA as IMAGE
from networkd.migrations import SCHEMA as NETWORK
from ringstack.services.orchestration.migrations import SCHEMA as ORCHESTRATION
from ringstack.services.telemetry.migrations import SCHEMA as TELEMETRY

RowsByTable = dict[str, list[dict[str, Any]]]

NEW_TABLE_NAMES = {
    "block_work": "block_job",
    "compute_work": "compute_job",
    "image_work": "image_job",
    "meter_alarm_work": "meter_alarm_job",
    "meter_turn": "meter_periodic_lease",
    "stack_work": "stack_job",
    "compute_told": "compute_sent_state",
    "compute_verdict": "compute_scheduling_result",
    "image_former": "image_deleted_id",
    "network_told": "network_sent_state",
}
NEW_COLUMN_NAMES = {
    "meter_usage": {"thing_id": "resource_id"},
    "stack_resource": {"kind": "resolved_type", "needs": "requires"},
    "stack_stack": {
        "begun_us": "started_us",
        "brief": "summary",
        "former": "previous_definition",
        "wanted": "definition",
    },
    "compute_host": {"seen_us": "heartbeat_us", "strangers": "unknown_guests"},
    "compute_nic": {"asked": "requested", "made": "owns_port"},
    "compute_server": {
        "orders": "commands",
        "order_number": "command_number",
        "seen": "observed",
        "seen_fault": "observed_fault",
        "seen_order": "observed_command",
        "seen_power": "observed_power",
        "seen_vnc": "observed_vnc",
    },
    "identity_credential": {"sealed": "encrypted_blob"},
    "identity_revocation": {"whole": "parent"},
    "network_change": {"things": "resource_ids"},
    "network_host": {"kept": "retained", "seen_us": "heartbeat_us"},
    "network_port": {"named_us": "dns_name_set_us"},
    "network_told": {"thing_id": "resource_id"},
}


def sample_value(column: sa.Column[Any]) -> object:
    """Return a value that satisfies foreign keys and reveals swapped columns."""
    for foreign_key in column.foreign_keys:
        if foreign_key.column is not column:
            return sample_value(foreign_key.column)
    position = list(column.table.c).index(column) + 1
    if isinstance(column.type, sa.JSON):
        return {"position": position}
    values = {bool: True, int: position, float: position / 2, bytes: bytes([position])}
    return values.get(column.type.python_type, f"v{position}")


def reflect_tables(connection: sa.Connection, schema: Schema) -> list[sa.Table]:
    metadata = sa.MetaData()
    metadata.reflect(connection)
    return [table for table in metadata.sorted_tables if table.name != schema.version_table]


def read_rows(connection: sa.Connection, schema: Schema) -> RowsByTable:
    return {
        table.name: [dict(row) for row in connection.execute(sa.select(table)).mappings()]
        for table in reflect_tables(connection, schema)
    }


def create_old_rows(connection: sa.Connection, schema: Schema, revision: str) -> RowsByTable:
    command.upgrade(config_of(connection, schema), revision)
    for table in reflect_tables(connection, schema):
        row = {column.name: sample_value(column) for column in table.c}
        connection.execute(sa.insert(table).values(row))
    return read_rows(connection, schema)


@pytest.mark.parametrize("dialect", ["sqlite", "postgresql"])
@pytest.mark.parametrize(
    ("schema", "old_revision", "new_revision"),
    [
        pytest.param(BLOCK, "0004", "0005", id="block"),
        pytest.param(ORCHESTRATION, "0006", "0007", id="orchestration"),
        pytest.param(TELEMETRY, "0001", "0002", id="telemetry"),
        pytest.param(COMPUTE, "0008", "0009", id="compute"),
        pytest.param(IDENTITY, "0009", "0010", id="identity"),
        pytest.param(IMAGE, "0003", "0004", id="image"),
        pytest.param(NETWORK, "0008", "0009", id="network"),
    ],
)
def test_old_rows_are_readable_under_the_new_names(
    *,
    schema: Schema,
    old_revision: str,
    new_revision: str,
    dialect: str,
    tmp_path: Path,
    request: pytest.FixtureRequest,
) -> None:
    url = f"sqlite:///{tmp_path}/cloud.db"
    if dialect == "postgresql":
        url = request.getfixturevalue("postgres").new_database()

    async def upgrade() -> tuple[RowsByTable, RowsByTable]:
        database = Database(url)
        async with database.alter() as db:
            old_rows = await db.run_sync(create_old_rows, schema, old_revision)
        async with database.alter() as db:
            await db.run_sync(lambda sync: command.upgrade(config_of(sync, schema), new_revision))
        async with database.read() as db:
            new_rows = await db.run_sync(read_rows, schema)
        await database.close()
        return old_rows, new_rows

    old_rows, new_rows = asyncio.run(upgrade())
    expected: RowsByTable = {}
    for table, (row,) in old_rows.items():
        new_names = NEW_COLUMN_NAMES.get(table, {})
        renamed_row = {new_names.get(column, column): value for column, value in row.items()}
        expected[NEW_TABLE_NAMES.get(table, table)] = [renamed_row]
    assert new_rows == expected
