"""Reference checks for volumes and snapshot pins in the volume engine.

References are queried at deletion time and never cached.

A reference is a row: a volume, a snapshot, an unmanaged volume, or a job that is still reading.
Before this check runs, the resource being deleted has left every state in which it could gain a
reference. An unreferenced engine volume therefore stays unreferenced.
"""

from __future__ import annotations

from contextlib import suppress

import sqlalchemy as sa

from blockd.db import job_queue, snapshots, volumes
from blockd.operations.create_volume import COPY_DEADLINE_S
from blockd.service import Service
from blockd.tables import unmanaged
from blockd.tables.job import JobParameters, JobRow
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.volume import VolumeRow
from core.api.context import RequestContext
from core.api.fault import bad_request
from core.auth.service_token import is_service
from core.errors import NotFound, Unavailable
from core.jobs.attempt import confirm
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection

CHANGE_DEADLINE_S = 600
ENGINE_COLUMNS = ("engine_id", "engine_snapshot_id")
# Job kinds that neither read nor change volume contents.
HOUSEKEEPING_JOBS = ("volume.tidy", "volume.unpin", "volume.unstick", job_queue.DEFERRED_DELETE)


def engine_attributes(context: RequestContext, row: VolumeRow | SnapshotRow) -> JsonObject:
    """Return the volume engine IDs of a volume or snapshot, for services only.

    Other callers get an empty dict.
    """
    if not is_service(context.identity):
        return {}
    return {f"ringstack:{name}": row.get(name) for name in ENGINE_COLUMNS if name in row}


async def get_referenced_pins(db: Connection, engine_id: str, exclude: str = "") -> frozenset[str]:
    """Return the names of a backend volume's snapshots (pins) that Cinder snapshots refer to.

    The name `exclude` is omitted from the result.
    """
    table = snapshots.TABLE
    statement = sa.select(table.c.engine_snapshot_id).where(table.c.engine_id == engine_id)
    return frozenset(await rows.fetch_values(db, statement)) - {exclude}


async def is_referenced_by_volume(db: Connection, engine_id: str, exclude_id: str = "") -> bool:
    """Return True if a managed or unmanaged volume references an engine volume.

    The volume `exclude_id`, which is being deleted, is ignored.
    """
    columns = volumes.TABLE.c
    if await rows.count(
        db, volumes.TABLE, columns.engine_id == engine_id, columns.id != exclude_id
    ):
        return True
    unmanaged_table = unmanaged.unmanaged
    return await rows.count(db, unmanaged_table, unmanaged_table.c.engine_id == engine_id) > 0


async def _reader_job_parameters(
    db: Connection, engine_id: str, *kinds: str
) -> list[JobParameters]:
    """Return the parameters of jobs of these kinds that read an engine volume."""
    table = job_queue.TABLE
    query = sa.select(table.c.parameters).where(table.c.kind.in_(kinds))
    all_parameters = await rows.fetch_values(db, query)
    return [parameters for parameters in all_parameters if parameters.get("engine_id") == engine_id]


async def has_pending_job(db: Connection, volume: VolumeRow) -> bool:
    """Return True if a job will read or change a volume, regardless of its status."""
    table = job_queue.TABLE
    candidates = sa.or_(
        table.c.subject_id == volume["id"],
        table.c.kind.in_((job_queue.CREATE, job_queue.COPY, "backup.create", "backup.restore")),
    )
    for job in await rows.fetch_all(
        db, sa.select(table).where(candidates, table.c.kind.not_in(HOUSEKEEPING_JOBS))
    ):
        parameters = job["parameters"]
        if volume["id"] in {job["subject_id"], parameters.get("volume_id")}:
            return True
        if parameters.get("source") == "volume" and parameters["engine_id"] == volume["engine_id"]:
            return True
    return False


async def check_can_leave_project(db: Connection, volume: VolumeRow) -> None:
    """Raise a 400 Fault if jobs still use a volume that is to leave its project.

    The jobs would otherwise read or overwrite the next owner's data.
    """
    if await has_pending_job(db, volume):
        raise bad_request(
            f"Invalid volume: {volume['id']} is still being copied, backed up or changed."
        )


async def change_deadline_s(db: Connection, engine_id: str) -> int:
    """Return the deadline in seconds for a job that changes an engine volume.

    The deadline is longer if the job must wait for a copy from that volume.
    """
    copies = await _reader_job_parameters(db, engine_id, job_queue.COPY)
    return COPY_DEADLINE_S if copies else CHANGE_DEADLINE_S


async def check_no_readers(service: Service, engine_id: str, pin: str = "") -> None:
    """Raise Unavailable while a job still needs to read an engine volume.

    If `pin` is given, only jobs that read that pin count. Call this before changing or deleting the
    data, because jobs that were accepted earlier must finish reading it first.
    """
    snapshot_table = snapshots.TABLE
    being_created = (snapshot_table.c.engine_id == engine_id, snapshot_table.c.status == "creating")
    async with service.database.read() as db:
        readers = await _reader_job_parameters(db, engine_id, job_queue.CREATE, job_queue.COPY)
        if pin:
            readers = [
                parameters for parameters in readers if parameters.get("engine_snapshot_id") == pin
            ]
        busy = bool(readers) or (
            not pin and await rows.count(db, snapshot_table, *being_created) > 0
        )
    if busy:
        raise Unavailable("BeingRead", "a job is still reading from this resource")


async def delete_unreferenced(service: Service, engine_id: str, *, of: str = "") -> None:
    """Delete the pins of an engine volume that no snapshot uses, and the volume if none remain.

    Do nothing if a managed or unmanaged volume still refers to the engine volume. `of` is the ID of
    the Cinder volume that is being deleted. References from that volume and from its snapshots are
    ignored.

    Raises:
        Unavailable: A job is still reading the engine volume.
    """
    await check_no_readers(service, engine_id)
    async with service.database.read() as db:
        if await is_referenced_by_volume(db, engine_id, exclude_id=of):
            return
        table = snapshots.TABLE
        own_pins = sa.select(table.c.engine_snapshot_id).where(table.c.volume_id == of)
        deleted_pins = set(await rows.fetch_values(db, own_pins))
        keep = await get_referenced_pins(db, engine_id) - deleted_pins
    writer = ""
    # A partly deleted volume cannot be described, but must still be deleted.
    with suppress(NotFound):
        info = await service.volumes.describe(engine_id)
        await confirm()
        for pin in info.snapshots:
            if pin.id not in keep:
                await service.volumes.drop_snapshot(engine_id, pin.id)
        if any(pin.id in keep for pin in info.snapshots):
            return
        writer = info.writer
    await confirm()
    with suppress(NotFound):
        await service.volumes.delete(engine_id, writer)


async def remove_pin(service: Service, engine_id: str, pin: str) -> None:
    """Delete a backend snapshot (pin) if it exists, or raise Unavailable while a job reads it."""
    await check_no_readers(service, engine_id, pin)
    await confirm()
    with suppress(NotFound):
        await service.volumes.drop_snapshot(engine_id, pin)


async def queue_cleanup(
    db: Connection, service: Service, previous_job: JobRow, *engine_ids: str
) -> None:
    """Queue cleanup jobs for engine volumes that have lost their last reference.

    Call this in the transaction that deletes the referencing rows.
    """
    for engine_id in sorted(set(engine_ids)):
        if not (
            await is_referenced_by_volume(db, engine_id) or await get_referenced_pins(db, engine_id)
        ):
            await job_queue.add_followup(db, service, previous_job, "volume.tidy", engine_id)
