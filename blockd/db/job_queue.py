"""Block storage's work that outlives its request; see core/jobs/queue.py. All functions run inside the caller's transaction."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import sqlalchemy as sa

from blockd.service import Service
from blockd.tables import work
from core.api.context import RequestContext
from core.api.fault import conflict
from core.auth.service_token import is_service
from core.errors import Unavailable
from core.jobs.queue import FOLLOW_S, Job, JobQueue, Requester
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.fair_lock import ASKER
from core.sql.rows import Row

TABLE = work.work
CREATE, COPY = "volume.create", "volume.copy"  # of a volume: without copying bytes, and with it
LET_GO = "volume.let_go"
JOBS = JobQueue(TABLE, slow=(COPY, "backup.create", "backup.restore"))
REMOVE_S = 86_400  # what was answered goes, however long storage is away
OnFailure = Callable[[Service, Connection, Row, str], Awaitable[None]]
claim, release, end_for, pending = JOBS.claim, JOBS.release, JOBS.end_for, JOBS.pending


async def add(
    db: Connection,
    service: Service,
    context: RequestContext,
    kind: str,
    subject_id: str,
    *,
    deadline_s: int = 600,
    delay_s: int = 0,
    **parameters: Any,
) -> None:
    """Write the job that ends what begins in this transaction; `delay_s` is when somebody looks first.

    What a service needs for somebody waits among his jobs: disks of one project's servers keep no other's waiting.
    """
    identity = context.identity
    whose = ASKER.get() if is_service(identity) else ""
    requester = Requester(whose or identity.project_id, identity.user_id, context.request_id)
    now_us = service.now_us()
    job = Job(
        service.new_id(), kind, subject_id, requester, now_us, deadline_s, delay_s, parameters
    )
    await JOBS.add(db, job)
    after_commit(db, "volume", service.wake)


async def follow(
    db: Connection, service: Service, before: Row, kind: str, subject_id: str, **parameters: Any
) -> None:
    """Add another job, for whom another row was, in the transaction that ends that."""
    requester = Requester(before["project_id"], before["user_id"], before["request_id"])
    now_us, job_id = service.now_us(), service.new_id()
    job = Job(job_id, kind, subject_id, requester, now_us, FOLLOW_S, parameters=parameters)
    await JOBS.add(db, job)
    after_commit(db, "volume", service.wake)


async def hurry(db: Connection, service: Service, subject_id: str, kind: str) -> None:
    """What was to happen later begins now."""
    same = (TABLE.c.subject_id == subject_id, TABLE.c.kind == kind, TABLE.c.owner.is_(None))
    await rows.update_where(db, TABLE, {"lease_us": service.now_us()}, *same)
    after_commit(db, "volume", service.wake)


async def forget(db: Connection, subject_id: str, kind: str) -> None:
    """What was promised is not to happen any more. Raises Fault 409 when somebody is just at it."""
    same = (TABLE.c.subject_id == subject_id, TABLE.c.kind == kind)
    await rows.delete(db, TABLE, *same, TABLE.c.owner.is_(None))
    await check_idle(db, subject_id, kind)


async def check_idle(db: Connection, subject_id: str, kind: str) -> None:
    """Raise Fault 409 when somebody is just at something."""
    same = (TABLE.c.subject_id == subject_id, TABLE.c.kind == kind)
    if await rows.count(db, TABLE, *same, TABLE.c.owner.is_not(None)):
        raise conflict(f"{subject_id} is just being worked on: try again.")


async def stop(service: Service, subject_id: str, kinds: Mapping[str, OnFailure | None]) -> None:
    """End these kinds of work on something before it is removed. Raises Unavailable while somebody is just at it.

    Otherwise what is being made could be left over after it was removed. Work that others take part in fails, so that they are as
    before: `kinds` has what is to be done then.
    """
    async with service.database.write() as db:
        same = (TABLE.c.subject_id == subject_id, TABLE.c.kind.in_(kinds))
        waiting = (*same, TABLE.c.owner.is_(None))
        for row in await rows.fetch_all(db, sa.select(TABLE).where(*waiting)):
            on_failure = kinds[row["kind"]]
            if on_failure is not None:
                await on_failure(service, db, row, "it was removed")
        await rows.delete(db, TABLE, *waiting)
        if await rows.count(db, TABLE, *same):
            raise Unavailable("Busy", "it is still being made")
