"""Works on stacks that are not yet what they are to be; see core/jobs/worker.py."""

from __future__ import annotations

from core.jobs.worker import Finish, JobHandler, Reschedule, Worker
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd.db import stacks
from stackd.engine.converge import reconcile_stack_tree
from stackd.purge import forget
from stackd.service import Service

PAUSE_S_MAX = 5.0  # between two looks at what takes long
LOOKS_MAX = 50  # before others have their turn


async def work_on(service: Service, work: Row) -> Finish:
    """All that can be done for a stack now. Raises LookAgain while others are at it."""

    async def finish(db: Connection) -> None:
        root = await rows.by_id(db, stacks.TABLE, work["subject_id"])
        if (
            root is not None and root["status"] == stacks.IN_PROGRESS
        ):  # it has just been asked for more
            await stacks.enqueue(db, service, root, anew=True)

    for _ in range(LOOKS_MAX):
        done = await reconcile_stack_tree(service, work["subject_id"])
        if done is None:
            return finish
        if not done:
            raise Reschedule(min(PAUSE_S_MAX, 0.5 + work["attempts"] / 20))
    raise Reschedule(0)


HANDLERS = {"stack.advance": JobHandler(work_on)}


def worker_of(service: Service) -> Worker[Service]:
    """One process's share of the work."""
    return Worker(service, stacks.JOBS, HANDLERS, tidy=forget)
