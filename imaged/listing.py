"""Filtering, sorting and pagination of image listings. Pure.

Filters, comparison operators (`in:`, `gt:` …), both sort syntaxes and the visibility rules follow
the Image API. Rows are passed as stored. Callers must pass only rows that the requester may see.
"""

from __future__ import annotations

import csv
from collections.abc import Callable, Iterable, Mapping
from typing import Generic, Literal, NamedTuple

from core.api.fault import bad_request
from core.api.query import Query
from core.sql.table import R
from core.timestamps import SECOND_US, parse_time
from imaged.attributes import VISIBILITIES
from imaged.tables.image import ImageRow

LIMIT_DEFAULT = 25
LIMIT_MAX = 1000
SORT_KEYS: Mapping[str, str] = {
    name: name for name in ("name", "status", "container_format", "disk_format", "size", "id")
} | {"created_at": "created_us", "updated_at": "updated_us"}
MEMBER_STATUSES = ("pending", "accepted", "rejected", "all")
# Query parameters that are not equality filters.
NON_FILTER_PARAMS = frozenset(
    {"limit", "marker", "sort", "sort_key", "sort_dir", "member_status", "tag"}
)
IN_FILTERS = frozenset({"id", "name", "status", "container_format", "disk_format"})
NUMBER_FILTERS = frozenset({"min_ram", "min_disk", "size", "virtual_size"})
STRING_FILTERS = frozenset({"owner", "checksum", "os_hash_algo", "os_hash_value"})
BOOLEAN_FILTERS = frozenset({"protected", "os_hidden"})
TimeColumn = Literal["created_us", "updated_us"]
TIME_FILTERS: Mapping[str, TimeColumn] = {"created_at": "created_us", "updated_at": "updated_us"}
COMPARATORS: Mapping[str, Callable[[int, int], bool]] = {
    "gt": lambda value, other: value > other,
    "gte": lambda value, other: value >= other,
    "lt": lambda value, other: value < other,
    "lte": lambda value, other: value <= other,
    "eq": lambda value, other: value == other,
    "neq": lambda value, other: value != other,
}

Predicate = Callable[[ImageRow], bool]


class Order(NamedTuple):
    """Sort column and direction."""

    column: str
    descending: bool


class ListQuery(NamedTuple):
    """Parsed list request. `visibility` is None, an API visibility value or `all`."""

    predicates: tuple[Predicate, ...]
    order: tuple[Order, ...]
    limit: int
    marker: str | None
    visibility: str | None
    member_status: str
    owner: str | None  # Also one of the predicates, but SQL applies it first.


def parse_list_query(query: Query) -> ListQuery:
    """Parse and validate a list request's query, or raise Fault 400."""
    visibility = query.get("visibility")
    if visibility and visibility not in {*VISIBILITIES, "all"}:
        raise bad_request(f"Invalid visibility value: {visibility[:80]}")
    member_status = query.get("member_status") or "accepted"
    if member_status not in MEMBER_STATUSES:
        raise bad_request(f"Invalid status: {member_status[:80]}")
    if "changes-since" in query:
        raise bad_request('The "changes-since" filter is no longer available on v2.')
    predicates = [_predicate(name, value) for name, value in _filters(query).items()]
    tags = [value.strip() for name, value in query.fields if name == "tag"]
    if tags:
        predicates.append(lambda row: set(tags) <= set(row["tags"]))
    if "os_hidden" not in query:
        predicates.append(lambda row: not row["os_hidden"])
    return ListQuery(
        tuple(predicates),
        order_of(query, SORT_KEYS),
        limit_of(query),
        query.marker(),
        visibility or None,
        member_status,
        _filters(query).get("owner"),
    )


def _filters(query: Query) -> dict[str, str]:
    return {
        name: value
        for name, value in query.fields
        if name not in NON_FILTER_PARAMS and name != "visibility"
    }


def limit_of(query: Query) -> int:
    """Return the page size, capped at `LIMIT_MAX`, or raise Fault 400."""
    raw = query.get("limit")
    if raw is None:
        return LIMIT_DEFAULT
    try:
        limit = int(raw)
    except ValueError:
        raise bad_request("limit param must be an integer") from None
    if limit < 0:
        raise bad_request("limit param must be positive")
    return min(limit, LIMIT_MAX)


def order_of(query: Query, keys: Mapping[str, str]) -> tuple[Order, ...]:
    """Parse `sort=name:asc,size` or `sort_key=name&sort_dir=asc`, or raise Fault 400."""
    combined = query.get("sort")
    names = [value.strip() for name, value in query.fields if name == "sort_key"]
    directions = [value.strip() for name, value in query.fields if name == "sort_dir"]
    if combined is not None:
        if names or directions:
            raise bad_request("Old and new sorting syntax cannot be combined")
        pairs = [part.partition(":") for part in combined.strip().split(",")]
        names = [name.strip() for name, _, _ in pairs]
        directions = [direction.strip() or "desc" for _, _, direction in pairs]
    names = names or ["created_at"]
    directions = directions or ["desc"]
    if len(directions) == 1:
        directions *= len(names)
    if len(directions) != len(names):
        raise bad_request("Number of sort dirs does not match the number of sort keys")
    for name, direction in zip(names, directions, strict=True):
        if name not in keys:
            raise bad_request(
                f"Invalid sort key: {name[:80]}. It must be one of the following: "
                f"{', '.join(keys)}."
            )
        if direction not in {"asc", "desc"}:
            raise bad_request(f"Invalid sort direction: {direction[:80]}")
    orders: dict[str, Order] = {}  # A repeated sort key has no effect.
    for name, direction in zip(names, directions, strict=True):
        orders.setdefault(name, Order(keys[name], direction == "desc"))
    return tuple(orders.values())


def _predicate(name: str, value: str) -> Predicate:
    if name in BOOLEAN_FILTERS:
        return _boolean_predicate(name, value)
    if name in NUMBER_FILTERS:
        number = _parse_number(name, value)
        return lambda row: row.get(name) == number
    if name in {"size_min", "size_max"}:
        bound = _parse_number(name, value)
        if name == "size_min":
            return lambda row: row["size"] is not None and row["size"] >= bound
        return lambda row: row["size"] is not None and row["size"] <= bound
    if name in TIME_FILTERS:
        return _time_predicate(TIME_FILTERS[name], value)
    if name in IN_FILTERS and value.startswith("in:"):
        options = _parse_value_list(value[3:])
        return lambda row: row.get(name) in options
    if name in IN_FILTERS or name in STRING_FILTERS:
        return lambda row: row.get(name) == value
    return lambda row: row["properties"].get(name) == value


def _boolean_predicate(name: str, value: str) -> Predicate:
    if value.lower() not in {"true", "false"}:
        raise bad_request(
            f"Invalid value '{value[:80]}' for '{name}' filter. Valid values are 'true' or 'false'."
        )
    flag = value.lower() == "true"
    return lambda row: row.get(name) == flag


def _parse_number(name: str, value: str) -> int:
    if not value.isascii() or not value.isdigit() or len(value) > 18:
        raise bad_request(f"Unable to filter on a range with a non-numeric value: {name}.")
    return int(value)


def _time_predicate(column: TimeColumn, value: str) -> Predicate:
    operator, separator, rest = value.partition(":")
    if not separator or operator not in COMPARATORS:
        operator, rest = "eq", value
    if operator == "eq" and rest == value and not value[:1].isdecimal():
        raise bad_request(f"Unable to filter by unknown operator '{value.partition(':')[0][:80]}'.")
    time_us = parse_time(rest.strip().replace(" ", "+"))
    if time_us is None:
        raise bad_request(f"Invalid time: '{rest[:80]}'.")
    moment, compare = time_us // SECOND_US, COMPARATORS[operator]
    return lambda row: compare(row[column] // SECOND_US, moment)


def _parse_value_list(text: str) -> frozenset[str]:
    if text.count('"') % 2:
        raise bad_request(f"Invalid filter value {text[:80]}. The quote is not closed.")
    try:
        (values,) = list(csv.reader([text], strict=True)) or [[]]
    except (csv.Error, ValueError):
        raise bad_request(f"Invalid filter value {text[:80]}.") from None
    return frozenset(values)


def is_listed(
    row: ImageRow, request: ListQuery, *, project_id: str, admin: bool, status: str | None
) -> bool:
    """Return True if an image is visible to the caller and matches a list request's filters.

    `status` is the image member status of the caller's project, such as `accepted`, or None if the
    project is not a member.
    """
    is_owner = bool(project_id) and row["owner"] == project_id
    if not admin and not is_owner:
        shared = row["visibility"] == "shared" and (
            status is not None and request.member_status in {"all", status}
        )
        if not shared and row["visibility"] not in {"public", "community"}:
            return False
    if request.visibility == "all":
        visibility_matches = True
    elif request.visibility is not None:
        visibility_matches = row["visibility"] == request.visibility
    else:
        visibility_matches = is_owner or row["visibility"] != "community"
    return visibility_matches and all(predicate(row) for predicate in request.predicates)


class Page(NamedTuple, Generic[R]):
    """One page of rows. `next` is the marker for the next page, or None."""

    rows: list[R]
    next: str | None


def paginate(
    candidates: Iterable[R], order: tuple[Order, ...], *, limit: int, marker: str | None
) -> Page[R]:
    """Sort rows and return the page after `marker`; raise Fault 400 if it is unknown."""
    rows = list(candidates)
    last_descending = order[-1].descending
    for column, descending in reversed(
        (*order, Order("created_us", last_descending), Order("id", last_descending))
    ):
        rows.sort(
            key=lambda row, column=column: (row[column] is not None, row[column]),  # type: ignore[misc]
            reverse=descending,
        )
    begin = 0
    if marker is not None:
        indexes = [index for index, row in enumerate(rows) if row["id"] == marker]
        if not indexes:
            raise bad_request(f"Invalid marker: {marker[:80]} could not be found.")
        begin = indexes[0] + 1
    page_rows = rows[begin : begin + limit]
    return Page(
        page_rows, str(page_rows[-1]["id"]) if page_rows and len(page_rows) == limit else None
    )
