"""Per-project storage quota for stack definitions.

A stack stores its last two definitions with their files. Each snapshot and change set stores one
more.
"""

from __future__ import annotations

from typing import Any

import msgspec
import sqlalchemy as sa

from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from stackd.fault import StackFault
from stackd.tables import change_set, snapshot, stack

QUOTA_BYTES = 256 << 20  # Per project.
# Smaller nested stacks skip the check, which would be too costly for every group member.
SMALL_BYTES = 16 << 10
DEFINITIONS_PER_STACK = 2  # Definitions per stack: the current and the previous one.


def size_of(value: Any) -> int:
    """Return the approximate size of a value in the database, in bytes."""
    return len(msgspec.json.encode(value))


async def check(db: Connection, project_id: str, extra_bytes: int) -> None:
    """Raise Fault 403 if `extra_bytes` would exceed the project's quota."""
    if not await fits_quota(db, project_id, extra_bytes):
        raise StackFault(403, "RequestLimitExceeded", exceeded_message())


async def check_nested(db: Connection, project_id: str, extra_bytes: int) -> None:
    """Raise Refused if a nested stack would exceed the project's quota.

    A nested stack stores its own copy of the values that its parent passes in.
    """
    if extra_bytes > SMALL_BYTES and not await fits_quota(db, project_id, extra_bytes):
        raise Refused("RequestLimitExceeded", exceeded_message())


def exceeded_message() -> str:
    """Return the error message for an exceeded quota."""
    return (
        "A project's templates, files, snapshots and change sets are limited to "
        f"{QUOTA_BYTES >> 20} MiB in total: delete some."
    )


async def fits_quota(db: Connection, project_id: str, extra_bytes: int) -> bool:
    """Return True if the project's quota allows `extra_bytes` more."""
    table = stack.stack
    not_deleted = (table.c.project_id == project_id, table.c.deleted_us == 0)
    summaries = await rows.fetch_values(db, sa.select(table.c.summary).where(*not_deleted))
    used_bytes = sum(summary.get("bytes", 0) * DEFINITIONS_PER_STACK for summary in summaries)
    for sized_table in (snapshot.snapshot, change_set.change_set):
        in_project = sized_table.c.stack_id.in_(sa.select(table.c.id).where(*not_deleted))
        used_bytes += int(
            (
                await db.execute(sa.select(sa.func.sum(sized_table.c.size_bytes)).where(in_project))
            ).scalar()
            or 0
        )
    return bool(used_bytes + extra_bytes <= QUOTA_BYTES)
