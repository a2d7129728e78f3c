"""In-process test databases, and the backends that each service's tests use.

Identity tests always run on SQLite and PostgreSQL. The others use PostgreSQL only with `make
databases`.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from functools import cache, partial
from pathlib import Path
from typing import Any
from unittest import mock

import sqlalchemy as sa

from core.sql import schema_upgrade
from core.sql.database import Database, Schema
from core.sql.postgresql_pool import Session
from core.sql.sqlite import Connect, SqliteConnection
from core.sql.statements import Prepared

ALL = ["sqlite", "postgresql"]
DEFAULT_BACKENDS = ALL if os.environ.get("RINGSTACK_ALL_DATABASES") else ALL[:1]
UNSYNCED = partial(SqliteConnection, durable=False)


class FakeClockDatabase(Database):
    """A database that follows the test's adjustable clock."""

    def now_us(self, wall_us: int) -> int:
        """Return the test's wall clock unchanged."""
        return wall_us


def open_database(
    directory: Path, url: str = "", connect: Connect = UNSYNCED, *, schemas: tuple[Schema, ...] = ()
) -> Database:
    """Open the database at `url`, or else an unsynced SQLite file in `directory`.

    A new SQLite file is a copy of one with the empty tables of `schemas`. That saves the caller's
    `migrate` the time to create them.
    """
    path = directory / "cloud.db"
    if schemas and not url and not path.exists():
        path.write_bytes(_empty_sqlite_file(schemas))
    return FakeClockDatabase(url or f"sqlite:///{path}", connect)


@cache
def _empty_sqlite_file(schemas: tuple[Schema, ...]) -> bytes:
    engine = sa.create_engine("sqlite://")
    with engine.connect() as connection:
        for schema in schemas:
            schema_upgrade.migrate_in_transaction(connection, schema)
        connection.commit()
        content: bytes = connection.connection.serialize()
    engine.dispose()
    return content


@contextlib.contextmanager
def recorded_statements() -> Iterator[list[tuple[str, Any]]]:
    """Record the SQL text and the values of every statement, on either backend."""
    statements: list[tuple[str, Any]] = []

    def recording(owner: Any) -> contextlib.AbstractContextManager[object]:
        run = owner.run

        async def run_and_record(connection: object, prepared: Prepared) -> Any:
            statements.append((prepared.sql, prepared.values[0]))
            return await run(connection, prepared)

        return mock.patch.object(owner, "run", run_and_record)

    with recording(SqliteConnection), recording(Session):
        yield statements
