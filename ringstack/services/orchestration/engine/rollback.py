"""Rollback of replacements. A replaced resource keeps its data until the root stack completes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.db.stacks import REPLACED_EARLIER
from ringstack.services.orchestration.resources.registry import is_broken
from ringstack.services.orchestration.tables.resource import ResourceRow


async def restore_replaced(
    db: Connection, stack_id: str, should_revert: Callable[[ResourceRow, list[ResourceRow]], bool]
) -> None:
    """Reinstate the predecessor of each resource for which `should_revert` returns True.

    `should_revert` receives the resource and the replaced ones of the same name. Nested stacks are
    included.
    """
    table, retired_by_name = stacks.RESOURCES, defaultdict[tuple[str, str], list[ResourceRow]](list)
    statement = table.select().where(table.c.stack_id.in_(stacks.tree(stack_id)))
    resource_rows = await rows.fetch_all(db, statement.order_by(table.c.created_us, table.c.id))
    for old in resource_rows:
        if old["replaced"]:
            retired_by_name[old["stack_id"], old["name"]].append(old)
    changed_stacks = set()
    for new in resource_rows:
        retired = retired_by_name[new["stack_id"], new["name"]]
        if (
            not new["replaced"]
            and should_revert(new, retired)
            and (original := _original_resource(retired))
        ):
            data = {
                key: value for key, value in original["data"].items() if key != REPLACED_EARLIER
            }
            await rows.update(db, table, new["id"], {"replaced": True})
            await rows.update(db, table, original["id"], {"replaced": False, "data": data})
            changed_stacks.add(new["stack_id"])
    await _require_update(db, resource_rows, changed_stacks)


async def _require_update(
    db: Connection, resources: list[ResourceRow], stack_ids: set[str]
) -> None:
    """Set NEEDS_UPDATE on the resources that represent these nested stacks and their ancestors.

    Without the flag, the next pass would skip any whose properties are unchanged.
    """
    parents = {row["physical_id"]: row for row in resources}
    while stack_ids:
        parent = parents.pop(stack_ids.pop(), None)
        if parent is not None and (row := await rows.by_id(db, stacks.RESOURCES, parent["id"])):
            data = {**row["data"], stacks.NEEDS_UPDATE: True}
            await rows.update(db, stacks.RESOURCES, row["id"], {"data": data})
            stack_ids.add(row["stack_id"])


def _original_resource(retired: list[ResourceRow]) -> ResourceRow | None:
    """Choose the retired resource that a rollback reinstates, or None if none is healthy.

    The resource that was current when the last update began is preferred. The fallback is the
    newest healthy resource that was replaced by an earlier update.
    """
    first = [row for row in retired if REPLACED_EARLIER not in row["data"]][:1]
    candidates = first + [row for row in reversed(retired) if REPLACED_EARLIER in row["data"]]
    healthy = (row for row in candidates if row["action"] != stacks.DELETE and not is_broken(row))
    return next(healthy, None)


async def undo(db: Connection, stack_id: str) -> None:
    """Prepare a rollback by reinstating the resources that the update replaced.

    Resource groups also get back the members that the update's `removal_policies` removed.
    """
    await restore_replaced(
        db, stack_id, lambda _, retired: any(REPLACED_EARLIER not in row["data"] for row in retired)
    )
    for group_id, data in await stacks.groups_with_removals(db, stack_id):
        data["gone"] = data.pop(stacks.REMOVED_BEFORE_UPDATE)
        data[stacks.NEEDS_UPDATE] = True
        await rows.update(db, stacks.RESOURCES, group_id, {"data": data})
