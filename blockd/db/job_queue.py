"""Queue of background jobs for block storage, built on core/jobs/queue.py.

Functions that take `db` run inside the caller's transaction.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Unpack

import sqlalchemy as sa

from blockd.service import Service
from blockd.tables import job as job_tables
from blockd.tables.job import JobParameters, JobRow
from core.api.context import RequestContext
from core.api.fault import conflict
from core.auth.service_token import is_service
from core.errors import Unavailable
from core.fair_lock import REQUESTER
from core.jobs.queue import POSTPONED_DEADLINE_S, Job, JobQueue, Requester
from core.sql import rows
from core.sql.database import Connection, after_commit

TABLE = job_tables.job
# Job kinds that create a volume without and with copying data.
CREATE, COPY = "volume.create", "volume.copy"
DEFERRED_DELETE = "volume.let_go"
JOBS = JobQueue(TABLE, slow=(COPY, "backup.create", "backup.restore"))
DELETE_DEADLINE_S = 86_400  # An accepted deletion must finish, even after a long storage outage.
OnFailure = Callable[[Service, Connection, JobRow, str], Awaitable[None]]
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
    **parameters: Unpack[JobParameters],
) -> None:
    """Queue the job that completes the operation started in this transaction.

    The job first runs after `delay_s` seconds.

    Workers are shared fairly between projects. If a service requests the job on behalf of a
    project, the job counts against that project and not against the service. One project that
    creates many server disks therefore does not delay other projects.
    """
    identity = context.identity
    on_behalf_of = REQUESTER.get() if is_service(identity) else ""
    requester = Requester(on_behalf_of or identity.project_id, identity.user_id, context.request_id)
    now_us = service.now_us()
    job = Job(
        service.new_id(), kind, subject_id, requester, now_us, deadline_s, delay_s, parameters
    )
    await JOBS.add(db, job)
    after_commit(db, "volume", service.wake)


async def add_followup(
    db: Connection,
    service: Service,
    previous_job: JobRow,
    kind: str,
    subject_id: str,
    **parameters: Unpack[JobParameters],
) -> None:
    """Queue a job with the same project, user and request ID as `previous_job`.

    Call this in the transaction that finishes `previous_job`.
    """
    requester = Requester(
        previous_job["project_id"], previous_job["user_id"], previous_job["request_id"]
    )
    now_us, job_id = service.now_us(), service.new_id()
    job = Job(
        job_id, kind, subject_id, requester, now_us, POSTPONED_DEADLINE_S, parameters=parameters
    )
    await JOBS.add(db, job)
    after_commit(db, "volume", service.wake)


async def run_now(db: Connection, service: Service, subject_id: str, kind: str) -> None:
    """Make a delayed job runnable immediately."""
    conditions = (TABLE.c.subject_id == subject_id, TABLE.c.kind == kind, TABLE.c.owner.is_(None))
    await rows.update_where(db, TABLE, {"lease_us": service.now_us()}, *conditions)
    after_commit(db, "volume", service.wake)


async def cancel_queued(db: Connection, subject_id: str, kind: str) -> None:
    """Cancel a queued job, or raise a 409 Fault if a worker is running it."""
    conditions = (TABLE.c.subject_id == subject_id, TABLE.c.kind == kind)
    await rows.delete(db, TABLE, *conditions, TABLE.c.owner.is_(None))
    await check_idle(db, subject_id, kind)


async def check_idle(db: Connection, subject_id: str, kind: str) -> None:
    """Raise a 409 Fault if a worker is running this kind of job on the subject."""
    conditions = (TABLE.c.subject_id == subject_id, TABLE.c.kind == kind)
    if await rows.count(db, TABLE, *conditions, TABLE.c.owner.is_not(None)):
        raise conflict(f"A job is in progress on {subject_id}: try again.")


async def cancel_for_delete(
    service: Service, subject_id: str, kinds: Mapping[str, OnFailure | None]
) -> None:
    """Cancel the given kinds of job on a subject that is about to be deleted.

    Otherwise a job could create data that outlives the deletion.

    `kinds` maps each job kind to an optional failure callback, which restores the other resources
    involved in the job.

    Raises:
        Unavailable: A worker is running one of the jobs.
    """
    async with service.database.write() as db:
        conditions = (TABLE.c.subject_id == subject_id, TABLE.c.kind.in_(kinds))
        queued = (*conditions, TABLE.c.owner.is_(None))
        for row in await rows.fetch_all(db, sa.select(TABLE).where(*queued)):
            on_failure = kinds[row["kind"]]
            if on_failure is not None:
                await on_failure(service, db, row, "the resource was deleted")
        await rows.delete(db, TABLE, *queued)
        if await rows.count(db, TABLE, *conditions):
            raise Unavailable("Busy", "the resource is still being created")
