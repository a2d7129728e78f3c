"""Work that outlives its request, as rows of one table of each service.

What was promised with 202 is a row with a deadline, and an owner while somebody is at it. A row is written in the
transaction that puts its subject into an `-ing` status and removed in the one that ends that status, so that nothing
stays in one without somebody who will end it. All functions run inside the caller's transaction. Times are the database's
(`Database.now_us`), so that machines agree on whose lease is over.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Any, NamedTuple

import sqlalchemy as sa

from core.http.admission import has_share
from core.sql import rows
from core.sql.columns import id_column, number_column, object_column, text_column, time_column
from core.sql.database import Connection
from core.sql.rows import Row

LEASE_US = 20_000_000
SECOND_US = 1_000_000
FOLLOW_S = 3600
PUT_OFF_S = 3600
NOTHING: Mapping[str, str] = {}
SLOW = "slow "  # before a project's id


def job_table(name: str, metadata: sa.MetaData) -> sa.Table:
    """A service's table of work."""
    return sa.Table(
        name,
        metadata,
        id_column(),
        text_column("kind"),
        text_column("subject_id", index=True),
        text_column("project_id"),
        text_column("user_id"),
        text_column("request_id"),
        object_column("parameters"),
        number_column("attempts"),
        text_column("owner", nullable=True),
        time_column("lease_us"),
        time_column("created_us"),
        time_column("deadline_us"),
    )


class Requester(NamedTuple):
    """For whom something is done."""

    project_id: str
    user_id: str
    request_id: str = ""


class Job(NamedTuple):
    """Something to be done by a deadline; `delay_s` is when somebody looks first."""

    id: str
    kind: str
    subject_id: str
    requester: Requester
    now_us: int
    deadline_s: int = 600
    delay_s: int = 0
    parameters: Row | None = None


class JobQueue:
    """The rows of one service's work. Kinds that are `alone` wait until whatever was begun with their subject before them has ended.

    Those that are `slow` may take hours: all together they have half of the places, so that nobody's quick ones wait for them.
    """

    def __init__(
        self, table: sa.Table, alone: Collection[str] = (), slow: Collection[str] = ()
    ) -> None:
        self.table = table
        self._alone = alone
        self._slow = slow

    def party_of(self, row: Row) -> str:
        """With what a job shares its places: all of its project, or what is slow of that."""
        return (SLOW if row["kind"] in self._slow else "") + str(row["project_id"])

    async def add(self, db: Connection, job: Job, owner: str | None = None) -> Row:
        """Write the job that ends what begins in this transaction. With an `owner` the first attempt has begun, and is his."""
        first_us = job.now_us + job.delay_s * SECOND_US
        row: dict[str, Any] = {
            "id": job.id,
            "kind": job.kind,
            "subject_id": job.subject_id,
            **job.requester._asdict(),
            "parameters": job.parameters or {},
            "attempts": 0,
            "owner": None,
            "lease_us": first_us,
            "created_us": job.now_us,
            "deadline_us": first_us + job.deadline_s * SECOND_US,
        }
        if owner is not None:
            row |= {"attempts": 1, "owner": owner, "lease_us": job.now_us + LEASE_US}
        await rows.insert(db, self.table, row)
        return row

    async def claim(
        self,
        db: Connection,
        owner: str,
        now_us: int,
        places: int,
        at_work: Mapping[str, str] = NOTHING,
        kinds: Collection[str] | None = None,
    ) -> list[Row]:
        """Take rows that nobody holds (or whose holder has gone silent), the oldest of each project first.

        `at_work` are the parties (`party_of`) of jobs that the owner is at, by id: it never takes these again. `kinds` are those that it knows, all when
        None: others are for processes of a newer release. One project has as many places as it
        leaves to others, so that none can keep all of them waiting for what never ends. `attempts` of a row is the number of
        this attempt.
        """
        table = self.table
        party = sa.case((table.c.kind.in_(list(self._slow)), SLOW), else_="") + table.c.project_id
        place = sa.func.row_number().over(
            partition_by=party, order_by=(table.c.created_us, table.c.id)
        )
        free = (
            sa.select(table, place.label("place"))
            .where(*self._free(now_us, at_work, kinds))
            .subquery()
        )
        in_turn = sa.select(free).where(free.c.place <= places)
        held, claimed = Counter(at_work.values()), list[Row]()
        for row in await rows.fetch_all(db, in_turn.order_by(free.c.place, free.c.created_us)):
            name = self.party_of(row)
            if not has_free_slot(name, held, places):
                continue
            held[name] += 1
            del row["place"]
            if row["kind"] in self._slow and not row["attempts"]:  # others may have taken days
                row["deadline_us"] += now_us - row["lease_us"]
            row |= {"owner": owner, "lease_us": now_us + LEASE_US, "attempts": row["attempts"] + 1}
            taken = {name: row[name] for name in ("owner", "lease_us", "attempts", "deadline_us")}
            await rows.update(db, table, row["id"], taken)
            claimed.append(row)
        return claimed

    def _free(
        self, now_us: int, at_work: Collection[str], kinds: Collection[str] | None
    ) -> list[sa.ColumnElement[bool]]:
        table, before = self.table, self.table.alias("before")
        free = [table.c.lease_us <= now_us, table.c.id.not_in(list(at_work))]
        if kinds is not None:
            free.append(table.c.kind.in_(list(kinds)))
        if not self._alone:
            return free
        same = (before.c.subject_id == table.c.subject_id, before.c.id != table.c.id)
        others = sa.exists().where(*same, before.c.created_us <= table.c.created_us)
        overdue = table.c.deadline_us <= now_us
        in_turn = table.c.kind.not_in(list(self._alone)) | ~others | overdue
        return [*free, in_turn]

    async def renew(self, db: Connection, claimed: Iterable[Row], now_us: int) -> set[str]:
        """Say that these attempts are still at work; the ids of those that hold their rows."""
        table, wanted = self.table, {row["id"]: _holder(row) for row in claimed}
        found = sa.select(table).where(table.c.id.in_(wanted.keys()))
        kept = {
            row["id"]
            for row in await rows.fetch_all(db, found)
            if _holder(row) == wanted[row["id"]]
        }
        if kept:
            renewed = {"lease_us": now_us + LEASE_US}
            await rows.update_where(db, table, renewed, table.c.id.in_(kept))
        return kept

    async def holds(self, db: Connection, claimed: Row) -> bool:
        """Whether a row is still there and held by the attempt that claimed it."""
        row = await rows.by_id(db, self.table, claimed["id"])
        return row is not None and _holder(row) == _holder(claimed)

    async def release(self, db: Connection, work_id: str, until_us: int) -> None:
        """Let it be tried again from a time on."""
        await rows.update(db, self.table, work_id, {"owner": None, "lease_us": until_us})

    async def put_off(self, db: Connection, work_id: str, now_us: int) -> None:
        """Let it begin anew in an hour."""
        until_us = now_us + PUT_OFF_S * SECOND_US
        later = {"lease_us": until_us, "deadline_us": until_us + FOLLOW_S * SECOND_US}
        await rows.update(db, self.table, work_id, {"owner": None, **later})

    async def take_over(self, db: Connection, node: str, now_us: int) -> None:
        """A process of this node begins: what an earlier one held is free at once, and what has waited for somebody has its time still."""
        table = self.table
        mine = table.c.owner.startswith(f"{node}/", autoescape=True)
        await rows.update_where(db, table, {"lease_us": now_us}, mine, table.c.lease_us > now_us)
        await rows.update_where(db, table, {"owner": None}, mine)
        waited = {"deadline_us": table.c.deadline_us + now_us - table.c.lease_us}
        await rows.update_where(db, table, waited | {"lease_us": now_us}, table.c.lease_us < now_us)

    async def end(self, db: Connection, work_id: str) -> None:
        """It is done or given up."""
        await rows.delete(db, self.table, self.table.c.id == work_id)

    async def end_for(self, db: Connection, subject_id: str, *kinds: str) -> None:
        """What was to happen with something need not happen any more."""
        same = (self.table.c.subject_id == subject_id, self.table.c.kind.in_(kinds))
        await rows.delete(db, self.table, *same)

    async def ready(
        self,
        db: Connection,
        now_us: int,
        at_work: Collection[str] = (),
        kinds: Collection[str] | None = None,
    ) -> int:
        """How many rows somebody could take who is at some already, and knows these kinds."""
        return await rows.count(db, self.table, *self._free(now_us, at_work, kinds))

    async def has(self, db: Connection, subject_id: str, kind: str) -> bool:
        """Whether something of a kind is still to happen with something."""
        same = (self.table.c.subject_id == subject_id, self.table.c.kind == kind)
        return await rows.count(db, self.table, *same) > 0

    async def pending(self, db: Connection) -> int:
        """How many rows there are."""
        return await rows.count(db, self.table)


def has_free_slot(party: str, held: Counter[str], places: int) -> bool:
    """Whether a party (`JobQueue.party_of`) may do one more thing beside what all have `held`. Pure."""
    if not party.startswith(SLOW):
        return has_share(held[party], held.total(), places)
    slow = sum(count for name, count in held.items() if name.startswith(SLOW))
    return held.total() < places and has_share(held[party], slow, max(1, places // 2))


def _holder(row: Row) -> tuple[str | None, int]:
    return row["owner"], row["attempts"]
