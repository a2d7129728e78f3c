"""Jobs that create, extend, revert, reimage and delete engine volumes.

Every step can be repeated after a crash, because engine volume IDs and pin names derive from IDs
that are already in the database.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from blockd.db import attachments, messages, references, snapshots, volume_types, volumes
from blockd.db import job_queue as queue
from blockd.jobs import uploads
from blockd.jobs.handler import Finish, JobHandler, no_op
from blockd.operations import delete_volume, export_placement
from blockd.operations.copy_volume import copy, last_writer
from blockd.operations.filesystems import Filesystem, format_volume
from blockd.service import GIB, Service
from blockd.states import SnapshotEvent, VolumeEvent
from blockd.tables.job import JobParameters, JobRow
from blockd.tables.volume import VolumeRow
from blockd.tables.volume_type import VolumeTypeRow
from core.api.context import RequestContext
from core.auth.service_token import on_behalf
from core.errors import Conflict, Refused
from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection
from volume.contract import IMAGES

CANCELLED_BY_DELETE: Mapping[str, queue.OnFailure | None] = {
    **dict.fromkeys((queue.CREATE, queue.COPY, "volume.refuse", "volume.extend", "volume.reimage")),
    uploads.KIND: uploads.on_failure,
}

HISTORY_RATIO = 10  # The largest history, as a multiple of the size of its volume.


async def _load_volume_and_type(
    service: Service, job_row: JobRow
) -> tuple[VolumeRow, VolumeTypeRow | None]:
    """Return the rows of the job's volume and of its type."""
    async with service.database.read() as db:
        row = await volumes.get(db, job_row["subject_id"])
        type_row = await rows.by_id(db, volume_types.TABLE, row["volume_type_id"])
    return row, type_row


async def create_empty(service: Service, row: VolumeRow, type_row: VolumeTypeRow | None) -> None:
    """Create an empty engine volume for a volume row."""
    await service.volumes.create(
        row["engine_id"],
        row["size"] * GIB,
        policy=volume_types.policy_of(type_row) if type_row else None,
        encrypted=row["encrypted"],
        retention_s=volume_types.retention_s(type_row) if type_row else 0,
    )
    await _limit_history(service, row, type_row)


async def _limit_history(service: Service, row: VolumeRow, type_row: VolumeTypeRow | None) -> None:
    """Limit a new volume's history by its size, so that the quota `gigabytes` bounds both."""
    if type_row and volume_types.retention_s(type_row):
        await service.volumes.limit_history(row["engine_id"], HISTORY_RATIO * row["size"] * GIB)


async def create_from_pin(
    service: Service,
    row: VolumeRow,
    type_row: VolumeTypeRow | None,
    source_id: str,
    snapshot_id: str,
    *,
    of: str = "",
) -> None:
    """Create an engine volume from a pin of another volume.

    The result is a clone, or a full copy if exactly one of the two volumes is encrypted. `of` names
    the service that owns the source, if it is another service.
    """
    source = await service.volumes.describe(source_id, of=of)
    if source.encrypted == row["encrypted"]:
        await service.volumes.clone(
            row["engine_id"],
            source_id,
            snapshot_id,
            size=row["size"] * GIB,
            policy=volume_types.policy_of(type_row) if type_row else None,
            retention_s=volume_types.retention_s(type_row) if type_row else 0,
            of=of,
        )
        await _limit_history(service, row, type_row)
        return
    await create_empty(service, row, type_row)
    await copy(service.volumes, source_id, snapshot_id, row["engine_id"], of=of)


async def create(service: Service, job_row: JobRow) -> Finish:
    """Create the engine volume for a new volume row."""
    row, type_row = await _load_volume_and_type(service, job_row)
    parameters = job_row["parameters"]
    if parameters["source"] == "snapshot":
        await create_from_pin(
            service, row, type_row, parameters["engine_id"], parameters["engine_snapshot_id"]
        )
    elif parameters["source"] == "volume":
        await _create_from_volume(service, row, type_row, parameters)
    elif parameters["source"] == "image":
        location = await service.images.location(parameters["image_id"])
        await create_from_pin(
            service, row, type_row, location.volume_id, location.snapshot_id, of=IMAGES
        )
    else:
        await create_empty(service, row, type_row)
        if parameters.get("filesystem"):
            filesystem = Filesystem(**parameters["filesystem"])
            await format_volume(service.volumes, row["engine_id"], row["size"] * GIB, filesystem)

    async def finish(db: Connection) -> None:
        await volumes.transition(db, service, row["id"], VolumeEvent.CREATED)

    return finish


async def _create_from_volume(
    service: Service, row: VolumeRow, type_row: VolumeTypeRow | None, parameters: JobParameters
) -> None:
    """Create an engine volume as a copy of another volume, through a temporary pin.

    The pin captures the source's current contents, or those at the job's `time_us` if it is set.
    """
    pin = copy_pin(row["id"])
    await export_placement.flush(service, parameters["engine_id"])
    with suppress(Conflict):  # An earlier attempt already created the pin.
        await service.volumes.snapshot(
            parameters["engine_id"], pin, time_us=parameters.get("time_us")
        )
    await create_from_pin(service, row, type_row, parameters["engine_id"], pin)
    await service.volumes.drop_snapshot(parameters["engine_id"], pin)


def copy_pin(volume_id: str) -> str:
    """Return the name of the source's temporary snapshot from which `volume_id` is copied."""
    return f"copy-{volume_id}"


async def on_create_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Mark the volume as failed and report the reason to its project."""
    await volumes.transition(db, service, job_row["subject_id"], VolumeEvent.NOT_CREATED)
    parameters = job_row["parameters"]
    if parameters.get("source") == "volume":
        pin = copy_pin(job_row["subject_id"])
        await queue.add_followup(
            db, service, job_row, "volume.unpin", parameters["engine_id"], pin=pin
        )
    await messages.create_for_job(
        db, service, job_row, f"create volume:{reason}", event=job_row["parameters"].get("event")
    )


async def reject_unplaced(service: Service, job_row: JobRow) -> Finish:
    """Fail immediately for a volume that no backend can hold."""
    del service
    raise Refused("NoBackend", job_row["parameters"]["reason"])


async def delete(service: Service, job_row: JobRow) -> Finish:
    """Delete a volume, its snapshots and their data in the volume engine."""
    await queue.cancel_for_delete(service, job_row["subject_id"], CANCELLED_BY_DELETE)
    async with service.database.read() as db:
        row = await volumes.get(db, job_row["subject_id"])
        snapshot_rows = await volumes.get_snapshots(db, row["id"])
        attached = await volumes.get_attachments(db, row["id"])
        source = await rows.by_id(db, volumes.TABLE, row["source_volid"] or "")
    if row["status"] != "deleting":  # An administrator has reset the status.
        return no_op
    if source is not None:  # The copy may have failed and left its source pin behind.
        await references.remove_pin(service, source["engine_id"], copy_pin(row["id"]))
    for attachment_row in attached:  # Attachments remain only after a forced delete.
        await export_placement.close_export(service, attachment_row)
    for engine_id in {row["engine_id"], *(snapshot["engine_id"] for snapshot in snapshot_rows)}:
        await references.delete_unreferenced(service, engine_id, of=row["id"])

    async def finish(db: Connection) -> None:
        await volumes.remove(db, row)
        if source is not None:
            await references.queue_cleanup(db, service, job_row, source["engine_id"])

    return finish


async def on_delete_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Mark the volume deletion as failed and notify the project."""
    await volumes.transition(db, service, job_row["subject_id"], VolumeEvent.NOT_DELETED)
    await messages.create_for_job(db, service, job_row, f"delete volume:{reason}")


async def retry_delete_with_server(service: Service, job_row: JobRow) -> Finish:
    """Retry deleting a volume that was busy when its server was deleted.

    The references to the volume are checked again.
    """
    identity = on_behalf(job_row["project_id"], job_row["user_id"])
    context = RequestContext(service.policy, identity, request_id=job_row["request_id"])

    async def finish(db: Connection) -> None:
        await delete_volume.delete_if_unreferenced(db, service, context, job_row["subject_id"])

    return finish


async def extend(service: Service, job_row: JobRow) -> Finish:
    """Extend a volume, through its exports if it is attached."""
    row, _ = await _load_volume_and_type(service, job_row)
    size = job_row["parameters"]["size"]
    # A pending copy must get the size that it was accepted with.
    await references.check_no_readers(service, row["engine_id"])
    with suppress(Conflict):  # An earlier attempt already extended the volume.
        await export_placement.resize(service, row["engine_id"], size * GIB)
    limit_bytes = (await service.volumes.describe(row["engine_id"])).history_limit_bytes
    if limit_bytes is not None and limit_bytes < HISTORY_RATIO * size * GIB:
        await service.volumes.limit_history(row["engine_id"], HISTORY_RATIO * size * GIB)

    async def finish(db: Connection) -> None:
        await volumes.update(db, service, row["id"], size=size)
        await volumes.transition(db, service, row["id"], VolumeEvent.EXTENDED)
        await service.callbacks.notify(db, "volume", Event.AFTER_UPDATE, [row["id"]])

    return finish


async def _set_error_status(
    db: Connection, service: Service, job_row: JobRow, error_event: VolumeEvent
) -> None:
    """Update the status of a volume after its job has failed.

    Normally `error_event` is applied, because API clients detect a failure from the error status.
    If the job has the `unmarked` parameter, the volume returns to its idle status instead. Other
    services set that parameter, because only an administrator can clear an error status.
    """
    event = VolumeEvent.FAILED_UNCHANGED if job_row["parameters"].get("unmarked") else error_event
    await volumes.transition(db, service, job_row["subject_id"], event)


async def on_extend_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Mark the extend as failed and notify the project. The data is intact."""
    await _set_error_status(db, service, job_row, VolumeEvent.NOT_EXTENDED)
    await messages.create_for_job(db, service, job_row, f"extend volume:{reason}")


async def revert(service: Service, job_row: JobRow) -> Finish:
    """Revert a volume to its latest snapshot."""
    row, _ = await _load_volume_and_type(service, job_row)
    parameters, revert_owner = job_row["parameters"], f"revert {job_row['id']}"
    await references.check_no_readers(service, row["engine_id"])
    writer = await last_writer(
        service.volumes, row["engine_id"], parameters.get("owner"), revert_owner
    )
    await service.volumes.revert(
        row["engine_id"], parameters["engine_snapshot_id"], writer, revert_owner
    )

    async def finish(db: Connection) -> None:
        await volumes.transition(db, service, row["id"], VolumeEvent.REVERTED)
        assert parameters["snapshot_id"] is not None, "only a backup job may have no snapshot"
        await snapshots.transition(db, service, parameters["snapshot_id"], SnapshotEvent.REVERTED)

    return finish


async def on_revert_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Mark the volume as failed and make its snapshot available again."""
    await volumes.transition(db, service, job_row["subject_id"], VolumeEvent.NOT_REVERTED)
    snapshot_id = job_row["parameters"]["snapshot_id"]
    assert snapshot_id is not None, "only a backup job may have no snapshot"
    await snapshots.transition(db, service, snapshot_id, SnapshotEvent.REVERTED)
    await messages.create_for_job(db, service, job_row, f"revert to snapshot:{reason}")


async def reimage(service: Service, job_row: JobRow) -> Finish:
    """Replace a volume's engine volume with a new one created from an image."""
    row, type_row = await _load_volume_and_type(service, job_row)
    parameters = job_row["parameters"]
    location = await service.images.location(parameters["image_id"])
    replacement: VolumeRow = {**row, "engine_id": parameters["engine_id"]}
    await create_from_pin(
        service, replacement, type_row, location.volume_id, location.snapshot_id, of=IMAGES
    )

    async def finish(db: Connection) -> None:
        replaced = await volumes.transition(
            db,
            service,
            row["id"],
            VolumeEvent.REIMAGED,
            engine_id=parameters["engine_id"],
            bootable=True,
            image_metadata=parameters["image_metadata"],
        )
        unused_engine_id = row["engine_id"] if replaced else parameters["engine_id"]
        await queue.add_followup(db, service, job_row, "volume.tidy", unused_engine_id)

    return finish


async def on_reimage_failure(
    service: Service, db: Connection, job_row: JobRow, reason: str
) -> None:
    """Mark the reimage as failed and delete the replacement. The old data is intact."""
    await _set_error_status(db, service, job_row, VolumeEvent.NOT_REIMAGED)
    await queue.add_followup(
        db, service, job_row, "volume.tidy", job_row["parameters"]["engine_id"]
    )
    await messages.create_for_job(db, service, job_row, f"reimage volume:{reason}")


async def purge_engine_volume(service: Service, job_row: JobRow) -> Finish:
    """Delete a replaced or never-used engine volume if it is unreferenced now."""
    await references.delete_unreferenced(service, job_row["subject_id"])
    return no_op


async def unpin(service: Service, job_row: JobRow) -> Finish:
    """Delete a temporary backend snapshot (pin), such as one that a failed job left behind."""
    engine_id = job_row["subject_id"]
    await references.remove_pin(service, engine_id, job_row["parameters"]["pin"])

    async def finish(db: Connection) -> None:
        await references.queue_cleanup(db, service, job_row, engine_id)

    return finish


async def reset_abandoned_status(service: Service, job_row: JobRow) -> Finish:
    """Reset a volume's status after a client abandoned an attach or detach.

    The new status is derived from the volume's attachments.
    """

    async def finish(db: Connection) -> None:
        row = await rows.by_id(db, volumes.TABLE, job_row["subject_id"])
        if row is not None and row["status"] == job_row["parameters"]["status"]:
            await attachments.recompute_status(db, service, row["id"])

    return finish


HANDLERS = {
    queue.CREATE: JobHandler(create, on_create_failure),
    queue.COPY: JobHandler(create, on_create_failure),
    "volume.refuse": JobHandler(reject_unplaced, on_create_failure),
    "volume.delete": JobHandler(delete, on_delete_failure),
    queue.DEFERRED_DELETE: JobHandler(retry_delete_with_server),
    "volume.extend": JobHandler(extend, on_extend_failure),
    "volume.revert": JobHandler(revert, on_revert_failure),
    "volume.reimage": JobHandler(reimage, on_reimage_failure),
    "volume.tidy": JobHandler(purge_engine_volume),
    "volume.unpin": JobHandler(unpin),
    "volume.unstick": JobHandler(reset_abandoned_status),
}
