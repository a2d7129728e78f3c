"""Upload of a volume to an image, which is a clone of the volume and not a copy.

The image is therefore always raw. Other formats such as qcow2 are rejected with 501, because
conversion is not implemented.
"""

from __future__ import annotations

from typing import Literal, Required, TypedDict

from blockd.access import policy_target
from blockd.db import job_queue, volume_types, volumes
from blockd.schemas import RequiredText
from blockd.service import Service
from blockd.states import USABLE, VolumeEvent
from blockd.tables.volume import VolumeRow
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import Flag
from core.api.validation import closed
from core.errors import Refused
from core.image_attributes import new_image
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import format_naive

DiskFormat = Literal[
    "raw", "vmdk", "vdi", "qcow2", "vhd", "vhdx", "ploop", "iso", "ami", "ari", "aki"
]
ContainerFormat = Literal["ami", "ari", "aki", "bare", "ovf", "ova", "docker", "compressed"]
# Image metadata keys that only record the volume's source image.
SOURCE_IMAGE_KEYS = frozenset({"image_id", "image_name"})


@closed
class Upload(TypedDict, total=False):
    """The arguments of `os-volume_upload_image`."""

    image_name: Required[RequiredText]
    force: Flag | None
    disk_format: DiskFormat | None
    container_format: ContainerFormat | None
    visibility: Literal["community", "public", "private", "shared"] | None
    protected: Flag | None


def image_attributes(call: ApiRequest, row: VolumeRow, body: Upload) -> JsonObject:
    """Return the attributes of the new image."""
    properties = {
        name: value
        for name, value in (row["image_metadata"] or {}).items()
        if name not in SOURCE_IMAGE_KEYS
    }
    attributes: JsonObject = {
        "name": body["image_name"],
        "disk_format": body.get("disk_format") or "raw",
        "container_format": body.get("container_format") or "bare",
        "min_disk": row["size"],
    }
    if call.microversion >= (3, 1):
        attributes["visibility"] = body.get("visibility") or "private"
        attributes["protected"] = bool(body.get("protected"))
    return new_image(properties, attributes)


async def begin(
    db: Connection, service: Service, call: ApiRequest, row: VolumeRow, body: Upload
) -> JsonObject:
    """Create a queued image and the job that fills it, in one transaction.

    Raises:
        Fault: 400 for an invalid request, 403 if policy forbids it, 501 for an unsupported format.
    """
    if call.microversion < (3, 1) and {"visibility", "protected"} & set(body):
        raise bad_request(
            "Additional properties are not allowed (visibility and protected require "
            "microversion 3.1)"
        )
    formats = (body.get("disk_format") or "raw", body.get("container_format") or "bare")
    if formats != ("raw", "bare"):
        raise Fault(
            501, "A volume can only be uploaded with disk format raw and container format bare."
        )
    volumes.check_status(row, *(USABLE if body.get("force", False) else ("available",)))
    if body.get("visibility") == "public":
        call.allow("volume_extension:volume_actions:upload_public", of=policy_target(row))
    attributes = image_attributes(call, row, body)
    try:
        image = await service.images.create(db, call, attributes, row["size"])
    except Refused as error:
        raise bad_request(error.message) from None
    await volumes.begin(db, service, row, VolumeEvent.UPLOAD)
    await job_queue.add(
        db, service, call, "volume.upload", row["id"], deadline_s=7200, image_id=image.id
    )
    return await _format_upload(db, row, image.id, attributes)


async def _format_upload(
    db: Connection, row: VolumeRow, image_id: str, attributes: JsonObject
) -> JsonObject:
    type_row = await rows.by_id(db, volume_types.TABLE, row["volume_type_id"])
    body = {
        "id": row["id"],
        "updated_at": format_naive(row["updated_us"]),
        "status": "uploading",
        "display_description": row["description"],
        "size": row["size"],
        "volume_type": None
        if type_row is None
        else {"id": type_row["id"], "name": type_row["name"]},
        "image_id": image_id,
        "container_format": attributes["container_format"],
        "disk_format": attributes["disk_format"],
        "image_name": attributes["name"],
        "protected": attributes.get("protected", False),
        "visibility": attributes.get("visibility", "private"),
    }
    return {"os-volume_upload_image": body}
