"""Listing of object versions, which expands each listed key into its version history."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from objectd import wire
from store import names, version_order, versions
from store.concurrent import map_concurrently
from store.containers import ContainerHandle, Containers
from store.decision import (
    stored_record,
)
from store.object_records import (
    register_of,
)
from store.ranges import ListedPage, ListedRow, Ranges
from store.record import (
    ListQuery,
    ObjectName,
    VersionPage,
    VersionRow,
    VersionSummary,
)
from store.register_types import StoredRecord
from store.registers import Registers
from store.shard_listing import object_page

KEYS_PER_BATCH = 64  # Keys whose versions are read in one batch.
KEYS_IN_FLIGHT = 16  # Keys whose records are read concurrently.


class VersionListing:
    """Implementation of `Store.list_versions`."""

    def __init__(self, registers: Registers, ranges: Ranges, containers: Containers) -> None:
        self._registers = registers
        self._ranges = ranges
        self._containers = containers

    async def list_versions(
        self, account: str, container: str, query: ListQuery, *, after: bytes | None = None
    ) -> VersionPage:
        rows: list[VersionRow] = []
        if after is not None and version_order.lists_marker_key(query):
            where = ObjectName(account, container, query.marker)
            rows = await self._versions_of(where, after, reverse=query.reverse)

        async def use(handle: ContainerHandle) -> ListedPage[VersionSummary]:
            return await object_page(
                self._ranges, handle.record, query, VersionSummary, hidden=True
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
                return await self._versions_of(key, None, reverse=query.reverse)

            for key_rows in await map_concurrently(keys, work, concurrency=KEYS_IN_FLIGHT):
                rows += key_rows
        truncated = len(rows) > query.limit or listed.truncated
        # All listed keys were deleted meanwhile. An empty page would have no continuation marker.
        if truncated and not rows:
            rest = query._replace(marker=listed.rows[-1].name)
            return await self.list_versions(account, container, rest)
        return VersionPage(rows[: query.limit], truncated)

    async def _versions_of(
        self, where: ObjectName, after: bytes | None, *, reverse: bool
    ) -> list[VersionRow]:
        """Return the listing rows of one key: all of them, or those after a version marker."""

        async def use(handle: ContainerHandle) -> StoredRecord:
            return await self._registers.read(register_of(handle, where), inline=False)

        stored = await self._containers.with_handle(where.account, where.container, use)
        history = versions.history(stored_record(stored))
        if after is None:
            listed = history[::-1] if reverse else history
        else:
            listed = version_order.versions_after(history, after, reverse=reverse)
        return [
            VersionRow(where.name, names.version_summary(version), is_latest=version is history[0])
            for version in listed
        ]


def _leading_keys(
    keys: Sequence[ListedRow[VersionSummary] | wire.Row[VersionSummary]], limit: int
) -> Sequence[ListedRow[VersionSummary] | wire.Row[VersionSummary]]:
    """Return the shortest prefix of `keys` that has more than `limit` versions, or all keys.

    This bounds the work for one page, because the caller reads all versions of each returned key.
    """
    for number, key in enumerate(keys, 1):
        limit -= 1 if key.summary is None else 1 + key.summary.older_count
        if limit < 0:
            return keys[:number]
    return keys
