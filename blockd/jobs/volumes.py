"""Volumes made, grown, reverted, given another image and removed: the part that the volume library does.

Every step may be repeated after a crash: names in the library come from ids that are in SQL already.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from blockd.db import attachments, messages, references, snapshots, volume_types, volumes
from blockd.db import job_queue as queue
from blockd.jobs import uploads
from blockd.jobs.handler import Finish, JobHandler, nothing
from blockd.operations import delete_volume, export_placement
from blockd.operations.copy_volume import copy, last_writer
from blockd.operations.filesystems import Filesystem, format_volume
from blockd.service import GIB, Service
from blockd.states import SnapshotEvent, VolumeEvent
from core.api.context import RequestContext
from core.auth.service_token import on_behalf
from core.errors import Conflict, Refused
from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection
from core.sql.rows import Row
from volume.contract import IMAGES

MAKING: Mapping[str, queue.OnFailure | None] = {
    **dict.fromkeys((queue.CREATE, queue.COPY, "volume.refuse", "volume.extend", "volume.reimage")),
    uploads.KIND: uploads.on_failure,
}


async def _rows(service: Service, work: Row) -> tuple[Row, Row]:
    """The volume that a row of work is about, and its type."""
    async with service.database.read() as db:
        row = await volumes.get(db, work["subject_id"])
        kind = await rows.by_id(db, volume_types.TABLE, row["volume_type_id"])
    return row, kind or {"extra_specs": {}}


async def make_empty(service: Service, row: Row, kind: Row) -> None:
    """A blank volume of the library for a row."""
    await service.volumes.create(
        row["engine_id"],
        row["size"] * GIB,
        policy=volume_types.policy_of(kind),
        encrypted=row["encrypted"],
        retention_s=volume_types.retention_s(kind),
    )


async def make_from(
    service: Service, row: Row, kind: Row, source_id: str, snapshot_id: str, *, of: str = ""
) -> None:
    """A volume that begins at a position (`of` another service's): a clone, or a copy where only one of the two is encrypted."""
    source = await service.volumes.describe(source_id, of=of)
    if source.encrypted == row["encrypted"]:
        await service.volumes.clone(
            row["engine_id"],
            source_id,
            snapshot_id,
            size=row["size"] * GIB,
            policy=volume_types.policy_of(kind),
            of=of,
        )
        return
    await make_empty(service, row, kind)
    await copy(service.volumes, source_id, snapshot_id, row["engine_id"], of=of)


async def create(service: Service, work: Row) -> Finish:
    """Make what a new row of a volume stands for."""
    row, kind = await _rows(service, work)
    asked = work["parameters"]
    if asked["source"] == "snapshot":
        await make_from(service, row, kind, asked["engine_id"], asked["engine_snapshot_id"])
    elif asked["source"] == "volume":
        await _from_volume(service, row, kind, asked)
    elif asked["source"] == "image":
        place = await service.images.location(asked["image_id"])
        await make_from(service, row, kind, place.volume_id, place.snapshot_id, of=IMAGES)
    else:
        await make_empty(service, row, kind)
        if "filesystem" in asked:
            filesystem = Filesystem(**asked["filesystem"])
            await format_volume(service.volumes, row["engine_id"], row["size"] * GIB, filesystem)

    async def finish(db: Connection) -> None:
        await volumes.move(db, service, row["id"], VolumeEvent.CREATED)

    return finish


async def _from_volume(service: Service, row: Row, kind: Row, asked: Row) -> None:
    """Through a snapshot that nobody else sees, of now or of a time in the past."""
    pin = copy_pin(row["id"])
    await export_placement.flush(service, asked["engine_id"])
    with suppress(Conflict):  # an earlier attempt has made it
        await service.volumes.snapshot(asked["engine_id"], pin, time_us=asked.get("time_us"))
    await make_from(service, row, kind, asked["engine_id"], pin)
    await service.volumes.drop_snapshot(asked["engine_id"], pin)


def copy_pin(volume_id: str) -> str:
    """The position of its source at which a copy begins. Pure."""
    return f"copy-{volume_id}"


async def on_create_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """The volume is in error, and its project is told why."""
    await volumes.move(db, service, work["subject_id"], VolumeEvent.NOT_CREATED)
    asked = work["parameters"]
    if asked.get("source") == "volume":
        pin = copy_pin(work["subject_id"])
        await queue.follow(db, service, work, "volume.unpin", asked["engine_id"], pin=pin)
    await messages.tell(
        db, service, work, f"create volume:{reason}", event=work["parameters"].get("event")
    )


async def refuse(service: Service, work: Row) -> Finish:
    """What no backend can hold: given up at once."""
    del service
    raise Refused("NoBackend", str(work["parameters"]["reason"]))


async def delete(service: Service, work: Row) -> Finish:
    """Remove a volume, its snapshots, and what they stand for."""
    await queue.stop(service, work["subject_id"], MAKING)
    async with service.database.read() as db:
        row = await volumes.get(db, work["subject_id"])
        pins = await volumes.snapshots_of(db, row["id"])
        attached = await volumes.attachments_of(db, row["id"])
        source = await rows.by_id(db, volumes.TABLE, row["source_volid"] or "")
    if row["status"] != "deleting":  # an administrator has thought better of it
        return nothing
    if source is not None:  # it may never have become a copy
        await references.remove_pin(service, source["engine_id"], copy_pin(row["id"]))
    for one in attached:  # only a forced delete finds any
        await export_placement.close_export(service, one)
    for engine_id in {row["engine_id"], *(pin["engine_id"] for pin in pins)}:
        await references.remove(service, engine_id, of=row["id"])

    async def finish(db: Connection) -> None:
        await volumes.remove(db, row)
        if source is not None:
            await references.leave(db, service, work, source["engine_id"])

    return finish


async def on_delete_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """It stays, marked."""
    await volumes.move(db, service, work["subject_id"], VolumeEvent.NOT_DELETED)
    await messages.tell(db, service, work, f"delete volume:{reason}")


async def let_go(service: Service, work: Row) -> Finish:
    """A volume was busy when it was to go with its server: who names it is asked again."""
    whose = on_behalf(work["project_id"], work["user_id"])
    context = RequestContext(service.policy, whose, request_id=work["request_id"])

    async def finish(db: Connection) -> None:
        await delete_volume.let_go(db, service, context, work["subject_id"])

    return finish


async def extend(service: Service, work: Row) -> Finish:
    """Grow a volume, through its exports while it is attached."""
    row, _ = await _rows(service, work)
    size = int(work["parameters"]["size"])
    await references.check_unread(
        service, row["engine_id"]
    )  # a copy has the size that it was promised
    with suppress(Conflict):  # already that large: an earlier attempt
        await export_placement.resize(service, row["engine_id"], size * GIB)

    async def finish(db: Connection) -> None:
        await volumes.change(db, service, row["id"], size=size)
        await volumes.move(db, service, row["id"], VolumeEvent.EXTENDED)
        await service.callbacks.notify(db, "volume", Event.AFTER_UPDATE, [row["id"]])

    return finish


async def _came_to_nothing(db: Connection, service: Service, work: Row, mark: VolumeEvent) -> None:
    """A client learns that from the status; a service that has asked (`unmarked`) needs no mark, which only an administrator could take away."""
    event = VolumeEvent.UNCHANGED if work["parameters"].get("unmarked") else mark
    await volumes.move(db, service, work["subject_id"], event)


async def on_extend_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """Nothing has been lost."""
    await _came_to_nothing(db, service, work, VolumeEvent.NOT_EXTENDED)
    await messages.tell(db, service, work, f"extend volume:{reason}")


async def revert(service: Service, work: Row) -> Finish:
    """Make a volume what it was at its newest snapshot."""
    row, _ = await _rows(service, work)
    pin, own = work["parameters"], f"revert {work['id']}"
    await references.check_unread(service, row["engine_id"])
    writer = await last_writer(service.volumes, row["engine_id"], pin.get("owner"), own)
    await service.volumes.revert(row["engine_id"], pin["engine_snapshot_id"], writer, own)

    async def finish(db: Connection) -> None:
        await volumes.move(db, service, row["id"], VolumeEvent.REVERTED)
        await snapshots.move(db, service, pin["snapshot_id"], SnapshotEvent.REVERTED)

    return finish


async def on_revert_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """The volume is in error, its snapshot is not."""
    await volumes.move(db, service, work["subject_id"], VolumeEvent.NOT_REVERTED)
    pin = work["parameters"]["snapshot_id"]
    await snapshots.move(db, service, pin, SnapshotEvent.REVERTED)
    await messages.tell(db, service, work, f"revert to snapshot:{reason}")


async def reimage(service: Service, work: Row) -> Finish:
    """Begin again with an image: a fresh volume of the library takes the old one's place."""
    row, kind = await _rows(service, work)
    asked = work["parameters"]
    place = await service.images.location(asked["image_id"])
    fresh = {**row, "engine_id": asked["engine_id"]}
    await make_from(service, fresh, kind, place.volume_id, place.snapshot_id, of=IMAGES)

    async def finish(db: Connection) -> None:
        about = {"bootable": True, "image_metadata": asked["image_metadata"]}
        taken = await volumes.move(
            db,
            service,
            row["id"],
            VolumeEvent.REIMAGED,
            engine_id=asked["engine_id"],
            **about,
        )
        left = row["engine_id"] if taken else asked["engine_id"]
        await queue.follow(db, service, work, "volume.tidy", left)

    return finish


async def on_reimage_failure(service: Service, db: Connection, work: Row, reason: str) -> None:
    """What the volume held is untouched, and what was to take its place goes."""
    await _came_to_nothing(db, service, work, VolumeEvent.NOT_REIMAGED)
    await queue.follow(db, service, work, "volume.tidy", work["parameters"]["engine_id"])
    await messages.tell(db, service, work, f"reimage volume:{reason}")


async def tidy_library(service: Service, work: Row) -> Finish:
    """Remove a volume of the library that lost its place, or never got one; who names it is asked now."""
    await references.remove(service, work["subject_id"])
    return nothing


async def unpin(service: Service, work: Row) -> Finish:
    """Forget a position that the service took for itself, for something that came to nothing."""
    engine_id = work["subject_id"]
    await references.remove_pin(service, engine_id, work["parameters"]["pin"])

    async def finish(db: Connection) -> None:
        await references.leave(db, service, work, engine_id)

    return finish


async def unstick(service: Service, work: Row) -> Finish:
    """A client said that it would attach or detach and never came back: as its attachments say."""

    async def finish(db: Connection) -> None:
        row = await rows.by_id(db, volumes.TABLE, work["subject_id"])
        if row is not None and row["status"] == work["parameters"]["status"]:
            await attachments.settle_status(db, service, row["id"])

    return finish


HANDLERS = {
    queue.CREATE: JobHandler(create, on_create_failure),
    queue.COPY: JobHandler(create, on_create_failure),
    "volume.refuse": JobHandler(refuse, on_create_failure),
    "volume.delete": JobHandler(delete, on_delete_failure),
    queue.LET_GO: JobHandler(let_go),
    "volume.extend": JobHandler(extend, on_extend_failure),
    "volume.revert": JobHandler(revert, on_revert_failure),
    "volume.reimage": JobHandler(reimage, on_reimage_failure),
    "volume.tidy": JobHandler(tidy_library),
    "volume.unpin": JobHandler(unpin),
    "volume.unstick": JobHandler(unstick),
}
