"""What is forgotten in time: deleted stacks with their events.

One is remembered for a month, if it is among its project's last `KEPT_MAX`: some make and delete stacks all day long.
"""

from __future__ import annotations

import msgspec
import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd import quota
from stackd.db import stacks
from stackd.template.definition import StackDefinition
from stackd.template.hot import VERSION, VERSIONS

KEPT_US = 30 * 86_400 * 1_000_000
KEPT_MAX = 1000
AT_ONCE = 500  # in one statement


def remembered(wanted: Row) -> Row:
    """What a deleted stack was to be, without its files; of a large one nothing, so that all take no more room than the living may. Pure."""
    kept = {**wanted, "files": {}}
    is_small = quota.size_of(kept) <= quota.ROOM_BYTES // KEPT_MAX
    return kept if is_small else dict(msgspec.to_builtins(StackDefinition({VERSION: VERSIONS[-1]})))


async def forget(db: Connection, now_us: int, kept_max: int = KEPT_MAX) -> None:
    """Remove deleted stacks that are old, and those of a project beyond so many."""
    table = stacks.TABLE
    place = sa.func.row_number().over(
        partition_by=table.c.project_id, order_by=table.c.deleted_us.desc()
    )
    gone = (
        sa.select(table.c.id, table.c.deleted_us, place.label("place"))
        .where(table.c.deleted_us > 0)
        .subquery()
    )
    is_old = (gone.c.deleted_us < now_us - KEPT_US) | (gone.c.place > kept_max)
    every = [row["id"] for row in await rows.fetch_all(db, sa.select(gone.c.id).where(is_old))]
    for start in range(0, len(every), AT_ONCE):
        await rows.delete(db, table, table.c.id.in_(every[start : start + AT_ONCE]))
