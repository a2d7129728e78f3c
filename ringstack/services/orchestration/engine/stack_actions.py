"""Stack actions that visit every resource once: check, suspend, resume, snapshot."""

from __future__ import annotations

import logging
from collections import defaultdict
from typing import Any

from core.errors import Refused, Unavailable
from core.sql import rows
from core.sql.table import Partial
from ringstack.services.orchestration.db import snapshots, stacks
from ringstack.services.orchestration.db.stacks import (
    CHECK,
    COMPLETE,
    FAILED,
    IN_PROGRESS,
    INIT,
    RESOURCES,
    SNAPSHOT,
    STACK_ACTIONS,
    SUSPEND,
)
from ringstack.services.orchestration.engine.reconcile_pass import ReconcilePass, failure_message
from ringstack.services.orchestration.fault import PROGRAMMING_ERRORS, report_internal_error
from ringstack.services.orchestration.resources import registry
from ringstack.services.orchestration.resources.base import NeedsAdmin, ResourceContext
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.definition import ResolvedTemplate

log = logging.getLogger("ringstack.stacks")


class StackActionPass(ReconcilePass):
    """Pass that acts on resources in dependency order, or in reverse for suspend."""

    async def reconcile(self, resource_rows: list[ResourceRow]) -> None:
        """Advance the action on each resource, and set the stack's final status when all are done.

        Resources in progress are polled first. Then each resource whose predecessors have finished
        is started, until none is ready or the pass has used its time slice. A timeout also ends the
        action.
        """
        action, revision = self.stack["action"], self.stack["revision"]
        resource_rows = [row for row in resource_rows if not row["replaced"]]
        existing = [row for row in resource_rows if exists(row) or row["revision"] == revision]
        for row in existing:
            if row["revision"] == revision and row["status"] == IN_PROGRESS:
                await self._poll_action(row)
        waiting = {
            row["name"]
            for row in existing
            if row["revision"] != revision or row["status"] == IN_PROGRESS
        }
        predecessors = _predecessors(existing, backwards=action == SUSPEND)
        remaining = [row for row in existing if row["revision"] != revision]
        while batch := [row for row in remaining if waiting.isdisjoint(predecessors[row["name"]])]:
            remaining = [
                row for row in remaining if not waiting.isdisjoint(predecessors[row["name"]])
            ]
            for row in batch:
                await self._start_action(row)
            for row in batch:
                if row["status"] == IN_PROGRESS:
                    await self._poll_action(row)
                if row["revision"] == revision and row["status"] != IN_PROGRESS:
                    waiting.remove(row["name"])
            if self._time_slice_expired():
                break
        if waiting and not self._timed_out():
            return
        # A resource that was skipped is unhealthy, is missing from the snapshot, and may still be
        # running or suspended.
        failed = [
            row for row in resource_rows if row["status"] != COMPLETE or row["action"] == INIT
        ]
        if action not in {CHECK, SNAPSHOT}:
            failed = [row for row in failed if row["physical_id"] is not None]
        status, reason = COMPLETE, f"Stack {action} completed successfully"
        if failed:
            cause = failed[0]["reason"] or "the resource has not been created or adopted"
            status, reason = FAILED, failure_message(action, failed[0], cause)
        elif waiting:  # These resources were never reached.
            status, reason = FAILED, f"{action.title()} timed out"
        await self._set_stack_status(status, reason)

    async def _set_stack_status(
        self, status: str, reason: str, columns: Partial[StackRow] | None = None
    ) -> None:
        """Store the final status of the stack action.

        For a snapshot action, also store that status in the snapshot, whether it succeeded or
        failed.
        """
        async with self.transaction() as db:
            if self.stack["action"] == SNAPSHOT:
                await snapshots.end(db, self.service, self.stack, status, reason)
            elif status == FAILED:
                await stacks.interrupt(db, self.service, self.stack["id"])
            await super()._set_stack_status(status, reason, columns)

    async def _start_action(self, row: ResourceRow) -> None:
        columns: Partial[ResourceRow] = {"action": self.stack["action"], "status": IN_PROGRESS}
        columns |= {"reason": "state changed", "revision": self.stack["revision"]}
        try:
            async with self.transaction() as db:
                context = self.context_for(await self.reload(db, row))
                await registry.stored_type(row).start_action(context, columns["action"])
                columns["data"] = context.data
                await rows.update(db, RESOURCES, row["id"], columns)
                await stacks.record_event(db, self.service, self.stack, {**row, **columns})
            row |= columns
            self.made_progress = True
        except Unavailable as error:
            log.info("%s of %s waits: %s", row["name"], self.stack["name"], error.message)
        except Refused as error:
            # Marking it as failed for lack of rights would cause a replacement.
            is_real_failure = not isinstance(error, NeedsAdmin)
            columns |= {"status": FAILED if is_real_failure else COMPLETE, "reason": error.message}
            await self.set_resource_status(row, **columns)

    async def _poll_action(self, row: ResourceRow) -> None:
        try:
            if await registry.stored_type(row).check_action_complete(
                self.context_for(row), row["action"]
            ):
                unmarked = {"marked": False} if row["data"].get("marked") else None
                await self.set_resource_status(row, status=COMPLETE, extra_data=unmarked)
        except Refused as error:
            await self.set_resource_status(row, status=FAILED, reason=error.message)
        except Unavailable as error:
            log.info("%s of %s: %s", row["name"], self.stack["name"], error.message)
        except PROGRAMMING_ERRORS as error:
            reason = report_internal_error(error, self.stack["id"])
            await self.set_resource_status(row, status=FAILED, reason=reason)


def _predecessors(resource_rows: list[ResourceRow], *, backwards: bool) -> dict[str, set[str]]:
    """Return the names of the resources that must precede each resource."""
    predecessors = defaultdict[str, set[str]](set)
    for row in resource_rows:
        for dependency in row["requires"]:
            later, earlier = (dependency, row["name"]) if backwards else (row["name"], dependency)
            predecessors[later].add(earlier)
    return predecessors


async def drifted_properties(
    resolved: ResolvedTemplate, context: ResourceContext, type_name: str
) -> dict[str, Any]:
    """Return a resource's actual properties, read from its service, to detect drift.

    The result is empty unless the update uses Heat's `converge` option. It is also empty if the
    resource is not fully created, is broken or changes its type. Both the preview and the update
    call this.

    Raises:
        NotFound: The resource no longer exists.
    """
    row = context.row
    should_query = resolved.converges and exists(row) and not registry.is_broken(row)
    should_query = should_query and registry.is_same_type(row["resolved_type"], type_name)
    return (
        await registry.resource_type_of(type_name, row["name"]).live_properties(context)
        if should_query
        else {}
    )


def exists(row: ResourceRow) -> bool:
    """Return True if a resource was created or adopted and can be queried.

    A resource with a failed or unfinished change does not count.
    """
    is_intact = row["status"] == COMPLETE or (
        row["status"] == FAILED and row["action"] in STACK_ACTIONS
    )
    return is_intact and row["physical_id"] is not None and row["action"] != INIT
