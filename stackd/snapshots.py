"""Rows of snapshots: begun with their stack's action, ended with it, and what a stack is to be to have one back.

What is made of a resource, an image or a backup, is noted with the resource (`HELD`) and belongs to the one snapshot that was being taken.
"""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Iterator
from typing import Any

import sqlalchemy as sa

from core import rows
from core.database import Connection
from core.errors import NotFound
from core.rows import Row
from stackd import handover, room, stacks
from stackd.fault import StackFault
from stackd.handover import HELD
from stackd.kinds.kind import Task
from stackd.kinds.nested import MEMBERSHIP
from stackd.languages import dialect_of, parsed
from stackd.service import Service
from stackd.tables import snapshot

TABLE = snapshot.snapshot
GIVEN = ("admins", "hiders", "secrets")  # of what a stack was to be: who gave it, and what it hides
SNAPSHOTS_MAX = 32  # of a stack


async def of_stack(db: Connection, stack_id: str) -> list[Row]:
    """Those of a stack, oldest first, without what is in them: that may be megabytes each."""
    columns = [one for one in TABLE.c if one.name != "data"]
    statement = sa.select(*columns).where(TABLE.c.stack_id == stack_id)
    return await rows.rows(db, statement.order_by(TABLE.c.created_us, TABLE.c.id))


async def all_in(db: Connection, stack_id: str) -> list[Row]:
    """Of the resources of a stack and of all within it: what a snapshot asks about."""
    held = stacks.RESOURCES.c
    statement = sa.select(*held["id", "name", "kind", "data", "properties"])
    return await rows.rows(db, statement.where(held.stack_id.in_(stacks.tree(stack_id))))


async def begin(db: Connection, service: Service, stack: Row, name: str) -> Row:
    """A new one; its stack's action fills it. Raises Fault 403 for too many."""
    if await rows.count(db, TABLE, TABLE.c.stack_id == stack["id"]) >= SNAPSHOTS_MAX:
        text = f"You have reached the maximum snapshots per stack, {SNAPSHOTS_MAX}."
        raise StackFault(403, "RequestLimitExceeded", text)
    await room.check(db, stack["project_id"], stack["brief"].get("bytes", 0))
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
    data = await handover.told(db, await stacks.get(db, stack["id"]))
    data |= {name: stack["wanted"].get(name, ()) for name in GIVEN}
    mine = (TABLE.c.stack_id == stack["id"], TABLE.c.status == stacks.IN_PROGRESS)
    found = {"status": status, "reason": reason, "data": data, "size_bytes": room.size_of(data)}
    await rows.update_where(db, TABLE, found, *mine)


async def remove(db: Connection, service: Service, stack: Row, row: Row) -> None:
    """Forget one, with its images and backups. Raises Refused, Unavailable."""
    for name, held in _held(row["data"].get("resources") or {}):
        task = Task(service, stack, {"name": name, "data": {}}, {})
        with contextlib.suppress(NotFound):
            await task.ask("DELETE", f"{held['path']}/{held['id']}")
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])


async def outdate(db: Connection, stack: Row, row: Row) -> None:
    """What has been made of a snapshot before was written to since: its properties must not say that it is what a restoration asks for."""
    sources = {held["id"]: held["property"] for _, held in _held(row["data"]["resources"])}
    table = stacks.RESOURCES
    inside = table.c.stack_id.in_(stacks.tree(stack["id"]))
    for one in await rows.rows(db, sa.select(*table.c["id", "properties"]).where(inside)):
        given = one["properties"]
        if since := {
            name: f"{given[name]}, changed since"
            for name in set(sources.values())
            if isinstance(given.get(name), str) and sources.get(given[name]) == name
        }:
            await rows.update(db, table, one["id"], {"properties": given | since})


def _held(resources: Row) -> Iterator[tuple[str, Row]]:
    """All that was made of these and of those within them, with the name of whose it is."""
    for name, one in resources.items():
        if held := one["resource_data"].get(HELD):
            yield name, held
        yield from _held(one.get("resources") or {})


def wanted(row: Row, mark: str) -> dict[str, Any]:
    """What a stack is to be to be as it was: its template then, with resources made of their images and backups. Pure.

    Many stacks within may be of one template, so for these that is said beside it; so it is where all properties are one function.
    `mark` tells this time from others. Raises TemplateFault.
    """
    found: dict[str, Any] = copy.deepcopy({name: row["data"][name] for name in handover.PARTS})
    within, functions = {}, dialect_of(parsed(found["template"]).version).functions
    for name, one in row["data"]["resources"].items():
        held = one["resource_data"].get(HELD)
        definition = found["template"]["resources"][name] if held else {}
        given = definition.get("properties") or {}
        if held and not (len(given) == 1 and given.keys() <= functions.keys()):
            definition["properties"] = handover.made_of(held, given)
        else:
            within[name] = one
    return {**found, "restored": _restored(within, mark)}


def _restored(resources: Row, mark: str) -> Row:
    """By their names: what each is made of; of a stack the same of all in it, and of a group who was in it."""
    found = {}
    for name, one in resources.items():
        data = one["resource_data"]
        if HELD in data:
            found[name] = {"type": one["type"], HELD: data[HELD]}
        elif "resources" in one:
            found[name] = {
                "type": one["type"],
                "mark": mark,
                "data": {key: data[key] for key in MEMBERSHIP if key in data},
                "resources": _restored(one["resources"], mark),
            }
    return found
