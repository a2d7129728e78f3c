"""Helpers that all services use to read and write typed table rows (see `core.sql.table`).

mypy checks the arguments `row`, `new_rows`, `changes`, `column`, `order` and `filters` against the
row type of `table`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any, cast

import sqlalchemy as sa

from core.sql.connection import Connection, Parameters, Result, T, Ts
from core.sql.states import Step
from core.sql.table import R, Table, WholeRow

BATCH_ROWS = 200

Condition = sa.ColumnElement[bool]


def select_as(table: sa.Table, row_type: type[R]) -> sa.Select[WholeRow[R]]:
    """Return a SELECT of only the columns that are the keys of `row_type`."""
    return sa.select(*(table.c[name] for name in row_type.__annotations__))


async def fetch_one(
    db: Connection, statement: sa.Select[WholeRow[R]], values: Parameters | None = None
) -> R | None:
    """Return the first row of `sa.select(table)`, or None."""
    result = await db.execute(statement, values)
    return cast("R", dict(zip(result.names, result.rows[0], strict=True))) if result.rows else None


async def fetch_all(
    db: Connection, statement: sa.Select[WholeRow[R]], values: Parameters | None = None
) -> list[R]:
    """Return all rows of `sa.select(table)`."""
    return await _as_dictionaries(await db.execute(statement, values))


async def fetch_as(
    db: Connection,
    row_type: type[R],
    statement: sa.Select[*tuple[Any, ...]],
    values: Parameters | None = None,
) -> list[R]:
    """Return the rows of a join or a projection, whose column names are the keys of `row_type`."""
    result = await db.execute(statement, values)
    assert set(result.names) == row_type.__annotations__.keys(), f"{row_type} {result.names}"
    return await _as_dictionaries(result)


async def fetch_tuples(
    db: Connection, statement: sa.Select[*Ts], values: Parameters | None = None
) -> Sequence[tuple[*Ts]]:
    """Return the rows of `sa.select(column, column, ...)` as tuples."""
    return cast("list[tuple[*Ts]]", (await db.execute(statement, values)).rows)


async def fetch_values(
    db: Connection, statement: sa.Select[T], values: Parameters | None = None
) -> list[T]:
    """Return the values of `sa.select(column)`."""
    return [row[0] for row in await fetch_tuples(db, statement, values)]


async def _as_dictionaries(result: Result[*tuple[Any, ...]]) -> list[Any]:
    names, all_rows = result.names, list[Any]()
    for start in range(0, len(result.rows), BATCH_ROWS):
        if start:
            await asyncio.sleep(0)
        batch = result.rows[start : start + BATCH_ROWS]
        all_rows += [dict(zip(names, row, strict=True)) for row in batch]
    return all_rows


async def by_id(db: Connection, table: Table[R], row_id: str) -> R | None:
    """Return the row with this primary key, or None."""
    return await fetch_one(db, _by_id(table), {"wanted_id": row_id})


@cache
def _by_id(table: sa.Table) -> sa.Select[Any]:
    """Return a cached statement, since building it is slower than running it."""
    return sa.select(table).where(table.c.id == sa.bindparam("wanted_id"))


async def filter_by(db: Connection, table: Table[R], **filters: object) -> list[R]:
    """Return the rows whose columns equal the given values, ordered by primary key."""
    filter_columns = tuple((name, value is None) for name, value in filters.items())
    return await fetch_all(db, _matching(table, filter_columns), filters)


async def first_by(db: Connection, table: Table[R], **filters: object) -> R | None:
    """Return the first row that `filter_by` would return, or None."""
    filter_columns = tuple((name, value is None) for name, value in filters.items())
    return await fetch_one(db, _matching(table, filter_columns, 1), filters)


@cache
def _matching(
    table: sa.Table, filter_columns: tuple[tuple[str, bool], ...], limit: int | None = None
) -> sa.Select[Any]:
    """Return a cached SELECT for a tuple of (column name, is null) pairs."""
    conditions = [
        table.c[name].is_(None) if is_null else table.c[name] == sa.bindparam(name)
        for name, is_null in filter_columns
    ]
    return sa.select(table).where(*conditions).order_by(*table.primary_key).limit(limit)


async def filter_in(
    db: Connection, table: Table[R], column: str, values: Iterable[str], *order: str
) -> list[R]:
    """Return the rows whose `column` is in `values`, sorted by the `order` columns."""
    if not (among := list(values)):
        return []
    return await fetch_all(db, _select_in(table, column, order), {"among": among})


@cache
def _select_in(table: sa.Table, name: str, sort_names: tuple[str, ...]) -> sa.Select[Any]:
    values: sa.BindParameter[Any] = sa.bindparam("among", expanding=True)
    statement = sa.select(table).where(table.c[name].in_(values))
    return statement.order_by(*(table.c[sort_name] for sort_name in sort_names))


async def count(db: Connection, source: sa.FromClause, *conditions: Condition) -> int:
    """Return the number of rows of a table or join that match the conditions."""
    statement = sa.select(sa.func.count()).select_from(source).where(*conditions)
    return int((await db.execute(statement)).scalar_one())


async def insert(db: Connection, table: Table[R], row: R) -> None:
    """Insert a row."""
    await db.execute(_insert(table), row)


@cache
def _insert(table: sa.Table) -> sa.Insert:
    return sa.insert(table)


async def insert_all(db: Connection, table: Table[R], new_rows: Sequence[R]) -> None:
    """Insert several rows."""
    if new_rows:
        await db.execute(_insert(table), new_rows)


async def update(db: Connection, table: Table[R], row_id: str, changes: Parameters) -> None:
    """Update columns of the row with this ID. A new value may be an SQL expression."""
    if _has_expression(changes):
        await update_where(db, table, changes, table.c.id == row_id)
    elif changes:
        await db.execute(_update(table), {"wanted_id": row_id, **changes})


def _has_expression(changes: Parameters) -> bool:
    return any(isinstance(value, sa.ClauseElement) for value in changes.values())


@cache
def _update(table: sa.Table) -> sa.Update:
    return sa.update(table).where(table.c.id == sa.bindparam("wanted_id"))


async def update_where(
    db: Connection, table: Table[R], changes: Parameters, *conditions: Condition
) -> int:
    """Update the rows that match the conditions and return their number."""
    statement = sa.update(table).where(*conditions).values(dict(changes))
    return int((await db.execute(statement)).rowcount)


async def transition(
    db: Connection, table: Table[R], row_id: str, event: Step, changes: Parameters
) -> bool:
    """Apply a status transition and `changes` to a row if its status allows it.

    Returns:
        True if the row was updated.
    """
    statement, values = _transition(table), {"wanted_id": row_id, "sources": list(event.sources)}
    changes = {**changes, "status": event.to}
    if _has_expression(changes):
        return (await db.execute(statement.values(changes), values)).rowcount > 0
    return (await db.execute(statement, values | changes)).rowcount > 0


@cache
def _transition(table: sa.Table) -> sa.Update:
    return _update(table).where(table.c.status.in_(sa.bindparam("sources", expanding=True)))


async def delete(db: Connection, table: sa.Table, *conditions: Condition) -> int:
    """Delete the rows that match the conditions and return their number."""
    assert conditions, "delete requires at least one condition"
    return int((await db.execute(sa.delete(table).where(*conditions))).rowcount)
