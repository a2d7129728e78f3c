"""How much the templates of a project may take: stacks keep the last two with all their files, and each snapshot and change set keeps one more."""

from __future__ import annotations

from typing import Any

import msgspec
import sqlalchemy as sa

from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from stackd.fault import StackFault
from stackd.tables import change_set, snapshot, stack

ROOM_BYTES = 256 << 20  # for one project
SMALL_BYTES = 16 << 10  # of a stack within: asking for each member of a group would cost more
KEPT = 2  # templates of a stack: what it is to be, and what it was


def size_of(value: Any) -> int:
    """Bytes that something takes in the database, about. Pure."""
    return len(msgspec.json.encode(value))


async def check(db: Connection, project_id: str, more_bytes: int) -> None:
    """Raise Fault 403 when there is no room for so much more."""
    if not await is_left(db, project_id, more_bytes):
        raise StackFault(403, "RequestLimitExceeded", full())


async def check_within(db: Connection, project_id: str, more_bytes: int) -> None:
    """The same for a stack within, which keeps what it gets from around it once more. Raises Refused."""
    if more_bytes > SMALL_BYTES and not await is_left(db, project_id, more_bytes):
        raise Refused("RequestLimitExceeded", full())


def full() -> str:
    """Words for who gets none."""
    return f"Templates, files, snapshots and change sets of a project take {ROOM_BYTES >> 20} MiB at most: delete some."


async def is_left(db: Connection, project_id: str, more_bytes: int) -> bool:
    """Whether there is room for so much more."""
    table = stack.stack
    alive = (table.c.project_id == project_id, table.c.deleted_us == 0)
    every = await rows.fetch_all(db, sa.select(table.c.id, table.c.brief).where(*alive))
    taken = sum(row["brief"].get("bytes", 0) * KEPT for row in every)
    for other in (snapshot.snapshot, change_set.change_set):
        mine = other.c.stack_id.in_(sa.select(table.c.id).where(*alive))
        taken += int(
            (await db.execute(sa.select(sa.func.sum(other.c.size_bytes)).where(mine))).scalar() or 0
        )
    return bool(taken + more_bytes <= ROOM_BYTES)
