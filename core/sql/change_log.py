"""Which changes concern whom, so that of many who wait for news only those look again who have something of what has changed.

Whoever writes says which things he changes, as a row of the same transaction: every process of a cloud reads it, one that was away as
well. Whoever waits knows the number of the last change that he has seen, and the things that what he saw is made of.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Collection
from typing import NamedTuple

import sqlalchemy as sa

from core.notifier import Notifier
from core.sql import rows
from core.sql.columns import number_column, object_column
from core.sql.database import Connection, Database, after_commit

KEPT = 1000  # changes; who has seen none of them looks again whatever they were
SWEPT = 100  # of so many one takes older ones away


class Change(NamedTuple):
    """Ids of what has changed; none of them: it may be anything."""

    number: int
    things: frozenset[str]


def change_table(name: str, metadata: sa.MetaData) -> sa.Table:
    """A service's table of changes."""
    return sa.Table(
        name, metadata, number_column("number", primary_key=True), object_column("things")
    )


class ChangeLog:
    """The changes of one service, as one process knows them. `feed` wakes those who wait in it."""

    def __init__(self, database: Database, table: sa.Table) -> None:
        self.feed = Notifier()
        self._database = database
        self._table = table
        self._last = sa.select(sa.func.max(table.c.number))
        self._changes: deque[Change] = deque(maxlen=KEPT)
        self._since = 0  # all changes after this one are known
        self._mark = -1  # of the feed, when they were read
        self._reading = asyncio.Lock()

    async def last(self, db: Connection) -> int:
        """The number of the last change that a transaction sees."""
        return int((await db.execute(self._last)).scalar() or 0)

    async def add(self, db: Connection, things: Collection[str] = ()) -> int:
        """This write transaction changes these things, or (without names) anything; the number of the change."""
        number = await self.last(db) + 1
        await rows.insert(db, self._table, {"number": number, "things": sorted(things)})
        if number % SWEPT == 0:
            await rows.delete(db, self._table, self._table.c.number <= number - KEPT)
        after_commit(db, self._table.name, self.feed.wake)
        return number

    async def concerns(self, seen: int, things: frozenset[str]) -> bool:
        """Whether one of these things may have changed after the change `seen`."""
        await self._read()
        return seen < self._since or any(
            one.number > seen and (not one.things or not one.things.isdisjoint(things))
            for one in self._changes
        )

    async def _read(self) -> None:
        """Learn of new changes: once for all who have been woken together."""
        async with self._reading:
            if self._mark == self.feed.mark and self._database.sqlite:
                return  # nobody else writes
            mark, table = self.feed.mark, self._table
            known = self._changes[-1].number if self._changes else self._since
            async with self._database.read() as db:
                statement = sa.select(table).where(table.c.number > known)
                found = await rows.fetch_all(db, statement.order_by(table.c.number))
            self._mark = mark
            if found and found[0]["number"] != known + 1:  # some are forgotten
                self._changes.clear()
                self._since = found[-1]["number"]
                return
            for row in found:
                if len(self._changes) == KEPT:
                    self._since = self._changes[0].number
                self._changes.append(Change(row["number"], frozenset(row["things"])))
