"""Images in SQL: who sees which, one look or a list, and changes that hold only from the state they were decided on."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any, NamedTuple

import sqlalchemy as sa

from core.api.fault import Fault, conflict
from core.auth.identity import Identity
from core.cooperative_yield import give_way
from core.sql import rows
from core.sql.database import Connection, Database, changed, happened
from core.sql.rows import Row
from imaged import listing, states
from imaged.db import visibility
from imaged.listing import ListQuery, Page
from imaged.tables import former, image, member

TABLE = image.image
FORMER = former.former
ACCOUNTED = frozenset({"owner", "size", "status"})  # who pays for what
MEMBERS = member.member
READ_AT_ONCE = 200  # rows that a list goes through before others have their turn


class VisibleImage(NamedTuple):
    """An image that the caller may know of; `member`: it is shared with the caller's project."""

    row: Row
    member: bool


def absent(image_id: str) -> Fault:
    """404, in the API's words."""
    return Fault(404, f"No image found with ID {image_id}")


def new_row(image_id: str, now_us: int, **given: Any) -> Row:
    """A queued image with these attributes and the API's defaults for the others."""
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
        "boot_form": states.NOT_ASKED,
        **given,
    }


async def get(db: Connection, image_id: str) -> Row | None:
    """An image that has not been deleted."""
    row = await rows.by_id(db, TABLE, image_id)
    return None if row is None or row["status"] == states.DELETED else row


async def find(
    db: Connection, identity: Identity, image_id: str, *, everything: bool
) -> VisibleImage:
    """An image that the caller may know of. Raises Fault 404."""
    row = await get(db, image_id)
    if row is None:
        raise absent(image_id)
    shared = await membership(db, image_id, identity.project_id) is not None
    if not visibility.visible(row, identity, member=shared, everything=everything):
        raise absent(image_id)
    return VisibleImage(row, shared)


async def named(
    db: Connection, identity: Identity, name: str, *, everything: bool
) -> list[VisibleImage]:
    """Images of a name, as a list shows them to the caller who says no more than that; two at most."""
    project_id = identity.project_id
    shared = sa.select(MEMBERS.c.image_id).where(
        MEMBERS.c.member_id == project_id, MEMBERS.c.status == "accepted"
    )
    own = (TABLE.c.owner == project_id) if project_id else sa.false()
    mine = own | ((TABLE.c.visibility == "shared") & TABLE.c.id.in_(shared))
    others = TABLE.c.visibility != "community" if everything else TABLE.c.visibility == "public"
    statement = sa.select(TABLE).where(
        TABLE.c.name == name,
        TABLE.c.status != states.DELETED,
        TABLE.c.os_hidden.is_(False),
        mine | others,
    )
    found = await rows.fetch_all(db, statement.order_by(TABLE.c.id).limit(2))
    return [
        VisibleImage(row, await membership(db, row["id"], project_id) is not None) for row in found
    ]


async def membership(db: Connection, image_id: str, project_id: str) -> Row | None:
    """What a project says to an image that is shared with it; None when it is not."""
    if not project_id:
        return None
    return await rows.fetch_one(
        db,
        sa.select(MEMBERS).where(MEMBERS.c.image_id == image_id, MEMBERS.c.member_id == project_id),
    )


async def listed(
    database: Database, identity: Identity, wanted: ListQuery, *, everything: bool
) -> tuple[Page, set[str]]:
    """One page of what a caller sees, and the ids of images that are shared with its project.

    However long it takes, it keeps nobody from the database: each read ends before the next part is looked through.
    """
    project_id = identity.project_id
    mine = sa.select(MEMBERS.c.image_id, MEMBERS.c.status).where(MEMBERS.c.member_id == project_id)
    if wanted.member_status != "all":
        mine = mine.where(MEMBERS.c.status == wanted.member_status)
    shared: dict[str, str] = {}
    if project_id:
        async with database.read() as db:
            shared = {row["image_id"]: row["status"] for row in await rows.fetch_all(db, mine)}
    statement = sa.select(TABLE).where(TABLE.c.status != states.DELETED)
    if wanted.owner:
        statement = statement.where(TABLE.c.owner == wanted.owner)
    if wanted.visibility not in {None, "all"}:
        statement = statement.where(TABLE.c.visibility == wanted.visibility)
    if not everything:
        # whatever strangers make or offer and nobody has asked for is not even read
        others = ("public",) if wanted.visibility is None else ("public", "community")
        statement = statement.where(
            TABLE.c.visibility.in_(others)
            | (TABLE.c.owner == project_id)
            | TABLE.c.id.in_(mine.with_only_columns(MEMBERS.c.image_id))
        )
    found = [
        {name: row[name] for name in listing.SORT_KEYS.values()}
        async for row in _every(database, statement)
        if listing.shows(
            row, wanted, project_id=project_id, admin=everything, status=shared.get(row["id"])
        )
    ]
    page = listing.page(found, wanted.order, limit=wanted.limit, marker=wanted.marker)
    names = [row["id"] for row in page.rows]
    async with database.read() as db:
        found = await rows.fetch_all(db, sa.select(TABLE).where(TABLE.c.id.in_(names)))
    whole = {row["id"]: row for row in found}
    return page._replace(rows=[whole[name] for name in names if name in whole]), set(shared)


async def _every(database: Database, statement: sa.Select[Any]) -> AsyncIterator[Row]:
    """All images that a statement selects, a few at a time: with their properties they may be large."""
    last = ""
    while True:
        some = statement.where(TABLE.c.id > last).order_by(TABLE.c.id).limit(READ_AT_ONCE)
        async with database.read() as db:
            found = await rows.fetch_all(db, some)
        for row in found:
            yield row
        if len(found) < READ_AT_ONCE:
            return
        last = found[-1]["id"]
        await give_way()


async def owned(db: Connection, project_id: str) -> list[Row]:
    """Size and status of all images of a project."""
    statement = sa.select(TABLE.c.size, TABLE.c.status).where(
        TABLE.c.owner == project_id, TABLE.c.status != states.DELETED
    )
    return await rows.fetch_all(db, statement)


async def create(db: Connection, row: Row) -> None:
    """Add an image. Raises Fault 409 when its id is taken, or ever was."""
    for table in (TABLE, FORMER):
        if await rows.by_id(db, table, row["id"]) is not None:
            raise conflict(f"Image ID {row['id']} already exists!")
    await rows.insert(db, TABLE, row)
    changed(db, "image", row["id"])
    happened(db, "image", "create", row)


async def bury(db: Connection, image_id: str, now_us: int) -> None:
    """Remove the row of a deleted image; its id is never given again."""
    if await rows.delete(db, TABLE, TABLE.c.id == image_id):
        await rows.insert(db, FORMER, {"id": image_id, "deleted_us": now_us})


async def change(db: Connection, row: Row, now_us: int, **changes: Any) -> Row:
    """Change what clients see of an image; returns the row as it is now."""
    if not ACCOUNTED.isdisjoint(changes):
        changed(db, "image", row["id"])
    changes["updated_us"] = now_us
    await rows.update(db, TABLE, row["id"], changes)
    _tell(db, row, changes.get("status") or row["status"])
    return {**row, **changes}


async def move(db: Connection, row: Row, to: str, now_us: int, **changes: Any) -> Row:
    """Change an image's state. Raises Fault 409 when it does not follow the one that the image has now."""
    states.check_move(row["status"], to)
    changed(db, "image", row["id"])
    changes |= {"status": to, "updated_us": now_us}
    same = (TABLE.c.id == row["id"], TABLE.c.status == row["status"])
    if not await rows.update_where(db, TABLE, changes, *same):
        raise conflict(f"Image {row['id']} has changed meanwhile.")
    _tell(db, row, to)
    return {**row, **changes}


def _tell(db: Connection, row: Row, to: str) -> None:
    if to == row["status"]:
        return
    if to == states.DELETED:
        happened(db, "image", "delete", row)
    elif to == states.ACTIVE and row["status"] != states.DEACTIVATED:
        happened(db, "image", "activate", row)
