"""Image creation, update and deletion, shared by the API and other services.

These operations run in the caller's transaction and apply the image service's policy.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, cast

from core.api.context import RequestContext
from core.api.fault import Fault, conflict, forbidden
from core.api.visibility import is_admin
from core.errors import Unavailable
from core.sql.callbacks import Event
from core.sql.database import Connection
from core.sql.table import Partial
from imaged import access, job_queue, limits, quota, states
from imaged.attributes import (
    BASE,
    PROPERTIES_CHARS_MAX,
    PROPERTY_COUNT_MAX,
    TAG_COUNT_MAX,
    split_attributes,
    unique_tags,
)
from imaged.db import images, visibility
from imaged.db.images import VisibleImage
from imaged.patch import Change
from imaged.service import Service
from imaged.tables.image import ImageRow


async def create(
    db: Connection, service: Service, context: RequestContext, attributes: Mapping[str, Any]
) -> ImageRow:
    """Create a queued image without data, or raise Fault 400, 403, 409 or 413."""
    base, properties = split_attributes(attributes)
    check_counts(base.get("tags", []), properties)
    for name in properties:
        access.check_property_access(service, context, "create", name)
    base.setdefault("owner", context.identity.project_id or None)
    image_id = str(base.pop("id", None) or service.new_id()).lower()
    row = images.new_row(image_id, service.now_us(), **base, properties=properties)
    row["visibility"] = base.get("visibility", service.settings.default_visibility)
    _authorize_create(context, row)
    await limits.check(db, context, row["owner"], {quota.COUNT: 1})
    await images.create(db, row)
    if attributes.get("id") and not is_admin(context):
        await images.check_id_prefix(db, row)
    return row


def _authorize_create(context: RequestContext, row: ImageRow) -> None:
    target = visibility.policy_target(row, context.identity, member=False)
    if not context.is_allowed("add_image", target):
        if row["owner"] != context.identity.project_id:
            raise forbidden(f"You are not permitted to create images owned by '{row['owner']}'")
        raise forbidden("You are not authorized to complete add_image action.")
    access.check_visibility(context, row, row["visibility"], member=False)
    context.allow("add_image", target)


async def update(
    db: Connection,
    service: Service,
    context: RequestContext,
    image: VisibleImage,
    changes: Iterable[Change],
) -> ImageRow:
    """Apply changes to an image and return the updated row.

    The caller must already have checked permission to modify it.

    Raises:
        Fault: 403, 409 or 413 if a change is not allowed.
    """
    row, changes = image.row, list(changes)
    edited: ImageRow = {**row, "properties": {**row["properties"]}}
    for edit in changes:
        _apply_change(service, context, edited, edit)
    check_counts(edited["tags"], edited["properties"])
    if edited["visibility"] != row["visibility"] or visibility.redirects_stacks(row, edited):
        access.check_visibility(context, row, edited["visibility"], member=image.member)
    _check_formats(row, edited)
    differences = {name: value for name, value in edited.items() if value != row.get(name)}
    changed_columns = cast("Partial[ImageRow]", differences)
    return await images.update(db, row, service.now_us(), **changed_columns) if changes else row


def _apply_change(service: Service, context: RequestContext, row: ImageRow, change: Change) -> None:
    name, value, properties = change.name, change.value, row["properties"]
    if name == "locations":
        raise forbidden("It's not allowed to set or remove locations of an image this way.")
    if name == "owner" and not is_admin(context):
        raise forbidden("Owner can't be updated by non admin.")
    if name in BASE or name == "tags":
        if change.operation == "remove":
            raise forbidden(f"Property {name} may not be removed.")
        if change.operation == "add" and change.create_only:
            raise conflict(f"Property {name} already present.")
        row |= cast("Partial[ImageRow]", {name: unique_tags(value) if name == "tags" else value})
        return
    exists = name in properties
    if change.operation != "add" and not exists:
        raise conflict(f"Property {name} does not exist.")
    if change.operation == "add" and exists and change.create_only:
        raise conflict(f"Property {name} already present.")
    verb = {"remove": "delete"}.get(change.operation, "update" if exists else "create")
    access.check_property_access(service, context, verb, name)
    if change.operation == "remove":
        del properties[name]
    else:
        properties[name] = value


async def delete(db: Connection, service: Service, row: ImageRow) -> None:
    """Mark an image as deleted and end the jobs working on its data.

    The data is removed once nothing reads it; see `check_not_in_use`.

    Raises:
        Fault: 409 if the status does not allow deletion.
    """
    # A caller that still needs the boot form requests it again.
    conversion_pending = row["boot_form"] == states.REQUESTED
    changes: Partial[ImageRow] = {"boot_form": states.NOT_REQUESTED} if conversion_pending else {}
    await images.transition(db, row, states.DELETED, service.now_us(), **changes)
    await job_queue.JOBS.end_for(db, row["id"], *job_queue.DATA_JOBS)
    await job_queue.add(db, service, job_queue.REMOVE, row["id"], row["owner"])


async def check_not_in_use(service: Service, image_id: str) -> None:
    """Raise Unavailable while another service still needs a deleted image's data."""
    async with service.database.write() as db:
        try:
            await service.callbacks.notify(db, "image", Event.BEFORE_DELETE, [image_id])
        except Fault as fault:
            raise Unavailable("BeingRead", fault.message) from None


def check_counts(tags: list[str], properties: Mapping[str, str]) -> None:
    """Raise Fault 413 if an image has too many tags or properties, or too much property text."""
    if len(tags) > TAG_COUNT_MAX:
        raise Fault(413, f"An image can have at most {TAG_COUNT_MAX} tags.")
    if len(properties) > PROPERTY_COUNT_MAX:
        raise Fault(413, f"An image can have at most {PROPERTY_COUNT_MAX} properties.")
    if sum(map(len, properties.values())) > PROPERTIES_CHARS_MAX:
        raise Fault(
            413, f"An image's properties can have at most {PROPERTIES_CHARS_MAX} characters."
        )


def _check_formats(row: ImageRow, edited: ImageRow) -> None:
    """Raise Fault 403 if the disk or container format changes once the image has data.

    The data is checked against the declared formats. They can therefore change only while the image
    is `queued` or `uploading` (staged for import).
    """
    if row["status"] in {states.QUEUED, states.UPLOADING}:
        return
    for name in ("disk_format", "container_format"):
        if edited[name] != row[name]:
            raise forbidden(f"Attribute {name} can be only replaced for a queued image.")
