"""Stack snapshot rows, which begin and end with the stack's SNAPSHOT action.

An image or backup created for a resource is recorded in that resource's data (`SNAPSHOT_KEY`). It
belongs only to the snapshot that was in progress.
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
from stackd.restore import SNAPSHOT_KEY
from stackd.service import Service
from stackd.tables import snapshot

TABLE = snapshot.snapshot
# Definition fields that record the contributors and the hidden values.
PROVENANCE_FIELDS = ("admins", "hiders", "secrets")
SNAPSHOTS_MAX = 32  # Per stack.


async def list_for_stack(db: Connection, stack_id: str) -> list[Row]:
    """Return a stack's snapshots, oldest first, without their possibly large data."""
    columns = [column for column in TABLE.c if column.name != "data"]
    statement = sa.select(*columns).where(TABLE.c.stack_id == stack_id)
    return await rows.fetch_all(db, statement.order_by(TABLE.c.created_us, TABLE.c.id))


async def tree_resources(db: Connection, stack_id: str) -> list[Row]:
    """Return the snapshot-related columns of all resources, including nested ones."""
    columns = stacks.RESOURCES.c
    statement = sa.select(*columns["id", "name", "resolved_type", "data", "properties"])
    return await rows.fetch_all(db, statement.where(columns.stack_id.in_(stacks.tree(stack_id))))


async def begin(db: Connection, service: Service, stack: Row, name: str) -> Row:
    """Insert and return an empty IN_PROGRESS stack snapshot, whose data `end` stores later.

    Raises:
        Fault: 403 if the stack has `SNAPSHOTS_MAX` snapshots or the project's quota is exceeded.
    """
    if await rows.count(db, TABLE, TABLE.c.stack_id == stack["id"]) >= SNAPSHOTS_MAX:
        text = f"You have reached the maximum snapshots per stack, {SNAPSHOTS_MAX}."
        raise StackFault(403, "RequestLimitExceeded", text)
    await quota.check(db, stack["project_id"], stack["summary"].get("bytes", 0))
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
    for resource in await tree_resources(db, stack["id"]):
        # This belongs to the previous snapshot, so the new one must not delete it.
        if SNAPSHOT_KEY in resource["data"]:
            data = {key: value for key, value in resource["data"].items() if key != SNAPSHOT_KEY}
            await rows.update(db, stacks.RESOURCES, resource["id"], {"data": data})
    return row


async def end(db: Connection, service: Service, stack: Row, status: str, reason: str) -> None:
    """Finish the root stack's snapshot with the current state of its resources.

    On failure, nested stacks are stopped, so that they create no orphaned images or backups.
    """
    if status == stacks.FAILED:
        await stacks.interrupt(db, service, stack["id"])
    if stack["owner_id"] is not None:
        return
    data = await abandon_adopt.export_stack(db, await stacks.get(db, stack["id"]))
    data |= {name: stack["definition"].get(name, ()) for name in PROVENANCE_FIELDS}
    conditions = (TABLE.c.stack_id == stack["id"], TABLE.c.status == stacks.IN_PROGRESS)
    changes = {"status": status, "reason": reason, "data": data, "size_bytes": quota.size_of(data)}
    await rows.update_where(db, TABLE, changes, *conditions)


async def remove(db: Connection, service: Service, stack: Row, row: Row) -> None:
    """Delete a snapshot with its images and backups. Raises Refused or Unavailable."""
    for name, artifact in _artifacts(row["data"].get("resources") or {}):
        context = ResourceContext(service, stack, {"name": name, "data": {}}, {})
        with contextlib.suppress(NotFound):
            await context.request("DELETE", f"{artifact['path']}/{artifact['id']}")
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])


async def end_restore(db: Connection, stack_id: str) -> None:
    """Stop a stack and its nested stacks from restoring resources from a snapshot."""
    table = stacks.TABLE
    statement = sa.select(*table.c["id", "definition"]).where(table.c.id.in_(stacks.tree(stack_id)))
    for stack_row in await rows.fetch_all(db, statement):
        if restore.order_of(stack_row["definition"]):
            await rows.update(
                db,
                table,
                stack_row["id"],
                {"definition": {**stack_row["definition"], "restoring": {}}},
            )


def _artifacts(resources: Row) -> Iterator[tuple[str, Row]]:
    """Yield (resource name, image or backup) for these and all nested resources."""
    for name, resource in resources.items():
        if artifact := resource["resource_data"].get(SNAPSHOT_KEY):
            yield name, artifact
        yield from _artifacts(resource.get("resources") or {})
