"""Snapshots taken and dropped, one by one or of a whole group at one cut."""

from __future__ import annotations

from contextlib import suppress

from blockd.db import job_queue as queue
from blockd.db import messages, references, snapshots
from blockd.jobs.handler import Finish, JobHandler, nothing
from blockd.operations import export_placement
from blockd.service import Service
from blockd.states import SnapshotEvent
from core.errors import Conflict
from core.sql.database import Connection
from core.sql.rows import Row


async def create(service: Service, work: Row) -> Finish:
    """Remember a position; what the clients of an attached volume have written is made durable first."""
    async with service.database.read() as db:
        row = await snapshots.get(db, work["subject_id"])
    await export_placement.flush(service, row["engine_id"])
    with suppress(Conflict):  # an earlier attempt has made it
        await service.volumes.snapshot(row["engine_id"], row["engine_snapshot_id"])

    async def finish(db: Connection) -> None:
        await snapshots.move(db, service, row["id"], SnapshotEvent.CREATED, progress="100%")

    return finish


async def on_create_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """The snapshot is in error."""
    await snapshots.move(db, service, work["subject_id"], SnapshotEvent.NOT_CREATED)
    await messages.tell(db, service, work, f"create snapshot:{reason}")


async def delete(service: Service, work: Row) -> Finish:
    """Drop a snapshot; clones of it keep what they need."""
    await queue.stop(service, work["subject_id"], {"snapshot.create": None})
    async with service.database.read() as db:
        row = await snapshots.get(db, work["subject_id"])
    if row["status"] != "deleting":  # an administrator has thought better of it
        return nothing
    await references.remove_pin(service, row["engine_id"], row["engine_snapshot_id"])

    async def finish(db: Connection) -> None:
        await snapshots.remove(db, row)
        await references.leave(db, service, work, row["engine_id"])

    return finish


async def on_delete_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """It stays, marked."""
    await snapshots.move(db, service, work["subject_id"], SnapshotEvent.NOT_DELETED)
    await messages.tell(db, service, work, f"delete snapshot:{reason}")


HANDLERS = {
    "snapshot.create": JobHandler(create, on_create_failure),
    "snapshot.delete": JobHandler(delete, on_delete_failure),
}
