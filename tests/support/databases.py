"""In-process test databases, and the backends that each service's tests use.

Identity tests always run on SQLite and PostgreSQL. The others use PostgreSQL only with `make
databases`.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import sqlalchemy as sa

from core.sql import sqlite
from core.sql.database import Connect, Database

ALL = ["sqlite", "postgresql"]
DEFAULT_BACKENDS = ALL if os.environ.get("RINGSTACK_ALL_DATABASES") else ALL[:1]


class FakeClockDatabase(Database):
    """A database that follows the test's adjustable clock."""

    def now_us(self, wall_us: int) -> int:
        """Return the test's wall clock unchanged."""
        return wall_us


def open_database(directory: Path, url: str = "", connect: Connect = sqlite.connect) -> Database:
    """Open the database at `url`, or else an unsynced SQLite file in `directory`."""
    database = FakeClockDatabase(url or f"sqlite+aiosqlite:///{directory}/cloud.db", connect)
    if database.sqlite:
        sa.event.listen(database.engine.sync_engine, "connect", _never_sync)
    return database


def _never_sync(connection: Any, record: object) -> None:
    del record
    cursor = connection.cursor()
    cursor.execute("PRAGMA synchronous=OFF")
    cursor.close()
