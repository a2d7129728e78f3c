"""Purging of deleted servers, their records and expired console tokens.

A deleted server is kept for 30 days, provided that it is among its project's latest `RETAINED_MAX`.
The cap keeps lists fast for projects that constantly create and delete servers. Each server keeps
its latest `HISTORY_MAX` actions and migrations.
"""

from __future__ import annotations

import sqlalchemy as sa

from computed.db import migration_records, servers
from computed.tables import server as tables
from core.sql import rows
from core.sql.database import Connection

RETENTION_US = 30 * 86_400 * 1_000_000
RETAINED_MAX = 5000
HISTORY_MAX = 1000
DELETE_BATCH_SIZE = 1000  # Servers per DELETE statement.


async def purge_expired(db: Connection, now_us: int, retained_max: int = RETAINED_MAX) -> None:
    """Delete expired console tokens, old history and the rows of deleted servers.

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
    migrations = migration_records.TABLE
    has_server = sa.exists().where(table.c.id == migrations.c.server_id)
    # The next migration's number follows the highest one, which must therefore remain.
    highest = await rows.fetch_values(db, sa.select(sa.func.max(migrations.c.number)))
    await rows.delete(db, migrations, ~has_server, migrations.c.number < (highest[0] or 0))
    await _trim_history(db, servers.ACTIONS.c.server_id, servers.ACTIONS.c.start_us)
    await _trim_history(db, migrations.c.server_id, migrations.c.number)


async def _trim_history(db: Connection, server: sa.Column[str], order: sa.Column[int]) -> None:
    """Delete each server's rows that precede its latest `HISTORY_MAX` rows."""
    overfull = sa.select(server).group_by(server).having(sa.func.count() > HISTORY_MAX)
    for server_id in await rows.fetch_values(db, overfull):
        latest_first = sa.select(order).where(server == server_id).order_by(order.desc())
        [oldest_kept] = await rows.fetch_values(db, latest_first.offset(HISTORY_MAX - 1).limit(1))
        await db.execute(sa.delete(server.table).where(server == server_id, order < oldest_kept))
