"""Helpers that all services use to read and write table rows as dictionaries."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

import sqlalchemy as sa

from core.sql.database import Connection
from core.sql.states import Step

Row = dict[str, Any]
BATCH_ROWS = 200


async def fetch_one(
    db: Connection, statement: sa.Select[Any], values: Row | None = None
) -> Row | None:
    """Return the first row, or None. `values` binds the statement's parameters."""
    row = (await db.execute(statement, values)).mappings().first()
    return None if row is None else dict(row)


async def fetch_all(
    db: Connection, statement: sa.Select[Any], values: Row | None = None
) -> list[Row]:
    """Return all rows, yielding to the event loop between batches.

    Column names are read once, because SQLAlchemy's mappings look them up for each row.
    """
    result = await db.execute(statement, values)
    names = tuple(result.keys())
    all_rows: list[Row] = []
    while batch := result.fetchmany(BATCH_ROWS):
        all_rows += [dict(zip(names, row, strict=True)) for row in batch]
        if len(batch) == BATCH_ROWS:
            await asyncio.sleep(0)
    return all_rows


async def by_id(db: Connection, table: sa.Table, row_id: str) -> Row | None:
    """Return the row with this primary key, or None."""
    return await fetch_one(db, _by_id(table), {"wanted_id": row_id})


@cache
def _by_id(table: sa.Table) -> sa.Select[Any]:
    """Return a cached statement, since building it is slower than running it."""
    return sa.select(table).where(table.c.id == sa.bindparam("wanted_id"))


async def filter_by(db: Connection, table: sa.Table, **filters: Any) -> list[Row]:
    """Return the rows whose columns equal the given values, ordered by ID."""
    filter_columns = tuple((name, value is None) for name, value in filters.items())
    return await fetch_all(db, _matching(table, filter_columns), filters)


@cache
def _matching(table: sa.Table, filter_columns: tuple[tuple[str, bool], ...]) -> sa.Select[Any]:
    """Return a cached SELECT for a tuple of (column name, is null) pairs."""
    conditions = [
        table.c[name].is_(None) if is_null else table.c[name] == sa.bindparam(name)
        for name, is_null in filter_columns
    ]
    return sa.select(table).where(*conditions).order_by(table.c.id)


async def filter_in(
    db: Connection, table: sa.Table, column: str, values: Iterable[str], *order: str
) -> list[Row]:
    """Return the rows whose `column` is in `values`, sorted by the `order` columns."""
    return await fetch_all(db, _select_in(table, column, order), {"among": list(values)})


@cache
def _select_in(table: sa.Table, column: str, order: tuple[str, ...]) -> sa.Select[Any]:
    values: sa.BindParameter[Any] = sa.bindparam("among", expanding=True)
    statement = sa.select(table).where(table.c[column].in_(values))
    return statement.order_by(*(table.c[name] for name in order))


async def count(db: Connection, table: sa.FromClause, *conditions: sa.ColumnElement[bool]) -> int:
    """Return the number of rows that match the conditions."""
    statement = sa.select(sa.func.count()).select_from(table).where(*conditions)
    return int((await db.execute(statement)).scalar_one())


async def insert(db: Connection, table: sa.Table, row: Row) -> None:
    """Insert a row."""
    await db.execute(sa.insert(table), row)


async def insert_all(db: Connection, table: sa.Table, new_rows: Sequence[Row]) -> None:
    """Insert rows that all have the same columns."""
    if new_rows:
        await db.execute(sa.insert(table), new_rows)


async def update(db: Connection, table: sa.Table, name: str, changes: Row) -> None:
    """Update columns of the row whose ID is `name`."""
    if any(isinstance(value, sa.ClauseElement) for value in changes.values()):
        await update_where(db, table, changes, table.c.id == name)
    elif changes:
        await db.execute(_update(table), {"wanted_id": name, **changes})


@cache
def _update(table: sa.Table) -> sa.Update:
    return sa.update(table).where(table.c.id == sa.bindparam("wanted_id"))


async def update_where(
    db: Connection, table: sa.Table, changes: Row, *conditions: sa.ColumnElement[bool]
) -> int:
    """Update the rows that match the conditions and return their number."""
    return int((await db.execute(sa.update(table).where(*conditions).values(changes))).rowcount)


async def transition(
    db: Connection, table: sa.Table, row_id: str, event: Step, changes: Row
) -> bool:
    """Apply a status transition and `changes` to a row if its status allows it.

    Returns:
        True if the row was updated.
    """
    same = (table.c.id == row_id, table.c.status.in_(event.sources))
    return await update_where(db, table, {**changes, "status": event.to}, *same) > 0


async def delete(db: Connection, table: sa.Table, *conditions: sa.ColumnElement[bool]) -> int:
    """Delete the rows that match the conditions and return their number."""
    assert conditions, "delete requires at least one condition"
    return int((await db.execute(sa.delete(table).where(*conditions))).rowcount)


def split_extra(attributes: Row, columns: frozenset[str]) -> tuple[Row, Row]:
    """Split attributes into those that have a column and the rest."""
    column_values = {name: value for name, value in attributes.items() if name in columns}
    return column_values, {name: value for name, value in attributes.items() if name not in columns}
