"""Filtering, sorting and pagination for Block Storage API lists.

Lists support filters, `sort`, `limit`, `marker`, `offset`, counts and the next link.

The IDs of all matching rows are read in order, and then only the rows of the page are loaded. A
marker is the ID of the last row of the previous page, and that row must exist.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Generic, NamedTuple
from urllib.parse import urlencode

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import parse_boolean
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import R, Table

LIMIT_MAX = 1000
OFFSET_MAX = 2**31 - 1
INTEGER = re.compile(r"-?[0-9]{1,12}")
LIKE_SINCE = (3, 34)
COUNT_SINCE = (3, 45)
OBJECT_FILTERS = {"metadata": "metadata", "glance_metadata": "image_metadata"}


class Listing(NamedTuple, Generic[R]):
    """The filters and sort keys that one collection supports.

    Both mappings translate API attribute names to column names.
    """

    table: Table[R]
    filters: Mapping[str, str]
    sorts: Mapping[str, str]


class Page(NamedTuple, Generic[R]):
    """One page of rows, the total match count, and whether more rows may follow."""

    rows: list[R]
    total: int
    more: bool


def parse_query_boolean(text: str, parameter: str) -> bool:
    """Parse a boolean query value, or raise a 400 Fault."""
    if (value := parse_boolean(text)) is not None:
        return value
    raise bad_request(f"Invalid value '{text[:80]}' for {parameter}: it is not a boolean.")


def parse_query_integer(call: ApiRequest, name: str, maximum: int) -> int | None:
    """Return a non-negative integer query parameter, or None if it is absent.

    Raises:
        Fault: 400 if the value is not an integer or exceeds the maximum.
    """
    raw = call.query.get(name)
    if raw is None:
        return None
    if not raw.isascii() or not raw.isdigit() or len(raw) > 12 or int(raw) > maximum:
        raise bad_request(f"{name} param must be an integer between 0 and {maximum}: '{raw[:80]}'")
    return int(raw)


def all_projects(call: ApiRequest) -> bool:
    """Return True if an administrator requests the resources of all projects."""
    flag_value = call.query.get("all_tenants" if "all_tenants" in call.query else "all_projects")
    admin = call.is_allowed("context_is_admin")
    return (
        admin and flag_value is not None and parse_query_boolean(flag_value or "1", "all_tenants")
    )


def sort_order(call: ApiRequest, listing: Listing[R]) -> list[sa.ColumnElement[Any]]:
    """Return the requested sort order, which defaults to newest first.

    Raises:
        Fault: 400 if the sort parameters are invalid.
    """
    pairs: list[tuple[str, str]] = []
    sort = call.query.get("sort")
    keys = [value for name, value in call.query.fields if name == "sort_key"]
    directions = [value for name, value in call.query.fields if name == "sort_dir"]
    if sort is not None:
        if keys or directions:
            raise bad_request("The sort_key and sort_dir parameters cannot be used with sort.")
        for part in sort.split(","):
            key, _, direction = part.strip().partition(":")
            pairs.append((key.strip(), direction.strip() or "desc"))
    else:
        keys, directions = keys or ["created_at"], directions or ["desc"]
        pairs = [
            (key.strip(), directions[min(index, len(directions) - 1)].strip())
            for index, key in enumerate(keys)
        ]
    order: list[sa.ColumnElement[Any]] = []
    sorted_columns: set[str] = set()
    for key, direction in pairs:
        column = listing.table.c.get(listing.sorts.get(key, ""))
        if column is None or direction not in {"asc", "desc"}:
            raise bad_request(f"Invalid sort '{key[:80]}:{direction[:80]}'.")
        if column.name not in sorted_columns:  # A repeated sort key has no effect.
            sorted_columns.add(column.name)
            order.append(column.asc() if direction == "asc" else column.desc())
    last_ascending = pairs[-1][1] == "asc"
    order.append(listing.table.c.id.asc() if last_ascending else listing.table.c.id.desc())
    return order


def filter_conditions(call: ApiRequest, listing: Listing[R]) -> list[sa.ColumnElement[bool]]:
    """Return SQL conditions for the query filters that the listing supports."""
    clauses: list[sa.ColumnElement[bool]] = []
    for field, value in call.query.fields:
        inexact = field.endswith("~")
        name = listing.filters.get(field.removesuffix("~"))
        if name is None:
            continue
        column = listing.table.c[name]
        if inexact:
            if call.microversion < LIKE_SINCE:
                raise bad_request("Inexact filters require microversion 3.34 or later.")
            clauses.append(sa.cast(column, sa.Text).contains(value, autoescape=True))
        else:
            clauses.append(_equal(column, value, field))
    return clauses


def _equal(column: sa.Column[Any], value: str, field: str) -> sa.ColumnElement[bool]:
    if isinstance(column.type, sa.Boolean):
        return column == parse_query_boolean(value, field)
    if isinstance(column.type, sa.BigInteger):
        if not INTEGER.fullmatch(value):
            return sa.false()
        return column == int(value)
    return column == value


async def fetch_page(
    db: Connection, call: ApiRequest, listing: Listing[R], *where: sa.ColumnElement[bool]
) -> Page[R]:
    """Return the requested page of rows that match `where` and the query filters.

    `metadata` and `glance_metadata` also act as filters if the table has those columns.
    """
    limit = parse_query_integer(call, "limit", OFFSET_MAX)
    limit = LIMIT_MAX if limit is None else min(limit, LIMIT_MAX)
    start = parse_query_integer(call, "offset", OFFSET_MAX) or 0
    metadata_filters = parse_metadata_filters(call, listing)
    statement = (
        sa.select(listing.table.c.id, *(listing.table.c[name] for name in metadata_filters))
        .where(*where, *filter_conditions(call, listing))
        .order_by(*sort_order(call, listing))
    )
    ids = [
        str(id_row[0])
        for id_row in (await db.execute(statement)).all()
        if all(
            _contains_items(stored, required)
            for stored, required in zip(id_row[1:], metadata_filters.values(), strict=True)
        )
    ]
    marker = call.query.get("marker")
    if marker is not None:
        if marker not in ids:
            raise await _marker_error(db, listing, marker)
        start += ids.index(marker) + 1
    page_ids = ids[start : start + limit]
    by_id = {
        row["id"]: row
        for row in await rows.fetch_all(
            db, sa.select(listing.table).where(listing.table.c.id.in_(page_ids))
        )
    }
    # As in Cinder, a full page indicates that another page may follow.
    more = 0 < limit == len(page_ids)
    return Page([by_id[name] for name in page_ids], len(ids), more)


def parse_metadata_filters(call: ApiRequest, listing: Listing[R]) -> dict[str, dict[str, str]]:
    """Return the required keys and values for each filtered metadata column.

    Raises:
        Fault: 400 if a filter value is not a dictionary.
    """
    required_by_column: dict[str, dict[str, str]] = {}
    for field, column in OBJECT_FILTERS.items():
        raw = call.query.get(field)
        if raw is None or column not in listing.table.c:
            continue
        try:
            required = ast.literal_eval(raw[:10_000])
        except (ValueError, SyntaxError, MemoryError, RecursionError):
            required = None
        if not isinstance(required, dict):
            raise bad_request(f"Invalid value for the filter {field}: it is not a dictionary.")
        required_by_column[column] = {str(key): str(value) for key, value in required.items()}
    return required_by_column


def _contains_items(stored: object, required: Mapping[str, str]) -> bool:
    return isinstance(stored, dict) and all(
        stored.get(key) == value for key, value in required.items()
    )


async def _marker_error(db: Connection, listing: Listing[R], marker: str) -> Fault:
    """Return Cinder's error: 404 for an unknown marker, 400 for one not in this list."""
    if await rows.by_id(db, listing.table, marker) is None:
        return Fault(404, f"The marker {marker[:80]} could not be found.")
    return bad_request(f"The marker {marker[:80]} is not in this list.")


def list_response(
    call: ApiRequest,
    name: str,
    result_page: Page[R],
    items: Iterable[JsonObject],
    *,
    counts: bool = True,
    path: str = "",
) -> JsonObject:
    """Build the response body of a list, with its next link and optional count.

    `name` is the collection name. `counts` is True if the list supports `with_count`.
    """
    body: JsonObject = {name: list(items)}
    if result_page.more and result_page.rows:
        fields = [field for field in call.query.fields if field[0] not in {"marker", "offset"}]
        fields.append(("marker", str(result_page.rows[-1]["id"])))
        list_url = call.base + (path or call.request.path[len(prefix_of(call)) :])
        body[f"{name}_links"] = [{"rel": "next", "href": f"{list_url}?{urlencode(fields)}"}]
    with_count = call.query.get("with_count")
    counted = counts and with_count is not None and call.microversion >= COUNT_SINCE
    if counted and parse_query_boolean(with_count or "1", "with_count"):
        body["count"] = result_page.total
    return body


def prefix_of(call: ApiRequest) -> str:
    """Return the path part of the API's public base URL, with a leading slash."""
    return "/" + call.base.split("://", 1)[-1].partition("/")[2]


def ownership_conditions(
    call: ApiRequest, table: Table[R], *extra: sa.ColumnElement[bool]
) -> Sequence[sa.ColumnElement[bool]]:
    """Return conditions that restrict a list to the rows the caller may see.

    These are the rows of the caller's project, unless an administrator requests all projects.
    """
    if all_projects(call):
        project_filter = call.query.get("project_id")
        return (*extra, table.c.project_id == project_filter) if project_filter else extra
    return (*extra, table.c.project_id == call.identity.project_id)
