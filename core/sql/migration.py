"""Alembic support for all services: upgrading tables and drafting revisions.

`python -m core.sql.migration SERVICE "message"` generates a migration from the latest revision of a
service (such as `authd`) to its current tables. Review the result, because it covers columns and
constraints but not data changes. Then update the service's HEAD.

This module is expensive to import, so `core.sql.schema_upgrade` imports it only when a migration is
needed.
"""

from __future__ import annotations

import asyncio
import importlib
import sys
import tempfile
from pathlib import Path

import sqlalchemy as sa
from alembic import command
from alembic.config import Config
from alembic.script import ScriptDirectory

from core.sql.database import Database, Schema

SCRIPTS = Path(__file__).with_name("alembic_scripts")


def config_of(connection: sa.Connection, schema: Schema) -> Config:
    """Return the Alembic configuration for a service's schema and a connection."""
    config = Config(attributes={"connection": connection, "schema": schema})
    config.set_main_option("script_location", str(SCRIPTS))
    config.set_main_option("path_separator", "newline")
    config.set_main_option("version_locations", f"{schema.scripts}/versions")
    config.set_main_option("file_template", "%%(rev)s_%%(slug)s")
    return config


def revisions_of(schema: Schema) -> ScriptDirectory:
    """Return a service's revision scripts."""
    return ScriptDirectory(SCRIPTS, version_locations=[f"{schema.scripts}/versions"])


def upgrade(connection: sa.Connection, schema: Schema) -> None:
    """Apply all pending revisions in order."""
    command.upgrade(config_of(connection, schema), "head")


async def migrate_fully(database: Database, schema: Schema) -> None:
    """Apply every migration in order, as when upgrading an old database."""
    async with database.alter() as connection:
        await connection.run_sync(lambda c: upgrade(c, schema))


async def draft(schema: Schema, message: str) -> None:
    """Generate the next revision script, using a temporary SQLite database."""
    with tempfile.TemporaryDirectory() as directory:
        database = Database(f"sqlite:///{directory}/draft.db")
        await migrate_fully(database, schema)
        number = f"{int(revisions_of(schema).get_current_head() or 0) + 1:04}"

        def write(connection: sa.Connection) -> None:
            config = config_of(connection, schema)
            command.revision(config, message, autogenerate=True, rev_id=number)

        async with database.write() as connection:
            await connection.run_sync(write)
        await database.close()


if __name__ == "__main__":
    service, message = sys.argv[1:]
    asyncio.run(draft(importlib.import_module(f"{service}.migrations").SCHEMA, message))
