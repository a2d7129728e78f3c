"""SQLAlchemy metadata of the networking tables, and their common columns."""

from __future__ import annotations

from typing import Any, TypedDict

import sqlalchemy as sa

from core.sql.table import Id, Indexed, Name, new_metadata

metadata = new_metadata()


class StandardRow(TypedDict):
    """The columns that all tenant resources have."""

    id: Id
    project_id: Indexed
    name: Name
    description: Name
    tags: list[str]
    created_us: int
    updated_us: int
    revision_number: int


def partial_unique_index(name: str, condition: str, *columns: sa.Column[Any]) -> sa.Index:
    """Return a unique index on `columns` over the rows that match an SQL condition."""
    where = sa.text(condition)
    return sa.Index(name, *columns, unique=True, sqlite_where=where, postgresql_where=where)
