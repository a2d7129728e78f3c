"""Listings of a container's objects, which continue from one shard into the next."""

from __future__ import annotations

from typing import TypeVar

from objectd import wire
from store import names, shards
from store.ranges import ListedPage, ListedRow, Ranges
from store.record import OBJECTS, ContainerRecord, ListQuery

S = TypeVar("S")


async def object_page(
    ranges: Ranges,
    record: ContainerRecord,
    query: ListQuery,
    summary: type[S],
    *,
    hidden: bool = False,
    space: str = OBJECTS,
) -> ListedPage[S]:
    """Return one page of a container's space. `Ranges.page` describes arguments and errors.

    Each shard holds only its own names, so every shard receives the same query.
    """
    if space != OBJECTS or not record.shards:
        range_id = names.container_range(record.incarnation, space)
        return await ranges.page(range_id, record.stage, query, summary, hidden=hidden)
    shard_map = record.shards
    positions = shards.shards_to_list(shard_map, query)
    rows: list[ListedRow[S] | wire.Row[S]] = []
    for position in positions:
        common = rows[-1].name if rows and rows[-1].summary is None else None
        if common is not None and shards.is_within_prefix(shard_map, position, common.encode()):
            continue
        # One more row shows whether a full page is truncated, or replaces a repeated prefix.
        rest = query._replace(limit=query.limit - len(rows) + 1) if rows else query
        range_id = shard_map[position].range_id
        page = await ranges.page(range_id, record.stage, rest, summary, hidden=hidden)
        if not rows and (page.truncated or position == positions[-1]):
            return page  # The shard's own page keeps its cached rendering.
        rows += page.rows[1:] if page.rows and page.rows[0].name == common else page.rows
        if page.truncated or len(rows) > query.limit:
            return ListedPage(rows[: query.limit], truncated=True)
    return ListedPage(rows, truncated=False)
