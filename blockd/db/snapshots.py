"""Snapshots in SQL: look up, change of status (`states.SnapshotEvent`), and how they begin and end."""

from __future__ import annotations

from typing import Any

from blockd.api.schemas import stripped
from blockd.db import job_queue, quotas, volumes
from blockd.fault import absent, wrong_status
from blockd.service import Service
from blockd.states import USABLE, SnapshotEvent
from blockd.tables import snapshot
from core.api.context import RequestContext
from core.api.fault import bad_request
from core.auth.service_token import is_service
from core.sql import rows
from core.sql.database import Connection, changed, happened
from core.sql.rows import Row

TABLE = snapshot.snapshot


async def get(db: Connection, snapshot_id: str) -> Row:
    """A snapshot, whoever asks. Raises Fault 404."""
    row = await rows.by_id(db, TABLE, snapshot_id)
    if row is None:
        raise absent("Snapshot", snapshot_id[:80])
    return row


async def change(db: Connection, service: Service, snapshot_id: str, **changes: object) -> None:
    """Change columns; the time of the change is kept."""
    changed(db, "snapshot", snapshot_id)
    await rows.update(db, TABLE, snapshot_id, {**changes, "updated_us": service.now_us()})


async def move(
    db: Connection, service: Service, snapshot_id: str, event: SnapshotEvent, **changes: object
) -> bool:
    """Let something happen to a snapshot whose status allows it; whether it does."""
    changes["updated_us"] = service.now_us()
    moved = await rows.transition(db, TABLE, snapshot_id, event.value, changes)
    if moved and event is SnapshotEvent.CREATED:
        happened(db, "snapshot", "create", {"id": snapshot_id})
    return moved


async def begin(db: Connection, service: Service, row: Row, event: SnapshotEvent) -> None:
    """The same for what a client asks. Raises Fault 400."""
    if not await move(db, service, row["id"], event):
        allowed = " or ".join(sorted(event.value.sources))
        raise wrong_status("snapshot", row["id"], row["status"], allowed)


async def add(
    db: Connection,
    service: Service,
    context: RequestContext,
    volume: Row,
    given: Row,
    **columns: Any,
) -> Row:
    """The row of a new snapshot. Raises Fault 413."""
    names = await quotas.type_names(db)
    wanted = {"snapshots": 1, "gigabytes": volume["size"]}
    type_name = names.get(volume["volume_type_id"], "")
    if not is_service(context.identity):
        await quotas.check(db, volume["project_id"], wanted, type_name)
    snapshot_id = service.new_id()
    row: Row = {
        "id": snapshot_id,
        "volume_id": volume["id"],
        "project_id": volume["project_id"],
        "user_id": context.identity.user_id,
        "name": stripped(given.get("name", given.get("display_name"))),
        "description": stripped(given.get("description", given.get("display_description"))),
        "size": volume["size"],
        "status": "creating",
        "progress": "0%",
        "volume_type_id": volume["volume_type_id"],
        "consumes_quota": True,
        "group_snapshot_id": None,
        "engine_id": volume["engine_id"],
        "engine_snapshot_id": snapshot_id,
        "metadata": given.get("metadata") or {},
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
    volume: Row,
    given: Row,
    *,
    delay_s: int = 0,
) -> Row:
    """A new snapshot, and the job that takes it. Raises Fault 400, 413."""
    volumes.check_status(volume, *USABLE)
    row = await add(db, service, context, volume, given)
    await job_queue.add(db, service, context, "snapshot.create", row["id"], delay_s=delay_s)
    return row


async def delete(
    db: Connection,
    service: Service,
    context: RequestContext,
    row: Row,
    event: SnapshotEvent = SnapshotEvent.DELETE,
) -> None:
    """Mark a snapshot, and write the job that removes it. Raises Fault 400."""
    if row["group_snapshot_id"] is not None:
        raise bad_request("The snapshot belongs to a group snapshot: delete that.")
    await begin(db, service, row, event)
    await job_queue.add(
        db, service, context, "snapshot.delete", row["id"], deadline_s=job_queue.REMOVE_S
    )


async def remove(db: Connection, row: Row) -> None:
    """It is gone; whoever keeps account is told."""
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    changed(db, "snapshot", row["id"])
    happened(db, "snapshot", "delete", row)
