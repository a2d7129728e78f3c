"""Fencing of job attempts, so that an old attempt stops once a newer one starts.

Each attempt has a number, and the job row records which attempt holds the job. Every write
transaction of a job's task first checks this automatically (`core.sql.database.GUARD`). A worker
that was paused or failed to renew its lease is stopped at that check.

Changes outside SQL are not checked automatically. To overwrite or destroy data there, an attempt
takes three steps:

1. Read a value that any later attempt would change, such as a volume's writer
   (`volume.contract`).
2. Call `confirm`.
3. Perform the operation on the condition that the value is unchanged.

Anything that an attempt creates has a name unique to that attempt.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any, NamedTuple

from core.jobs.queue import JobQueue, JobRow
from core.sql.database import GUARD, Connection, Database


class AttemptLost(Exception):
    """The job has ended or is held by another attempt.

    This is not a `RingstackError`, because it must cause neither a retry nor a failure of the job.
    """


class Attempt(NamedTuple):
    """One attempt at a job; `row` is the job row at the time it was claimed."""

    database: Database
    queue: JobQueue[Any]
    row: JobRow[Any]

    async def check(self, db: Connection) -> None:
        """Raise AttemptLost if this attempt no longer holds the job."""
        if not await self.queue.holds(db, self.row):
            raise AttemptLost(f"attempt {self.row['attempts']} no longer holds the job")


CURRENT: ContextVar[Attempt | None] = ContextVar("attempt", default=None)


@contextlib.contextmanager
def current(attempt: Attempt) -> Iterator[None]:
    """Make `attempt` this task's current job attempt for the duration of a `with` block.

    Once `attempt` no longer holds its job, database writes in the block raise AttemptLost.
    """
    token, guard = CURRENT.set(attempt), GUARD.set(attempt.check)
    try:
        yield
    finally:
        GUARD.reset(guard)
        CURRENT.reset(token)


@contextlib.contextmanager
def unfenced() -> Iterator[None]:
    """Allow database writes in a `with` block even if this task's attempt has lost its job.

    Use this to clean up after AttemptLost.
    """
    token, guard = CURRENT.set(None), GUARD.set(None)
    try:
        yield
    finally:
        GUARD.reset(guard)
        CURRENT.reset(token)


async def confirm() -> None:
    """Raise AttemptLost if this task's attempt has lost its job.

    Call this before overwriting or destroying anything outside SQL.
    """
    attempt = CURRENT.get()
    if attempt is not None:
        async with attempt.database.read() as db:
            await attempt.check(db)
