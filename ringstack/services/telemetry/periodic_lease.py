"""Leases that let one process at a time run a cloud-wide periodic task."""

from __future__ import annotations

from core.sql import rows
from core.timestamps import SECOND_US
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables.usage import PeriodicLeaseRow, periodic_lease


async def try_acquire(service: Service, name: str, every_s: int) -> bool:
    """Claim a periodic task's current run, and return True if this process must run it.

    Only one process succeeds in each interval of `every_s` seconds.

    Raises:
        Unavailable: The database is unavailable.
    """
    now_us, every_us = service.now_us(), every_s * SECOND_US
    # Usually the task is not due, so avoid taking the write lock.
    async with service.database.read() as db:
        if not _is_due(await rows.by_id(db, periodic_lease, name), now_us, every_us):
            return False
    due_us = now_us // every_us * every_us + every_us
    async with service.database.write() as db:
        row = await rows.by_id(db, periodic_lease, name)
        if not _is_due(row, now_us, every_us):
            return False
        if row is None:
            await rows.insert(db, periodic_lease, {"id": name, "due_us": due_us})
        else:
            await rows.update(db, periodic_lease, name, {"due_us": due_us})
    return True


def _is_due(row: PeriodicLeaseRow | None, now_us: int, every_us: int) -> bool:
    """Return True if the periodic task has never run or its due time has been reached.

    A due time more than one interval ahead, as written by a clock that was ahead, also counts as
    due.
    """
    return row is None or not now_us < row["due_us"] <= now_us + every_us
