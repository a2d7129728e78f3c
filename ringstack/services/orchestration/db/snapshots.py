"""Stack snapshot rows, which begin and end with the stack's SNAPSHOT action.

An image or backup created for a resource is recorded in that resource's data (`SNAPSHOT_KEY`). It
belongs only to the snapshot that was in progress.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TypedDict

import sqlalchemy as sa

from core.errors import NotFound
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.orchestration import abandon_adopt, quota, restore
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import StackFault
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.restore import SNAPSHOT_KEY
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables import snapshot
from ringstack.services.orchestration.tables.documents import ExportedResource
from ringstack.services.orchestration.tables.resource import blank_resource
from ringstack.services.orchestration.tables.snapshot import SnapshotListing, SnapshotRow
from ringstack.services.orchestration.tables.stack import StackRow

TABLE = snapshot.snapshot
# Definition fields that record the contributors and the hidden values.
PROVENANCE_FIELDS = ("admins", "hiders", "secrets")
SNAPSHOTS_MAX = 32  # Per stack.


class SnapshotResource(TypedDict):
    """The columns of a resource that a snapshot needs."""

    id: str
    name: str
    resolved_type: str
    data: JsonObject
    properties: JsonObject


async def list_for_stack(db: Connection, stack_id: str) -> list[SnapshotListing]:
    """Return a stack's snapshots, oldest first, without their possibly large data."""
    statement = rows.select_as(TABLE, SnapshotListing).where(TABLE.c.stack_id == stack_id)
    return await rows.fetch_all(db, statement.order_by(TABLE.c.created_us, TABLE.c.id))


async def tree_resources(db: Connection, stack_id: str) -> list[SnapshotResource]:
    """Return the snapshot-related columns of all resources, including nested ones."""
    statement = rows.select_as(stacks.RESOURCES, SnapshotResource)
    in_tree = stacks.RESOURCES.c.stack_id.in_(stacks.tree(stack_id))
    return await rows.fetch_all(db, statement.where(in_tree))


async def begin(db: Connection, service: Service, stack: StackRow, name: str) -> SnapshotRow:
    """Insert and return an empty IN_PROGRESS stack snapshot, whose data `end` stores later.

    Raises:
        Fault: 403 if the stack has `SNAPSHOTS_MAX` snapshots or the project's quota is exceeded.
    """
    if await rows.count(db, TABLE, TABLE.c.stack_id == stack["id"]) >= SNAPSHOTS_MAX:
        text = f"You have reached the maximum snapshots per stack, {SNAPSHOTS_MAX}."
        raise StackFault(403, "RequestLimitExceeded", text)
    await quota.check(db, stack["project_id"], stack["summary"].get("bytes", 0))
    row: SnapshotRow = {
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


async def end(db: Connection, service: Service, stack: StackRow, status: str, reason: str) -> None:
    """Finish the root stack's snapshot with the current state of its resources.

    On failure, nested stacks are stopped, so that they create no orphaned images or backups.
    """
    if status == stacks.FAILED:
        await stacks.interrupt(db, service, stack["id"])
    if stack["owner_id"] is not None:
        return
    data = await abandon_adopt.export_stack(db, await stacks.get(db, stack["id"]))
    data["admins"] = stack["definition"].get("admins", ())
    data["hiders"] = stack["definition"].get("hiders", ())
    data["secrets"] = stack["definition"].get("secrets", ())
    conditions = (TABLE.c.stack_id == stack["id"], TABLE.c.status == stacks.IN_PROGRESS)
    changes: Partial[SnapshotRow] = {"status": status, "reason": reason, "data": data}
    changes["size_bytes"] = quota.size_of(data)
    await rows.update_where(db, TABLE, changes, *conditions)


async def remove(db: Connection, service: Service, stack: StackRow, row: SnapshotRow) -> None:
    """Delete a snapshot with its images and backups. Raises Refused or Unavailable."""
    for name, artifact in _artifacts(row["data"].get("resources") or {}):
        context = ResourceContext(service, stack, {**blank_resource(), "name": name}, {})
        with contextlib.suppress(NotFound):
            await context.request("DELETE", f"{artifact['path']}/{artifact['id']}")
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])


async def end_restore(db: Connection, stack_id: str) -> None:
    """Stop a stack and its nested stacks from restoring resources from a snapshot."""
    table = stacks.TABLE
    statement = sa.select(table.c.id, table.c.definition).where(
        table.c.id.in_(stacks.tree(stack_id))
    )
    for row_id, definition in await rows.fetch_tuples(db, statement):
        if restore.order_of(definition):
            definition["restoring"] = {}
            await rows.update(db, table, row_id, {"definition": definition})


def _artifacts(resources: dict[str, ExportedResource]) -> Iterator[tuple[str, JsonObject]]:
    """Yield (resource name, image or backup) for these and all nested resources."""
    for name, resource in resources.items():
        if artifact := resource["resource_data"].get(SNAPSHOT_KEY):
            yield name, artifact
        yield from _artifacts(resource.get("resources") or {})
