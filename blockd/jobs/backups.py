"""Jobs that create, restore and delete backups.

A backup reads from a pin, which is a frozen position of the volume. An incremental backup reads
only the changes since its parent's pin, or compares digests if that pin is gone.

A restore verifies every chunk. The target volume is pinned until the restore ends, and is reverted
to that pin if the restore fails.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from blockd.backup import manifest
from blockd.backup.manifest import CHUNK_BYTES, Chunk, Manifest, VolumeAttributes
from blockd.db import backups, messages, references, snapshots, volumes
from blockd.db import job_queue as queue
from blockd.db.volume_types import TABLE as TYPES
from blockd.jobs.handler import Finish, JobHandler, no_op
from blockd.jobs.volumes import create_empty
from blockd.operations import export_placement
from blockd.operations.copy_volume import WriterChanged, last_writer
from blockd.service import GIB, Service
from blockd.states import BackupEvent, SnapshotEvent, VolumeEvent
from blockd.tables.backup import BackupRow
from blockd.tables.job import JobParameters, JobRow
from blockd.tables.volume import VolumeRow
from core.errors import Conflict, NotFound, Refused
from core.jobs.attempt import confirm
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from volume.contract import Disk


async def _ensure_source_pin(
    service: Service, row: BackupRow, volume: VolumeRow
) -> tuple[str, str]:
    """Return the IDs of the backend volume and backend snapshot (pin) that a backup reads.

    A backup of a Cinder snapshot uses that snapshot's pin. A backup of a volume flushes the volume
    and creates its own pin.
    """
    if row["snapshot_id"] is not None:
        async with service.database.read() as db:
            snapshot_row = await snapshots.get(db, row["snapshot_id"])
        return snapshot_row["engine_id"], snapshot_row["engine_snapshot_id"]
    pin = f"backup-{row['id']}"
    await export_placement.flush(service, volume["engine_id"])
    with suppress(Conflict):
        await service.volumes.snapshot(volume["engine_id"], pin)
    return volume["engine_id"], pin


async def _load_manifest(service: Service, row: BackupRow) -> Manifest:
    data = await service.chunks.get(row["container"], f"{row['prefix']}/manifest")
    return manifest.decode(data, row["manifest_digest"])


async def _changed_chunks(
    service: Service, parent: BackupRow, engine_id: str, pin: str
) -> set[int] | None:
    """Return the indexes of the chunks that changed between the parent backup and `pin`.

    `pin` is the backend snapshot to back up. Return None if the parent's backend snapshot no longer
    exists or belongs to another backend volume.
    """
    if parent["engine_id"] != engine_id or parent["engine_snapshot_id"] is None:
        return None
    changed_chunks: set[int] = set()
    try:
        async for extent in service.volumes.changes(engine_id, parent["engine_snapshot_id"], pin):
            last = (extent.offset + extent.length - 1) // CHUNK_BYTES
            changed_chunks.update(range(extent.offset // CHUNK_BYTES, last + 1))
    except NotFound:
        return None
    return changed_chunks


async def _data_chunks(disk: Disk) -> set[int]:
    """Return the indexes of the chunks that contain data."""
    indexes: set[int] = set()
    for start in range(0, disk.size, GIB):
        for extent in await disk.extents(start, min(GIB, disk.size - start)):
            if extent.data:
                last = (extent.offset + extent.length - 1) // CHUNK_BYTES
                indexes.update(range(extent.offset // CHUNK_BYTES, last + 1))
    return indexes


async def _upload_chunks(
    service: Service, row: BackupRow, disk: Disk, indexes: set[int], old: dict[int, Chunk]
) -> dict[int, Chunk]:
    """Upload the given chunks that differ from `old`, and return the full chunk map."""
    chunks = dict(old)
    for index in sorted(indexes):
        offset = index * CHUNK_BYTES
        data = bytes(await disk.read(offset, min(CHUNK_BYTES, disk.size - offset)))
        if not any(data):
            chunks.pop(index, None)
            continue
        digest = manifest.digest_of(data)
        if index in old and old[index].digest == digest:
            continue
        name = f"{row['prefix']}/{index:08x}"
        await service.chunks.put(row["container"], name, data)
        chunks[index] = Chunk(name, digest, len(data))
    return chunks


async def create(service: Service, job_row: JobRow) -> Finish:
    """Copy a volume or snapshot into backup objects and write the manifest."""
    async with service.database.read() as db:
        row = await backups.get(db, job_row["subject_id"])
        parent = await backups.get(db, row["parent_id"]) if row["parent_id"] else None
        volume = await volumes.get(db, row["volume_id"])
    engine_id, pin = await _ensure_source_pin(service, row, volume)
    disk = await service.volumes.view(engine_id, snapshot_id=pin)
    try:
        old: dict[int, Chunk] = {}
        indexes = await _data_chunks(disk)
        if parent is not None:
            # A snapshot can be older and smaller than the parent backup, so drop chunks beyond its
            # size.
            parent_chunks = (await _load_manifest(service, parent)).chunks
            old = {
                index: chunk
                for index, chunk in parent_chunks.items()
                if index * CHUNK_BYTES < disk.size
            }
            changed_chunks = await _changed_chunks(service, parent, engine_id, pin)
            indexes = (indexes | set(old)) if changed_chunks is None else changed_chunks
        chunks = await _upload_chunks(service, row, disk, indexes, old)
        # Use the attributes saved at request time, so that every attempt writes the same manifest.
        attributes = msgspec.convert(job_row["parameters"].get("about") or volume, VolumeAttributes)
        new_manifest = Manifest(row["id"], row["volume_id"], disk.size, chunks, attributes)
    finally:
        await disk.close()
    data = manifest.encode(new_manifest)
    await confirm()
    await service.chunks.put(row["container"], f"{row['prefix']}/manifest", data)
    await _drop_older_pins(service, row, engine_id, pin)

    async def finish(db: Connection) -> None:
        changes: Partial[BackupRow] = {
            "object_count": manifest.count_own_objects(new_manifest, row["prefix"]),
            "manifest_digest": manifest.digest_of(data),
            "engine_id": engine_id,
            "engine_snapshot_id": pin,
        }
        await backups.update(db, service, row["id"], **changes)
        await backups.transition(db, service, row["id"], BackupEvent.CREATED)
        await _release_source(db, service, job_row)

    return finish


async def _drop_older_pins(service: Service, row: BackupRow, engine_id: str, pin: str) -> None:
    """Delete the backend snapshots (pins) that earlier backups of a volume created.

    `pin` is kept as the base of the next incremental backup. The pins of running backups and of
    their parents are also kept.
    """
    async with service.database.read() as db:
        running_backups = await backups.list_creating(db, row["volume_id"])
    needed_pins = {
        pin,
        *(
            f"backup-{backup_row[name]}"
            for backup_row in running_backups
            for name in ("id", "parent_id")
        ),
    }
    with suppress(NotFound):
        info = await service.volumes.describe(engine_id)
        for engine_pin in info.snapshots:
            if engine_pin.id.startswith("backup-") and engine_pin.id not in needed_pins:
                await service.volumes.drop_snapshot(engine_id, engine_pin.id)


async def _release_source(db: Connection, service: Service, job_row: JobRow) -> None:
    """Return the source volume or snapshot to its status before the backup."""
    parameters = job_row["parameters"]
    if (snapshot_id := parameters.get("snapshot_id")) is not None:
        await snapshots.transition(db, service, snapshot_id, SnapshotEvent.BACKED_UP)
    else:
        await volumes.transition(db, service, parameters["volume_id"], VolumeEvent.BACKED_UP)


async def on_create_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Mark the backup as failed, release its source and notify the project."""
    row = await rows.by_id(db, volumes.TABLE, job_row["parameters"]["volume_id"])
    if row is not None and job_row["parameters"].get("snapshot_id") is None:
        pin = f"backup-{job_row['subject_id']}"
        await queue.add_followup(db, service, job_row, "volume.unpin", row["engine_id"], pin=pin)
    await backups.transition(
        db, service, job_row["subject_id"], BackupEvent.NOT_CREATED, fail_reason=reason
    )
    await _release_source(db, service, job_row)
    await messages.create_for_job(db, service, job_row, f"create backup:{reason}")


async def restore(service: Service, job_row: JobRow) -> Finish:
    """Restore a backup to a volume, verifying every chunk."""
    parameters = job_row["parameters"]
    async with service.database.read() as db:
        row = await backups.get(db, job_row["subject_id"])
        volume = await volumes.get(db, parameters["volume_id"])
        type_row = await rows.by_id(db, TYPES, volume["volume_type_id"])
    contents = await _load_manifest(service, row)
    if contents.size > volume["size"] * GIB:
        raise Refused("TooLarge", "the backup is larger than the volume")
    if parameters["fresh"]:
        await create_empty(service, volume, type_row)
    else:
        await references.check_no_readers(service, volume["engine_id"])
        with suppress(Conflict):  # An earlier attempt already created the pin.
            await service.volumes.snapshot(volume["engine_id"], _rollback_pin(job_row))
    restore_owner = _restore_owner(job_row)
    try:
        writer = await last_writer(
            service.volumes, volume["engine_id"], parameters.get("owner"), restore_owner
        )
        disk = await service.volumes.attach(volume["engine_id"], restore_owner, writer)
        try:
            await write_chunks(service, row, contents, disk, fresh=parameters["fresh"])
        finally:
            await disk.close()
    except WriterChanged:
        if not parameters["fresh"]:
            raise

    async def finish(db: Connection) -> None:
        await backups.transition(db, service, row["id"], BackupEvent.RESTORED)
        attributes = contents.about
        await volumes.transition(
            db,
            service,
            volume["id"],
            VolumeEvent.CREATED if parameters["fresh"] else VolumeEvent.RESTORED,
            bootable=attributes.bootable,
            metadata=attributes.metadata,
            image_metadata=attributes.image_metadata,
        )
        if not parameters["fresh"]:
            engine_id = volume["engine_id"]
            await queue.add_followup(
                db, service, job_row, "volume.unpin", engine_id, pin=_rollback_pin(job_row)
            )
        # The volume may have been force-deleted meanwhile.
        await references.queue_cleanup(db, service, job_row, volume["engine_id"])

    return finish


def _rollback_pin(job_row: JobRow) -> str:
    """Return the name of the pin that preserves the volume's state before a restore."""
    return f"restore-{job_row['id']}"


def _restore_owner(job_row: JobRow) -> str:
    """Return the writer name under which a restore attaches the volume."""
    return f"restore {job_row['id']}"


async def write_chunks(
    service: Service, row: BackupRow, contents: Manifest, disk: Disk, *, fresh: bool
) -> None:
    """Write a backup's chunks to a disk. Ranges that the backup omits become zeros."""
    if not fresh:
        end = 0
        for index in sorted(contents.chunks):
            if index * CHUNK_BYTES > end:
                await disk.zero(end, index * CHUNK_BYTES - end)
            end = index * CHUNK_BYTES + contents.chunks[index].length
        if end < disk.size:
            await disk.zero(end, disk.size - end)
    for index, chunk in sorted(contents.chunks.items()):
        data = await service.chunks.get(row["container"], chunk.name)
        await disk.write(index * CHUNK_BYTES, manifest.verify_chunk(data, chunk))
    await disk.flush()


async def on_restore_failure(
    service: Service, db: Connection, job_row: JobRow, reason: str
) -> None:
    """End the backup's `restoring` status after a failed restore, and notify the project.

    A volume that was created for the restore is marked as failed. For an existing volume, a job is
    queued that first reverts the volume to its previous contents.
    """
    parameters = job_row["parameters"]
    await backups.transition(db, service, job_row["subject_id"], BackupEvent.RESTORED)
    if parameters["fresh"]:
        await volumes.transition(db, service, parameters["volume_id"], VolumeEvent.NOT_CREATED)
        # The volume may have been force-deleted before its data was created.
        await references.queue_cleanup(db, service, job_row, parameters["volume_id"])
    elif volume := await rows.by_id(db, volumes.TABLE, parameters["volume_id"]):
        rollback: JobParameters = {
            "owner": parameters.get("owner"),
            "engine_id": volume["engine_id"],
            "pin": _rollback_pin(job_row),
            "own": _restore_owner(job_row),
        }
        await queue.add_followup(db, service, job_row, "volume.put_back", volume["id"], **rollback)
    await messages.create_for_job(db, service, job_row, f"restore backup:{reason}")


async def roll_back_restore(service: Service, job_row: JobRow) -> Finish:
    """Undo the writes of a failed restore, and fence any attempt that still runs."""
    parameters = job_row["parameters"]
    engine_id, pin, restore_owner = parameters["engine_id"], parameters["pin"], parameters["own"]
    # The restore never started, or another writer has the volume.
    with suppress(NotFound, WriterChanged):
        writer = await last_writer(service.volumes, engine_id, parameters["owner"], restore_owner)
        await service.volumes.revert(engine_id, pin, writer, restore_owner)

    async def finish(db: Connection) -> None:
        await volumes.transition(db, service, job_row["subject_id"], VolumeEvent.NOT_RESTORED)
        await queue.add_followup(db, service, job_row, "volume.unpin", engine_id, pin=pin)

    return finish


async def delete(service: Service, job_row: JobRow) -> Finish:
    """Delete a backup and the objects under its prefix."""
    on_failure_by_kind = {"backup.create": on_create_failure, "backup.restore": on_restore_failure}
    await queue.cancel_for_delete(service, job_row["subject_id"], on_failure_by_kind)
    async with service.database.read() as db:
        row = await backups.get(db, job_row["subject_id"])
        shared = await backups.shares_objects(db, row)
    if row["status"] != "deleting":  # An administrator has reset the status.
        return no_op
    await confirm()
    if not shared:
        await _remove_objects(service, row)
    pin = row["engine_snapshot_id"] or ""
    if row["engine_id"] is not None and pin.startswith("backup-"):
        with suppress(NotFound):
            await service.volumes.drop_snapshot(row["engine_id"], pin)

    async def finish(db: Connection) -> None:
        await rows.delete(db, backups.TABLE, backups.TABLE.c.id == row["id"])

    return finish


async def _remove_objects(service: Service, row: BackupRow) -> None:
    """Delete all objects under a backup's prefix."""
    # Delete the manifest first, so that a partly deleted backup cannot be restored.
    await service.chunks.delete(row["container"], f"{row['prefix']}/manifest")
    while names := await service.chunks.names(row["container"], f"{row['prefix']}/"):
        for name in names:
            await service.chunks.delete(row["container"], name)


async def on_delete_failure(service: Service, db: Connection, job_row: JobRow, reason: str) -> None:
    """Mark the backup deletion as failed and notify the project."""
    await backups.transition(
        db, service, job_row["subject_id"], BackupEvent.NOT_DELETED, fail_reason=reason
    )
    await messages.create_for_job(db, service, job_row, f"delete backup:{reason}")


HANDLERS = {
    "backup.create": JobHandler(create, on_create_failure),
    "backup.restore": JobHandler(restore, on_restore_failure),
    "volume.put_back": JobHandler(roll_back_restore),
    "backup.delete": JobHandler(delete, on_delete_failure),
}
