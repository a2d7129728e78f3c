"""What is done again and again for the whole cloud, by one process at a time."""

from __future__ import annotations

import sqlalchemy as sa

from core.sql import rows
from core.sql.rows import Row
from meterd.service import Service
from meterd.tables.usage import turn

SECOND_US = 1_000_000


async def take(service: Service, name: str, every_s: int) -> bool:
    """Whether it is to be done now, by who asks: nobody else does it for that long. Raises Unavailable."""
    now_us, every_us = service.now_us(), every_s * SECOND_US
    same = sa.select(turn).where(turn.c.id == name)
    async with service.database.read() as db:  # mostly it is not, and no writer waits
        if not _is_due(await rows.fetch_one(db, same), now_us, every_us):
            return False
    due_us = now_us // every_us * every_us + every_us
    async with service.database.write() as db:
        row = await rows.fetch_one(db, same)
        if not _is_due(row, now_us, every_us):
            return False
        if row is None:
            await rows.insert(db, turn, {"id": name, "due_us": due_us})
        else:
            await rows.update(db, turn, name, {"due_us": due_us})
    return True


def _is_due(row: Row | None, now_us: int, every_us: int) -> bool:
    """Also when it had been put off for longer than it is done now."""
    return row is None or not now_us < row["due_us"] <= now_us + every_us
