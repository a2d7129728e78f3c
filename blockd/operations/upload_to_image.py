"""Images made of volumes, without copying: the image begins as a clone of the volume.

So it is a raw one; an image that is named qcow2 but holds a raw disk would lie, and converting is not built (501).
"""

from __future__ import annotations

from typing import Any

from blockd.access import about
from blockd.api.schemas import as_bool
from blockd.db import job_queue, volume_types, volumes
from blockd.service import Service
from blockd.states import USABLE, VolumeEvent
from blockd.times import instant_or_none
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.errors import Refused
from core.image_attributes import new_image
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

DISK_FORMATS = ("raw", "vmdk", "vdi", "qcow2", "vhd", "vhdx", "ploop", "iso", "ami", "ari", "aki")
CONTAINER_FORMATS = ("ami", "ari", "aki", "bare", "ovf", "ova", "docker", "compressed")
HIDDEN = frozenset({"image_id", "image_name"})  # notes of where the volume's bytes came from


def attributes_of(call: ApiRequest, row: Row, given: dict[str, Any]) -> dict[str, Any]:
    """The new image's attributes."""
    kept = {
        name: value for name, value in (row["image_metadata"] or {}).items() if name not in HIDDEN
    }
    attributes: dict[str, Any] = {
        "name": given["image_name"],
        "disk_format": given.get("disk_format") or "raw",
        "container_format": given.get("container_format") or "bare",
        "min_disk": row["size"],
    }
    if call.microversion >= (3, 1):
        attributes["visibility"] = given.get("visibility") or "private"
        attributes["protected"] = as_bool(given.get("protected", False))
    return new_image(kept, attributes)


async def begin(
    db: Connection, service: Service, call: ApiRequest, row: Row, given: dict[str, Any]
) -> dict[str, Any]:
    """Queue an image and write the work that fills it, in one transaction. Raises Fault 400, 403, 501."""
    if call.microversion < (3, 1) and {"visibility", "protected"} & set(given):
        raise bad_request("Additional properties are not allowed (they begin with version 3.1)")
    formats = (given.get("disk_format") or "raw", given.get("container_format") or "bare")
    if formats != ("raw", "bare"):
        raise Fault(
            501, "A volume makes a raw image in a bare container; others are not made here."
        )
    volumes.check_status(row, *(USABLE if as_bool(given.get("force", False)) else ("available",)))
    if given.get("visibility") == "public":
        call.allow("volume_extension:volume_actions:upload_public", of=about(row))
    attributes = attributes_of(call, row, given)
    try:
        image = await service.images.create(db, call, attributes, row["size"])
    except Refused as error:
        raise bad_request(error.message) from None
    await volumes.begin(db, service, row, VolumeEvent.UPLOAD)
    await job_queue.add(
        db, service, call, "volume.upload", row["id"], deadline_s=7200, image_id=image.id
    )
    return await _shown(db, row, image.id, attributes)


async def _shown(
    db: Connection, row: Row, image_id: str, attributes: dict[str, Any]
) -> dict[str, Any]:
    kind = await rows.by_id(db, volume_types.TABLE, row["volume_type_id"])
    shown = {
        "id": row["id"],
        "updated_at": instant_or_none(row["updated_us"]),
        "status": "uploading",
        "display_description": row["description"],
        "size": row["size"],
        "volume_type": None if kind is None else {"id": kind["id"], "name": kind["name"]},
        "image_id": image_id,
        "container_format": attributes["container_format"],
        "disk_format": attributes["disk_format"],
        "image_name": attributes["name"],
        "protected": attributes.get("protected", False),
        "visibility": attributes.get("visibility", "private"),
    }
    return {"os-volume_upload_image": shown}
