"""Jobs that create an image of a server.

The image starts as a clone of a disk snapshot, so no data is copied.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
import sqlalchemy as sa

from computed.db import servers
from computed.jobs import devices, quiesce
from computed.jobs.server_job import Finish, JobHandler, ServerJob, finish_action
from computed.service import Service
from computed.tables.job import JobParameters, JobRow
from computed.tables.server import DiskRow, ServerRow
from core.api.context import RequestContext
from core.errors import NotFound, Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection

SNAPSHOT_PREFIX = "server-image-"


async def fill_image(job: ServerJob, image_id: str) -> None:
    """Fill a queued image with the current contents of the server's root disk.

    Raises:
        Refused: The image cannot be created.
    """
    service = job.service
    root = next((disk for disk in await job.disks() if disk["boot_index"] == 0), None)
    if root is None or root["volume_id"] is None:
        raise Refused("NoDisk", "the server has no disk to create an image from")
    owner = devices.owner_context(service, await job.server(), root)

    async def create_snapshots() -> None:
        if not job.parameters.get("snapshot_id"):
            async with job.transaction() as db:
                snapshot = await service.volumes.snapshot_create(
                    db, owner, servers.volume_id_of(root), SNAPSHOT_PREFIX + image_id
                )
                await job.save_progress(db, snapshot_id=snapshot.id)
        await wait_for_snapshots(job, owner, [job.parameters["snapshot_id"]])

    if not job.parameters.get("filled"):
        started = bool(job.parameters.get("snapshot_id"))
        await quiesce.take_snapshots(job, create_snapshots, started=started)
        async with job.transaction() as db:
            snapshot = await service.volumes.snapshot(db, owner, job.parameters["snapshot_id"])
            await service.images.fill(db, image_id, snapshot.location)
            await job.save_progress(db, filled=True)
    await _wait_until_active(job, image_id)
    async with job.transaction() as db:
        await service.volumes.snapshot_delete(db, owner, job.parameters["snapshot_id"])


async def wait_for_snapshots(
    job: ServerJob, owner: RequestContext, snapshot_ids: Sequence[str]
) -> None:
    """Wait until snapshots are available, or raise Refused if one fails."""
    for snapshot_id in snapshot_ids:
        for attempt in range(10_000):
            async with job.service.database.read() as db:
                snapshot = await job.service.volumes.snapshot(db, owner, snapshot_id)
            if snapshot.status.startswith("error"):
                raise Refused("NoSnapshot", f"snapshot {snapshot_id} could not be created")
            if snapshot.status == "available":
                break
            await job.server()
            await job.back_off(attempt)


async def _wait_until_active(job: ServerJob, image_id: str) -> None:
    """Wait until an image is active, which means that it has its contents."""
    for attempt in range(10_000):
        async with job.service.database.read() as db:
            try:
                image = await job.service.images.image(db, job.service.context(), image_id)
            except NotFound:
                raise Refused("Gone", "the image was deleted while it was being created") from None
        if image.status == "active":
            return
        if image.status == "killed":
            raise Refused("NoImage", "the image could not be created")
        await job.server()
        await job.back_off(attempt)


async def create(service: Service, job_row: JobRow) -> Finish:
    """Create an image of a server without stopping it."""
    job = ServerJob(service, job_row)
    await job.update(task_state="image_pending_upload")
    await fill_image(job, job.parameters["image_id"])
    retention = job.parameters.get("backup")

    async def finish(db: Connection) -> None:
        if retention is not None:
            await rotate_backups(
                db, service, job.server_id, retention["backup_type"], retention["rotation"]
            )
        await _finish_in_same_state(job, db)

    return finish


async def _finish_in_same_state(job: ServerJob, db: Connection, error: str = "") -> None:
    row = await rows.by_id(db, servers.TABLE, job.server_id)
    if row is not None:
        await finish_action(job, db, row["vm_state"], error=error)


async def rotate_backups(
    db: Connection, service: Service, server_id: str, kind: str, keep: int
) -> None:
    """Delete all but the newest `keep` backups of one type for a server.

    Backups are tracked in a table, because image properties are user-writable. An image that an
    administrator has transferred to another project no longer counts as a backup.
    """
    table = servers.BACKUPS
    conditions = (table.c.server_id == server_id, table.c.kind == kind)
    newest_first = (
        sa.select(table).where(*conditions).order_by(table.c.created_us.desc(), table.c.id)
    )
    for backup in await rows.fetch_all(db, newest_first):
        try:
            image = await service.images.image(db, service.context(), backup["id"])
        except NotFound:
            owner = ""
        else:
            owner = image.owner
        if owner == backup["project_id"]:
            keep -= 1
            if keep >= 0:
                continue
            await service.images.delete(db, backup["id"])
        await rows.delete(db, table, table.c.id == backup["id"])


async def start_volume_snapshots(
    db: Connection, service: Service, context: RequestContext, row: ServerRow, name: str
) -> tuple[dict[str, str], list[str]]:
    """Start the volume snapshots for an image of a volume-backed server.

    As in Nova's `API.snapshot_volume_backed`, the image has no data. Its properties hold block
    device mappings that refer to the snapshots. A server booted from the image gets volumes cloned
    from the snapshots, and new ephemeral and swap disks according to its flavor.

    Returns:
        The image properties and the snapshot IDs.

    Raises:
        Refused: The snapshot quota is exceeded, or a volume's status forbids a snapshot.
    """
    mapping, snapshot_ids = [], []
    for disk in await servers.get_disks(db, row["id"]):
        if (
            disk["hidden"]
            or disk["volume_id"] is None
            or disk["source"] in devices.TEMPORARY_SOURCES
        ):
            continue
        title = f"snapshot for {name[:200]}"
        snapshot = await service.volumes.snapshot_create(
            db, context, disk["volume_id"], title, deferred=quiesce.applies_to(row)
        )
        snapshot_ids.append(snapshot.id)
        mapping.append(mapping_of(disk, snapshot.id))
    properties = {
        "block_device_mapping": msgspec.json.encode(mapping).decode(),
        "bdm_v2": "True",
        "root_device_name": f"/dev/{row['root_device']}",
    }
    return properties, snapshot_ids


async def create_volume_backed_image(service: Service, job_row: JobRow) -> Finish:
    """Wait for the snapshots of a volume-backed image, then activate the image."""
    job = ServerJob(service, job_row)
    await job.update(task_state="image_pending_upload")

    async def create_snapshots() -> None:
        if job.parameters.get("quiesce"):  # The request deferred the snapshots until the freeze.
            async with job.transaction() as db:
                await service.volumes.snapshots_start(db, job.parameters["snapshot_ids"])
                await job.save_progress(db, started=True)
        await wait_for_snapshots(job, service.context(), job.parameters["snapshot_ids"])

    await quiesce.take_snapshots(
        job, create_snapshots, started=job.parameters.get("started", False)
    )

    async def finish(db: Connection) -> None:
        try:
            await service.images.fill_empty(db, job.parameters["image_id"])
        except NotFound:  # The image was deleted meanwhile; the user keeps its snapshots.
            await _finish_in_same_state(job, db, "the image no longer exists")
        else:
            await _finish_in_same_state(job, db)

    return finish


def mapping_of(disk: DiskRow, snapshot_id: str) -> JsonObject:
    """Return the block device mapping that recreates a disk from a snapshot."""
    return {
        "source_type": "snapshot",
        "destination_type": "volume",
        "snapshot_id": snapshot_id,
        "volume_id": None,
        "image_id": None,
        "volume_size": disk["size_gb"],
        "volume_type": disk["volume_type"],
        "boot_index": disk["boot_index"] if disk["boot_index"] >= 0 else None,
        "delete_on_termination": disk["delete_with_server"],
        "device_name": f"/dev/{disk['device'].removeprefix('/dev/')}",
        "device_type": disk["kind"],
        "disk_bus": disk["bus"],
        "guest_format": None,
        "no_device": None,
        "tag": disk["tag"],
    }


async def on_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Return the server to its previous state and delete the image and its snapshots."""
    job = ServerJob(service, job_row)
    await _finish_in_same_state(job, db, reason)
    await delete_unfinished_image(db, service, job.parameters)


async def cancel_jobs(
    db: Connection, service: Service, server_id: str, kind_prefix: str = ""
) -> None:
    """Cancel a server's jobs, except deletion, so that their workers cannot write.

    Only jobs whose kind starts with `kind_prefix` are cancelled.

    Images being created from the server are deleted, and a pending volume reimage is abandoned.
    """
    table = servers.JOBS.table
    for job_row in await rows.filter_by(db, table, subject_id=server_id):
        if job_row["kind"] in HANDLERS:
            await delete_unfinished_image(db, service, job_row["parameters"])
        elif job_row["kind"] == "server.shelve" and job_row["parameters"].get("image_id"):
            await delete_unfinished_image(db, service, job_row["parameters"], even_if_complete=True)
        elif job_row["kind"] == "server.reimage":
            await devices.sync_with_root_volume(db, service, server_id, job_row["parameters"])
    conditions = table.c.kind.startswith(kind_prefix), table.c.kind != "server.delete"
    await rows.delete(db, table, table.c.subject_id == server_id, *conditions)


async def delete_unfinished_image(
    db: Connection, service: Service, job_params: JobParameters, *, even_if_complete: bool = False
) -> None:
    """Delete the image and the snapshots of a failed or cancelled image job.

    An image that already has its contents is kept unless `even_if_complete` is set. A user may
    delete the server as soon as the image is active, which cancels the job and must not delete the
    image.
    """
    remove = service.images.delete if even_if_complete else service.images.delete_if_incomplete
    await remove(db, job_params["image_id"])
    for snapshot_id in (*job_params.get("snapshot_ids", ()), job_params.get("snapshot_id")):
        if snapshot_id is not None:
            await service.volumes.snapshot_delete(db, service.context(), snapshot_id)


HANDLERS = {
    "server.image": JobHandler(create, on_failure),
    "server.volumes_image": JobHandler(create_volume_backed_image, on_failure),
}
