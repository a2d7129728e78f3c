"""Pages of a table in any order: the next one begins behind a row that the client names, whatever has been added since."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import sqlalchemy as sa

from core.api.fault import bad_request
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from meterd.alarms.query import Condition, Field

ROWS_MAX = 10_000


async def page(
    db: Connection,
    table: sa.Table,
    conditions: Sequence[Condition],
    order: Iterable[tuple[str, bool]],
    fields: Mapping[str, Field],
    *,
    limit: int | None = None,
    marker: str | None = None,
) -> list[Row]:
    """Rows in an order (fields, and whether the greatest come first); without one the newest first. Raises Fault 400."""
    wanted = list(dict(order).items()) or [("timestamp", True)]
    columns = [(fields[name].column, descending) for name, descending in wanted]
    columns.append((table.c.id, columns[-1][1]))  # so that no two rows are equal
    statement = sa.select(table).where(*conditions)
    if marker:
        values = sa.select(*(column for column, _ in columns)).where(*conditions)
        last = (await db.execute(values.where(table.c.id == marker))).first()
        if last is None:
            raise bad_request(f"Marker {marker[:80]} not found.")
        statement = statement.where(_behind(columns, last))
    ordered = [column.desc() if descending else column.asc() for column, descending in columns]
    return await rows.fetch_all(
        db, statement.order_by(*ordered).limit(min(limit or ROWS_MAX, ROWS_MAX))
    )


def _behind(columns: list[tuple[sa.ColumnElement[Any], bool]], last: Sequence[Any]) -> Condition:
    """What comes after a row: the same at first, then one value that is further on."""
    several = []
    for place, (column, descending) in enumerate(columns):
        same = [one == last[at] for at, (one, _) in enumerate(columns[:place])]
        further = column < last[place] if descending else column > last[place]
        several.append(sa.and_(*same, further))
    return sa.or_(*several)
