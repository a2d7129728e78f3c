"""Paginated list responses, with links and a truncation flag."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from urllib.parse import urlencode

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.query import Query, R, page_of
from core.json_types import JsonObject
from core.sql.database import Connection
from core.sql.rows import filter_by
from core.sql.table import Table

PAGE_ROWS_MAX = 10_000

Render = Callable[[ApiRequest, R], JsonObject]


async def filter_by_query(
    db: Connection, table: Table[R], query: Query, *column: str, **filters: object
) -> list[R]:
    """Return the rows that match the query's exact filters on each `column`, ordered by ID.

    `filters` holds further column values, which override those in the query.
    """
    requested = {
        name: query.flag(name) if isinstance(table.c[name].type, sa.Boolean) else value
        for name, value in query.exact(*column).items()
    }
    values: dict[str, object] = {**requested, **filters}
    return await filter_by(db, table, **values)


def collection(
    call: ApiRequest, name: str, rows: Iterable[R], render: Render[R], *filters: str
) -> JsonObject:
    """Return one page of `rows` under the key `name`, with Identity API links.

    `rows` must be sorted by ID, and `render` converts each row.

    `filters` lists the attributes that support inexact filters such as `name__contains`.
    """
    page = page_of(rows, call.query, *filters, limit_max=PAGE_ROWS_MAX)
    self_url = call.base + call.route.path.format(**call.variables)
    query = f"?{call.request.query}" if call.request.query else ""
    links: JsonObject = {"next": None, "self": self_url + query, "previous": None}
    body: JsonObject = {name: [render(call, row) for row in page.rows], "links": links}
    if page.truncated:
        fields = [field for field in call.query.fields if field[0] != "marker"]
        links["next"] = self_url + "?" + urlencode([*fields, ("marker", str(page.rows[-1]["id"]))])
        body["truncated"] = True
    return body
