"""Jobs for volume groups and consistent group snapshots."""

from __future__ import annotations

from blockd.db import groups, messages, references, snapshots, volumes
from blockd.jobs.handler import Finish, JobHandler
from blockd.operations import export_placement
from blockd.service import Service
from blockd.states import SnapshotEvent, VolumeEvent
from blockd.tables.group import GroupSnapshotRow
from blockd.tables.job import JobRow
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.volume import VolumeRow
from core.errors import NotFound, Unavailable
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial


async def delete(service: Service, job_row: JobRow) -> Finish:
    """Delete the member volumes that are marked for deletion, and then the group."""
    group_id = job_row["subject_id"]
    async with service.database.read() as db:
        members = [row for row in await groups.get_volumes(db, group_id) if is_deleting(row)]
    for row in members:
        await references.delete_unreferenced(service, row["engine_id"], of=row["id"])

    async def finish(db: Connection) -> None:
        for row in members:
            await volumes.remove(db, row)
        table = volumes.TABLE
        await rows.update_where(db, table, {"group_id": None}, table.c.group_id == group_id)
        await rows.delete(db, groups.TABLE, groups.TABLE.c.id == group_id)

    return finish


def is_deleting(row: VolumeRow) -> bool:
    """Return True if a volume is still `deleting`. An administrator may have reset its status."""
    return row["status"] == "deleting"


async def on_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Mark the group, and any volumes that were being deleted, as failed."""
    await groups.update(db, service, job_row["subject_id"], status="error")
    for row in await groups.get_volumes(db, job_row["subject_id"]):
        await volumes.transition(db, service, row["id"], VolumeEvent.NOT_DELETED)
    await messages.create_for_job(db, service, job_row, f"group:{reason}")


async def await_volumes(service: Service, job_row: JobRow) -> Finish:
    """Finish the copy of a group, once none of its volumes is still being created.

    The group becomes `available`, or `error` if any volume has the status `error`.

    Raises:
        Unavailable: Some volumes are still being created.
    """
    group_id = job_row["subject_id"]
    async with service.database.read() as db:
        statuses = {row["status"] for row in await groups.get_volumes(db, group_id)}
    if "creating" in statuses:
        raise Unavailable("NotYet", "volumes of the group are still being created")

    async def finish(db: Connection) -> None:
        status = "error" if "error" in statuses else "available"
        await groups.update(db, service, group_id, status=status)

    return finish


async def create_snapshot(service: Service, job_row: JobRow) -> Finish:
    """Snapshot every volume of a group while client writes to all of them are paused."""
    async with service.database.read() as db:
        snapshot_rows = await groups.get_snapshots(db, job_row["subject_id"])
    for snapshot_row in snapshot_rows:
        for attempt in range(1, job_row["attempts"]):
            await service.volumes.drop_snapshot(
                snapshot_row["engine_id"], _attempt_pin(snapshot_row, attempt)
            )
    pin_names = {
        snapshot_row["id"]: _attempt_pin(snapshot_row, job_row["attempts"])
        for snapshot_row in snapshot_rows
    }
    await export_placement.snapshot_together(
        service,
        [
            (snapshot_row["engine_id"], pin_names[snapshot_row["id"]])
            for snapshot_row in snapshot_rows
        ],
    )

    async def finish(db: Connection) -> None:
        await _set_snapshot_status(db, service, job_row["subject_id"], "available")
        for snapshot_row in snapshot_rows:
            await snapshots.transition(
                db,
                service,
                snapshot_row["id"],
                SnapshotEvent.CREATED,
                progress="100%",
                engine_snapshot_id=pin_names[snapshot_row["id"]],
            )

    return finish


def _attempt_pin(snapshot_row: SnapshotRow, attempt: int) -> str:
    """Return the name of the pin that one job attempt creates for a snapshot.

    Each attempt uses its own name, so a delayed earlier attempt cannot replace a later one's pin.
    """
    return f"{snapshot_row['id']}-{attempt}"


async def _all_pins(service: Service, snapshot_row: SnapshotRow) -> list[str]:
    """Return the names of the backend snapshots (pins) created for one Cinder snapshot.

    The result includes those left by failed attempts of the job.
    """
    try:
        info = await service.volumes.describe(snapshot_row["engine_id"])
    except NotFound:
        return []
    current_pin, attempt_prefix = snapshot_row["engine_snapshot_id"], f"{snapshot_row['id']}-"
    return [
        engine_pin.id
        for engine_pin in info.snapshots
        if engine_pin.id == current_pin or engine_pin.id.startswith(attempt_prefix)
    ]


async def _set_snapshot_status(
    db: Connection, service: Service, group_snapshot_id: str, status: str
) -> None:
    changes: Partial[GroupSnapshotRow] = {"status": status, "updated_us": service.now_us()}
    await rows.update(db, groups.SNAPSHOTS, group_snapshot_id, changes)


async def on_snapshot_failure(
    service: Service, db: Connection, job_row: JobRow, reason: str
) -> None:
    """Mark the group snapshot and all its volume snapshots as failed."""
    await _set_snapshot_status(db, service, job_row["subject_id"], "error")
    for snapshot_row in await groups.get_snapshots(db, job_row["subject_id"]):
        await snapshots.transition(db, service, snapshot_row["id"], SnapshotEvent.NOT_CREATED)
    await messages.create_for_job(db, service, job_row, f"group snapshot:{reason}")


async def on_snapshot_delete_failure(
    service: Service, db: Connection, job_row: JobRow, reason: str
) -> None:
    """Mark the group snapshot and its remaining snapshots as `error_deleting`."""
    await _set_snapshot_status(db, service, job_row["subject_id"], "error_deleting")
    for snapshot_row in await groups.get_snapshots(db, job_row["subject_id"]):
        await snapshots.transition(db, service, snapshot_row["id"], SnapshotEvent.NOT_DELETED)
    await messages.create_for_job(db, service, job_row, f"group snapshot:{reason}")


async def delete_snapshot(service: Service, job_row: JobRow) -> Finish:
    """Delete a group snapshot and its volume snapshots, in the backend and in the database."""
    group_snapshot_id = job_row["subject_id"]
    async with service.database.read() as db:
        snapshot_rows = await groups.get_snapshots(db, group_snapshot_id)
    for snapshot_row in snapshot_rows:
        for pin_name in await _all_pins(service, snapshot_row):
            await references.remove_pin(service, snapshot_row["engine_id"], pin_name)

    async def finish(db: Connection) -> None:
        for snapshot_row in snapshot_rows:
            await snapshots.remove(db, snapshot_row)
        await rows.delete(db, groups.SNAPSHOTS, groups.SNAPSHOTS.c.id == group_snapshot_id)
        await references.queue_cleanup(
            db, service, job_row, *(snapshot_row["engine_id"] for snapshot_row in snapshot_rows)
        )

    return finish


HANDLERS = {
    "group.delete": JobHandler(delete, on_failure),
    "group.await": JobHandler(await_volumes, on_failure),
    "group_snapshot.create": JobHandler(create_snapshot, on_snapshot_failure),
    "group_snapshot.delete": JobHandler(delete_snapshot, on_snapshot_delete_failure),
}
