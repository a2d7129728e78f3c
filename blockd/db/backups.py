"""Database access for backups, incremental chains and restore jobs."""

from __future__ import annotations

from typing import Unpack

import sqlalchemy as sa

from blockd.db import job_queue, volumes
from blockd.fault import resource_not_found
from blockd.service import Service
from blockd.states import BackupEvent, VolumeEvent
from blockd.tables import backup
from blockd.tables.backup import BackupRow
from blockd.tables.volume import VolumeRow
from core.api.context import RequestContext
from core.api.fault import bad_request
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = backup.backup
DEADLINE_S = 86_400
DEFAULT_CONTAINER = "volumebackups"


async def get(db: Connection, backup_id: str) -> BackupRow:
    """Return a backup row without an access check, or raise a 404 Fault."""
    row = await rows.by_id(db, TABLE, backup_id)
    if row is None:
        raise resource_not_found("Backup", backup_id[:80])
    return row


async def update(
    db: Connection, service: Service, backup_id: str, **changes: Unpack[Partial[BackupRow]]
) -> None:
    """Update columns of a backup and set its update time."""
    await rows.update(db, TABLE, backup_id, {**changes, "updated_us": service.now_us()})


async def transition(
    db: Connection,
    service: Service,
    backup_id: str,
    event: BackupEvent,
    **changes: Unpack[Partial[BackupRow]],
) -> bool:
    """Change a backup's status as `event` defines. Return False if the status forbids it."""
    changes["updated_us"] = service.now_us()
    return await rows.transition(db, TABLE, backup_id, event.value, changes)


async def begin(
    db: Connection,
    service: Service,
    row: BackupRow,
    event: BackupEvent,
    **changes: Unpack[Partial[BackupRow]],
) -> None:
    """Change a backup's status as `event` defines.

    Raises:
        Fault: 400 if the current status does not allow the event.
    """
    if not await transition(db, service, row["id"], event, **changes):
        raise bad_request(f"Invalid backup: {row['id']} is {row['status']}.")


async def shares_objects(db: Connection, row: BackupRow) -> bool:
    """Return True if another backup uses the same objects.

    This happens when a backup record is imported under another ID.
    """
    same_location = (TABLE.c.container == row["container"], TABLE.c.prefix == row["prefix"])
    return await rows.count(db, TABLE, *same_location, TABLE.c.id != row["id"]) > 0


async def with_dependents(db: Connection, *backup_ids: str) -> set[str]:
    """Return the subset of `backup_ids` that have dependent incremental backups."""
    statement = sa.select(TABLE.c.parent_id).where(TABLE.c.parent_id.in_(backup_ids))
    return {name for name in await rows.fetch_values(db, statement) if name is not None}


async def get_latest(db: Connection, volume_id: str, project_id: str) -> BackupRow | None:
    """Return a volume's latest available backup, the base for an incremental one."""
    statement = (
        sa.select(TABLE)
        .where(
            TABLE.c.volume_id == volume_id,
            TABLE.c.project_id == project_id,
            TABLE.c.status == "available",
        )
        .order_by(TABLE.c.data_us.desc(), TABLE.c.created_us.desc())
    )
    return await rows.fetch_one(db, statement.limit(1))


async def list_creating(db: Connection, volume_id: str) -> list[BackupRow]:
    """Return the backups that are still reading from a volume or its snapshots."""
    return await rows.filter_by(db, TABLE, volume_id=volume_id, status="creating")


async def begin_restore(
    db: Connection,
    service: Service,
    context: RequestContext,
    backup_id: str,
    target: VolumeRow,
    *,
    fresh: bool,
    owner: str = "",
) -> None:
    """Queue the job that restores a backup to a volume.

    `fresh` is True if the volume has yet to be created. `owner` is the volume's last writer.
    """
    if not fresh:
        await volumes.begin(db, service, target, VolumeEvent.RESTORE)
    row = await get(db, backup_id)
    await begin(db, service, row, BackupEvent.RESTORE, restore_volume_id=target["id"])
    await job_queue.add(
        db,
        service,
        context,
        "backup.restore",
        backup_id,
        deadline_s=DEADLINE_S,
        volume_id=target["id"],
        fresh=fresh,
        owner=owner,
    )
