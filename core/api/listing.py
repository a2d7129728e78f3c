"""List responses in the Identity API's format: sorted by ID, with links and a truncation flag.

The marker's row need not exist any more. In each function, `inexact` lists the attributes that
support filters such as `name__contains`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.paging import Dialect, next_page_url
from core.api.query import Query
from core.json_types import JsonObject
from core.sql.database import Database
from core.sql.paging import Page, PageRequest, RowFilter, SortKey, fetch_page, slice_page
from core.sql.table import R, Table, WholeRow

Render = Callable[[ApiRequest, R], JsonObject]

LIMIT_MAX = 10_000
DIALECT = Dialect(
    limit_default=None,
    limit_max=LIMIT_MAX,
    number_max=999_999_999,
    invalid_number="Invalid input for field '{name}': '{value}' is not a number",
)


def select_by_query(
    table: Table[R], query: Query, *column: str, **filters: object
) -> sa.Select[WholeRow[R]]:
    """Select the rows that match the query's exact filters on each `column`.

    `filters` holds further column values, which override those in the query.
    """
    requested = {
        name: query.flag(name) if isinstance(table.c[name].type, sa.Boolean) else value
        for name, value in query.exact(*column).items()
    }
    return sa.select(table).filter_by(**{**requested, **filters})


async def stored_collection(
    database: Database,
    call: ApiRequest,
    name: str,
    statement: sa.Select[WholeRow[R]],
    render: Render[R],
    *inexact: str,
    row_filter: RowFilter[R] | None = None,
) -> JsonObject:
    """Return one page of the rows that `statement` selects, under the key `name`."""
    row_id, tests = statement.selected_columns.id, call.query.inexact(*inexact)
    if marker := call.query.get("marker"):
        statement = statement.where(row_id > marker)
    if tests:
        other = row_filter or RowFilter(lambda _: True)
        row_filter = other._replace(
            accepts=lambda row: all(test.matches(row) for test in tests) and other.accepts(row)
        )
    request = PageRequest([SortKey(row_id)], DIALECT.page(call.query).limit or LIMIT_MAX)
    return _response(call, name, await fetch_page(database, statement, request, row_filter), render)


def collection(
    call: ApiRequest, name: str, rows: Iterable[R], render: Render[R], *inexact: str
) -> JsonObject:
    """Return one page of computed `rows`, which must be sorted by ID, under the key `name`."""
    return _response(call, name, page_of(rows, call.query, *inexact), render)


def page_of(rows: Iterable[R], query: Query, *inexact: str, limit_max: int = LIMIT_MAX) -> Page[R]:
    """Filter and paginate rows that are sorted by ID."""
    tests, marker = query.inexact(*inexact), query.get("marker") or ""
    following = [
        row for row in rows if str(row["id"]) > marker and all(test.matches(row) for test in tests)
    ]
    return slice_page(following, PageRequest(limit=DIALECT.page(query).limit or limit_max), str)


def _response(call: ApiRequest, name: str, page: Page[R], render: Render[R]) -> JsonObject:
    url = call.base + call.route.path.format(**call.variables)
    links = {
        "next": next_page_url(url, call.query, page),
        "self": url + (f"?{call.request.query}" if call.request.query else ""),
        "previous": None,
    }
    body: JsonObject = {name: [render(call, row) for row in page.rows], "links": links}
    return body | ({"truncated": True} if page.has_more else {})
