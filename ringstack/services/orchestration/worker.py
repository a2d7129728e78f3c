"""Job worker that reconciles in-progress stacks. See core/jobs/worker.py."""

from __future__ import annotations

from core.jobs.queue import JobRow
from core.jobs.worker import Finish, JobHandler, Reschedule, Worker
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration import queue_jobs
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.engine.converge import reconcile_stack_tree
from ringstack.services.orchestration.purge import purge_deleted
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.job import JobParameters

PAUSE_S_MAX = 5.0  # Longest pause between reconcile passes during a slow operation.
PASSES_MAX = 50  # Reconcile passes before yielding to other jobs.


async def reconcile_job(service: Service, job_row: JobRow[JobParameters]) -> Finish:
    """Run reconcile passes on the job's root stack until its operation ends or has to wait.

    Return a callback for the end of the job, which enqueues another job if a new operation was
    requested in the meantime.

    Raises:
        Reschedule: A pass made no progress, or `PASSES_MAX` passes have run.
    """

    async def finish(db: Connection) -> None:
        root = await rows.by_id(db, stacks.TABLE, job_row["subject_id"])
        # A new operation may just have been requested.
        if root is not None and root["status"] == stacks.IN_PROGRESS:
            await stacks.enqueue(db, service, root, force=True)

    for _ in range(PASSES_MAX):
        made_progress = await reconcile_stack_tree(service, job_row["subject_id"])
        if made_progress is None:
            return finish
        if not made_progress:
            raise Reschedule(min(PAUSE_S_MAX, 0.5 + job_row["attempts"] / 20))
    raise Reschedule(0)


HANDLERS = {
    "stack.advance": JobHandler(reconcile_job),
    stacks.POST_EVENTS: JobHandler(queue_jobs.post_events, queue_jobs.drop_job),
    stacks.POST_METADATA: JobHandler(queue_jobs.post_metadata, queue_jobs.drop_job),
}


def create_worker(service: Service) -> Worker[Service, JobParameters]:
    """Create the orchestration job worker for this process."""
    return Worker(service, stacks.JOBS, HANDLERS, purge=purge_deleted)
