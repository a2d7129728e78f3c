"""The paging and sorting parameters of list requests, and links to other pages. Pure.

The OpenStack APIs differ in defaults and error messages. Each API describes its own in a `Dialect`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

import sqlalchemy as sa

from core.api.fault import Fault, bad_request
from core.api.query import Query
from core.sql.paging import Column, Page, PageRequest, SortKey

ColumnMap = Mapping[str, Column]  # Columns by their name in the API.
# The query parameters that `sorted_page` reads in the default dialect.
PAGE_PARAMETERS = ("limit", "marker", "sort", "sort_key", "sort_dir")


def by_name(*columns: sa.Column[Any], **renamed: Column) -> dict[str, Column]:
    """Return columns by their name in the API. `renamed` holds those with another name in SQL."""
    # `column.name` is a subclass of `str`, which msgspec cannot encode.
    return {str(column.name): column for column in columns} | renamed


@dataclass(frozen=True)
class Dialect:
    """One API's defaults, limits and error messages for lists. Messages are `str.format` texts."""

    limit_default: int | None = 1000  # None means all rows.
    limit_max: int = 1000  # A larger limit is reduced to this value.
    number_max: int = 2**31 - 1  # A larger limit or offset is an error.
    unset: Sequence[tuple[str, str]] = ()  # Parameters with values that count as absent.
    has_offset: bool = False
    has_sort: bool = True  # Accept `sort=name:asc,size` as well as `sort_key` and `sort_dir`.
    default_sort_keys: Sequence[str] = ("created_at",)
    default_direction: str = "desc"
    fault: Callable[[str], Fault] = bad_request  # Builds the error for an invalid parameter.
    unknown_marker: Callable[[str], Fault] = lambda marker: bad_request(
        f"The marker {marker} could not be found."
    )
    invalid_number: str = "{name} param must be an integer between 0 and {maximum}: '{value}'"
    invalid_sort_key: str = "Invalid sort key: {key}. It must be one of the following: {keys}."
    invalid_direction: str = "Invalid sort direction: {direction}"
    mixed_sort: str = "The sort_key and sort_dir parameters cannot be used with sort."

    def _get(self, query: Query, name: str) -> str | None:
        return None if (name, query.get(name)) in self.unset else query.get(name)

    def integer(self, query: Query, name: str) -> int | None:
        """Return a non-negative integer parameter, or None if it is absent; or raise Fault 400."""
        raw = self._get(query, name)
        if raw is None:
            return None
        if not raw.isascii() or not raw.isdigit() or len(raw) > 20 or int(raw) > self.number_max:
            details = {"name": name, "value": raw[:80], "maximum": self.number_max}
            raise self.fault(self.invalid_number.format(**details))
        return int(raw)

    def page(self, query: Query, *order: SortKey) -> PageRequest:
        """Parse `limit`, `marker` and `offset`, or raise Fault 400."""
        limit = self.integer(query, "limit")
        return PageRequest(
            order,
            self.limit_default if limit is None else min(limit, self.limit_max),
            self._get(query, "marker"),
            self.unknown_marker,
            (self.has_offset and self.integer(query, "offset")) or 0,
        )

    def sorts(self, query: Query, allowed: Sequence[str]) -> dict[str, bool]:
        """Return the requested sort keys, each with True if it is descending; or raise Fault 400.

        The last `sort_dir` also applies to any further keys. A repeated key has no effect.
        """
        keys, directions = query.values("sort_key"), query.values("sort_dir")
        if self.has_sort and (combined := query.get("sort")) is not None:
            if keys or directions:
                raise self.fault(self.mixed_sort)
            pairs = [part.partition(":") for part in combined.split(",")]
            keys = [key for key, _, _ in pairs]
            directions = [direction.strip() or self.default_direction for _, _, direction in pairs]
        directions = directions or [self.default_direction]
        descending: dict[str, bool] = {}
        for index, raw_key in enumerate(keys or self.default_sort_keys):
            key, direction = raw_key.strip(), directions[min(index, len(directions) - 1)].strip()
            if key not in allowed or direction not in {"asc", "desc"}:
                message = self.invalid_direction if key in allowed else self.invalid_sort_key
                details = {"key": key[:80], "direction": direction[:80], "keys": ", ".join(allowed)}
                raise self.fault(message.format(**details))
            descending.setdefault(key, direction == "desc")
        return descending

    def sorted_page(self, query: Query, columns: ColumnMap, *tie_breakers: Column) -> PageRequest:
        """Parse the paging and sorting parameters, or raise Fault 400.

        `tie_breakers` follow the direction of the last sort key. The last one holds the marker.
        """
        sorts = self.sorts(query, list(columns))
        order = [SortKey(columns[key], descending) for key, descending in sorts.items()]
        descending = bool(order) and order[-1].descending
        return self.page(query, *order, *(SortKey(column, descending) for column in tie_breakers))


def page_url(url: str, query: Query, marker: object = None, **replaced: str | None) -> str:
    """Return `url` with the request's query and another marker. None removes a parameter."""
    changes = {"marker": marker, **replaced}
    fields = [field for field in query.fields if field[0] not in changes]
    fields += [(name, str(value)) for name, value in changes.items() if value is not None]
    return f"{url}?{urlencode(fields)}" if fields else url


def next_page_url(url: str, query: Query, page: Page[Any]) -> str | None:
    """Return the URL of the page after `page`, whose rows have an `id`; None for the last page."""
    return page_url(url, query, page.rows[-1]["id"]) if page.has_more and page.rows else None
