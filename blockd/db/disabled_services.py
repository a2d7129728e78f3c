"""Services that an administrator has switched off: what they would begin does not begin. What is there goes on."""

from __future__ import annotations

import sqlalchemy as sa

from blockd.tables import service
from core.sql import rows
from core.sql.database import Connection

TABLE = service.service
BACKUP, VOLUME = "cinder-backup", "cinder-volume"


async def is_off(db: Connection, binary: str) -> bool:
    """Whether the one service of this name is disabled (a frozen one is)."""
    off = sa.select(TABLE).where(TABLE.c.binary == binary, TABLE.c.disabled.is_(True))
    return await rows.fetch_one(db, off) is not None
