"""Listing of object versions, which expands each listed key into its version history."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from objectd import wire
from store import names
from store.concurrent import map_concurrently
from store.container.containers import ContainerHandle, Containers
from store.container.shard_listing import object_page
from store.history import version_order, versions
from store.history.paged_history import PagedHistory
from store.objects.object_records import ObjectRecords, register_of
from store.objects.page_store import PageStore
from store.record import ListQuery, ObjectName, VersionPage, VersionRow, VersionSummary
from store.register.ranges import ListedPage, ListedRow, Ranges
from store.register.register_types import StoredRecord
from store.register.registers import Registers

KEYS_PER_BATCH = 64  # Keys whose versions are read in one batch.
KEYS_IN_FLIGHT = 16  # Keys whose records are read concurrently.


class VersionListing:
    """Implementation of `Store.list_versions`."""

    def __init__(
        self,
        registers: Registers,
        ranges: Ranges,
        containers: Containers,
        pages: PageStore,
        records: ObjectRecords,
    ) -> None:
        self._records = records
        self._registers = registers
        self._ranges = ranges
        self._containers = containers
        self._pages = pages

    async def list_versions(
        self, account: str, container: str, query: ListQuery, *, after: bytes | None = None
    ) -> VersionPage:
        rows: list[VersionRow] = []
        if after is not None and version_order.lists_marker_key(query):
            where = ObjectName(account, container, query.marker)
            rows = await self._versions_of(where, after, query)

        on_passed = self._records.listing_observer(account, container)

        async def use(handle: ContainerHandle) -> ListedPage[VersionSummary]:
            return await object_page(
                self._ranges, handle.record, query, VersionSummary, hidden=True, on_passed=on_passed
            )

        listed = await self._containers.with_handle(account, container, use)
        start = 0
        while start < len(listed.rows) and len(rows) <= query.limit:
            keys = _leading_keys(
                listed.rows[start : start + KEYS_PER_BATCH], query.limit - len(rows)
            )
            start += len(keys)

            async def work(row: Any) -> list[VersionRow]:
                summary: VersionSummary | None = row.summary
                if summary is None or not summary.older_count:
                    return [VersionRow(row.name, summary, is_latest=summary is not None)]
                key = ObjectName(account, container, row.name)
                return await self._versions_of(key, None, query)

            for key_rows in await map_concurrently(keys, work, concurrency=KEYS_IN_FLIGHT):
                rows += key_rows
        truncated = len(rows) > query.limit or listed.truncated
        # All listed keys were deleted meanwhile. An empty page would have no continuation marker.
        if truncated and not rows:
            rest = query._replace(marker=listed.rows[-1].name)
            return await self.list_versions(account, container, rest)
        return VersionPage(rows[: query.limit], truncated)

    async def _versions_of(
        self, where: ObjectName, after: bytes | None, query: ListQuery
    ) -> list[VersionRow]:
        """Return the first rows of one key, or the first after a version marker.

        The result has at most one row more than the query's limit.
        """
        count, reverse = query.limit + 1, query.reverse

        async def use(handle: ContainerHandle) -> StoredRecord:
            return await self._registers.read(register_of(handle, where), inline=False)

        def choose(pages: PagedHistory, stored: StoredRecord) -> list[VersionRow]:
            entries = history = pages.open(stored)
            if after is not None:
                entries = pages.open_more(
                    history, partial(version_order.spans_marker, marker=after)
                )
                entries = version_order.entries_after(entries, after, reverse=reverse)
            entries = pages.open_leading(entries, count, reverse=reverse)
            return [
                VersionRow(where.name, names.version_summary(version), version is history[0])
                for version in versions.only_versions(entries[:: -1 if reverse else 1][:count])
            ]

        read = partial(self._containers.with_handle, where.account, where.container, use)
        return await self._pages.select(where, read, choose)


def _leading_keys(
    keys: Sequence[ListedRow[VersionSummary] | wire.Row[VersionSummary]], limit: int
) -> Sequence[ListedRow[VersionSummary] | wire.Row[VersionSummary]]:
    """Return the shortest prefix of `keys` that has more than `limit` versions, or all keys.

    This bounds the work for one page, because the caller reads the versions of each returned key.
    """
    for number, key in enumerate(keys, 1):
        limit -= 1 if key.summary is None else 1 + key.summary.older_count
        if limit < 0:
            return keys[:number]
    return keys
