"""Lookup of services that an administrator has disabled.

A disabled service starts no new operations, but existing resources keep working.
"""

from __future__ import annotations

import sqlalchemy as sa

from blockd.tables import service
from core.sql import rows
from core.sql.database import Connection

TABLE = service.service
BACKUP, VOLUME = "cinder-backup", "cinder-volume"


async def is_disabled(db: Connection, binary: str) -> bool:
    """Return True if the service with this binary name is disabled or frozen."""
    query = sa.select(TABLE).where(TABLE.c.binary == binary, TABLE.c.disabled.is_(True))
    return await rows.fetch_one(db, query) is not None
