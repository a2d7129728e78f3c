"""The job queue, stored as one SQL table per service.

A request accepted with 202 becomes a row with a deadline, and with an owner while a worker runs it.
The row is inserted in the transaction that sets a transitional (`-ing`) status and deleted in the
one that ends it. No resource can therefore be stuck in such a status without a job.

All methods run in the caller's transaction. Times come from the database (`Database.now_us`), so
that all machines agree on lease expiry.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar, cast, get_type_hints

import sqlalchemy as sa

from core.http.admission import has_share
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import ID_CHARS, Id, Indexed, Partial, Table, WholeRow, define_table

LEASE_US = 20_000_000
SECOND_US = 1_000_000
POSTPONED_DEADLINE_S = 3600
POSTPONE_S = 3600
OWNER_NODE_CHARS_MAX = 47  # Leaves 16 characters of the owner column for the worker ID.
NO_JOBS: Mapping[str, str] = {}
SLOW = "slow "  # Prefixed to a project ID to form the share key of its slow jobs.

# The parameters of a service's jobs: a `total=False` TypedDict with the keys of all its job kinds.
P = TypeVar("P", bound=Mapping[str, object])


def owner_name(node: str, worker_id: str) -> str:
    """Return the value of the owner column for a worker on a node."""
    return (_owner_prefix(node) + worker_id)[:ID_CHARS]


def _owner_prefix(node: str) -> str:
    if len(node) > OWNER_NODE_CHARS_MAX:
        suffix = "~" + hashlib.sha256(node.encode()).hexdigest()[:16]
        node = node[: OWNER_NODE_CHARS_MAX - len(suffix)] + suffix
    return f"{node}/"


class NoParameters(TypedDict):
    """The parameters type of a service in which no job kind has parameters."""


class JobRow(TypedDict, Generic[P]):
    """A pending or running job."""

    id: Id
    kind: str  # Selects the handler.
    subject_id: Indexed  # The resource that the job works on.
    project_id: str
    user_id: str
    request_id: str
    parameters: P  # The keys depend on `kind`.
    attempts: int
    owner: str | None  # The worker that runs the current attempt.
    lease_us: int  # Another worker may claim the job after this time.
    created_us: int
    deadline_us: int


def job_table(name: str, metadata: sa.MetaData, parameters_type: type[P]) -> Table[JobRow[P]]:
    """Define a service's job table."""
    # Python does not substitute `P` in the fields of `JobRow[P]`, so build that row type here.
    fields = get_type_hints(JobRow, include_extras=True) | {"parameters": parameters_type}
    return define_table(name, metadata, cast("Any", TypedDict)("JobRow", fields))


class Requester(NamedTuple):
    """The project, user and request that a job runs for."""

    project_id: str
    user_id: str
    request_id: str = ""


class Job(NamedTuple, Generic[P]):
    """A job to complete by a deadline; `delay_s` postpones the first attempt."""

    id: str
    kind: str
    subject_id: str
    requester: Requester
    now_us: int
    deadline_s: int = 600
    delay_s: int = 0
    parameters: P | None = None


class JobQueue(Generic[P]):
    """The job queue of one service.

    Kinds listed in `exclusive` wait until all earlier jobs on the same subject have ended. Kinds
    listed in `slow` may take hours. Together they get at most half of the worker slots, so that
    they cannot starve quick jobs.
    """

    def __init__(
        self, table: Table[JobRow[P]], exclusive: Collection[str] = (), slow: Collection[str] = ()
    ) -> None:
        self.table = table
        self._slow = slow
        # Workers poll often, and building these queries takes longer than running them.
        claimable, of_kinds = self._claimable(exclusive), table.c.kind.in_(sa.bindparam("kinds"))
        self._candidates = self._select_candidates(claimable)
        self._candidates_of_kinds = self._select_candidates(claimable, of_kinds)
        self._any_claimable = sa.select(table.c.id).where(claimable, of_kinds).limit(1)
        is_quick = table.c.kind.not_in(list(slow))
        self._earliest_due = sa.select(sa.func.min(table.c.lease_us)).where(claimable, is_quick)

    def share_key(self, row: JobRow[P]) -> str:
        """Return the key under which a job's use of worker slots is counted.

        The key is the project ID. Slow kinds add a prefix, so that they are counted separately.
        """
        return (SLOW if row["kind"] in self._slow else "") + str(row["project_id"])

    async def add(self, db: Connection, job: Job[P], owner: str | None = None) -> JobRow[P]:
        """Insert the job that completes the operation started in this transaction.

        With `owner`, the first attempt is already started and held by that owner.
        """
        first_us = job.now_us + job.delay_s * SECOND_US
        row: JobRow[P] = {
            "id": job.id,
            "kind": job.kind,
            "subject_id": job.subject_id,
            "project_id": job.requester.project_id,
            "user_id": job.requester.user_id,
            "request_id": job.requester.request_id,
            "parameters": job.parameters or cast("P", {}),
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
        slots: int,
        running: Mapping[str, str] = NO_JOBS,
        kinds: Collection[str] | None = None,
    ) -> list[JobRow[P]]:
        """Claim jobs that are unowned or whose lease has expired, oldest first per project.

        `running` maps the IDs of the owner's running jobs to their share keys (`share_key`). These
        jobs are never claimed again. `kinds` lists the kinds that the owner supports, or None for
        all. Other kinds are left to processes of a newer release.

        A project may hold only as many of the `slots` slots as it leaves for others, so its stuck
        jobs cannot block everyone.

        Returns:
            The claimed rows, in which `attempts` is the number of the new attempt.
        """
        table, slots_by_share, claimed = self.table, Counter(running.values()), list[JobRow[P]]()
        values = {"now_us": now_us, "running": list(running), "kinds": list(kinds or ())}
        query = self._candidates if kinds is None else self._candidates_of_kinds
        for row in await rows.fetch_all(db, query, {**values, "slots": slots}):
            name = self.share_key(row)
            if not has_free_slot(name, slots_by_share, slots):
                continue
            slots_by_share[name] += 1
            # Do not count the time spent queued behind other slow jobs, which can be days.
            if row["kind"] in self._slow and not row["attempts"]:
                row["deadline_us"] += now_us - row["lease_us"]
            changes: Partial[JobRow[P]] = {
                "owner": owner,
                "lease_us": now_us + LEASE_US,
                "attempts": row["attempts"] + 1,
                "deadline_us": row["deadline_us"],
            }
            await rows.update(db, table, row["id"], changes)
            row.update(changes)
            claimed.append(row)
        return claimed

    def _select_candidates(
        self, *conditions: sa.ColumnElement[bool]
    ) -> sa.Select[WholeRow[JobRow[P]]]:
        """Return the query for each share's oldest claimable jobs, taking shares in turn."""
        table = self.table
        share = sa.case((table.c.kind.in_(list(self._slow)), SLOW), else_="") + table.c.project_id
        rank = sa.func.row_number().over(
            partition_by=share, order_by=(table.c.created_us, table.c.id)
        )
        free = sa.select(table.c.id, rank.label("place")).where(*conditions).subquery()
        eligible = sa.select(table).join(free, free.c.id == table.c.id)
        within_slots = free.c.place <= sa.bindparam("slots")
        return eligible.where(within_slots).order_by(free.c.place, table.c.created_us)

    def _claimable(self, exclusive: Collection[str]) -> sa.ColumnElement[bool]:
        table, before = self.table, self.table.alias("before")
        now_us = sa.bindparam("now_us", type_=sa.BigInteger)
        free = (table.c.lease_us <= now_us) & table.c.id.not_in(sa.bindparam("running"))
        if not exclusive:
            return free
        same = (before.c.subject_id == table.c.subject_id, before.c.id != table.c.id)
        others = sa.exists().where(*same, before.c.created_us <= table.c.created_us)
        overdue = table.c.deadline_us <= now_us
        return free & (table.c.kind.not_in(list(exclusive)) | ~others | overdue)

    async def renew(self, db: Connection, claimed: Iterable[JobRow[P]], now_us: int) -> set[str]:
        """Renew the leases of these attempts, and return the IDs of the jobs they still hold."""
        table, expected_holders = self.table, {row["id"]: _holder(row) for row in claimed}
        query = sa.select(table).where(table.c.id.in_(expected_holders.keys()))
        renewed_ids = {
            row["id"]
            for row in await rows.fetch_all(db, query)
            if _holder(row) == expected_holders[row["id"]]
        }
        if renewed_ids:
            renewed: Partial[JobRow[P]] = {"lease_us": now_us + LEASE_US}
            await rows.update_where(db, table, renewed, table.c.id.in_(renewed_ids))
        return renewed_ids

    async def holds(self, db: Connection, claimed: JobRow[P]) -> bool:
        """Return True if the job still exists and is held by the attempt that claimed it."""
        row = await rows.by_id(db, self.table, claimed["id"])
        return row is not None and _holder(row) == _holder(claimed)

    async def release(self, db: Connection, job_id: str, until_us: int) -> None:
        """Release a job so that it can be retried from `until_us`."""
        await rows.update(db, self.table, job_id, {"owner": None, "lease_us": until_us})

    async def postpone(self, db: Connection, job_id: str, now_us: int) -> None:
        """Postpone a job by an hour and give it a new deadline."""
        until_us = now_us + POSTPONE_S * SECOND_US
        deadline_us = until_us + POSTPONED_DEADLINE_S * SECOND_US
        await rows.update(
            db,
            self.table,
            job_id,
            {"owner": None, "lease_us": until_us, "deadline_us": deadline_us},
        )

    async def release_stale(self, db: Connection, node: str, now_us: int) -> None:
        """Release the jobs of this node's previous process, at startup.

        Jobs that were waiting for a worker have their deadlines extended by the time they waited.
        """
        table = self.table
        owned_by_node = table.c.owner.startswith(_owner_prefix(node), autoescape=True)
        await rows.update_where(
            db, table, {"lease_us": now_us}, owned_by_node, table.c.lease_us > now_us
        )
        await rows.update_where(db, table, {"owner": None}, owned_by_node)
        extended = table.c.deadline_us + now_us - table.c.lease_us
        await rows.update_where(
            db, table, {"deadline_us": extended, "lease_us": now_us}, table.c.lease_us < now_us
        )

    async def end(self, db: Connection, job_id: str) -> None:
        """Delete a job that has completed or been abandoned."""
        await rows.delete(db, self.table, self.table.c.id == job_id)

    async def end_for(self, db: Connection, subject_id: str, *kinds: str) -> None:
        """Delete the jobs of the given kinds that operate on the resource `subject_id`."""
        same = (self.table.c.subject_id == subject_id, self.table.c.kind.in_(kinds))
        await rows.delete(db, self.table, *same)

    async def has_ready(
        self, db: Connection, now_us: int, running: Collection[str], kinds: Collection[str]
    ) -> bool:
        """Return True if a job of the given `kinds` is claimable and not in `running`."""
        values = {"now_us": now_us, "running": list(running), "kinds": list(kinds)}
        return bool(await rows.fetch_values(db, self._any_claimable, values))

    async def has(self, db: Connection, subject_id: str, kind: str) -> bool:
        """Return True if a subject has a pending job of the given kind."""
        same = (self.table.c.subject_id == subject_id, self.table.c.kind == kind)
        return await rows.count(db, self.table, *same) > 0

    async def pending(self, db: Connection) -> int:
        """Return the number of jobs in the queue."""
        return await rows.count(db, self.table)

    async def longest_wait_us(self, db: Connection, now_us: int) -> int:
        """Return the longest time that a claimable job has been due, or 0.

        Slow kinds are omitted, because they may wait behind each other for days.
        """
        values = {"now_us": now_us, "running": []}
        [due_us] = await rows.fetch_values(db, self._earliest_due, values)
        return 0 if due_us is None else now_us - int(due_us)


def has_free_slot(share: str, slots_by_share: Counter[str], slots: int) -> bool:
    """Return True if a job with the key `share` (`JobQueue.share_key`) may start now.

    `slots_by_share` counts the running jobs by key, and `slots` is the worker's total. A key must
    hold fewer slots than remain free. For slow jobs, only half of the total is available.
    """
    if not share.startswith(SLOW):
        return has_share(slots_by_share[share], slots_by_share.total(), slots)
    slow = sum(count for name, count in slots_by_share.items() if name.startswith(SLOW))
    return slots_by_share.total() < slots and has_share(
        slots_by_share[share], slow, max(1, slots // 2)
    )


def _holder(row: JobRow[P]) -> tuple[str | None, int]:
    return row["owner"], row["attempts"]
