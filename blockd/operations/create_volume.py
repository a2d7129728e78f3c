"""Volume creation: resolve source, size and type, insert the row, queue the job.

A volume has at most one source: a snapshot, a volume, an image or a backup. It must be at least as
large as its source.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, NamedTuple

import msgspec

from blockd.access import caller_project_id, get_visible_row
from blockd.db import (
    backups,
    disabled_services,
    job_queue,
    quotas,
    snapshots,
    volume_types,
    volumes,
)
from blockd.db.quotas import QUOTA
from blockd.fault import resource_not_found
from blockd.operations.filesystems import Filesystem
from blockd.schemas import CommonFields, VolumeFields, stripped
from blockd.service import GIB, ZONE, Service
from blockd.tables.job import JobParameters
from blockd.tables.volume import VolumeRow
from blockd.tables.volume_type import VolumeTypeRow
from core.api.context import RequestContext
from core.api.fault import Fault, bad_request
from core.api.fields import Integer
from core.api.validation import between, validate
from core.auth.service_token import is_service
from core.decoding import DECODE_ERRORS
from core.errors import Conflict, NotFound
from core.sql import rows
from core.sql.database import Connection, changed
from core.sql.table import Partial
from core.timestamps import parse_query_time
from imaged.image_api import Image
from volume.contract import SIZE_MAX

SOURCES = ("snapshot_id", "source_volid", "imageRef", "backup_id")
GIB_MAX = SIZE_MAX // GIB
VolumeSize = Annotated[Integer, between(1, GIB_MAX)]
COPY_DEADLINE_S = 86_400  # Deadline that allows for copying a large volume.
# Metadata key that requests a clone of the source as it was at a past time.
POINT_IN_TIME_KEY = "ringstack:at"
IMAGE_ATTRIBUTES = ("container_format", "disk_format", "min_disk", "min_ram", "size", "checksum")


class Source(NamedTuple):
    """The source of a new volume.

    `size` is the minimum size in GiB, and `type_id` is the suggested volume type. If exactly one of
    source and new volume is encrypted, the data is copied.
    """

    kind: str = "empty"
    size: int = 0
    type_id: str | None = None
    type_name: str | None = None
    parameters: JobParameters = JobParameters()
    columns: Partial[VolumeRow] | None = None
    encrypted: bool = False
    backup_id: str = ""

    def job_kind_and_deadline(self, *, encrypted: bool) -> tuple[str, int]:
        """Return the job kind and deadline in seconds for creating from this source."""
        if self.kind != "empty" and self.encrypted != encrypted:
            return job_queue.COPY, COPY_DEADLINE_S
        return job_queue.CREATE, 7200 if self.kind == "image" else 600


class BlockDeviceMapping(msgspec.Struct):
    """An entry of `block_device_mapping`, a property of images of servers."""

    source_type: str | None = None
    boot_index: int | None = None
    snapshot_id: str | None = None


def image_metadata(image: Image) -> dict[str, str]:
    """Return the image metadata to store on a volume created from an image."""
    attributes = {
        "image_id": image.id,
        "image_name": image.name,
        **{name: str(getattr(image, name)) for name in IMAGE_ATTRIBUTES},
    }
    return {**dict(image.properties), **attributes}


def root_snapshot(image: Image) -> str | None:
    """Return the ID of the snapshot that holds an image's root disk, or None for other images.

    When the compute service creates an image of a volume-backed server, the image has no data. Its
    `block_device_mapping` property refers to volume snapshots instead.
    """
    if image.size:
        return None
    try:
        disks = msgspec.json.decode(
            image.properties.get("block_device_mapping", "[]"), type=list[BlockDeviceMapping]
        )
    except DECODE_ERRORS:
        return None  # Image properties are untrusted input.
    roots = [disk for disk in disks if disk.source_type == "snapshot" and disk.boot_index == 0]
    return roots[0].snapshot_id if roots else None


async def check_image_snapshot(db: Connection, context: RequestContext, snapshot_id: str) -> None:
    """Raise a 404 Fault unless the snapshot that an image refers to is in the caller's project.

    Any user can put a snapshot ID into an image's properties. Without this check, a privileged
    service could be tricked into copying another project's snapshot.
    """
    row = await rows.by_id(db, snapshots.TABLE, snapshot_id)
    if row is None or row["project_id"] != context.identity.project_id:
        raise resource_not_found("Snapshot", snapshot_id[:80])


async def get_image(
    db: Connection, service: Service, context: RequestContext, reference: str
) -> Image:
    """Return an active image that the caller may use, by ID, unique name or URL.

    Raises:
        Fault: 400 if the image is missing or inactive, 409 if the name is ambiguous.
    """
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
    """Return the minimum volume size in GiB for an image."""
    return max(image.min_disk, -(-max(image.size, image.virtual_size) // GIB))


async def resolve_source(
    db: Connection, service: Service, context: RequestContext, body: VolumeFields
) -> Source:
    """Resolve the source that a create request names.

    Raises:
        Fault: 400, 403, 404 or 409 if the source is invalid or not accessible.
    """
    if snapshot_id := body.get("snapshot_id"):
        return await _snapshot_source(db, context, snapshot_id)
    if volume_id := body.get("source_volid"):
        return await _volume_source(db, service, context, volume_id, body.get("metadata") or {})
    if backup_id := body.get("backup_id"):
        return await _backup_source(db, context, backup_id)
    if image_reference := body.get("imageRef"):
        return await _image_source(db, service, context, image_reference)
    return Source()


async def _image_source(
    db: Connection, service: Service, context: RequestContext, reference: str
) -> Source:
    context.allow("volume:create_from_image", of={"project_id": caller_project_id(context)})
    image = await get_image(db, service, context, reference)
    snapshot_id = root_snapshot(image)
    if snapshot_id:
        await check_image_snapshot(db, context, snapshot_id)
        return await _snapshot_source(db, context, snapshot_id)
    return Source(
        "image",
        image_gib(image),
        type_name=image.properties.get("cinder_img_volume_type"),
        parameters={"image_id": image.id},
        columns={"bootable": True, "image_metadata": image_metadata(image)},
    )


async def _snapshot_source(db: Connection, context: RequestContext, snapshot_id: str) -> Source:
    row = await get_visible_row(db, context, snapshots.TABLE, snapshot_id, "Snapshot")
    if row["status"] != "available":
        raise bad_request(f"Invalid snapshot: {row['id']} is {row['status']}, not available.")
    parent = await volumes.get(db, row["volume_id"])
    return Source(
        "snapshot",
        row["size"],
        type_id=row["volume_type_id"],
        parameters={"engine_id": row["engine_id"], "engine_snapshot_id": row["engine_snapshot_id"]},
        columns={
            "snapshot_id": row["id"],
            "bootable": parent["bootable"],
            "image_metadata": parent["image_metadata"],
        },
        encrypted=parent["encrypted"],
    )


async def point_in_time_parameters(
    db: Connection, service: Service, source: VolumeRow, metadata: Mapping[str, str]
) -> JobParameters:
    """Return the `time_us` job parameter if the metadata requests a past state.

    Raises:
        Fault: 400 if the time is invalid, outside the retention period, or before the project owned
            the source.
    """
    text = metadata.get(POINT_IN_TIME_KEY)
    if text is None:
        return {}
    time_us, now_us = parse_query_time(text), service.now_us()
    if time_us is None or time_us > now_us:
        raise bad_request(
            f"{POINT_IN_TIME_KEY} must be a time in the past, as in 2026-01-31T12:00:00."
        )
    type_row = await volume_types.find(db, source["volume_type_id"])
    window_s = volume_types.retention_s(type_row) if type_row else 0
    if time_us < now_us - window_s * 1_000_000:
        raise bad_request(
            f"The history of volume {source['id']} covers only the last {window_s} seconds."
        )
    if time_us < source["created_us"]:
        raise bad_request(f"Volume {source['id']} did not exist at that time.")
    if time_us < source["owned_us"]:
        raise bad_request(f"Volume {source['id']} belonged to another project at that time.")
    return {"time_us": time_us}


async def _volume_source(
    db: Connection,
    service: Service,
    context: RequestContext,
    volume_id: str,
    metadata: Mapping[str, str],
) -> Source:
    row = await get_visible_row(db, context, volumes.TABLE, volume_id, "Volume")
    volumes.check_status(row, "available", "in-use")
    point_in_time = await point_in_time_parameters(db, service, row, metadata)
    return Source(
        "volume",
        row["size"],
        type_id=row["volume_type_id"],
        parameters={"engine_id": row["engine_id"], **point_in_time},
        columns={
            "source_volid": row["id"],
            "bootable": row["bootable"],
            "image_metadata": row["image_metadata"],
        },
        encrypted=row["encrypted"],
    )


async def _backup_source(db: Connection, context: RequestContext, backup_id: str) -> Source:
    row = await get_visible_row(db, context, backups.TABLE, backup_id, "Backup")
    if row["status"] != "available":
        raise bad_request(f"Invalid backup: {row['id']} is {row['status']}, not available.")
    return Source("backup", row["size"], backup_id=row["id"])


def resolve_size(body: VolumeFields, source: Source) -> int:
    """Return the requested size in GiB, defaulting to the size of the source.

    Raises:
        Fault: 400 if the size is missing, invalid or smaller than the source.
    """
    requested_size = body.get("size")
    if requested_size is None:
        if not source.size:
            raise bad_request("Volume 'size' must be an integer and greater than 0.")
        return source.size
    size = validate(requested_size, VolumeSize, "size")
    if size < source.size:
        raise bad_request(
            f"Volume size '{size}'GB cannot be smaller than the {source.kind}'s size "
            f"{source.size}GB."
        )
    return size


async def resolve_type(
    db: Connection, context: RequestContext, body: VolumeFields, source: Source
) -> VolumeTypeRow:
    """Return the requested type, else the source's type, else the project default.

    Raises:
        Fault: 404 if the type does not exist or is not accessible.
    """
    type_reference = body.get("volume_type")
    if type_reference:
        return await volume_types.get_usable(db, context, type_reference)
    if source.type_id is not None:
        source_type = await volume_types.find(db, source.type_id)
        if source_type is not None:
            return source_type
    # The name is an image property, which an unprivileged user may have written.
    if source.type_name:
        row = await volume_types.get_usable(db, context, source.type_name)
        if not await volume_types.has_access(db, row, caller_project_id(context)):
            raise resource_not_found("Volume type", source.type_name[:80])
        return row
    return await volume_types.default_for(db, caller_project_id(context))


async def begin(
    db: Connection,
    service: Service,
    context: RequestContext,
    body: VolumeFields,
    *,
    group_id: str | None = None,
    filesystem: Filesystem | None = None,
) -> VolumeRow:
    """Insert the row of a new volume and queue the job that creates it.

    Raises:
        Fault: 400, 403, 404 or 409 for an invalid request, 413 if a quota would be exceeded.
    """
    project_id = caller_project_id(context)
    source = await resolve_source(db, service, context, body)
    if filesystem is not None:
        assert source.kind == "empty", "only a blank volume is formatted"
        source = source._replace(parameters={"filesystem": msgspec.to_builtins(filesystem)})
    size = resolve_size(body, source)
    type_row = await resolve_type(db, context, body, source)
    zone = body.get("availability_zone") or ZONE
    if zone != ZONE:
        raise bad_request(f"Availability zone '{zone[:80]}' is invalid.")
    if not is_service(context.identity):
        await QUOTA.check_amount(db, project_id, "per_volume_gigabytes", size)
        await quotas.check(db, project_id, {"volumes": 1, "gigabytes": size}, type_row["name"])
    row = new_row(service, context, body, size=size, kind=type_row)
    rejection = await rejection_reason(db, type_row)
    row.update(source.columns or {})
    row.update({"group_id": group_id, "placed": not rejection})
    await rows.insert(db, volumes.TABLE, row)
    changed(db, "volume", row["id"])
    if rejection:
        await job_queue.add(
            db, service, context, "volume.refuse", row["id"], event="schedule", reason=rejection
        )
    elif source.kind == "backup":
        await backups.begin_restore(db, service, context, source.backup_id, row, fresh=True)
    else:
        job_kind, deadline_s = source.job_kind_and_deadline(encrypted=row["encrypted"])
        parameters: JobParameters = {"source": source.kind, **source.parameters}
        await job_queue.add(
            db, service, context, job_kind, row["id"], deadline_s=deadline_s, **parameters
        )
    return row


async def rejection_reason(db: Connection, type_row: VolumeTypeRow) -> str:
    """Return the reason that the backend rejects new volumes of a type, or ""."""
    if await disabled_services.is_disabled(db, disabled_services.VOLUME):
        return "The only backend is disabled: an administrator must enable it."
    unmet = volume_types.unmet_requirement(type_row)
    return f"No backend matches the volume type: {unmet}." if unmet else ""


def new_row(
    service: Service, context: RequestContext, body: CommonFields, *, size: int, kind: VolumeTypeRow
) -> VolumeRow:
    """Build the initial row of a volume, with status `creating`."""
    volume_id, now_us = service.new_id(), service.now_us()
    encrypted = kind["encryption"] is not None
    return {
        "id": volume_id,
        "project_id": context.identity.project_id,
        "user_id": context.identity.user_id,
        "name": stripped(body.get("name", body.get("display_name"))),
        "description": stripped(body.get("description", body.get("display_description"))),
        "size": size,
        "status": "creating",
        "previous_status": None,
        "migration_status": None,
        "volume_type_id": kind["id"],
        "availability_zone": ZONE,
        "bootable": False,
        "multiattach": volume_types.allows_multiattach(kind),
        "read_only": None,
        "encrypted": encrypted,
        "consumes_quota": True,
        "placed": True,
        "snapshot_id": None,
        "source_volid": None,
        "group_id": None,
        "engine_id": volume_id,
        "encryption_key_id": service.new_id() if encrypted else None,
        "metadata": body.get("metadata") or {},
        "image_metadata": None,
        "created_us": now_us,
        "owned_us": now_us,
        "updated_us": None,
    }


def check_sources(body: VolumeFields) -> None:
    """Raise a 400 Fault for multiple sources or for removed parameters.

    The removed parameters are `multiattach` and `consistencygroup_id`.
    """
    if sum(1 for name in SOURCES if body.get(name)) > 1:
        raise bad_request(
            "May specify only one of snapshot, imageRef, backup or source volume at the same time."
        )
    if body.get("multiattach", False):
        raise bad_request(
            "multiattach parameter has been removed. Request a multiattach volume type instead."
        )
    if body.get("consistencygroup_id"):
        raise bad_request("Consistency groups are no longer supported: use groups instead.")
