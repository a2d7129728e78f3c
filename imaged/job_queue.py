"""The image service's work that outlives its request; see core/jobs/queue.py. All functions run inside the caller's transaction.

Every attempt to give an image its bytes has a volume of its own, which the image's row names as long as it may come to something. Where a
row ceases to name one, a job is written that removes it, and asks once more whether anybody does.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

from core.jobs import attempt
from core.jobs.attempt import AttemptLost
from core.jobs.queue import Job, JobQueue, Requester
from core.sql.database import Connection, after_commit
from imaged.service import Service
from imaged.tables import work

DEADLINE_S = 7 * 86_400  # a slow client may take days, and so may the bytes of a large image

# Kinds of jobs. An intake is held by the request that brings the bytes: whoever else finds it undoes it.
INTAKE, IMPORT, ADOPT, CONVERT, HASH, REMOVE, DISCARD = (
    "image.intake",
    "image.import",
    "image.adopt",
    "image.convert",
    "image.hash",
    "image.remove",
    "volume.discard",
)
SLOW = (CONVERT, HASH)  # take minutes, so that a project's other images would wait for them
JOBS = JobQueue(work.work, slow=[IMPORT])
AT_BYTES = (INTAKE, IMPORT, ADOPT, CONVERT, HASH)


def job(
    library: Service, kind: str, subject_id: str, project_id: str | None, **parameters: Any
) -> Job:
    """Something to be done with an image, for the project that owns it. What is slow has its share of places as if it were one."""
    whose = Requester(kind if kind in SLOW else project_id or "", "")
    now_us = library.now_us()
    return Job(library.new_id(), kind, subject_id, whose, now_us, DEADLINE_S, parameters=parameters)


async def add(db: Connection, library: Service, wanted: Job) -> None:
    """Have it done, once for each thing and kind."""
    if not await JOBS.has(db, wanted.subject_id, wanted.kind):
        await JOBS.add(db, wanted)
    after_commit(db, "image", library.wake)


async def discard(db: Connection, library: Service, volume_id: str) -> None:
    """Have a volume removed that no image names any more; "" is none."""
    if volume_id:
        await add(db, library, job(library, DISCARD, volume_id, None))


@contextlib.asynccontextmanager
async def leaving_nothing(library: Service, volume_id: str) -> AsyncIterator[None]:
    """Should the attempt that makes a volume in this block be over before its end, what it has made goes."""
    try:
        yield
        await attempt.confirm()  # whoever deletes the image from now on finds the volume
    except (AttemptLost, asyncio.CancelledError):  # the worker ends what nobody wants any more
        with attempt.none():
            async with library.database.write() as db:
                await discard(db, library, volume_id)
        raise
