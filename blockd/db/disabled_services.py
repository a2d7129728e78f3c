"""Lookup of services that an administrator has disabled.

A disabled service starts no new operations, but existing resources keep working.
"""

from __future__ import annotations

from blockd.tables import service
from core.sql import rows
from core.sql.database import Connection

TABLE = service.service
BACKUP, VOLUME = "cinder-backup", "cinder-volume"


async def is_disabled(db: Connection, binary: str) -> bool:
    """Return True if the service with this binary name is disabled or frozen."""
    return await rows.first_by(db, TABLE, binary=binary, disabled=True) is not None
