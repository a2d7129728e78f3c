"""SQLAlchemy metadata of the networking tables, and their common columns."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from core.sql.columns import (
    NAME_CHARS,
    id_column,
    new_metadata,
    number_column,
    object_column,
    text_column,
    time_column,
)

metadata = new_metadata()


def standard() -> list[sa.Column[Any]]:
    """Return the columns for ID, owner, name, description, tags, times and revision."""
    return [
        id_column(),
        text_column("project_id", index=True),
        text_column("name", NAME_CHARS),
        text_column("description", NAME_CHARS),
        object_column("tags"),
        time_column("created_us"),
        time_column("updated_us"),
        number_column("revision_number"),
    ]


def partial_unique_index(name: str, condition: str, *columns: sa.Column[Any]) -> sa.Index:
    """Return a unique index on `columns` over the rows that match an SQL condition."""
    where = sa.text(condition)
    return sa.Index(name, *columns, unique=True, sqlite_where=where, postgresql_where=where)
