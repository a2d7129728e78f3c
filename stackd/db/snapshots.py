"""Rows of snapshots: begun with their stack's action, ended with it, and what becomes of their restorations.

What is made of a resource, an image or a backup, is noted with the resource (`HELD`) and belongs to the one snapshot that was being taken.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import sqlalchemy as sa

from core.errors import NotFound
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd import abandon_adopt, quota, restore
from stackd.db import stacks
from stackd.fault import StackFault
from stackd.resources.base import ResourceContext
from stackd.restore import HELD
from stackd.service import Service
from stackd.tables import snapshot

TABLE = snapshot.snapshot
GIVEN = ("admins", "hiders", "secrets")  # of what a stack was to be: who gave it, and what it hides
SNAPSHOTS_MAX = 32  # of a stack


async def of_stack(db: Connection, stack_id: str) -> list[Row]:
    """Those of a stack, oldest first, without what is in them: that may be megabytes each."""
    columns = [one for one in TABLE.c if one.name != "data"]
    statement = sa.select(*columns).where(TABLE.c.stack_id == stack_id)
    return await rows.fetch_all(db, statement.order_by(TABLE.c.created_us, TABLE.c.id))


async def all_in(db: Connection, stack_id: str) -> list[Row]:
    """Of the resources of a stack and of all within it: what a snapshot asks about."""
    held = stacks.RESOURCES.c
    statement = sa.select(*held["id", "name", "kind", "data", "properties"])
    return await rows.fetch_all(db, statement.where(held.stack_id.in_(stacks.tree(stack_id))))


async def begin(db: Connection, service: Service, stack: Row, name: str) -> Row:
    """A new one; its stack's action fills it. Raises Fault 403 for too many."""
    if await rows.count(db, TABLE, TABLE.c.stack_id == stack["id"]) >= SNAPSHOTS_MAX:
        text = f"You have reached the maximum snapshots per stack, {SNAPSHOTS_MAX}."
        raise StackFault(403, "RequestLimitExceeded", text)
    await quota.check(db, stack["project_id"], stack["brief"].get("bytes", 0))
    row = {
        "id": service.new_id(),
        "stack_id": stack["id"],
        "name": name,
        "status": stacks.IN_PROGRESS,
        "reason": "",
        "data": {},
        "size_bytes": 0,
        "created_us": service.now_us(),
    }
    await rows.insert(db, TABLE, row)
    for one in await all_in(db, stack["id"]):
        if HELD in one["data"]:  # that of the snapshot before, which is not this one's to remove
            data = {key: value for key, value in one["data"].items() if key != HELD}
            await rows.update(db, stacks.RESOURCES, one["id"], {"data": data})
    return row


async def end(db: Connection, service: Service, stack: Row, status: str, reason: str) -> None:
    """What there is now is in the snapshot of the outermost stack; those within make nothing more, which nobody would remove."""
    if status == stacks.FAILED:
        await stacks.break_off(db, service, stack["id"])
    if stack["owner_id"] is not None:
        return
    data = await abandon_adopt.told(db, await stacks.get(db, stack["id"]))
    data |= {name: stack["wanted"].get(name, ()) for name in GIVEN}
    mine = (TABLE.c.stack_id == stack["id"], TABLE.c.status == stacks.IN_PROGRESS)
    found = {"status": status, "reason": reason, "data": data, "size_bytes": quota.size_of(data)}
    await rows.update_where(db, TABLE, found, *mine)


async def remove(db: Connection, service: Service, stack: Row, row: Row) -> None:
    """Forget one, with its images and backups. Raises Refused, Unavailable."""
    for name, held in _held(row["data"].get("resources") or {}):
        task = ResourceContext(service, stack, {"name": name, "data": {}}, {})
        with contextlib.suppress(NotFound):
            await task.ask("DELETE", f"{held['path']}/{held['id']}")
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])


async def end_restoration(db: Connection, stack_id: str) -> None:
    """Nothing in a stack, or within it, is made of a snapshot from now on."""
    table = stacks.TABLE
    every = sa.select(*table.c["id", "wanted"]).where(table.c.id.in_(stacks.tree(stack_id)))
    for one in await rows.fetch_all(db, every):
        if restore.of(one["wanted"]):
            await rows.update(db, table, one["id"], {"wanted": {**one["wanted"], "restoring": {}}})


def _held(resources: Row) -> Iterator[tuple[str, Row]]:
    """All that was made of these and of those within them, with the name of whose it is."""
    for name, one in resources.items():
        if held := one["resource_data"].get(HELD):
            yield name, held
        yield from _held(one.get("resources") or {})
