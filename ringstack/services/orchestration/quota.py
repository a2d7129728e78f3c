"""Per-project storage quota for stack definitions.

A stack stores its last two definitions with their files. Each snapshot and change set stores one
more.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
import sqlalchemy as sa

from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.quota import check_limits
from ringstack.services.orchestration.fault import StackFault
from ringstack.services.orchestration.tables import change_set, snapshot, stack

QUOTA_BYTES = 256 << 20  # Per project.
# Smaller nested stacks skip the check, which would be too costly for every group member.
SMALL_BYTES = 16 << 10
DEFINITIONS_PER_STACK = 2  # Definitions per stack: the current and the previous one.


def size_of(value: Any) -> int:
    """Return the approximate size of a value in the database, in bytes."""
    return len(msgspec.json.encode(value))


async def check(db: Connection, project_id: str, extra_bytes: int) -> None:
    """Raise Fault 403 if `extra_bytes` would exceed the project's quota."""
    await _check(db, project_id, extra_bytes, partial(StackFault, 403))


async def check_nested(db: Connection, project_id: str, extra_bytes: int) -> None:
    """Raise Refused if a nested stack would exceed the project's quota.

    A nested stack stores its own copy of the values that its parent passes in.
    """
    if extra_bytes > SMALL_BYTES:
        await _check(db, project_id, extra_bytes, Refused)


async def _check(
    db: Connection, project_id: str, extra_bytes: int, new_error: Callable[[str, str], Refused]
) -> None:
    table = stack.stack
    not_deleted = (table.c.project_id == project_id, table.c.deleted_us == 0)
    summaries = await rows.fetch_values(db, sa.select(table.c.summary).where(*not_deleted))
    used_bytes = sum(summary.get("bytes", 0) * DEFINITIONS_PER_STACK for summary in summaries)
    for sized_table in (snapshot.snapshot, change_set.change_set):
        in_project = sized_table.c.stack_id.in_(sa.select(table.c.id).where(*not_deleted))
        total = sa.select(sa.func.sum(sized_table.c.size_bytes)).where(in_project)
        used_bytes += int((await db.execute(total)).scalar() or 0)
    message = (
        "A project's templates, files, snapshots and change sets are limited to "
        f"{QUOTA_BYTES >> 20} MiB in total: delete some."
    )
    limits, used, requested = {"bytes": QUOTA_BYTES}, {"bytes": used_bytes}, {"bytes": extra_bytes}
    check_limits(limits, used, requested, lambda _: new_error("RequestLimitExceeded", message))
