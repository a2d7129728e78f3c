"""Backups filled, restored and removed.

A backup reads a frozen position of the volume. An increment reads only what differs from the position of its parent
while that is still there, and otherwise compares digests. Every chunk is verified when it is restored; a volume that is
restored into keeps its position from before until that has ended, and goes back there when it fails.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from blockd.backup import manifest
from blockd.backup.manifest import CHUNK_BYTES, About, Chunk, Manifest
from blockd.db import backups, messages, references, snapshots, volumes
from blockd.db import job_queue as queue
from blockd.db.volume_types import TABLE as TYPES
from blockd.jobs.handler import Finish, JobHandler, nothing
from blockd.jobs.volumes import make_empty
from blockd.operations import export_placement
from blockd.operations.copy_volume import WrittenSince, last_writer
from blockd.service import GIB, Service
from blockd.states import BackupEvent, SnapshotEvent, VolumeEvent
from core.errors import Conflict, NotFound, Refused
from core.jobs.attempt import confirm
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from volume.contract import Disk


async def _pin(service: Service, row: Row, volume: Row) -> tuple[str, str]:
    """The position to back up: the snapshot's, or a new one of the volume."""
    if row["snapshot_id"] is not None:
        async with service.database.read() as db:
            found = await snapshots.get(db, row["snapshot_id"])
        return found["engine_id"], found["engine_snapshot_id"]
    pin = f"backup-{row['id']}"
    await export_placement.flush(service, volume["engine_id"])
    with suppress(Conflict):
        await service.volumes.snapshot(volume["engine_id"], pin)
    return volume["engine_id"], pin


async def _manifest_of(service: Service, row: Row) -> Manifest:
    data = await service.chunks.get(row["container"], f"{row['prefix']}/manifest")
    return manifest.decode(data, row["manifest_digest"])


async def _touched(service: Service, parent: Row, engine_id: str, pin: str) -> set[int] | None:
    """The chunks that differ from a parent's position, or None when that is gone."""
    if parent["engine_id"] != engine_id or parent["engine_snapshot_id"] is None:
        return None
    touched: set[int] = set()
    try:
        async for extent in service.volumes.changes(engine_id, parent["engine_snapshot_id"], pin):
            last = (extent.offset + extent.length - 1) // CHUNK_BYTES
            touched.update(range(extent.offset // CHUNK_BYTES, last + 1))
    except NotFound:
        return None
    return touched


async def _holding_data(disk: Disk) -> set[int]:
    """The chunks in which anything is stored."""
    found: set[int] = set()
    for start in range(0, disk.size, GIB):
        for extent in await disk.extents(start, min(GIB, disk.size - start)):
            if extent.data:
                last = (extent.offset + extent.length - 1) // CHUNK_BYTES
                found.update(range(extent.offset // CHUNK_BYTES, last + 1))
    return found


async def _store(
    service: Service, row: Row, disk: Disk, wanted: set[int], old: dict[int, Chunk]
) -> dict[int, Chunk]:
    """Read chunks, put those that differ from `old`; all chunks of the new manifest."""
    chunks = dict(old)
    for at in sorted(wanted):
        offset = at * CHUNK_BYTES
        data = bytes(await disk.read(offset, min(CHUNK_BYTES, disk.size - offset)))
        if not any(data):
            chunks.pop(at, None)
            continue
        digest = manifest.digest_of(data)
        if at in old and old[at].digest == digest:
            continue
        name = f"{row['prefix']}/{at:08x}"
        await service.chunks.put(row["container"], name, data)
        chunks[at] = Chunk(name, digest, len(data))
    return chunks


async def create(service: Service, work: Row) -> Finish:
    """Fill a backup."""
    async with service.database.read() as db:
        row = await backups.get(db, work["subject_id"])
        parent = await backups.get(db, row["parent_id"]) if row["parent_id"] else None
        volume = await volumes.get(db, row["volume_id"])
    engine_id, pin = await _pin(service, row, volume)
    disk = await service.volumes.view(engine_id, snapshot_id=pin)
    try:
        old: dict[int, Chunk] = {}
        wanted = await _holding_data(disk)
        if parent is not None:
            # of a snapshot that is older than its parent, and smaller, there is no more than its size
            every = (await _manifest_of(service, parent)).chunks
            old = {at: one for at, one in every.items() if at * CHUNK_BYTES < disk.size}
            touched = await _touched(service, parent, engine_id, pin)
            wanted = (wanted | set(old)) if touched is None else touched
        chunks = await _store(service, row, disk, wanted, old)
        # as when it was asked for: all attempts write the same
        about = msgspec.convert(work["parameters"].get("about") or volume, About)
        made = Manifest(row["id"], row["volume_id"], disk.size, chunks, about)
    finally:
        await disk.close()
    data = manifest.encode(made)
    await confirm()
    await service.chunks.put(row["container"], f"{row['prefix']}/manifest", data)
    await _drop_older_pins(service, row, engine_id, pin)

    async def finish(db: Connection) -> None:
        known = {
            "object_count": manifest.own_objects(made, row["prefix"]),
            "manifest_digest": manifest.digest_of(data),
            "engine_id": engine_id,
            "engine_snapshot_id": pin,
        }
        await backups.change(db, service, row["id"], **known)
        await backups.move(db, service, row["id"], BackupEvent.CREATED)
        await _release(db, service, work)

    return finish


async def _drop_older_pins(service: Service, row: Row, engine_id: str, pin: str) -> None:
    """Only the newest backup's position is kept for the next increment, and those that others are being made of."""
    async with service.database.read() as db:
        making = await backups.being_made(db, row["volume_id"])
    kept = {pin, *(f"backup-{one[name]}" for one in making for name in ("id", "parent_id"))}
    with suppress(NotFound):
        info = await service.volumes.describe(engine_id)
        for one in info.snapshots:
            if one.id.startswith("backup-") and one.id not in kept:
                await service.volumes.drop_snapshot(engine_id, one.id)


async def _release(db: Connection, service: Service, work: Row) -> None:
    """The volume or snapshot that was read is as before."""
    asked = work["parameters"]
    if asked.get("snapshot_id") is not None:
        await snapshots.move(db, service, asked["snapshot_id"], SnapshotEvent.BACKED_UP)
    else:
        await volumes.move(db, service, asked["volume_id"], VolumeEvent.BACKED_UP)


async def on_create_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """The backup is in error."""
    row = await rows.by_id(db, volumes.TABLE, work["parameters"]["volume_id"])
    if row is not None and work["parameters"].get("snapshot_id") is None:
        pin = f"backup-{work['subject_id']}"
        await queue.follow(db, service, work, "volume.unpin", row["engine_id"], pin=pin)
    await backups.move(db, service, work["subject_id"], BackupEvent.NOT_CREATED, fail_reason=reason)
    await _release(db, service, work)
    await messages.tell(db, service, work, f"create backup:{reason}")


async def restore(service: Service, work: Row) -> Finish:
    """Put a backup into a volume, every chunk verified."""
    asked = work["parameters"]
    async with service.database.read() as db:
        row = await backups.get(db, work["subject_id"])
        volume = await volumes.get(db, asked["volume_id"])
        kind = await rows.by_id(db, TYPES, volume["volume_type_id"])
    contents = await _manifest_of(service, row)
    if contents.size > volume["size"] * GIB:
        raise Refused("TooLarge", "the backup is larger than the volume")
    if asked["fresh"]:
        await make_empty(service, volume, kind or {"extra_specs": {}})
    else:
        await references.check_unread(service, volume["engine_id"])
        with suppress(Conflict):  # an earlier attempt has made it
            await service.volumes.snapshot(volume["engine_id"], _before(work))
    own = _writer(work)
    try:
        writer = await last_writer(service.volumes, volume["engine_id"], asked.get("owner"), own)
        disk = await service.volumes.attach(volume["engine_id"], own, writer)
        try:
            await pour(service, row, contents, disk, fresh=asked["fresh"])
        finally:
            await disk.close()
    except WrittenSince:
        if not asked["fresh"]:
            raise

    async def finish(db: Connection) -> None:
        await backups.move(db, service, row["id"], BackupEvent.RESTORED)
        about = contents.about
        await volumes.move(
            db,
            service,
            volume["id"],
            VolumeEvent.CREATED if asked["fresh"] else VolumeEvent.RESTORED,
            bootable=about.bootable,
            metadata=about.metadata,
            image_metadata=about.image_metadata,
        )
        if not asked["fresh"]:
            engine_id = volume["engine_id"]
            await queue.follow(db, service, work, "volume.unpin", engine_id, pin=_before(work))
        await references.leave(
            db, service, work, volume["engine_id"]
        )  # removed meanwhile, by force

    return finish


def _before(work: Row) -> str:
    """The position of a volume before a restore wrote to it. Pure."""
    return f"restore-{work['id']}"


def _writer(work: Row) -> str:
    """For whom a volume is attached that is restored into. Pure."""
    return f"restore {work['id']}"


async def pour(service: Service, row: Row, contents: Manifest, disk: Disk, *, fresh: bool) -> None:
    """Write the chunks of a backup; what it does not hold becomes zeros."""
    if not fresh:
        end = 0
        for at in sorted(contents.chunks):
            if at * CHUNK_BYTES > end:
                await disk.zero(end, at * CHUNK_BYTES - end)
            end = at * CHUNK_BYTES + contents.chunks[at].length
        if end < disk.size:
            await disk.zero(end, disk.size - end)
    for at, chunk in sorted(contents.chunks.items()):
        data = await service.chunks.get(row["container"], chunk.name)
        await disk.write(at * CHUNK_BYTES, manifest.check(data, chunk))
    await disk.flush()


async def on_restore_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """The backup is as before; the volume is in error, once it has again what it had."""
    asked = work["parameters"]
    await backups.move(db, service, work["subject_id"], BackupEvent.RESTORED)
    if asked["fresh"]:
        await volumes.move(db, service, asked["volume_id"], VolumeEvent.NOT_CREATED)
        # it may have been removed, by force, before its data was made
        await references.leave(db, service, work, asked["volume_id"])
    elif volume := await rows.by_id(db, volumes.TABLE, asked["volume_id"]):
        back = {"engine_id": volume["engine_id"], "pin": _before(work), "own": _writer(work)}
        await queue.follow(
            db, service, work, "volume.put_back", volume["id"], owner=asked.get("owner"), **back
        )
    await messages.tell(db, service, work, f"restore backup:{reason}")


async def put_back(service: Service, work: Row) -> Finish:
    """Undo what a restore that failed has written, and cut off whoever is still at that."""
    asked = work["parameters"]
    engine_id, pin, own = asked["engine_id"], asked["pin"], asked["own"]
    with suppress(NotFound, WrittenSince):  # it never began, or the volume is in other hands
        writer = await last_writer(service.volumes, engine_id, asked["owner"], own)
        await service.volumes.revert(engine_id, pin, writer, own)

    async def finish(db: Connection) -> None:
        await volumes.move(db, service, work["subject_id"], VolumeEvent.NOT_RESTORED)
        await queue.follow(db, service, work, "volume.unpin", engine_id, pin=pin)

    return finish


async def delete(service: Service, work: Row) -> Finish:
    """Remove a backup's own objects."""
    making = {"backup.create": on_create_failure, "backup.restore": on_restore_failure}
    await queue.stop(service, work["subject_id"], making)
    async with service.database.read() as db:
        row = await backups.get(db, work["subject_id"])
        shared = await backups.others_at(db, row)
    if row["status"] != "deleting":  # an administrator has thought better of it
        return nothing
    await confirm()
    if not shared:
        await _remove_objects(service, row)
    if row["engine_id"] is not None and (row["engine_snapshot_id"] or "").startswith("backup-"):
        with suppress(NotFound):
            await service.volumes.drop_snapshot(row["engine_id"], row["engine_snapshot_id"])

    async def finish(db: Connection) -> None:
        await rows.delete(db, backups.TABLE, backups.TABLE.c.id == row["id"])

    return finish


async def _remove_objects(service: Service, row: Row) -> None:
    """All that are a backup's own."""
    # the manifest goes first, so that what is half removed can no longer be restored
    await service.chunks.delete(row["container"], f"{row['prefix']}/manifest")
    while names := await service.chunks.names(row["container"], f"{row['prefix']}/"):
        for name in names:
            await service.chunks.delete(row["container"], name)


async def on_delete_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """It stays, marked."""
    await backups.move(db, service, work["subject_id"], BackupEvent.NOT_DELETED, fail_reason=reason)
    await messages.tell(db, service, work, f"delete backup:{reason}")


HANDLERS = {
    "backup.create": JobHandler(create, on_create_failure),
    "backup.restore": JobHandler(restore, on_restore_failure),
    "volume.put_back": JobHandler(put_back),
    "backup.delete": JobHandler(delete, on_delete_failure),
}
