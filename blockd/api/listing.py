"""Filtering, sorting and pagination for Block Storage API lists.

Lists support filters, `sort`, `limit`, `marker`, `offset`, counts and the next link.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Mapping
from typing import Generic, NamedTuple

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import parse_boolean
from core.api.paging import ColumnMap, Dialect, page_url
from core.api.visibility import is_admin, visible_rows
from core.json_types import JsonObject
from core.sql import paging, rows
from core.sql.database import Connection
from core.sql.paging import Column, Page, RowFilter
from core.sql.table import R, Table

DIALECT = Dialect(
    has_offset=True,
    unknown_marker=lambda marker: bad_request(f"The marker {marker} is not in this list."),
    invalid_sort_key="Invalid sort '{key}:{direction}'.",
    invalid_direction="Invalid sort '{key}:{direction}'.",
)
INTEGER = re.compile(r"-?[0-9]{1,12}")
LIKE_SINCE = (3, 34)
COUNT_SINCE = (3, 45)
OBJECT_FILTERS = {"metadata": "metadata", "glance_metadata": "image_metadata"}


class Listing(NamedTuple, Generic[R]):
    """The filters and sort keys that one collection supports, and whether it has `with_count`."""

    table: Table[R]
    filters: ColumnMap
    sorts: ColumnMap
    counts: bool = False


def parse_query_boolean(text: str, parameter: str) -> bool:
    """Parse a boolean query value, or raise a 400 Fault."""
    if (value := parse_boolean(text)) is not None:
        return value
    raise bad_request(f"Invalid value '{text[:80]}' for {parameter}: it is not a boolean.")


def query_flag(call: ApiRequest, parameter: str) -> bool:
    """Return a boolean query parameter that defaults to false, or raise a 400 Fault."""
    return parse_query_boolean(call.query.get(parameter) or "false", parameter)


def filter_conditions(call: ApiRequest, listing: Listing[R]) -> list[sa.ColumnElement[bool]]:
    """Return SQL conditions for the query filters that the listing supports."""
    clauses: list[sa.ColumnElement[bool]] = []
    for field, value in call.query.fields:
        inexact = field.endswith("~")
        column = listing.filters.get(field.removesuffix("~"))
        if column is None:
            continue
        if inexact:
            if call.microversion < LIKE_SINCE:
                raise bad_request("Inexact filters require microversion 3.34 or later.")
            clauses.append(sa.cast(column, sa.Text).contains(value, autoescape=True))
        else:
            clauses.append(_equal(column, value, field))
    return clauses


def _equal(column: Column, value: str, field: str) -> sa.ColumnElement[bool]:
    if isinstance(column.type, sa.Boolean):
        return column == parse_query_boolean(value, field)
    if isinstance(column.type, sa.BigInteger):
        if not INTEGER.fullmatch(value):
            return sa.false()
        return column == int(value)
    return column == value


async def fetch_page(
    db: Connection,
    call: ApiRequest,
    listing: Listing[R],
    *where: sa.ColumnElement[bool],
    **required: dict[str, str],
) -> Page[R]:
    """Return the requested page of rows that match `where` and the query filters.

    `metadata` and `glance_metadata` also act as filters if the table has those columns.
    `required` holds items that further JSON columns must contain.
    """
    request = DIALECT.sorted_page(call.query, listing.sorts, listing.table.c.id)
    for field, name in OBJECT_FILTERS.items():
        if name in listing.table.c and call.query.get(field) is not None:
            required[name] = dictionary_filter(call, field)
    statement = sa.select(listing.table).where(*where, *filter_conditions(call, listing))
    if request.marker is not None and await rows.by_id(db, listing.table, request.marker) is None:
        raise Fault(404, f"The marker {request.marker[:80]} could not be found.")
    with_count = call.query.get("with_count")
    if listing.counts and with_count is not None and call.microversion >= COUNT_SINCE:
        request = request._replace(with_total=parse_query_boolean(with_count or "1", "with_count"))

    def has_metadata(row: R) -> bool:
        return all(_contains_items(row[column], items) for column, items in required.items())

    row_filter = RowFilter(has_metadata) if required else None
    return await paging.fetch_page(db, statement, request, row_filter)


async def fetch_project_page(
    db: Connection, call: ApiRequest, listing: Listing[R], *where: sa.ColumnElement[bool]
) -> Page[R]:
    """Enforce the route's policy rule, and return a page of the rows that the caller may list."""
    call.allow(of={"project_id": call.identity.project_id})
    return await fetch_page(db, call, listing, project_condition(call, listing.table), *where)


def dictionary_filter(call: ApiRequest, field: str) -> dict[str, str]:
    """Parse a filter such as `metadata={'key': 'value'}`, which is empty if it is absent.

    Raises:
        Fault: 400 if the value is not a dictionary.
    """
    if (raw := call.query.get(field)) is None:
        return {}
    try:
        required = ast.literal_eval(raw[:10_000])
    except (ValueError, SyntaxError, MemoryError, RecursionError):
        required = None
    if not isinstance(required, dict):
        raise bad_request(f"Invalid value for the filter {field}: it is not a dictionary.")
    return {str(key): str(value) for key, value in required.items()}


def _contains_items(stored: object, required: Mapping[str, str]) -> bool:
    return isinstance(stored, dict) and all(
        stored.get(key) == value for key, value in required.items()
    )


def list_response(
    call: ApiRequest, name: str, page: Page[R], items: Iterable[JsonObject]
) -> JsonObject:
    """Build the response body for the collection `name`, with its next link and count."""
    body: JsonObject = {name: list(items)}
    if page.is_full:
        prefix = "/" + call.base.split("://", 1)[-1].partition("/")[2]
        url = call.base + call.request.path[len(prefix) :]
        href = page_url(url, call.query, page.rows[-1]["id"], offset=None)
        body[f"{name}_links"] = [{"rel": "next", "href": href}]
    return body if page.total is None else body | {"count": page.total}


def project_condition(call: ApiRequest, table: Table[R]) -> sa.ColumnElement[bool]:
    """Select the rows of the caller's project, unless an administrator requests other projects."""
    flag = call.query.get("all_tenants" if "all_tenants" in call.query else "all_projects")
    all_projects = (
        is_admin(call) and flag is not None and parse_query_boolean(flag or "1", "all_tenants")
    )
    if all_projects and (project_id := call.query.get("project_id")):
        return table.c.project_id == project_id
    return visible_rows(call.identity.project_id, table.c.project_id, all_projects=all_projects)
