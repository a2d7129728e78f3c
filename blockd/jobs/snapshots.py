"""Jobs that create and delete volume snapshots."""

from __future__ import annotations

from contextlib import suppress

from blockd.db import job_queue as queue
from blockd.db import messages, references, snapshots
from blockd.jobs.handler import Finish, JobHandler, no_op
from blockd.operations import export_placement
from blockd.service import Service
from blockd.states import SnapshotEvent
from blockd.tables.job import JobRow
from core.errors import Conflict
from core.sql.database import Connection


async def create(service: Service, job_row: JobRow) -> Finish:
    """Flush the writes of attached clients, then take the snapshot in the storage backend."""
    async with service.database.read() as db:
        row = await snapshots.get(db, job_row["subject_id"])
    await export_placement.flush(service, row["engine_id"])
    with suppress(Conflict):  # An earlier attempt already created the pin.
        await service.volumes.snapshot(row["engine_id"], row["engine_snapshot_id"])

    async def finish(db: Connection) -> None:
        await snapshots.transition(db, service, row["id"], SnapshotEvent.CREATED, progress="100%")

    return finish


async def on_create_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Mark the snapshot as failed and notify the project."""
    await snapshots.transition(db, service, job_row["subject_id"], SnapshotEvent.NOT_CREATED)
    await messages.create_for_job(db, service, job_row, f"create snapshot:{reason}")


async def delete(service: Service, job_row: JobRow) -> Finish:
    """Delete a snapshot. Its clones keep the data that they need."""
    await queue.cancel_for_delete(service, job_row["subject_id"], {"snapshot.create": None})
    async with service.database.read() as db:
        row = await snapshots.get(db, job_row["subject_id"])
    if row["status"] != "deleting":  # An administrator has reset the status.
        return no_op
    await references.remove_pin(service, row["engine_id"], row["engine_snapshot_id"])

    async def finish(db: Connection) -> None:
        await snapshots.remove(db, row)
        await references.queue_cleanup(db, service, job_row, row["engine_id"])

    return finish


async def on_delete_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Mark the snapshot deletion as failed and notify the project."""
    await snapshots.transition(db, service, job_row["subject_id"], SnapshotEvent.NOT_DELETED)
    await messages.create_for_job(db, service, job_row, f"delete snapshot:{reason}")


HANDLERS = {
    "snapshot.create": JobHandler(create, on_create_failure),
    "snapshot.delete": JobHandler(delete, on_delete_failure),
}
