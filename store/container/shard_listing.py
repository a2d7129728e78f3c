"""Listings of a container's objects, which continue from one shard into the next."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

from objectd import wire
from store import names, shards
from store.record import (
    OBJECTS,
    ContainerRecord,
    ListQuery,
    ObjectPage,
    ObjectRow,
    Shard,
    VersionSummary,
)
from store.register.ranges import ListedPage, ListedRow, Ranges

EMPTY_SHARDS_MIN = 2  # After this many empty pages, a listing checks the next shards in batches.
EMPTY_BATCH_MIN, EMPTY_BATCH_MAX = 16, 1000

S = TypeVar("S")
OnPassed = Callable[[Sequence[Shard]], None]


async def object_page(
    ranges: Ranges,
    record: ContainerRecord,
    query: ListQuery,
    summary: type[S],
    *,
    hidden: bool = False,
    space: str = OBJECTS,
    on_passed: OnPassed | None = None,
) -> ListedPage[S]:
    """Return one page of a container's space. `Ranges.page` describes arguments and errors.

    Each shard holds only its own names, so every shard receives the same query. If the listing
    passes through several shards, `on_passed` receives them.
    """
    if space != OBJECTS or not record.shards:
        range_id = names.container_range(record.incarnation, space)
        return await ranges.page(range_id, record.stage, query, summary, hidden=hidden)
    shard_map = record.shards
    positions = shards.shards_to_list(shard_map, query)
    passed: list[Shard] = []
    empty: set[bytes] = set()
    empty_pages = checked = 0
    rows: list[ListedRow[S] | wire.Row[S]] = []
    try:
        for number, position in enumerate(positions):
            common = rows[-1].name if rows and rows[-1].summary is None else None
            if common is not None and shards.is_within_prefix(shard_map, position, common.encode()):
                continue
            if empty_pages >= EMPTY_SHARDS_MIN and number >= checked:
                checked = number + min(max(EMPTY_BATCH_MIN, 3 * number), EMPTY_BATCH_MAX)
                batch = [shard_map[ahead].range_id for ahead in positions[number:checked]]
                empty = await ranges.empty_ranges(batch, record.stage, hidden=hidden)
            passed.append(shard_map[position])
            range_id = shard_map[position].range_id
            if range_id in empty:
                continue
            # One more row shows whether a full page is truncated, or replaces a repeated prefix.
            rest = query._replace(limit=query.limit - len(rows) + 1) if rows else query
            page = await ranges.page(range_id, record.stage, rest, summary, hidden=hidden)
            if not rows and (page.truncated or position == positions[-1]):
                return page  # The shard's own page keeps its cached rendering.
            empty_pages = 0 if page.rows else empty_pages + 1
            rows += page.rows[1:] if page.rows and page.rows[0].name == common else page.rows
            if page.truncated or len(rows) > query.limit:
                return ListedPage(rows[: query.limit], truncated=True)
        return ListedPage(rows, truncated=False)
    finally:
        if on_passed is not None and len(passed) > 1:
            on_passed(passed)


def as_object_page(listed: ListedPage[VersionSummary]) -> ObjectPage:
    """Convert a page to the type of `Store.list_objects`, once for each cached page."""
    memo = {} if listed.memo is None else listed.memo
    page: ObjectPage | None = memo.get(ObjectPage)
    if page is None:
        rows = [ObjectRow(row.name, row.summary) for row in listed.rows]
        page = memo[ObjectPage] = ObjectPage(rows, listed.truncated, memo)
    return page
