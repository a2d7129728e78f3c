"""SQL access to images: visibility, lookup, listing and conditional updates."""

from __future__ import annotations

from typing import NamedTuple, Unpack

import sqlalchemy as sa

from core.api.fault import Fault, conflict
from core.api.visibility import visible_rows
from core.auth.identity import Identity
from core.sql import rows
from core.sql.database import Connection, Database, changed, record_event
from core.sql.paging import Page, fetch_page
from core.sql.table import Partial, WholeRow
from imaged import states
from imaged.db import visibility
from imaged.listing import ListQuery
from imaged.quota import ImageSize
from imaged.tables import deleted_id, image, member
from imaged.tables.image import ImageRow
from imaged.tables.member import MemberRow

TABLE = image.image
DELETED_IDS = deleted_id.deleted_id
USAGE_COLUMNS = frozenset({"owner", "size", "status"})  # Columns that affect usage accounting.
MEMBERS = member.member
EC2_PREFIX_CHARS = 20  # The 17 digits of an EC2 ID, and three hyphens.


class VisibleImage(NamedTuple):
    """Image visible to the caller. `member` is True if it is shared with the caller's project."""

    row: ImageRow
    member: bool


def image_not_found(image_id: str) -> Fault:
    """Return the Image API's 404 Fault for an image."""
    return Fault(404, f"No image found with ID {image_id}")


def new_row(image_id: str, now_us: int, **attributes: Unpack[Partial[ImageRow]]) -> ImageRow:
    """Return the row of a queued image, with API defaults for missing attributes."""
    return {
        "id": image_id,
        "name": None,
        "status": states.QUEUED,
        "visibility": "shared",
        "owner": None,
        "protected": False,
        "os_hidden": False,
        "min_disk": 0,
        "min_ram": 0,
        "disk_format": None,
        "container_format": None,
        "size": None,
        "virtual_size": None,
        "checksum": None,
        "os_hash_algo": None,
        "os_hash_value": None,
        "properties": {},
        "tags": [],
        "created_us": now_us,
        "updated_us": now_us,
        "task_id": None,
        "failed_import": None,
        "volume_id": "",
        "boot_form": states.NOT_REQUESTED,
        **attributes,
    }


async def get(db: Connection, image_id: str) -> ImageRow | None:
    """Return an image's row, or None if it is missing or deleted."""
    row = await rows.by_id(db, TABLE, image_id)
    return None if row is None or row["status"] == states.DELETED else row


async def require(db: Connection, image_id: str) -> ImageRow:
    """Return an image's row, or raise Fault 404 if it is missing or deleted."""
    row = await get(db, image_id)
    if row is None:
        raise image_not_found(image_id)
    return row


async def find(
    db: Connection, identity: Identity, image_id: str, *, all_projects: bool
) -> VisibleImage:
    """Return an image that is visible to the caller, or raise Fault 404."""
    row = await require(db, image_id)
    shared = await membership(db, image_id, identity.project_id) is not None
    if not visibility.is_visible(row, identity, member=shared, all_projects=all_projects):
        raise image_not_found(image_id)
    return VisibleImage(row, shared)


def _memberships(project_id: str, member_status: str) -> sa.Select[str]:
    """Select the IDs of the images that are shared with a project."""
    statement = sa.select(MEMBERS.c.image_id).where(
        MEMBERS.c.member_id == project_id if project_id else sa.false()
    )
    return (
        statement if member_status == "all" else statement.where(MEMBERS.c.status == member_status)
    )


def _select_listed(
    project_id: str, requested: str | None, member_status: str, *, all_projects: bool
) -> sa.Select[WholeRow[ImageRow]]:
    """Select the images that a project lists with the `visibility` filter `requested`.

    Without that filter, other projects' community images are left out.
    """
    owner = sa.func.nullif(TABLE.c.owner, "")  # A token without a project owns no image.
    is_member = TABLE.c.id.in_(_memberships(project_id, member_status))
    shared = (
        TABLE.c.visibility.in_(("public", "community")),
        (TABLE.c.visibility == "shared") & is_member,
    )
    visible = visible_rows(project_id, owner, *shared, all_projects=all_projects)
    statement = sa.select(TABLE).where(TABLE.c.status != states.DELETED, visible)
    if requested is None:
        return statement.where((owner == project_id) | (TABLE.c.visibility != "community"))
    return statement if requested == "all" else statement.where(TABLE.c.visibility == requested)


async def find_by_name(
    db: Connection, identity: Identity, name: str, *, all_projects: bool
) -> list[VisibleImage]:
    """Return up to two images with this name from the caller's default listing."""
    project_id = identity.project_id
    statement = _select_listed(project_id, None, "accepted", all_projects=all_projects)
    statement = statement.where(TABLE.c.name == name, TABLE.c.os_hidden.is_(False))
    image_rows = await rows.fetch_all(db, statement.order_by(TABLE.c.id).limit(2))
    return [
        VisibleImage(row, await membership(db, row["id"], project_id) is not None)
        for row in image_rows
    ]


async def membership(db: Connection, image_id: str, project_id: str) -> MemberRow | None:
    """Return a project's member row for an image, or None if it is not a member."""
    if not project_id:
        return None
    return await rows.first_by(db, MEMBERS, image_id=image_id, member_id=project_id)


async def list_visible(
    database: Database, identity: Identity, query: ListQuery, *, all_projects: bool
) -> tuple[Page[ImageRow], set[str]]:
    """Return a page of visible images and the IDs of those shared with the project."""
    project_id, status = identity.project_id, query.member_status
    listed = _select_listed(project_id, query.visibility, status, all_projects=all_projects)
    page = await fetch_page(database, listed.where(*query.conditions), query.page, query.row_filter)
    on_page = MEMBERS.c.image_id.in_([row["id"] for row in page.rows])
    async with database.read() as db:
        return page, set(
            await rows.fetch_values(db, _memberships(project_id, status).where(on_page))
        )


async def list_sizes(db: Connection, project_id: str) -> list[ImageSize]:
    """Return the size and status of each of a project's images."""
    statement = sa.select(TABLE.c.size, TABLE.c.status).where(
        TABLE.c.owner == project_id, TABLE.c.status != states.DELETED
    )
    return await rows.fetch_as(db, ImageSize, statement)


async def create(db: Connection, row: ImageRow) -> None:
    """Insert an image, or raise Fault 409 if its ID is or ever was in use."""
    if await rows.by_id(db, TABLE, row["id"]) or await rows.by_id(db, DELETED_IDS, row["id"]):
        raise conflict(f"Image ID {row['id']} already exists!")
    await rows.insert(db, TABLE, row)
    changed(db, "image", row["id"])
    record_event(db, "image", "create", row)


async def check_id_prefix(db: Connection, row: ImageRow) -> None:
    """Raise Fault 409 if another project's image, or a deleted one, has the same EC2 ID.

    An EC2 ID is the start of the UUID. A client that chooses a UUID could otherwise make a public
    image ambiguous, and replace it after its deletion (compare OSSN-0075).
    """
    start = row["id"][:EC2_PREFIX_CHARS]
    bounds = f"{start}000-{'0' * 12}", f"{start}fff-{'f' * 12}"
    is_foreign = TABLE.c.owner.is_distinct_from(row["owner"])
    if await rows.count(db, TABLE, TABLE.c.id.between(*bounds), is_foreign) or await rows.count(
        db, DELETED_IDS, DELETED_IDS.c.id.between(*bounds)
    ):
        raise conflict(f"An image ID that starts with {start} already exists. Choose another ID.")


async def delete_and_reserve_id(db: Connection, image_id: str, now_us: int) -> None:
    """Remove a deleted image's row and record its ID so that it is never reused."""
    if await rows.delete(db, TABLE, TABLE.c.id == image_id):
        await rows.insert(db, DELETED_IDS, {"id": image_id, "deleted_us": now_us})


async def update(
    db: Connection, row: ImageRow, now_us: int, **changes: Unpack[Partial[ImageRow]]
) -> ImageRow:
    """Update client-visible columns of an image and return the updated row."""
    if not USAGE_COLUMNS.isdisjoint(changes):
        changed(db, "image", row["id"])
    changes["updated_us"] = now_us
    await rows.update(db, TABLE, row["id"], changes)
    _record_status_event(db, row, changes.get("status") or row["status"])
    return {**row, **changes}


async def transition(
    db: Connection,
    row: ImageRow,
    new_status: str,
    now_us: int,
    **changes: Unpack[Partial[ImageRow]],
) -> ImageRow:
    """Change an image's status and return the updated row.

    Raises:
        Fault: 409 if the transition is not allowed or the status changed concurrently.
    """
    states.check_transition(row["status"], new_status)
    changed(db, "image", row["id"])
    changes |= {"status": new_status, "updated_us": now_us}
    conditions = (TABLE.c.id == row["id"], TABLE.c.status == row["status"])
    if not await rows.update_where(db, TABLE, changes, *conditions):
        raise conflict(f"Image {row['id']} was modified concurrently.")
    _record_status_event(db, row, new_status)
    return {**row, **changes}


def _record_status_event(db: Connection, row: ImageRow, new_status: str) -> None:
    if new_status == row["status"]:
        return
    if new_status == states.DELETED:
        record_event(db, "image", "delete", row)
    elif new_status == states.ACTIVE and row["status"] != states.DEACTIVATED:
        record_event(db, "image", "activate", row)
