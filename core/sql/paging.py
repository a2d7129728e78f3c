"""Keyset paging, for every list that an API reads from a table.

A page starts after the marker row. The marker's sort values become a WHERE condition, so earlier
rows are not read, and insertions or deletions do not shift later pages. `core.api.paging` builds a
`PageRequest` from a query string.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext
from typing import Any, Generic, NamedTuple, TypeVar, cast

import sqlalchemy as sa

from core.cooperative_yield import yield_to_others
from core.sql import rows
from core.sql.database import Connection, Database
from core.sql.rows import Condition
from core.sql.table import R, WholeRow

FILTER_SLICE_ROWS = 50  # Rows that a filter tests before it yields to other tasks.

Column = sa.ColumnElement[Any]
T = TypeVar("T")


class SortKey(NamedTuple):
    """A sort column. On every database, NULL is its lowest value unless `null_is_highest`."""

    column: Column
    descending: bool = False
    null_is_highest: bool = False

    def order_by(self) -> Column:
        """Return the ORDER BY clause."""
        clause = self.column.desc() if self.descending else self.column.asc()
        if not getattr(self.column, "nullable", True):
            return clause  # An explicit NULL position could prevent the use of an index.
        nulls_last = self.descending != self.null_is_highest
        return clause.nulls_last() if nulls_last else clause.nulls_first()

    def after(self, value: object) -> Condition:
        """Return the condition for rows that sort after `value`."""
        nulls_last = self.descending != self.null_is_highest
        if value is None:
            return sa.false() if nulls_last else self.column.is_not(None)
        if isinstance(value, bool):
            value = sa.literal(value)  # SQLAlchemy rejects `column < True`.
        beyond = self.column < value if self.descending else self.column > value
        is_nullable = getattr(self.column, "nullable", True)
        return beyond | self.column.is_(None) if nulls_last and is_nullable else beyond


class PageRequest(NamedTuple):
    """The position and size of a page. The columns of `order` together must be unique."""

    order: Sequence[SortKey] = ()
    limit: int | None = None  # None selects all rows.
    marker: str | None = None  # Identifies the last row of the previous page.
    unknown_marker: Callable[[str], Exception] = LookupError
    offset: int = 0  # Rows to skip after the marker.
    reverse: bool = False  # Select the rows before the marker, still in `order`.
    with_total: bool = False  # Fill in `Page.total`.


class Page(NamedTuple, Generic[T]):
    """The rows of one page."""

    rows: list[T]
    is_full: bool = False  # The page reached the limit. Most OpenStack APIs then link to the next.
    has_more: bool = False  # At least one more row follows.
    total: int | None = None  # The number of rows on all pages, if requested.


class RowFilter(NamedTuple, Generic[R]):
    """A condition that SQL cannot express, such as a policy check or a regular expression.

    `prepare` runs once per batch, and may read the related rows that `accepts` needs.
    """

    accepts: Callable[[R], bool]
    prepare: Callable[[Connection, list[R]], Awaitable[None]] | None = None
    batch_rows_max: int = 2000


async def fetch_page(
    source: Database | Connection,
    statement: sa.Select[WholeRow[R]],
    request: PageRequest,
    row_filter: RowFilter[R] | None = None,
    *,
    is_marker: Condition | None = None,
) -> Page[R]:
    """Return a page of the rows that `statement` selects and `row_filter` accepts.

    Args:
        source: With a Database, a filter releases the connection and yields to other tasks between
            batches. With a Connection, all batches come from one snapshot.
        statement: A SELECT with the caller's visibility conditions, and without an order.
        request: The page to return.
        row_filter: It is applied to batches of growing size until the page is full.
        is_marker: Selects the marker row. By default, the last sort column equals the marker.

    Raises:
        Exception: `request.unknown_marker`, if the marker is not a row of this list. A hidden row
            therefore looks the same as a missing row.
    """
    order = [key._replace(descending=key.descending != request.reverse) for key in request.order]
    following = statement
    if request.marker is not None:
        marked = order[-1].column == request.marker if is_marker is None else is_marker
        after = await after_row(source, statement.where(marked), order, row_filter)
        if after is None:
            raise request.unknown_marker(request.marker[:80])
        following = statement.where(after)
    rows_needed = None if request.limit is None else request.limit + 1
    total = None
    if row_filter is None:
        ordered = following.order_by(*(key.order_by() for key in order))
        async with _connect(source) as db:
            page_rows = await rows.fetch_all(
                db, ordered.limit(rows_needed).offset(request.offset or None)
            )
            if request.with_total:
                total = await rows.count(db, statement.subquery())
        return _page(page_rows, request)._replace(total=total)
    page_rows, skipped = [], 0
    async with aclosing(_scan(source, following, order, row_filter, rows_needed)) as accepted:
        async for row in accepted:
            if skipped < request.offset:
                skipped += 1
                continue
            page_rows.append(row)
            if len(page_rows) == rows_needed:
                break
    if request.with_total:
        total = sum([1 async for _ in _scan(source, statement, order, row_filter, None)])
    return _page(page_rows, request)._replace(total=total)


def slice_page(items: Sequence[T], request: PageRequest, marker_of: Callable[[T], str]) -> Page[T]:
    """Return a page of a sorted list in memory. Errors are as in `fetch_page`."""
    ordered, start = list(items[::-1] if request.reverse else items), request.offset
    if request.marker is not None:
        markers = [marker_of(item) for item in ordered]
        if request.marker not in markers:
            raise request.unknown_marker(request.marker[:80])
        start += markers.index(request.marker) + 1
    return _page(ordered[start:], request)._replace(total=len(items))


async def after_row(
    source: Database | Connection,
    statement: sa.Select[WholeRow[R]],
    order: Sequence[SortKey],
    row_filter: RowFilter[R] | None = None,
) -> Condition | None:
    """Return the condition for rows that sort after the selected row, or None if there is none."""
    batch, values = await _read_batch(source, statement, order, row_filter, 1)
    if not batch or (row_filter is not None and not row_filter.accepts(batch[0])):
        return None
    return _after(order, values)


def _after(order: Sequence[SortKey], values: Sequence[object]) -> Condition:
    ties = [key.column == value for key, value in zip(order, values, strict=True)]
    after = [key.after(value) for key, value in zip(order, values, strict=True)]
    return sa.or_(*(sa.and_(*ties[:index], after[index]) for index in range(len(order))))


def _page(following: list[T], request: PageRequest) -> Page[T]:
    selected = following[: request.limit]
    is_full, has_more = 0 < len(selected) == request.limit, len(following) > len(selected)
    return Page(selected[::-1] if request.reverse else selected, is_full, has_more)


def _connect(source: Database | Connection) -> AbstractAsyncContextManager[Connection]:
    return source.read() if isinstance(source, Database) else nullcontext(source)


async def _read_batch(
    source: Database | Connection,
    statement: sa.Select[WholeRow[R]],
    order: Sequence[SortKey],
    row_filter: RowFilter[R] | None,
    size: int,
) -> tuple[list[R], list[object]]:
    """Return the first `size` rows, prepared for the filter, and the last row's sort values."""
    labels = [key.column.label(f"sort_value_{index}") for index, key in enumerate(order)]
    ordered = statement.add_columns(*labels).order_by(*(key.order_by() for key in order))
    async with _connect(source) as db:
        batch: list[Any] = await rows.fetch_all(db, cast("Any", ordered.limit(size)))
        values: list[object] = []
        for row in batch:
            values = [row.pop(label.name) for label in labels]
        if batch and row_filter is not None and row_filter.prepare is not None:
            await row_filter.prepare(db, batch)
    return batch, values


async def _scan(
    source: Database | Connection,
    statement: sa.Select[WholeRow[R]],
    order: Sequence[SortKey],
    row_filter: RowFilter[R],
    expected_rows: int | None,
) -> AsyncGenerator[R, None]:
    """Yield the accepted rows in order. Batches grow, because each may cost the database a sort."""
    size, remaining = expected_rows or row_filter.batch_rows_max, statement
    while True:
        size = min(size, row_filter.batch_rows_max)
        batch, values = await _read_batch(source, remaining, order, row_filter, size)
        for number, row in enumerate(batch, 1):
            if row_filter.accepts(row):
                yield row
            if number % FILTER_SLICE_ROWS == 0 and isinstance(source, Database):
                await yield_to_others()
        if len(batch) < size:
            return
        size, remaining = 4 * size, statement.where(_after(order, values))
