"""Pagination: the `limit`, `marker` and `sort` parameters, and the next link."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple
from urllib.parse import urlencode

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.sql.table import R
from meterd.metrics.fault import MetricFault

LIMIT_MAX = 1000
KEYS_MAX = 10
DIRECTIONS = {
    "asc": (False, True),
    "asc-nullsfirst": (False, False),
    "asc-nullslast": (False, True),
    "desc": (True, False),
    "desc-nullsfirst": (True, False),
    "desc-nullslast": (True, True),
}
Column = sa.ColumnElement[Any]


class Key(NamedTuple):
    """Sort key with its direction and its position for NULLs."""

    column: Column
    descending: bool
    nulls_last: bool

    def order(self) -> list[Column]:
        """Return ORDER BY clauses that sort NULLs identically on every database."""
        missing = sa.case((self.column.is_(None), 1), else_=0)
        return [
            missing.asc() if self.nulls_last else missing.desc(),
            self.column.desc() if self.descending else self.column.asc(),
        ]

    def after(self, value: Any) -> Column:
        """Return the condition for rows that sort after this value."""
        if value is None:
            return sa.false() if self.nulls_last else self.column.is_not(None)
        beyond = self.column < value if self.descending else self.column > value
        return sa.or_(beyond, self.column.is_(None)) if self.nulls_last else beyond

    def equals(self, value: Any) -> Column:
        """Return the condition for rows that have this value."""
        return self.column.is_(None) if value is None else self.column == value


class Page(NamedTuple):
    """Pagination parameters of a request."""

    limit: int
    marker: str | None
    sorts: list[str]


def invalid(reason: str) -> MetricFault:
    """Return the 400 Fault for invalid pagination."""
    return MetricFault(400, f"Invalid pagination: `{reason}'")


def parse_page(call: ApiRequest, *default: str) -> Page:
    """Parse pagination parameters, or raise Fault 400. `default` is the default sort."""
    raw = call.query.get("limit")
    limit = LIMIT_MAX
    if raw is not None:
        if not raw.isascii() or not raw.isdigit() or len(raw) > 9 or not int(raw):
            reason = "expected a number of at least 1 for dictionary value @ data['limit']"
            raise MetricFault(400, {"cause": "Argument value error", "reason": reason})
        limit = min(int(raw), LIMIT_MAX)
    sorts = [value for name, value in call.query.fields if name == "sort"]
    return Page(limit, call.query.get("marker"), sorts or list(default))


def parse_sort_keys(
    sorts: Sequence[str], unique: Sequence[str], column_of: Callable[[str], Column]
) -> list[Key]:
    """Parse sort keys, appending `unique` columns as tie-breakers; or raise Fault 400."""
    if len(sorts) > KEYS_MAX:
        raise invalid(f"More than {KEYS_MAX} sort keys")
    keys_by_name: dict[str, Key] = {}
    for sort in [*sorts, *unique]:
        name, _, direction = sort.partition(":")
        name = name.strip()
        if name in keys_by_name:
            continue
        if (direction or "asc") not in DIRECTIONS:
            raise invalid(f"Unknown sort direction: {direction[:80]}")
        keys_by_name[name] = Key(column_of(name), *DIRECTIONS[direction or "asc"])
    return list(keys_by_name.values())


def after_marker(keys: Sequence[Key], marker: Sequence[Any]) -> Column:
    """Return the condition for rows that sort after the marker's values."""
    alternatives = [
        sa.and_(
            *(k.equals(v) for k, v in zip(keys[:at], marker, strict=False)),
            keys[at].after(marker[at]),
        )
        for at in range(len(keys))
    ]
    return sa.or_(*alternatives)


def next_link(
    call: ApiRequest,
    page: Page,
    page_rows: Sequence[R],
    marker_of: Callable[[R], str],
) -> tuple[tuple[str, str], ...]:
    """Return the Link header for the next page, or () if this page is not full."""
    if len(page_rows) < page.limit:
        return ()
    other_params = [
        param for param in call.query.fields if param[0] not in {"limit", "marker", "sort"}
    ]
    params = [
        *other_params,
        ("limit", str(page.limit)),
        ("marker", marker_of(page_rows[-1])),
        *(("sort", sort) for sort in page.sorts),
    ]
    address = call.base + call.request.path.removeprefix("/metric").rstrip("/")
    return (
        (
            "Link",
            f'<{address}?{urlencode(sorted(params, key=lambda param: param[0]))}>; rel="next"',
        ),
    )
