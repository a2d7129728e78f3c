"""One attempt at a job, which does nothing more once another has begun.

Each attempt has a number, and the job's row says which one holds it. Every write transaction of a task that works on a job asks
first whether it is still its own, without being told to (`core.sql.database.GUARD`). Whoever was frozen, or could not renew its lease, is
stopped there, wherever in its work it was. What it overwrites or destroys outside SQL comes after `confirm`, and names what it had seen
before that and a later attempt has changed: a volume's writer (`volume.contract`). What it makes has a name that no other attempt uses.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from typing import NamedTuple

from core.jobs.queue import JobQueue
from core.sql.database import GUARD, Connection, Database
from core.sql.rows import Row


class AttemptLost(Exception):
    """The job is somebody else's, or has ended. No error of the tree: nobody tries again, and nobody gives up because of it."""


class Attempt(NamedTuple):
    """`row` as it was claimed."""

    database: Database
    queue: JobQueue
    row: Row

    async def check(self, db: Connection) -> None:
        """Raises AttemptLost."""
        if not await self.queue.holds(db, self.row):
            raise AttemptLost(f"attempt {self.row['attempts']} is over")


CURRENT: ContextVar[Attempt | None] = ContextVar("attempt", default=None)


@contextlib.contextmanager
def current(attempt: Attempt) -> Iterator[None]:
    """What this task writes in the block, it writes for an attempt. Any write raises AttemptLost once that is over."""
    token, guard = CURRENT.set(attempt), GUARD.set(attempt.check)
    try:
        yield
    finally:
        GUARD.reset(guard)
        CURRENT.reset(token)


@contextlib.contextmanager
def none() -> Iterator[None]:
    """What this task writes in the block, it writes for nobody: to tidy up after an attempt that is over."""
    token, guard = CURRENT.set(None), GUARD.set(None)
    try:
        yield
    finally:
        GUARD.reset(guard)
        CURRENT.reset(token)


async def confirm() -> None:
    """Before something outside SQL is overwritten or destroyed. Raises AttemptLost when this task's attempt is over."""
    attempt = CURRENT.get()
    if attempt is not None:
        async with attempt.database.read() as db:
            await attempt.check(db)
