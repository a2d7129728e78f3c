"""The reconciliation of backups with Block Storage."""

from __future__ import annotations

import sqlalchemy as sa

from blockd.read_model import backup as block_backup
from blockd.read_model import snapshot, volume
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.database.lifecycle import records, resources
from ringstack.services.database.lifecycle.operations import RUNNING_BACKUP
from ringstack.services.database.lifecycle.plan import BackupKind, BackupState, next_backup_action
from ringstack.services.database.service import Service
from ringstack.services.database.tables import BackupRow, backup, instance

BLOCK_BACKUPS = f"{resources.VOLUME_API}/backups"
IS_OBSOLETE = backup.c.status.in_(("FAILED", "DELETING")) & (backup.c.stored_id != "")
IS_UNFINISHED = sa.or_(
    backup.c.status.in_((*RUNNING_BACKUP, "DELETING")), backup.c.snapshot_id != "", IS_OBSOLETE
)


async def is_being_cloned(db: Connection, volume_id: str) -> bool:
    """Return True while a new volume is being created from a volume."""
    is_clone = volume.c.source_volid == volume_id
    return await rows.count(db, volume, is_clone, volume.c.status == "creating") > 0


async def _read_state(db: Connection, row: BackupRow) -> BackupState:
    table = volume if row["storage_driver"] == "cinder" else block_backup
    stored = await rows.fetch_values(
        db, sa.select(table.c.status).where(table.c.id == row["stored_id"])
    )
    source = await rows.by_id(db, snapshot, row["snapshot_id"])
    is_child = backup.c.parent_id == row["id"], backup.c.status != "FAILED"
    is_sibling = backup.c.instance_id == row["instance_id"]
    is_later = backup.c.status == "COMPLETED", backup.c.created_us > row["created_us"]
    has_schedule = instance.c.id == row["instance_id"], instance.c.backup_time != ""
    return BackupState(
        row,
        snapshot_status=source["status"] if source else "",
        stored_status=stored[0] if stored else "",
        is_needed=await rows.count(db, backup, *is_child) > 0
        or await is_being_cloned(db, row["stored_id"]),
        has_obsolete_sibling=await rows.count(db, backup, is_sibling, IS_OBSOLETE) > 0,
        is_latest=await rows.count(db, instance, *has_schedule) > 0
        and not await rows.count(db, backup, is_sibling, *is_later),
    )


async def plan(
    db: Connection, service: Service, backup_id: str
) -> tuple[BackupState, BackupKind] | None:
    """Return a backup's state and next action, if it has one."""
    if (row := await rows.by_id(db, backup, backup_id)) is None:
        return None
    state = await _read_state(db, row)
    kind = next_backup_action(state, service.now_us())
    return (state, kind) if kind else None


async def finish(db: Connection, service: Service, row: BackupRow, fault: str = "") -> None:
    """End a running backup, and with it the status BACKUP of its instance."""
    status = "FAILED" if fault else "COMPLETED"
    columns: Partial[BackupRow] = {"status": status, "fault": fault, "updated_us": service.now_us()}
    await rows.update(db, backup, row["id"], columns)
    owner = await rows.by_id(db, instance, row["instance_id"])
    if owner and owner["status"] == "BACKUP":
        await records.update(db, service, owner, {"status": "ACTIVE"})


async def perform(db: Connection, service: Service, state: BackupState, kind: BackupKind) -> None:
    """Perform one action of `next_backup_action`."""
    row, context = state.row, await service.guests.context(db)
    columns: Partial[BackupRow] = {}
    if kind == "start":
        source = await rows.by_id(db, snapshot, row["snapshot_id"])
        assert source is not None
        body = {
            "name": f"database-{row['id']}",
            "volume_id": source["volume_id"],
            "snapshot_id": source["id"],
            "incremental": bool(row["parent_id"]),
        }
        response = await service.guests.request(db, "POST", BLOCK_BACKUPS, {"backup": body})
        columns = {"status": "BUILDING", "stored_id": response["backup"]["id"]}
    elif kind == "complete":
        await finish(db, service, row)
    elif kind == "fail":
        status = state.stored_status or state.snapshot_status or "deleted"
        await finish(db, service, row, f"Block Storage did not complete the backup ({status}).")
    elif kind == "release_snapshot":
        await service.volumes.snapshot_delete(db, context, row["snapshot_id"])
        columns = {} if state.snapshot_status else {"snapshot_id": ""}
    elif kind == "expire":
        columns = {"status": "DELETING"}
    elif kind == "remove":
        await rows.delete(db, backup, backup.c.id == row["id"])
    elif not state.stored_status:
        columns = {"stored_id": ""}
    elif row["storage_driver"] == "cinder":
        await service.volumes.delete(db, context, row["stored_id"])
    else:
        await resources.delete(db, service, BLOCK_BACKUPS, row["stored_id"])
    await rows.update(db, backup, row["id"], columns)
