"""Hooks, which pause a stack operation at a resource until a user clears them."""

from __future__ import annotations

from core.sql import rows
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.db.stacks import COMPLETE, INIT, RESOURCES
from ringstack.services.orchestration.engine.reconcile_pass import ReconcilePass
from ringstack.services.orchestration.engine.resource_state import pause_reason
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRow


def has_hook(stack: StackRow, name: str, hook: str) -> bool:
    """Return True if the stack's environment sets `hook` on the resource `name`."""
    environment = stacks.load_definition(stack["definition"]).environment
    return hook in environment.resource_setting(name, "hooks")


async def is_paused_by_hook(
    reconcile_pass: ReconcilePass, hook: str, desired: ResourceRow, row: ResourceRow | None
) -> bool:
    """Return True if a resource is paused at a hook, until an `unset_hook` signal."""
    hook_marker, data = [hook, reconcile_pass.stack["revision"]], {} if row is None else row["data"]
    if (
        not has_hook(reconcile_pass.stack, desired["name"], hook)
        or data.get("cleared") == hook_marker
    ):
        return False
    if data.get("hook") != hook_marker:
        text = pause_reason(hook)
        async with reconcile_pass.transaction() as db:
            if row is None:
                row = {**desired, "action": INIT, "status": COMPLETE, "revision": 0}
                row |= {"reason": text, "data": {"hook": hook_marker}, "properties": {}}
                await rows.insert(db, RESOURCES, row)
            else:
                new_data = {**(await reconcile_pass.reload(db, row))["data"], "hook": hook_marker}
                await rows.update(db, RESOURCES, row["id"], {"data": new_data})
            await stacks.record_event(
                db, reconcile_pass.service, reconcile_pass.stack, {**row, "reason": text}
            )
        reconcile_pass.made_progress = True
    return True
