"""Images registered, changed and deleted: what the API's handlers and other services of the cloud do alike.

All functions run inside the caller's transaction, and ask the image service's policy.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from core.api.context import RequestContext
from core.api.fault import Fault, conflict, forbidden
from core.errors import Unavailable
from core.sql.callbacks import Event
from core.sql.database import Connection
from core.sql.rows import Row
from imaged import access, job_queue, limits, quota, states
from imaged.attributes import (
    BASE,
    PROPERTIES_CHARS_MAX,
    PROPERTY_COUNT_MAX,
    TAG_COUNT_MAX,
    split,
    unique,
)
from imaged.db import images, visibility
from imaged.db.images import VisibleImage
from imaged.patch import Change
from imaged.service import Service


async def create(
    db: Connection, library: Service, context: RequestContext, given: Mapping[str, Any]
) -> Row:
    """Register an image; its bytes come later. Raises Fault 400, 403, 409, 413."""
    base, properties = split(dict(given))
    check_counts(base.get("tags", []), properties)
    for name in properties:
        access.check_touch(library, context, "create", name)
    base.setdefault("owner", context.identity.project_id or None)
    base.setdefault("visibility", library.settings.default_visibility)
    image_id = str(base.pop("id", None) or library.new_id()).lower()
    row = images.new_row(image_id, library.now_us(), **base, properties=properties)
    _allow_creation(context, row)
    await limits.check(db, context, row["owner"], {quota.COUNT: 1})
    await images.create(db, row)
    return row


def _allow_creation(context: RequestContext, row: Row) -> None:
    target = visibility.target(row, context.identity, member=False)
    if not context.may("add_image", target):
        if row["owner"] != context.identity.project_id:
            raise forbidden(f"You are not permitted to create images owned by '{row['owner']}'")
        raise forbidden("You are not authorized to complete add_image action.")
    access.check_visibility(context, row, row["visibility"], member=False)
    context.allow("add_image", target)


async def change(
    db: Connection,
    library: Service,
    context: RequestContext,
    found: VisibleImage,
    changes: Iterable[Change],
) -> Row:
    """Change an image that the caller may change; returns it as it is now. Raises Fault 403, 409, 413."""
    row, changes = found.row, list(changes)
    edited = {**row, "properties": {**row["properties"]}}
    for one in changes:
        _apply(library, context, edited, one)
    check_counts(edited["tags"], edited["properties"])
    if edited["visibility"] != row["visibility"]:
        access.check_visibility(context, row, edited["visibility"], member=found.member)
    _check_formats(row, edited)
    different = {name: edited[name] for name in row if edited[name] != row[name]}
    return await images.change(db, row, library.now_us(), **different) if changes else row


def _apply(library: Service, context: RequestContext, row: Row, change: Change) -> None:
    name, value, properties = change.name, change.value, row["properties"]
    if name == "locations":
        raise forbidden("It's not allowed to set or remove locations of an image this way.")
    if name == "owner" and not access.is_admin(context):
        raise forbidden("Owner can't be updated by non admin.")
    if name in BASE or name == "tags":
        if change.operation == "remove":
            raise forbidden(f"Property {name} may not be removed.")
        if change.operation == "add" and change.fresh_only:
            raise conflict(f"Property {name} already present.")
        row[name] = unique(value) if name == "tags" else value
        return
    there = name in properties
    if change.operation != "add" and not there:
        raise conflict(f"Property {name} does not exist.")
    if change.operation == "add" and there and change.fresh_only:
        raise conflict(f"Property {name} already present.")
    verb = {"remove": "delete"}.get(change.operation, "update" if there else "create")
    access.check_touch(library, context, verb, name)
    if change.operation == "remove":
        del properties[name]
    else:
        properties[name] = value


async def delete(db: Connection, library: Service, row: Row) -> None:
    """Delete an image: nobody finds it any more, and whoever is at its bytes has lost them. Raises Fault 409.

    Its bytes go once nobody reads them (`check_unread`).
    """
    waits = row["boot_form"] == states.WANTED  # whoever still needs that form asks again
    changes = {"boot_form": states.NOT_ASKED} if waits else {}
    await images.move(db, row, states.DELETED, library.now_us(), **changes)
    await job_queue.JOBS.end_for(db, row["id"], *job_queue.AT_BYTES)
    await job_queue.add(
        db, library, job_queue.job(library, job_queue.REMOVE, row["id"], row["owner"])
    )


async def check_unread(library: Service, image_id: str) -> None:
    """Whether the bytes of a deleted image may go: what was promised of them is kept. Raises Unavailable while somebody needs them."""
    async with library.database.write() as db:
        try:
            await library.callbacks.notify(db, "image", Event.BEFORE_DELETE, [image_id])
        except Fault as fault:
            raise Unavailable("BeingRead", fault.message) from None


def check_counts(tags: list[str], properties: Mapping[str, str]) -> None:
    """Refuse what lists could not carry. Raises Fault 413."""
    if len(tags) > TAG_COUNT_MAX:
        raise Fault(413, f"An image has at most {TAG_COUNT_MAX} tags.")
    if len(properties) > PROPERTY_COUNT_MAX:
        raise Fault(413, f"An image has at most {PROPERTY_COUNT_MAX} properties.")
    if sum(map(len, properties.values())) > PROPERTIES_CHARS_MAX:
        raise Fault(413, f"An image's properties have at most {PROPERTIES_CHARS_MAX} characters.")


def _check_formats(row: Row, edited: Row) -> None:
    """What its bytes have been screened as stays. Raises Fault 403."""
    if row["status"] in {states.QUEUED, states.UPLOADING}:
        return
    for name in ("disk_format", "container_format"):
        if edited[name] != row[name]:
            raise forbidden(f"Attribute {name} can be only replaced for a queued image.")
