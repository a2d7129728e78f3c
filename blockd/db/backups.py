"""Backups in SQL: rows, chains of increments, and the work that fills and restores them."""

from __future__ import annotations

import sqlalchemy as sa

from blockd.db import job_queue, volumes
from blockd.fault import absent
from blockd.service import Service
from blockd.states import BackupEvent, VolumeEvent
from blockd.tables import backup
from core.api.context import RequestContext
from core.api.fault import bad_request
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

TABLE = backup.backup
DEADLINE_S = 86_400
DEFAULT_CONTAINER = "volumebackups"


async def get(db: Connection, backup_id: str) -> Row:
    """A backup, whoever asks. Raises Fault 404."""
    row = await rows.by_id(db, TABLE, backup_id)
    if row is None:
        raise absent("Backup", backup_id[:80])
    return row


async def change(db: Connection, service: Service, backup_id: str, **changes: object) -> None:
    """Change columns; the time of the change is kept."""
    await rows.update(db, TABLE, backup_id, {**changes, "updated_us": service.now_us()})


async def move(
    db: Connection, service: Service, backup_id: str, event: BackupEvent, **changes: object
) -> bool:
    """Let something happen to a backup whose status allows it; whether it does."""
    changes["updated_us"] = service.now_us()
    return await rows.transition(db, TABLE, backup_id, event.value, changes)


async def begin(
    db: Connection, service: Service, row: Row, event: BackupEvent, **changes: object
) -> None:
    """The same for what a client asks. Raises Fault 400."""
    if not await move(db, service, row["id"], event, **changes):
        raise bad_request(f"Invalid backup: {row['id']} is {row['status']}.")


async def others_at(db: Connection, row: Row) -> bool:
    """Whether another backup has the same objects: a record of it was imported under another id."""
    same = (TABLE.c.container == row["container"], TABLE.c.prefix == row["prefix"])
    return await rows.count(db, TABLE, *same, TABLE.c.id != row["id"]) > 0


async def children_of(db: Connection, *backup_ids: str) -> set[str]:
    """Those of some backups that others build on."""
    statement = sa.select(TABLE.c.parent_id).where(TABLE.c.parent_id.in_(backup_ids))
    return {str(name) for (name,) in (await db.execute(statement)).all()}


async def newest_of(db: Connection, volume_id: str, project_id: str) -> Row | None:
    """The newest complete backup of a volume: what an increment builds on."""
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


async def being_made(db: Connection, volume_id: str) -> list[Row]:
    """Backups of a volume, or of its snapshots, that are still read from there."""
    return await rows.filter_by(db, TABLE, volume_id=volume_id, status="creating")


async def begin_restore(
    db: Connection,
    service: Service,
    context: RequestContext,
    backup_id: str,
    target: Row,
    *,
    fresh: bool,
    owner: str = "",
) -> None:
    """Write the work that puts a backup into a volume. `fresh`: the volume has still to be made; `owner`: who had it last."""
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
