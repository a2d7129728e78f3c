"""Filtering, sorting and pagination of image listings. Pure.

Filters, comparison operators (`in:`, `gt:` …) and both sort syntaxes follow the Image API.
"""

from __future__ import annotations

import csv
import operator as op
import re
from typing import NamedTuple

from core.api.fault import bad_request
from core.api.paging import ColumnMap, Dialect, by_name, page_url
from core.api.query import Query
from core.json_types import JsonObject
from core.sql.paging import Column, Page, PageRequest, RowFilter
from core.sql.rows import Condition
from core.sql.table import R
from core.timestamps import SECOND_US, parse_time
from imaged.attributes import VISIBILITIES
from imaged.tables.image import ImageRow, image

DIALECT = Dialect(
    limit_default=25,
    number_max=10**20,
    unknown_marker=lambda marker: bad_request(f"Invalid marker: {marker} could not be found."),
    invalid_number="limit param must be an integer",
    mixed_sort="Old and new sorting syntax cannot be combined",
)
READ_BATCH_SIZE = 40  # Images per read. Each can have 100 kB of properties and tags.
SORT_KEYS = by_name(
    image.c.name,
    image.c.status,
    image.c.container_format,
    image.c.disk_format,
    image.c.size,
    image.c.id,
    created_at=image.c.created_us,
    updated_at=image.c.updated_us,
)
MEMBER_STATUSES = ("pending", "accepted", "rejected", "all")
# Query parameters that are not equality filters.
NON_FILTER_PARAMS = frozenset(
    {"limit", "marker", "sort", "sort_key", "sort_dir", "member_status", "tag", "visibility"}
)
IN_FILTERS = by_name(
    image.c.id, image.c.name, image.c.status, image.c.container_format, image.c.disk_format
)
NUMBER_FILTERS = by_name(image.c.min_ram, image.c.min_disk, image.c.size, image.c.virtual_size)
STRING_FILTERS = by_name(
    image.c.owner, image.c.checksum, image.c.os_hash_algo, image.c.os_hash_value
)
BOOLEAN_FILTERS = by_name(image.c.protected, image.c.os_hidden)
TIME_FILTERS = by_name(created_at=image.c.created_us, updated_at=image.c.updated_us)
COMPARATORS = {"gt": op.gt, "gte": op.ge, "lt": op.lt, "lte": op.le, "eq": op.eq, "neq": op.ne}


class ListQuery(NamedTuple):
    """Parsed list request. `visibility` is None, an API visibility value or `all`."""

    conditions: list[Condition]
    row_filter: RowFilter[ImageRow]
    page: PageRequest
    visibility: str | None
    member_status: str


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
    filters = {name: value for name, value in query.fields if name not in NON_FILTER_PARAMS}
    conditions, properties = [], {}
    for name, value in {"os_hidden": "false", **filters}.items():
        if (condition := _condition(name, value)) is None:
            properties[name] = value
        else:
            conditions.append(condition)
    tags = {value.strip() for value in query.values("tag")}

    def accepts(row: ImageRow) -> bool:
        return tags <= set(row["tags"]) and properties.items() <= row["properties"].items()

    row_filter = RowFilter(accepts, batch_rows_max=READ_BATCH_SIZE)
    page = page_request(query, SORT_KEYS)
    return ListQuery(conditions, row_filter, page, visibility or None, member_status)


def page_request(query: Query, keys: ColumnMap) -> PageRequest:
    """Parse the paging and sorting parameters of any Image API list, or raise Fault 400."""
    if len(query.values("sort_dir")) not in {0, 1, len(query.values("sort_key"))}:
        raise bad_request("Number of sort dirs does not match the number of sort keys")
    if re.fullmatch("-[0-9]+", query.get("limit") or ""):
        raise bad_request("limit param must be positive")
    return DIALECT.sorted_page(query, keys, keys["created_at"], keys["id"])


def page_links(query: Query, collection: str, page: Page[R], key: str = "id") -> JsonObject:
    """Return the `first`, `next` and `schema` fields of a list. `key` is the marker's column."""
    path = f"/v2/{collection}"
    links = {"first": page_url(path, query), "schema": f"/v2/schemas/{collection}"}
    return links | ({"next": page_url(path, query, page.rows[-1][key])} if page.is_full else {})


def _condition(name: str, value: str) -> Condition | None:
    """Return the SQL condition for a filter, or None if it names a custom property."""
    if name in BOOLEAN_FILTERS:
        if value.lower() not in {"true", "false"}:
            raise bad_request(
                f"Invalid value '{value[:80]}' for '{name}' filter. "
                "Valid values are 'true' or 'false'."
            )
        return BOOLEAN_FILTERS[name] == (value.lower() == "true")
    if name in NUMBER_FILTERS:
        return NUMBER_FILTERS[name] == _parse_number(name, value)
    if name in {"size_min", "size_max"}:
        bound = _parse_number(name, value)
        return image.c.size >= bound if name == "size_min" else image.c.size <= bound
    if name in TIME_FILTERS:
        return _time_condition(TIME_FILTERS[name], value)
    if name in IN_FILTERS and value.startswith("in:"):
        return IN_FILTERS[name].in_(sorted(_parse_value_list(value[3:])))
    column = (IN_FILTERS | STRING_FILTERS).get(name)
    return None if column is None else column == value


def _parse_number(name: str, value: str) -> int:
    if not value.isascii() or not value.isdigit() or len(value) > 18:
        raise bad_request(f"Unable to filter on a range with a non-numeric value: {name}.")
    return int(value)


def _time_condition(column: Column, value: str) -> Condition:
    operator, separator, rest = value.partition(":")
    if not separator or operator not in COMPARATORS:
        operator, rest = "eq", value
    if operator == "eq" and rest == value and not value[:1].isdecimal():
        raise bad_request(f"Unable to filter by unknown operator '{value.partition(':')[0][:80]}'.")
    time_us = parse_time(rest.strip().replace(" ", "+"))
    if time_us is None:
        raise bad_request(f"Invalid time: '{rest[:80]}'.")
    condition: Condition = COMPARATORS[operator](column // SECOND_US, time_us // SECOND_US)
    return condition


def _parse_value_list(text: str) -> frozenset[str]:
    if text.count('"') % 2:
        raise bad_request(f"Invalid filter value {text[:80]}. The quote is not closed.")
    try:
        (values,) = list(csv.reader([text], strict=True)) or [[]]
    except (csv.Error, ValueError):
        raise bad_request(f"Invalid filter value {text[:80]}.") from None
    return frozenset(values)
