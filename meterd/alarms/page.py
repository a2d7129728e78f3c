"""Marker-based pagination of a table in any order, stable under insertions."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import sqlalchemy as sa

from core.api.fault import bad_request
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import R, Table
from meterd.alarms.query import Condition, Field

ROWS_MAX = 10_000


async def page(
    db: Connection,
    table: Table[R],
    conditions: Sequence[Condition],
    order: Iterable[tuple[str, bool]],
    fields: Mapping[str, Field],
    *,
    limit: int | None = None,
    marker: str | None = None,
) -> list[R]:
    """Return a page of rows, or raise Fault 400 for an unknown marker.

    `order` has (field, descending) pairs; the default is newest first.
    """
    sort_keys = list(dict(order).items()) or [("timestamp", True)]
    columns = [(fields[name].column, descending) for name, descending in sort_keys]
    columns.append((table.c.id, columns[-1][1]))  # The ID breaks ties.
    statement = sa.select(table).where(*conditions)
    if marker:
        values = sa.select(*(column for column, _ in columns)).where(*conditions)
        last = (await db.execute(values.where(table.c.id == marker))).first()
        if last is None:
            raise bad_request(f"Marker {marker[:80]} not found.")
        statement = statement.where(_after_marker(columns, last))
    ordered = [column.desc() if descending else column.asc() for column, descending in columns]
    return await rows.fetch_all(
        db, statement.order_by(*ordered).limit(min(limit or ROWS_MAX, ROWS_MAX))
    )


def _after_marker(
    columns: list[tuple[sa.ColumnElement[Any], bool]], last: Sequence[Any]
) -> Condition:
    """Return the condition for rows that sort after `last`."""
    alternatives = []
    for index, (column, descending) in enumerate(columns):
        ties = [
            earlier_column == last[at] for at, (earlier_column, _) in enumerate(columns[:index])
        ]
        beyond = column < last[index] if descending else column > last[index]
        alternatives.append(sa.and_(*ties, beyond))
    return sa.or_(*alternatives)
