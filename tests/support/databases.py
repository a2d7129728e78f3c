"""Databases of services in a test's own process, and which of them a service's tests run on.

Identity's run on both always, the others' on PostgreSQL with `make databases`.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import sqlalchemy as sa

from core.sql import sqlite
from core.sql.database import Connect, Database

ALL = ["sqlite", "postgresql"]
USUAL = ALL if os.environ.get("RINGSTACK_ALL_DATABASES") else ALL[:1]


class MovableDatabase(Database):
    """Its time is the test's, which may move it."""

    def now_us(self, wall_us: int) -> int:
        """As the test says."""
        return wall_us


def opened(directory: Path, url: str = "", connect: Connect = sqlite.connect) -> Database:
    """The database at `url`, or else SQLite in a directory. Nothing is synced: it lives as long as the test."""
    database = MovableDatabase(url or f"sqlite+aiosqlite:///{directory}/cloud.db", connect)
    if database.sqlite:
        sa.event.listen(database.engine.sync_engine, "connect", _never_sync)
    return database


def _never_sync(connection: Any, record: object) -> None:
    del record
    cursor = connection.cursor()
    cursor.execute("PRAGMA synchronous=OFF")
    cursor.close()
