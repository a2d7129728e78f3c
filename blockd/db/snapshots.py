"""Database access for snapshots, with status transitions (`states.SnapshotEvent`)."""

from __future__ import annotations

from typing import Unpack

from blockd.db import job_queue, quotas, volumes
from blockd.fault import resource_not_found, wrong_status
from blockd.schemas import CommonFields, stripped
from blockd.service import Service
from blockd.states import USABLE, SnapshotEvent
from blockd.tables import snapshot
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.volume import VolumeRow
from core.api.context import RequestContext
from core.api.fault import bad_request
from core.auth.service_token import is_service
from core.sql import rows
from core.sql.database import Connection, changed, record_event
from core.sql.table import Partial

TABLE = snapshot.snapshot


async def get(db: Connection, snapshot_id: str) -> SnapshotRow:
    """Return a snapshot row without an access check, or raise a 404 Fault."""
    row = await rows.by_id(db, TABLE, snapshot_id)
    if row is None:
        raise resource_not_found("Snapshot", snapshot_id[:80])
    return row


async def update(
    db: Connection, service: Service, snapshot_id: str, **changes: Unpack[Partial[SnapshotRow]]
) -> None:
    """Update columns of a snapshot and set its update time."""
    changed(db, "snapshot", snapshot_id)
    await rows.update(db, TABLE, snapshot_id, {**changes, "updated_us": service.now_us()})


async def transition(
    db: Connection,
    service: Service,
    snapshot_id: str,
    event: SnapshotEvent,
    **changes: Unpack[Partial[SnapshotRow]],
) -> bool:
    """Change a snapshot's status as `event` defines. Return False if the status forbids it."""
    changes["updated_us"] = service.now_us()
    applied = await rows.transition(db, TABLE, snapshot_id, event.value, changes)
    if applied and event is SnapshotEvent.CREATED:
        record_event(db, "snapshot", "create", {"id": snapshot_id})
    return applied


async def begin(db: Connection, service: Service, row: SnapshotRow, event: SnapshotEvent) -> None:
    """Change a snapshot's status as `event` defines.

    Raises:
        Fault: 400 if the current status does not allow the event.
    """
    if not await transition(db, service, row["id"], event):
        allowed = " or ".join(sorted(event.value.sources))
        raise wrong_status("snapshot", row["id"], row["status"], allowed)


async def add(
    db: Connection,
    service: Service,
    context: RequestContext,
    volume: VolumeRow,
    body: CommonFields,
    **columns: Unpack[Partial[SnapshotRow]],
) -> SnapshotRow:
    """Insert and return a new snapshot row, or raise a 413 Fault if over quota."""
    names = await quotas.type_names(db)
    quota_deltas = {"snapshots": 1, "gigabytes": volume["size"]}
    type_name = names.get(volume["volume_type_id"], "")
    if not is_service(context.identity):
        await quotas.check(db, volume["project_id"], quota_deltas, type_name)
    snapshot_id = service.new_id()
    row: SnapshotRow = {
        "id": snapshot_id,
        "volume_id": volume["id"],
        "project_id": volume["project_id"],
        "user_id": context.identity.user_id,
        "name": stripped(body.get("name", body.get("display_name"))),
        "description": stripped(body.get("description", body.get("display_description"))),
        "size": volume["size"],
        "status": "creating",
        "progress": "0%",
        "volume_type_id": volume["volume_type_id"],
        "consumes_quota": True,
        "group_snapshot_id": None,
        "engine_id": volume["engine_id"],
        "engine_snapshot_id": snapshot_id,
        "metadata": body.get("metadata") or {},
        "created_us": service.now_us(),
        "updated_us": None,
        **columns,
    }
    await rows.insert(db, TABLE, row)
    changed(db, "snapshot", row["id"])
    return row


async def create(
    db: Connection,
    service: Service,
    context: RequestContext,
    volume: VolumeRow,
    body: CommonFields,
    *,
    delay_s: int = 0,
) -> SnapshotRow:
    """Insert a snapshot row and queue the job that takes the snapshot.

    Raises:
        Fault: 400 if the volume status forbids it, 413 if the quota would be exceeded.
    """
    volumes.check_status(volume, *USABLE)
    row = await add(db, service, context, volume, body)
    await job_queue.add(db, service, context, "snapshot.create", row["id"], delay_s=delay_s)
    return row


async def delete(
    db: Connection,
    service: Service,
    context: RequestContext,
    row: SnapshotRow,
    event: SnapshotEvent = SnapshotEvent.DELETE,
) -> None:
    """Mark a snapshot as deleting and queue the job that deletes it.

    Raises:
        Fault: 400 if it belongs to a group snapshot or its status forbids deletion.
    """
    if row["group_snapshot_id"] is not None:
        raise bad_request(
            "The snapshot belongs to a group snapshot: delete the group snapshot instead."
        )
    await begin(db, service, row, event)
    await job_queue.add(
        db, service, context, "snapshot.delete", row["id"], deadline_s=job_queue.DELETE_DEADLINE_S
    )


async def remove(db: Connection, row: SnapshotRow) -> None:
    """Delete a snapshot row and notify usage accounting."""
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    changed(db, "snapshot", row["id"])
    record_event(db, "snapshot", "delete", row)
