"""Rows as dictionaries: the one way in which services read and change their tables."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

import sqlalchemy as sa

from core.sql.database import Connection
from core.sql.states import Step

Row = dict[str, Any]
ROWS_AT_ONCE = 200


async def fetch_one(
    db: Connection, statement: sa.Select[Any], values: Row | None = None
) -> Row | None:
    """First row, or None. `values`: of the statement's parameters."""
    found = (await db.execute(statement, values)).mappings().first()
    return None if found is None else dict(found)


async def fetch_all(
    db: Connection, statement: sa.Select[Any], values: Row | None = None
) -> list[Row]:
    """All rows. Names are read once: SQLAlchemy's own mappings look them up for each row.

    Where there are many, others have their turn in between.
    """
    found = await db.execute(statement, values)
    names = tuple(found.keys())
    every: list[Row] = []
    while some := found.fetchmany(ROWS_AT_ONCE):
        every += [dict(zip(names, row, strict=True)) for row in some]
        if len(some) == ROWS_AT_ONCE:
            await asyncio.sleep(0)
    return every


async def by_id(db: Connection, table: sa.Table, name: str) -> Row | None:
    """Row of a primary key, or None."""
    return await fetch_one(db, _by_id(table), {"wanted_id": name})


@cache
def _by_id(table: sa.Table) -> sa.Select[Any]:
    """Made once, because making it takes longer than finding the row."""
    return sa.select(table).where(table.c.id == sa.bindparam("wanted_id"))


async def filter_by(db: Connection, table: sa.Table, **wanted: Any) -> list[Row]:
    """Rows whose columns have these values, in order of their ids."""
    asked = tuple((name, value is None) for name, value in wanted.items())
    return await fetch_all(db, _matching(table, asked), wanted)


@cache
def _matching(table: sa.Table, asked: tuple[tuple[str, bool], ...]) -> sa.Select[Any]:
    """By the names of columns, and whether they are to be null."""
    conditions = [
        table.c[name].is_(None) if is_null else table.c[name] == sa.bindparam(name)
        for name, is_null in asked
    ]
    return sa.select(table).where(*conditions).order_by(table.c.id)


async def filter_in(
    db: Connection, table: sa.Table, column: str, values: Iterable[str], *order: str
) -> list[Row]:
    """Rows that have one of these values in a column, ordered by other columns."""
    return await fetch_all(db, _among(table, column, order), {"among": list(values)})


@cache
def _among(table: sa.Table, column: str, order: tuple[str, ...]) -> sa.Select[Any]:
    values: sa.BindParameter[Any] = sa.bindparam("among", expanding=True)
    found = sa.select(table).where(table.c[column].in_(values))
    return found.order_by(*(table.c[name] for name in order))


async def count(db: Connection, table: sa.FromClause, *conditions: sa.ColumnElement[bool]) -> int:
    """How many rows there are."""
    statement = sa.select(sa.func.count()).select_from(table).where(*conditions)
    return int((await db.execute(statement)).scalar_one())


async def insert(db: Connection, table: sa.Table, row: Row) -> None:
    """Add a row."""
    await db.execute(sa.insert(table), row)


async def insert_all(db: Connection, table: sa.Table, several: Sequence[Row]) -> None:
    """Add rows, all with the same columns."""
    if several:
        await db.execute(sa.insert(table), several)


async def update(db: Connection, table: sa.Table, name: str, changes: Row) -> None:
    """Change columns of the row with this id."""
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
    """Change columns of the rows that fit; returns how many."""
    return int((await db.execute(sa.update(table).where(*conditions).values(changes))).rowcount)


async def transition(db: Connection, table: sa.Table, name: str, event: Step, changes: Row) -> bool:
    """Change the status of a row, and other columns with it, if an event may happen in its state; whether it did."""
    same = (table.c.id == name, table.c.status.in_(event.sources))
    return await update_where(db, table, {**changes, "status": event.to}, *same) > 0


async def delete(db: Connection, table: sa.Table, *conditions: sa.ColumnElement[bool]) -> int:
    """Remove rows; returns how many."""
    assert conditions, "nothing deletes a whole table"
    return int((await db.execute(sa.delete(table).where(*conditions))).rowcount)


def split_extra(given: Row, columns: frozenset[str]) -> tuple[Row, Row]:
    """A body's attributes that have columns of their own, and the others."""
    known = {name: value for name, value in given.items() if name in columns}
    return known, {name: value for name, value in given.items() if name not in columns}
