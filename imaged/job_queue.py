"""Background jobs of the image service; see core/jobs/queue.py.

Jobs are added in the caller's transaction. Each upload attempt has its own volume, which the
image's row names while the attempt can still succeed. When a row stops naming a volume, a job is
queued that rechecks for references and deletes it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Unpack

from core.jobs import attempt
from core.jobs.attempt import AttemptLost
from core.jobs.queue import Job, JobQueue, Requester
from core.sql.database import Connection, after_commit
from imaged.service import Service
from imaged.tables import job as job_tables
from imaged.tables.job import JobParameters

DEADLINE_S = 7 * 86_400  # A slow client or a large image may take days.

# Job kinds. An upload request holds the lease of its `image.intake` job. If the lease expires, a
# worker acquires the job and rolls the upload back.
UPLOAD, IMPORT, CLONE, CONVERT, HASH, REMOVE, DISCARD = (
    "image.intake",
    "image.import",
    "image.adopt",
    "image.convert",
    "image.hash",
    "image.remove",
    "volume.discard",
)
# These take minutes and would otherwise block the project's other images.
SLOW_KINDS = (CONVERT, HASH)
JOBS = JobQueue(job_tables.job, slow=[IMPORT])
DATA_JOBS = (UPLOAD, IMPORT, CLONE, CONVERT, HASH)


def create_job(
    service: Service,
    kind: str,
    subject_id: str,
    project_id: str | None,
    **parameters: Unpack[JobParameters],
) -> Job[JobParameters]:
    """Build a job for an image.

    Worker slots are shared fairly among projects, and a job normally counts against `project_id`.
    Conversion jobs and hashing jobs are slow, so each of these two kinds counts as a separate
    project instead.
    """
    requester = Requester(kind if kind in SLOW_KINDS else project_id or "", "")
    now_us = service.now_us()
    return Job(
        service.new_id(), kind, subject_id, requester, now_us, DEADLINE_S, parameters=parameters
    )


async def add(
    db: Connection,
    service: Service,
    kind: str,
    subject_id: str,
    project_id: str | None,
    **parameters: Unpack[JobParameters],
) -> None:
    """Queue a job unless one of the same kind exists for the same subject; see `create_job`."""
    job = create_job(service, kind, subject_id, project_id, **parameters)
    if not await JOBS.has(db, subject_id, kind):
        await JOBS.add(db, job)
    after_commit(db, "image", service.wake)


async def queue_discard(db: Connection, service: Service, volume_id: str) -> None:
    """Queue the deletion of a volume that no image refers to. Do nothing for ""."""
    if volume_id:
        await add(db, service, DISCARD, volume_id, None)


@contextlib.asynccontextmanager
async def discard_on_abort(service: Service, volume_id: str) -> AsyncIterator[None]:
    """Queue the deletion of a volume if the current job attempt is aborted within the context.

    An attempt is aborted if it loses its lease (`AttemptLost`) or is cancelled.
    """
    try:
        yield
        await attempt.confirm()  # From here on, deleting the image also finds the volume.
    # The worker cancels jobs that are no longer needed.
    except (AttemptLost, asyncio.CancelledError):
        with attempt.unfenced():
            async with service.database.write() as db:
                await queue_discard(db, service, volume_id)
        raise
