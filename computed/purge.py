"""Purging of deleted servers, their records and expired console tokens.

A deleted server is kept for 30 days, provided that it is among its project's latest `RETAINED_MAX`.
The cap keeps lists fast for projects that constantly create and delete servers.
"""

from __future__ import annotations

import sqlalchemy as sa

from computed.db import servers
from computed.tables import server as tables
from core.sql import rows
from core.sql.database import Connection

RETENTION_US = 30 * 86_400 * 1_000_000
RETAINED_MAX = 5000
DELETE_BATCH_SIZE = 1000  # Servers per DELETE statement.


async def purge_expired(db: Connection, now_us: int, retained_max: int = RETAINED_MAX) -> None:
    """Delete expired console tokens, and purge the rows of deleted servers.

    A server is purged if it was deleted more than `RETENTION_US` ago, or if it is not among the
    `retained_max` most recently deleted servers of its project.
    """
    console, table = tables.console, servers.TABLE
    await rows.delete(db, console, console.c.expires_us < now_us)
    rank = sa.func.row_number().over(
        partition_by=table.c.project_id, order_by=table.c.deleted_us.desc()
    )
    deleted = (
        sa.select(table.c.id, table.c.deleted_us, rank.label("place"))
        .where(table.c.deleted_us > 0)
        .subquery()
    )
    expired = sa.select(deleted.c.id).where(
        (deleted.c.deleted_us < now_us - RETENTION_US) | (deleted.c.place > retained_max)
    )
    expired_ids = await rows.fetch_values(db, expired)
    for start in range(0, len(expired_ids), DELETE_BATCH_SIZE):
        ids = expired_ids[start : start + DELETE_BATCH_SIZE]
        await rows.delete(db, servers.ACTIONS, servers.ACTIONS.c.server_id.in_(ids))
        await rows.delete(db, tables.scheduling_result, tables.scheduling_result.c.id.in_(ids))
        await rows.delete(db, table, table.c.id.in_(ids))
