"""Pagination: the `limit`, `marker` and `sort` parameters, and the next link."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple
from urllib.parse import urlencode

from core.api.call import ApiRequest
from core.api.paging import Dialect
from core.sql.paging import Column, PageRequest, SortKey
from core.sql.table import R
from ringstack.services.telemetry.metrics.fault import MetricFault

DIALECT = Dialect(
    number_max=999_999_999,
    fault=lambda reason: MetricFault(400, {"cause": "Argument value error", "reason": reason}),
    invalid_number="expected a number of at least 1 for dictionary value @ data['limit']",
)
KEYS_MAX = 10
DIRECTIONS = {  # Whether the order is descending, and whether NULL is the highest value.
    "asc": (False, True),
    "asc-nullsfirst": (False, False),
    "asc-nullslast": (False, True),
    "desc": (True, True),
    "desc-nullsfirst": (True, True),
    "desc-nullslast": (True, False),
}


class Page(NamedTuple):
    """Pagination parameters of a request."""

    limit: int
    marker: str | None
    sorts: list[str]


def invalid(reason: str) -> MetricFault:
    """Return the 400 Fault for invalid pagination."""
    return MetricFault(400, f"Invalid pagination: `{reason}'", "InvalidPagination")


def parse_page(call: ApiRequest, *default: str) -> Page:
    """Parse pagination parameters, or raise Fault 400. `default` is the default sort."""
    request = DIALECT.page(call.query)
    if not request.limit:
        raise DIALECT.fault(DIALECT.invalid_number)
    return Page(request.limit, request.marker, call.query.values("sort") or list(default))


def page_request(
    page: Page, unique: Sequence[str], column_of: Callable[[str], Column]
) -> PageRequest:
    """Resolve the sort keys, appending `unique` columns as tie-breakers; or raise Fault 400."""
    if len(page.sorts) > KEYS_MAX:
        raise invalid(f"More than {KEYS_MAX} sort keys")
    keys_by_name: dict[str, SortKey] = {}
    for sort in [*page.sorts, *unique]:
        name, _, direction = sort.partition(":")
        name = name.strip()
        if name in keys_by_name:
            continue
        if (direction or "asc") not in DIRECTIONS:
            raise invalid(f"Unknown sort direction: {direction[:80]}")
        keys_by_name[name] = SortKey(column_of(name), *DIRECTIONS[direction or "asc"])
    order = list(keys_by_name.values())
    return PageRequest(
        order, page.limit, page.marker, lambda marker: invalid(f"Invalid marker: `{marker}'")
    )


def next_link(
    call: ApiRequest, page: Page, page_rows: Sequence[R], marker_of: Callable[[R], str]
) -> tuple[tuple[str, str], ...]:
    """Return the Link header for the next page, or () if this page is not full."""
    if len(page_rows) < page.limit:
        return ()
    params = [
        *(param for param in call.query.fields if param[0] not in {"limit", "marker", "sort"}),
        ("limit", str(page.limit)),
        ("marker", marker_of(page_rows[-1])),
        *(("sort", sort) for sort in page.sorts),
    ]
    address = call.base + call.request.path.removeprefix("/metric").rstrip("/")
    query = urlencode(sorted(params, key=lambda param: param[0]))
    return (("Link", f'<{address}?{query}>; rel="next"'),)
