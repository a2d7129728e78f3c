"""A new volume: what it is made from, how large it is and of what type; then its row and the work to make it.

Sources are a snapshot, a volume, an image or a backup, at most one of them. The size is at least the source's.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from blockd.access import own_project, row_of
from blockd.api.schemas import as_bool, number, stripped
from blockd.db import (
    backups,
    disabled_services,
    job_queue,
    quotas,
    snapshots,
    volume_types,
    volumes,
)
from blockd.fault import absent
from blockd.operations.filesystems import Filesystem
from blockd.service import GIB, ZONE, Service
from blockd.times import parsed
from core.api.context import NOTHING, RequestContext
from core.api.fault import Fault, bad_request
from core.auth.service_token import is_service
from core.errors import Conflict, NotFound
from core.sql import rows
from core.sql.database import Connection, changed
from core.sql.rows import Row
from imaged.image_api import Image
from volume.contract import SIZE_MAX

SOURCES = ("snapshot_id", "source_volid", "imageRef", "backup_id")
GIB_MAX = SIZE_MAX // GIB
COPY_S = 86_400  # for the bytes of a large volume
AT = "ringstack:at"  # metadata of a volume that begins as its source was at that time
IMAGE_FACTS = ("container_format", "disk_format", "min_disk", "min_ram", "size", "checksum")


class Source(NamedTuple):
    """What a volume is made from; `size` is its least, in GiB, `type_id` the type it suggests.

    Where only one of the two is `encrypted`, its bytes are copied.
    """

    kind: str = "empty"
    size: int = 0
    type_id: str | None = None
    type_name: str | None = None
    parameters: Mapping[str, Any] = NOTHING
    columns: Mapping[str, Any] = NOTHING
    encrypted: bool = False

    def job(self, *, encrypted: bool) -> tuple[str, int]:
        """The kind of job that makes a volume of this, and how many seconds it may take."""
        if self.kind != "empty" and self.encrypted != encrypted:
            return job_queue.COPY, COPY_S
        return job_queue.CREATE, 7200 if self.kind == "image" else 600


class Disk(msgspec.Struct):
    """One of `block_device_mapping`, a property of images of servers."""

    source_type: str | None = None
    boot_index: int | None = None
    snapshot_id: str | None = None


def image_metadata(image: Image) -> dict[str, str]:
    """What a volume remembers of its image."""
    facts = {
        "image_id": image.id,
        "image_name": image.name,
        **{name: str(getattr(image, name)) for name in IMAGE_FACTS},
    }
    return {**dict(image.properties), **facts}


def root_snapshot(image: Image) -> str | None:
    """Of an image that Compute made of a server on volumes, which has no bytes: the snapshot of its root disk."""
    if image.size:
        return None
    try:
        disks = msgspec.json.decode(
            image.properties.get("block_device_mapping", "[]"), type=list[Disk]
        )
    except msgspec.MsgspecError:
        return None  # anybody may give an image properties
    roots = [disk for disk in disks if disk.source_type == "snapshot" and disk.boot_index == 0]
    return roots[0].snapshot_id if roots else None


async def check_named_snapshot(db: Connection, context: RequestContext, snapshot_id: str) -> None:
    """What an image names counts only in the project that has it: anybody may write it, and services read it. Raises Fault 404."""
    row = await rows.by_id(db, snapshots.TABLE, snapshot_id)
    if row is None or row["project_id"] != context.identity.project_id:
        raise absent("Snapshot", snapshot_id[:80])


async def image_of(
    db: Connection, service: Service, context: RequestContext, reference: str
) -> Image:
    """An active image that the caller may use, by id, unique name or address. Raises Fault 400, 409."""
    name = reference.rsplit("/", 1)[-1] if reference.startswith("http") else reference
    try:
        image = await service.images.image(db, context, name)
    except NotFound:
        raise bad_request("Invalid image identifier or unable to access requested image.") from None
    except Conflict as error:
        raise Fault(409, error.message) from None
    if image.status != "active":
        raise bad_request(f"Image {image.id} is not active.")
    return image


def image_gib(image: Image) -> int:
    """The least size of a volume for an image."""
    return max(image.min_disk, -(-max(image.size, image.virtual_size) // GIB))


async def source_of(
    db: Connection, service: Service, context: RequestContext, given: dict[str, Any]
) -> Source:
    """Find what a body names. Raises Fault 400, 403, 404, 409."""
    if given.get("snapshot_id"):
        return await _snapshot(db, context, given["snapshot_id"])
    if given.get("source_volid"):
        return await _volume(db, service, context, given)
    if given.get("backup_id"):
        return await _backup(db, context, given["backup_id"])
    if given.get("imageRef"):
        return await _image(db, service, context, given["imageRef"])
    return Source()


async def _image(
    db: Connection, service: Service, context: RequestContext, reference: str
) -> Source:
    context.allow("volume:create_from_image", of={"project_id": own_project(context)})
    image = await image_of(db, service, context, reference)
    snapshot_id = root_snapshot(image)
    if snapshot_id:
        await check_named_snapshot(db, context, snapshot_id)
        return await _snapshot(db, context, snapshot_id)
    return Source(
        "image",
        image_gib(image),
        type_name=image.properties.get("cinder_img_volume_type"),
        parameters={"image_id": image.id},
        columns={"bootable": True, "image_metadata": image_metadata(image)},
    )


async def _snapshot(db: Connection, context: RequestContext, snapshot_id: str) -> Source:
    row = await row_of(db, context, snapshots.TABLE, snapshot_id, "Snapshot")
    if row["status"] != "available":
        raise bad_request(f"Invalid snapshot: {row['id']} is {row['status']}, not available.")
    parent = await volumes.get(db, row["volume_id"])
    return Source(
        "snapshot",
        row["size"],
        type_id=row["volume_type_id"],
        parameters={
            "engine_id": row["engine_id"],
            "engine_snapshot_id": row["engine_snapshot_id"],
        },
        columns={
            "snapshot_id": row["id"],
            "bootable": parent["bootable"],
            "image_metadata": parent["image_metadata"],
        },
        encrypted=parent["encrypted"],
    )


async def past_of(
    db: Connection, service: Service, source: Row, metadata: Mapping[str, Any]
) -> Mapping[str, Any]:
    """The time at which a new volume begins as another was then, if its metadata asks for one. Raises Fault 400."""
    text = metadata.get(AT)
    if text is None:
        return NOTHING
    time_us, now_us = parsed(str(text)), service.now_us()
    if time_us is None or time_us > now_us:
        raise bad_request(f"{AT} must be a time in the past, as in 2026-01-31T12:00:00.")
    kind = await volume_types.find(db, source["volume_type_id"])
    window_s = volume_types.retention_s(kind) if kind else 0
    if time_us < now_us - window_s * 1_000_000:
        raise bad_request(
            f"Volume {source['id']} can be looked at as it was up to {window_s} seconds ago."
        )
    if time_us < source["owned_us"]:
        raise bad_request(f"Volume {source['id']} was another project's then.")
    return {"time_us": time_us}


async def _volume(
    db: Connection, service: Service, context: RequestContext, given: dict[str, Any]
) -> Source:
    row = await row_of(db, context, volumes.TABLE, given["source_volid"], "Volume")
    volumes.check_status(row, "available", "in-use")
    past = await past_of(db, service, row, given.get("metadata") or NOTHING)
    return Source(
        "volume",
        row["size"],
        type_id=row["volume_type_id"],
        parameters={"engine_id": row["engine_id"], **past},
        columns={
            "source_volid": row["id"],
            "bootable": row["bootable"],
            "image_metadata": row["image_metadata"],
        },
        encrypted=row["encrypted"],
    )


async def _backup(db: Connection, context: RequestContext, backup_id: str) -> Source:
    row = await row_of(db, context, backups.TABLE, backup_id, "Backup")
    if row["status"] != "available":
        raise bad_request(f"Invalid backup: {row['id']} is {row['status']}, not available.")
    return Source("backup", row["size"], parameters={"backup_id": row["id"]})


def size_of(given: dict[str, Any], source: Source) -> int:
    """The size asked for, or the source's. Raises Fault 400."""
    asked = given.get("size")
    if asked is None:
        if not source.size:
            raise bad_request("Volume 'size' must be an integer and greater than 0.")
        return source.size
    size = number(asked, "size", 1, GIB_MAX)
    if size < source.size:
        raise bad_request(
            f"Volume size '{size}'GB cannot be smaller than the {source.kind}'s size {source.size}GB."
        )
    return size


async def type_of(
    db: Connection, context: RequestContext, given: dict[str, Any], source: Source
) -> Row:
    """The type asked for, the source's, or the project's default. Raises Fault 404."""
    asked = given.get("volume_type")
    if asked:
        return await volume_types.for_use(db, context, asked)
    if source.type_id is not None:
        found = await volume_types.find(db, source.type_id)
        if found is not None:
            return found
    if (
        source.type_name
    ):  # a property of an image, which an administrator or a service may not have written
        row = await volume_types.for_use(db, context, source.type_name)
        if not await volume_types.has_access(db, row, own_project(context)):
            raise absent("Volume type", source.type_name[:80])
        return row
    return await volume_types.default_for(db, own_project(context))


async def begin(
    db: Connection,
    service: Service,
    context: RequestContext,
    given: dict[str, Any],
    *,
    group_id: str | None = None,
    filesystem: Filesystem | None = None,
) -> Row:
    """Write the row of a new volume and the work to make it. Raises Fault 400, 403, 404, 409, 413."""
    project_id = own_project(context)
    source = await source_of(db, service, context, given)
    if filesystem is not None:
        assert source.kind == "empty", "only a blank volume is formatted"
        source = source._replace(parameters={"filesystem": msgspec.to_builtins(filesystem)})
    size = size_of(given, source)
    kind = await type_of(db, context, given, source)
    zone = given.get("availability_zone") or ZONE
    if zone != ZONE:
        raise bad_request(f"Availability zone '{zone[:80]}' is invalid.")
    if not is_service(context.identity):
        await quotas.check_size(db, project_id, size)
        await quotas.check(db, project_id, {"volumes": 1, "gigabytes": size}, kind["name"])
    row = new_row(service, context, given, size=size, kind=kind)
    refusal = await why_not(db, kind)
    row.update(source.columns, group_id=group_id, placed=not refusal)
    await rows.insert(db, volumes.TABLE, row)
    changed(db, "volume", row["id"])
    if refusal:
        await job_queue.add(
            db,
            service,
            context,
            "volume.refuse",
            row["id"],
            event="schedule",
            reason=refusal,
        )
    elif source.kind == "backup":
        backup_id = source.parameters["backup_id"]
        await backups.begin_restore(db, service, context, backup_id, row, fresh=True)
    else:
        job, deadline_s = source.job(encrypted=row["encrypted"])
        await job_queue.add(
            db,
            service,
            context,
            job,
            row["id"],
            deadline_s=deadline_s,
            source=source.kind,
            **source.parameters,
        )
    return row


async def why_not(db: Connection, kind: Row) -> str:
    """Why the backend takes no new volume of a type, or nothing."""
    if await disabled_services.is_off(db, disabled_services.VOLUME):
        return "The one backend is disabled: an administrator enables it."
    unmet = volume_types.unmet(kind)
    return f"No backend fits the volume type: {unmet}." if unmet else ""


def new_row(
    service: Service, context: RequestContext, given: dict[str, Any], *, size: int, kind: Row
) -> Row:
    """A volume's row before it is anything."""
    volume_id, now_us = service.new_id(), service.now_us()
    encrypted = kind["encryption"] is not None
    return {
        "id": volume_id,
        "project_id": context.identity.project_id,
        "user_id": context.identity.user_id,
        "name": stripped(given.get("name", given.get("display_name"))),
        "description": stripped(given.get("description", given.get("display_description"))),
        "size": size,
        "status": "creating",
        "previous_status": None,
        "migration_status": None,
        "volume_type_id": kind["id"],
        "availability_zone": ZONE,
        "bootable": False,
        "multiattach": volume_types.shareable(kind),
        "read_only": None,
        "encrypted": encrypted,
        "consumes_quota": True,
        "placed": True,
        "snapshot_id": None,
        "source_volid": None,
        "group_id": None,
        "engine_id": volume_id,
        "encryption_key_id": service.new_id() if encrypted else None,
        "metadata": given.get("metadata") or {},
        "image_metadata": None,
        "created_us": now_us,
        "owned_us": now_us,
        "updated_us": None,
    }


def check_sources(given: dict[str, Any]) -> None:
    """At most one source, and the old way to share volumes is gone. Raises Fault 400."""
    if sum(1 for name in SOURCES if given.get(name)) > 1:
        raise bad_request(
            "May specify only one of snapshot, imageRef, backup or source volume at the same time."
        )
    if as_bool(given.get("multiattach", False)):
        raise bad_request(
            "multiattach parameter has been removed. Request a multiattach volume type instead."
        )
    if given.get("consistencygroup_id"):
        raise bad_request("Consistency groups are gone: use groups instead.")
