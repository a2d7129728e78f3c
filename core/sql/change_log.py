"""Log of changed resource IDs, so that only affected waiters reload their state.

A writer records the IDs that it changes in a row of the same transaction. Every process can read
that row, even after downtime. A waiter tracks the last change number that it saw and the IDs that
its state depends on.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Collection
from typing import Annotated, NamedTuple, TypedDict

import sqlalchemy as sa

from core.notifier import Notifier
from core.sql import rows
from core.sql.database import Connection, Database, after_commit
from core.sql.table import Table, column, define_table

CHANGES_MAX = 1000  # Changes retained. A waiter that is further behind always reloads.
PURGE_EVERY = 100  # Old changes are purged once per this many changes.


class Change(NamedTuple):
    """Numbered change with the affected IDs. An empty set means that anything may have changed."""

    number: int
    resource_ids: frozenset[str]


class ChangeRow(TypedDict):
    """The stored form of a `Change`."""

    number: Annotated[int, column(primary_key=True)]
    resource_ids: list[str]


def change_table(name: str, metadata: sa.MetaData) -> Table[ChangeRow]:
    """Define a service's change log table."""
    return define_table(name, metadata, ChangeRow)


class ChangeLog:
    """One process's view of a service's change log. `notifier` wakes its waiters."""

    def __init__(self, database: Database, table: Table[ChangeRow]) -> None:
        self.notifier = Notifier()
        self._database = database
        self._table = table
        self._last = sa.select(sa.func.max(table.c.number))
        self._changes: deque[Change] = deque(maxlen=CHANGES_MAX)
        self._since = 0  # All changes after this number are cached.
        self._mark = -1  # The feed's mark at the last read.
        self._reading = asyncio.Lock()

    async def last(self, db: Connection) -> int:
        """Return the number of the latest change visible to the transaction."""
        return int((await db.execute(self._last)).scalar() or 0)

    async def add(self, db: Connection, resource_ids: Collection[str] = ()) -> int:
        """Record a change in this write transaction and return its number.

        Passing no IDs means that anything may have changed.
        """
        number = await self.last(db) + 1
        await rows.insert(db, self._table, {"number": number, "resource_ids": sorted(resource_ids)})
        if number % PURGE_EVERY == 0:
            await rows.delete(db, self._table, self._table.c.number <= number - CHANGES_MAX)
        after_commit(db, self._table.name, self.notifier.wake)
        return number

    async def has_changed(self, last_seen: int, resource_ids: frozenset[str]) -> bool:
        """Return True if any of the resources may have changed since a change number."""
        await self._read()
        return last_seen < self._since or any(
            change.number > last_seen
            and (not change.resource_ids or not change.resource_ids.isdisjoint(resource_ids))
            for change in self._changes
        )

    async def _read(self) -> None:
        """Load new changes, once for all waiters that were woken together."""
        async with self._reading:
            if self._mark == self.notifier.mark and self._database.sqlite:
                return  # With SQLite, no other process writes.
            mark, table = self.notifier.mark, self._table
            last_cached = self._changes[-1].number if self._changes else self._since
            async with self._database.read() as db:
                statement = sa.select(table).where(table.c.number > last_cached)
                change_rows = await rows.fetch_all(db, statement.order_by(table.c.number))
            self._mark = mark
            # Some changes have already been purged.
            if change_rows and change_rows[0]["number"] != last_cached + 1:
                self._changes.clear()
                self._since = change_rows[-1]["number"]
                return
            for row in change_rows:
                if len(self._changes) == CHANGES_MAX:
                    self._since = self._changes[0].number
                self._changes.append(Change(row["number"], frozenset(row["resource_ids"])))
