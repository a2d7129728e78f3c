"""Retired resources: replaced or dropped by an update, but not yet deleted.

A retired resource has `replaced` set in its row and keeps its data until the root stack has
applied the whole update. Until then a rollback or a later update can reinstate it.
"""

from __future__ import annotations

from collections.abc import Iterable

import sqlalchemy as sa

from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration import restore
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.db.stacks import DELETE, REPLACED_EARLIER, RESOURCES
from ringstack.services.orchestration.resources import references
from ringstack.services.orchestration.resources.base import UNSUPPORTED, NeedsAdmin, ResourceContext
from ringstack.services.orchestration.resources.registry import is_broken, plan_update, stored_type
from ringstack.services.orchestration.resources.rest_resource import RestResource
from ringstack.services.orchestration.tables.documents import RestoreOrder
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRow


async def retire(db: Connection, resources: Iterable[ResourceRow]) -> None:
    """Set the `replaced` flag on `resources`, so that they are no longer current in their stack.

    The physical resources remain until the update's cleanup, so a rollback can reinstate them.
    """
    for row in resources:
        await rows.update(db, RESOURCES, row["id"], {"replaced": True})


async def health_problem(context: ResourceContext) -> str:
    """Return why a resource cannot return to service, or "" if it can.

    Raises:
        NeedsAdmin, Unavailable: The health of the resource cannot be determined.
    """
    resource_type = stored_type(context.row)
    try:
        if isinstance(resource_type, RestResource):
            await resource_type.check_health(context)
        else:
            await resource_type.live_properties(context)
    except NeedsAdmin:
        raise
    except Refused as error:
        return error.message
    return ""


async def find_reusable(
    retired: Iterable[ResourceContext],
    requested: ResourceRow,
    restored: RestoreOrder,
    *,
    exact: bool = False,
) -> ResourceRow | None:
    """Return the healthy retired resource that best matches a definition, or None.

    An exact match is preferred to a match that needs an in-place update, and newer resources to
    older ones.

    Args:
        retired: Contexts of the retired resources with the requested name, oldest first.
        requested: A resource row with the requested `resolved_type` and `properties`.
        restored: The entry for this resource in a snapshot that is being restored, or {}.
        exact: Whether to skip the resources that need an in-place update.
    """
    if restore.SNAPSHOT_KEY in restored:  # The contents must come from the snapshot.
        return None
    type_name, properties = requested["resolved_type"], requested["properties"]
    matches: list[tuple[bool, ResourceContext]] = []
    for context in retired:
        if context.row["action"] == DELETE and not context.data.get(stacks.DELETE_REJECTED):
            continue
        unchanged = await references.equivalent_properties(context, type_name, properties)
        in_place, changes = plan_update(context.row, type_name, properties, unchanged, restored)
        if in_place and UNSUPPORTED not in changes.values() and not (exact and changes):
            matches.insert(0, (bool(changes), context))
    for _, context in sorted(matches, key=lambda match: match[0]):
        problem = await health_problem(context)
        if not problem or problem.startswith(stacks.RECOVERABLE):
            return context.row
    return None


async def reinstate(db: Connection, retired: ResourceRow, current: ResourceRow | None) -> None:
    """Put the previously replaced resource `retired` back in use, and mark `current` as replaced.

    If `current` has no physical resource, its row is deleted instead.
    """
    data = dict(retired["data"])
    is_rollback_target = not data.pop(REPLACED_EARLIER, False)
    await rows.update(db, RESOURCES, retired["id"], {"replaced": False, "data": data})
    if current is None:
        return
    if current["physical_id"] is None:
        await rows.delete(db, RESOURCES, RESOURCES.c.id == current["id"])
        return
    # If the update began with `retired`, a rollback must not exchange the two again.
    data = {**current["data"], REPLACED_EARLIER: True} if is_rollback_target else current["data"]
    await rows.update(db, RESOURCES, current["id"], {"replaced": True, "data": data})


async def stacks_to_clean_up(db: Connection, stack_id: str) -> set[str]:
    """Return the IDs of the stacks in a tree that contain retired resources at any depth."""
    tree, table = stacks.tree(stack_id), stacks.TABLE.c
    statement = sa.select(RESOURCES.c.stack_id).where(
        RESOURCES.c.stack_id.in_(tree), RESOURCES.c.replaced
    )
    level = set(await rows.fetch_values(db, statement.distinct())) - {stack_id}
    pending: set[str] = set()
    while level:
        pending |= level
        owners = await rows.fetch_values(db, sa.select(table.owner_id).where(table.id.in_(level)))
        level = {owner_id for owner_id in owners if owner_id} - pending - {stack_id}
    return pending


async def drop_retired_dependencies(db: Connection, row_id: str) -> None:
    """Remove the dependencies that a nested stack retained only for its retired resources.

    Call this after those resources are deleted. `row_id` is the nested stack's resource row.
    """
    row = await rows.by_id(db, RESOURCES, row_id)
    if row is not None and row["data"].pop(stacks.RETIRED_DEPENDENCIES, None):
        await rows.update(db, RESOURCES, row_id, {"data": row["data"]})


def survives_rollback(root: StackRow, resource: ResourceRow) -> bool:
    """Return True if `root` is rolling back and must not delete `resource`.

    A rollback preserves healthy resources that existed before the update began. This matters if an
    earlier update failed or was cancelled, because the rollback then targets a definition that
    never completed. Resources that this definition removes or replaces stay until an update
    succeeds.
    """
    if root["action"] != stacks.ROLLBACK or resource["action"] == DELETE:
        return False
    is_older = resource["created_us"] < root["definition"].get("rollback_point_us", 0)
    return is_older and resource["physical_id"] is not None and not is_broken(resource)


def is_committed(stack: StackRow) -> bool:
    """Return True if the update in progress has begun to delete the resources that it retired."""
    previous = stack["previous_definition"]
    return previous is not None and previous.get("committed_revision") == stack["revision"]


async def commit_update(db: Connection, stack: StackRow) -> None:
    """Make a root stack's update final, so that it can no longer be rolled back.

    This is required before the update deletes its first retired resource, because a rollback could
    only recreate that resource without its data. CloudFormation likewise cannot cancel an update in
    UPDATE_COMPLETE_CLEANUP_IN_PROGRESS.

    Both the database row and `stack` are modified. For a nested stack, or an action other than
    UPDATE, this does nothing.
    """
    if stack["owner_id"] is not None or stack["action"] != stacks.UPDATE or is_committed(stack):
        return
    previous = restore.without_mark(stack["definition"]) | {"committed_revision": stack["revision"]}
    await rows.update(db, stacks.TABLE, stack["id"], {"previous_definition": previous})
    await stacks.set_rollback_point(db, stack["id"])
    stack["previous_definition"] = previous
