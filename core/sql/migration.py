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

import sqlalchemy as sa
from alembic import command, context
from alembic.config import Config

from core.sql.database import Database, Schema


def config_of(connection: sa.Connection, schema: Schema) -> Config:
    """Return the Alembic configuration for a service's schema and a connection."""
    config = Config()
    config.set_main_option("script_location", schema.scripts)
    config.set_main_option("file_template", "%%(rev)s_%%(slug)s")
    config.attributes["connection"] = connection
    config.attributes["version_table"] = schema.version_table
    return config


def upgrade(connection: sa.Connection, schema: Schema) -> None:
    """Apply all pending revisions in order."""
    command.upgrade(config_of(connection, schema), "head")


def run_revisions(metadata: sa.MetaData) -> None:
    """Run migrations in the caller's transaction, on behalf of a service's `env.py`.

    Tables with another service's prefix are ignored.
    """
    attributes = context.config.attributes
    table_prefix = str(attributes["version_table"]).removesuffix("version")
    context.configure(
        connection=attributes["connection"],
        target_metadata=metadata,
        version_table=attributes["version_table"],
        include_name=lambda name, kind, _parents: (
            kind != "table" or (name or "").startswith(table_prefix)
        ),
        render_as_batch=True,
        transactional_ddl=True,
    )
    context.run_migrations()


async def migrate_fully(database: Database, schema: Schema) -> None:
    """Apply every migration in order, as when upgrading an old database."""
    async with database.alter() as connection:
        await connection.run_sync(lambda c: upgrade(c, schema))


async def draft(schema: Schema, message: str) -> None:
    """Generate the next revision script, using a temporary SQLite database."""
    with tempfile.TemporaryDirectory() as directory:
        database = Database(f"sqlite:///{directory}/draft.db")
        if schema.head:
            await migrate_fully(database, schema)
        number = f"{int(schema.head or 0) + 1:04}"

        def write(connection: sa.Connection) -> None:
            config = config_of(connection, schema)
            command.revision(config, message, autogenerate=True, rev_id=number)

        async with database.write() as connection:
            await connection.run_sync(write)
        await database.close()


if __name__ == "__main__":
    service, message = sys.argv[1:]
    asyncio.run(draft(importlib.import_module(f"{service}.migrations").SCHEMA, message))
