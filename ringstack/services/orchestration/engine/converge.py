"""Reconcile passes that converge stacks to their definitions.

A pass reads the current state, polls the operations in progress and starts those that are ready.
Each operation is recorded in the same transaction as its physical resource. After a crash, the next
pass therefore continues from the rows, with no orphans to search for.

Reading a stack costs time proportional to its size, so a pass continues with further batches while
its operations complete immediately.
"""

from __future__ import annotations

import contextlib
import graphlib
import logging
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Mapping

import sqlalchemy as sa

from core.errors import Conflict, NotFound, Refused, Unavailable
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.orchestration import fault
from ringstack.services.orchestration.admin_rights import admins_of
from ringstack.services.orchestration.cloudformation import change_sets
from ringstack.services.orchestration.db import exports, snapshots, stacks
from ringstack.services.orchestration.db.stacks import (
    COMPLETE,
    CREATE,
    DELETE,
    DELETE_REJECTED,
    FAILED,
    IN_PROGRESS,
    RESOURCES,
    RETIRED_DEPENDENCIES,
    ROLLBACK,
    SNAPSHOT,
    STACK_ACTIONS,
    UPDATE,
)
from ringstack.services.orchestration.engine import retirement, rollback
from ringstack.services.orchestration.engine.hooks import has_hook, is_paused_by_hook
from ringstack.services.orchestration.engine.reconcile_pass import ReconcilePass, failure_message
from ringstack.services.orchestration.engine.resource_state import (
    dependencies_of,
    failed_resources,
    is_converged,
    is_deleting,
    is_in_progress,
    is_paused,
    pause_reason,
    unused_associations,
)
from ringstack.services.orchestration.engine.resource_updater import ResourceUpdater
from ringstack.services.orchestration.engine.stack_actions import StackActionPass
from ringstack.services.orchestration.purge import retained_definition
from ringstack.services.orchestration.resources import creation_policy
from ringstack.services.orchestration.resources.base import NeedsAdmin, ResourceType
from ringstack.services.orchestration.resources.nested import NestedStack
from ringstack.services.orchestration.resources.registry import is_broken, stored_type
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.definition import ResolvedTemplate
from ringstack.services.orchestration.template.resolver import UNKNOWN
from ringstack.services.orchestration.template.yaql_client import YaqlEvaluator

log = logging.getLogger("ringstack.stacks")

CLEAN_UP = "CLEAN_UP"  # In-memory action of a nested stack that has retired resources to delete.


PASSES: Mapping[str, type[ReconcilePass]] = dict.fromkeys(STACK_ACTIONS, StackActionPass)


async def reconcile_stack_tree(service: Service, root_id: str) -> bool | None:
    """Run one reconcile pass over a root stack and its nested stacks.

    Returns:
        True if the pass made progress, False if it is waiting, or None if the root stack has no
        operation in progress.
    """
    table = stacks.TABLE
    in_progress = (
        table.c.root_id == root_id,
        table.c.status == IN_PROGRESS,
        table.c.deleted_us == 0,
    )
    async with service.database.read() as db:
        active_stacks = await rows.fetch_all(
            db, sa.select(table).where(*in_progress).order_by(table.c.created_us, table.c.id)
        )
    root = next((row for row in active_stacks if row["id"] == root_id), None)
    if root is None:
        return None
    made_progress = False
    for stack_row in reversed(active_stacks):  # Innermost stacks first.
        row = stacks.with_files(stack_row, root["definition"]["files"])
        made_progress |= await PASSES.get(row["action"], ConvergePass)(service, row).run_once()
    return made_progress


class ConvergePass(ReconcilePass):
    """Reconcile pass that creates, updates, rolls back or deletes a stack."""

    async def reconcile(self, resource_rows: list[ResourceRow]) -> None:
        """Poll the resources in progress, then start the operations that are ready."""
        for row in resource_rows:
            if row["status"] == IN_PROGRESS and not await self._poll_and_continue(row):
                return
        resource_rows = [row for row in resource_rows if row["action"] != "GONE"]
        if self.stack["action"] == DELETE or self._is_create_rollback():
            if await self._delete_resources(resource_rows):
                await self._finish_delete()
        else:
            await self._converge(resource_rows)

    async def _poll_and_continue(self, row: ResourceRow) -> bool:
        """Poll a resource. Return False if its deletion failed, which ends the pass."""
        await self._poll_resource(row)
        if row["action"] == DELETE and row["status"] == IN_PROGRESS and self._timed_out():
            await self.set_resource_status(row, status=FAILED, reason="deletion timed out")
        if row["action"] == DELETE and row["status"] == FAILED:
            await self._set_stack_status(FAILED, failure_message(DELETE, row, row["reason"]))
            return False
        return True

    def _is_create_rollback(self) -> bool:
        return bool(self.stack["action"] == ROLLBACK and self.stack["previous_definition"] is None)

    # -- Create and update ------------------------------------------------------------------------

    async def _converge(self, resource_rows: list[ResourceRow]) -> None:
        resolved = await self.service.offload(stacks.resolve_template, self.stack)
        revision = self.stack["revision"]
        current = {row["name"]: row for row in resource_rows if not row["replaced"]}
        failed = failed_resources(current.values(), revision)
        if failed or self._timed_out():
            busy = (row for row in resource_rows if not creation_policy.is_waiting(row))
            if self._timed_out() or not any(is_in_progress(row, 0) for row in busy):
                await self._fail(failed)
            return
        converged = {name for name, row in current.items() if is_converged(row, revision)}
        resolved.add_resource_data(current[name] for name in converged)
        if not resolved.resources.keys() <= converged:
            updater = ResourceUpdater(self, resource_rows)
            if not resolved.resources.keys() <= current.keys():
                await updater.check_size(resolved)
            await self._start_ready_resources(updater, resolved, current, converged)
            return
        dropped = [row for name, row in current.items() if name not in resolved.resources]
        if self.stack["owner_id"] is not None:
            # A parent can still fail and roll back, so only the root stack deletes data.
            if not await self._delete_resources(unused_associations(dropped, resource_rows)):
                return
            if dropped := [row for row in dropped if row["action"] != "GONE"]:
                async with self.transaction() as db:
                    await retirement.retire(db, dropped)
        elif not await self._clean_up(resource_rows, {row["name"] for row in dropped}):
            return
        await self._refresh_attributes(resolved, current)
        await self._complete(resolved)

    async def _clean_up(self, resources: list[ResourceRow], dropped: set[str]) -> bool:
        """Delete the resources that updates replaced or removed, including in nested stacks.

        `dropped` names the removed resources. A nested stack takes part in the dependency order as
        a single resource.

        Returns:
            True once nothing is left to delete.
        """
        async with self.service.database.read() as db:
            pending = await retirement.stacks_to_clean_up(db, self.stack["id"])
        to_delete: list[ResourceRow] = []
        for row in resources:
            if row["replaced"] or row["name"] in dropped:
                if not self.survives_rollback(row):
                    to_delete.append(row)
            elif isinstance(stored_type(row), NestedStack) and (
                row["physical_id"] in pending or RETIRED_DEPENDENCIES in row["data"]
            ):
                to_delete.append({**row, "action": CLEAN_UP})
        return await self._delete_resources(to_delete)

    async def _clean_up_nested(self, row: ResourceRow) -> bool:
        """Advance the cleanup of one nested stack. Return False if the cleanup has failed."""
        async with self.service.database.read() as db:
            nested = await stacks.get(db, row["physical_id"] or "")
            resources = await stacks.list_resources(db, nested["id"])
        nested = stacks.with_files(nested, self.stack["definition"]["files"])
        if not admins_of(self.stack):  # The nested stack may date from an administrator's update.
            nested["definition"]["admins"] = ()
        nested |= {"started_us": self.stack["started_us"], "timeout_min": self.stack["timeout_min"]}
        cleanup = NestedCleanup(self.service, nested, self)
        if await cleanup.run(resources):
            if RETIRED_DEPENDENCIES in row["data"]:
                async with self.transaction() as db:
                    await retirement.drop_retired_dependencies(db, row["id"])
            row["action"] = "GONE"
        self.made_progress |= cleanup.made_progress
        if cleanup.failure:
            await self._set_stack_status(FAILED, failure_message(UPDATE, row, cleanup.failure))
        return not cleanup.failure

    async def commit_if_irreversible(self, db: Connection, row: ResourceRow) -> None:
        """Disable rollback of the current update if deleting resource `row` may lose data."""
        resource_type = stored_type(row)
        if isinstance(resource_type, NestedStack) or not resource_type.only_waits:
            await retirement.commit_update(db, self.stack)

    def survives_rollback(self, row: ResourceRow) -> bool:
        """Return True if the root stack is rolling back and must not delete `row`."""
        return retirement.survives_rollback(self.stack, row)

    async def _start_ready_resources(
        self,
        updater: ResourceUpdater,
        resolved: ResolvedTemplate,
        current: dict[str, ResourceRow],
        converged: set[str],
    ) -> None:
        """Start ready resources in batches, in dependency order.

        The next batch starts if its dependencies completed immediately. A failure or the end of the
        time slice stops the pass.
        """
        revision = self.stack["revision"]
        positions = {
            name: index for index, name in enumerate(resolved.resources) if name not in converged
        }
        order = graphlib.TopologicalSorter(
            {name: resolved.dependencies[name] - converged for name in positions}
        )
        order.prepare()
        while batch := [
            name
            for name in sorted(order.get_ready(), key=positions.__getitem__)
            if not is_in_progress(current.get(name), revision)
            and not is_paused(current.get(name), revision)
            and not self._must_pause(
                current.get(name),
                (current[dependency] for dependency in resolved.dependencies[name]),
            )
        ]:
            for name in batch:
                await updater.start(resolved, resolved.resources[name], current.get(name))
            async with self.service.database.read() as db:
                started = await stacks.resources_by_name(db, self.stack["id"], *batch)
            for row in started:
                if row["status"] == IN_PROGRESS and row["revision"] == revision:
                    await self._poll_resource(row)
                if is_converged(row, revision):
                    current[row["name"]] = row
                    resolved.add_resource_data([row])
                    order.done(row["name"])
            if self._time_slice_expired() or failed_resources(started, revision):
                return
            resolved.reset_budget(YaqlEvaluator())

    def _must_pause(self, row: ResourceRow | None, predecessors: Iterable[ResourceRow]) -> bool:
        """Return True if a group member must still wait for the pause between batches.

        This is the case if this operation changed a predecessor within the last `pause_s` seconds.
        A member that an update adds never waits.
        """
        pause_s = self.stack["definition"].get("pause_s")
        if not pause_s or (row is None and self.stack["action"] != CREATE):
            return False
        since_us = max(self.stack["started_us"], self.service.now_us() - pause_s * 1e6 + 1)
        return any(predecessor["updated_us"] >= since_us for predecessor in predecessors)

    # -- Operations in progress -------------------------------------------------------------------

    async def _poll_resource(self, row: ResourceRow) -> None:
        """Poll a resource and record whether it is now ready, deleted or failed."""
        resource_type = stored_type(row)
        context = self.context_for(row)
        try:
            if row["action"] == DELETE:
                if await resource_type.is_deleted(context) and not await is_paused_by_hook(
                    self, "post-delete", row, row
                ):
                    await self._delete_row(row)
                return
            is_ready = await resource_type.check_create_complete(context)
            if not is_ready or not await creation_policy.is_satisfied(context):
                return
            result: Partial[ResourceRow] = {"status": COMPLETE, "physical_id": context.id}
            result["attributes"] = await resource_type.get_attributes(context)
            reference = resource_type.reference({**row, **result})
            hook = f"post-{row['action'].lower()}"
            data = {} if reference is None else {"reference": reference}
            if is_hooked := has_hook(self.stack, row["name"], hook):
                data |= {"hook": [hook, self.stack["revision"]], "cleared": None}
            async with self.transaction() as db:
                await self._record(db, row, extra_data=data, **result)
                if is_hooked:
                    await stacks.record_event(
                        db, self.service, self.stack, {**row, "reason": pause_reason(hook)}
                    )
        except Refused as error:
            await self.set_resource_status(row, status=FAILED, reason=error.message)
        except Unavailable as error:
            log.info("%s of %s: %s", row["name"], self.stack["name"], error.message)
        except fault.PROGRAMMING_ERRORS as error:
            reason = fault.report_internal_error(error, self.stack["id"])
            await self.set_resource_status(row, status=FAILED, reason=reason)

    # -- Deletion ---------------------------------------------------------------------------------

    async def _delete_resources(self, to_delete: list[ResourceRow]) -> bool:
        """Delete resources in reverse dependency order.

        Return True once all are gone. Further batches start while deletions complete immediately.
        """
        dependencies = {row["id"]: dependencies_of(row) for row in to_delete}
        dependent_counts = Counter(name for names in dependencies.values() for name in names)
        started = {row["id"] for row in to_delete if is_deleting(row)}
        while to_delete:
            # Dependencies from two revisions can form a cycle. Then try all, and let their services
            # enforce the order.
            deletable = [row for row in to_delete if not dependent_counts[row["name"]]] or to_delete
            batch = [row for row in deletable if row["id"] not in started]
            if not batch or self._time_slice_expired():
                return False
            started.update(row["id"] for row in batch)
            for row in batch:
                if not await self._start_delete(row):
                    return False
            for row in batch:
                if is_deleting(row) and not await self._poll_and_continue(row):
                    return False
                if row["action"] == "GONE":
                    dependent_counts.subtract(dependencies[row["id"]])
            to_delete = [row for row in to_delete if row["action"] != "GONE"]
        return True

    async def _start_delete(self, row: ResourceRow) -> bool:
        """Start deleting a resource if possible. Return False if the pass must stop."""
        if row["action"] == CLEAN_UP:
            return await self._clean_up_nested(row)
        reason = ""  # Why the resource cannot be deleted yet.
        try:
            if row["physical_id"] is None or row["deletion_policy"] == "Retain":
                await self._delete_row(row, is_retained=row["physical_id"] is not None)
            elif await is_paused_by_hook(self, "pre-delete", row, row):
                reason = "the pre-delete hook was not cleared in time"
            else:
                await self._request_delete(stored_type(row), row)
        except NotFound:
            await self._delete_row(row)
        # The resource is still in use, possibly only briefly.
        except (Conflict, Unavailable) as error:
            reason = error.message
            log.info(
                "resource %s of stack %s cannot be deleted yet: %s",
                row["name"],
                self.stack["name"],
                reason,
            )
        except Refused as error:
            # After NeedsAdmin, the resource's health is unchanged.
            if not isinstance(error, NeedsAdmin):
                await self.set_resource_status(
                    row,
                    action=DELETE,
                    status=FAILED,
                    reason=error.message,
                    extra_data={DELETE_REJECTED: not is_broken(row)},
                )
            reason = await self.service.offload(stacks.without_hidden, self.stack, error.message)
            await self._set_stack_status(FAILED, failure_message(DELETE, row, reason))
            return False
        if reason and self._timed_out():
            reason = await self.service.offload(stacks.without_hidden, self.stack, reason)
            await self._set_stack_status(FAILED, failure_message(DELETE, row, reason))
            return False
        return True

    async def _request_delete(self, resource_type: ResourceType, row: ResourceRow) -> None:
        if row["deletion_policy"] == "Snapshot":
            await self._snapshot_before_delete(resource_type, row)
        async with self.transaction() as db:
            context = self.context_for(await self.reload(db, row))
            await resource_type.remove(context)
            context.data.pop(DELETE_REJECTED, None)
            columns: Partial[ResourceRow] = {
                "action": DELETE,
                "status": IN_PROGRESS,
                "data": context.data,
            }
            columns["reason"] = "state changed"
            await rows.update(db, RESOURCES, row["id"], columns)
            await stacks.record_event(db, self.service, self.stack, {**row, **columns})
            await self.commit_if_irreversible(db, row)
        row |= columns
        self.made_progress = True

    async def _snapshot_before_delete(self, resource_type: ResourceType, row: ResourceRow) -> None:
        """Take the image or backup that the Snapshot deletion policy retains.

        Raises:
            Conflict: The copy is not finished yet.
            NotFound: The resource does not exist.
        """
        # The resource never held any data.
        if row["action"] == CREATE and row["status"] != COMPLETE:
            return
        if row["data"].get("copied") != self.stack["revision"]:
            async with self.transaction() as db:
                context = self.context_for(await self.reload(db, row))
                await resource_type.start_action(context, SNAPSHOT)
                data = {**context.data, "copied": self.stack["revision"]}
                await rows.update(db, RESOURCES, row["id"], {"data": data})
            row["data"], self.made_progress = data, True
        try:
            is_snapshot_done = await resource_type.check_action_complete(
                self.context_for(row), SNAPSHOT
            )
        except NotFound as error:
            raise Refused("Failed", f"its snapshot no longer exists: {error.message}") from None
        if not is_snapshot_done:
            raise Conflict("Busy", "its snapshot is still in progress")

    async def _delete_row(self, row: ResourceRow, *, is_retained: bool = False) -> None:
        """Delete the row of a resource that is gone or, with `is_retained`, is left in place."""
        event_row: ResourceRow = {
            **row,
            "action": DELETE,
            "status": COMPLETE,
            "reason": "state changed",
        }
        async with self.transaction() as db:
            if is_retained:
                with contextlib.suppress(NotFound):
                    await stored_type(row).prepare_retain(self.context_for(row))
                await self.commit_if_irreversible(db, row)
            await rows.delete(db, RESOURCES, RESOURCES.c.id == row["id"])
            await stacks.record_event(db, self.service, self.stack, event_row)
        row["action"] = "GONE"
        self.made_progress = True

    # -- Stack status -----------------------------------------------------------------------------

    async def abort(self, reason: str) -> None:
        """Fail the operation, rolling back if that is enabled."""
        await self._fail([], reason)

    async def _fail(self, failed: list[ResourceRow], reason: str = "") -> None:
        """Fail the stack with the first failure's reason, and roll back if enabled."""
        async with self.transaction() as db:
            await stacks.interrupt(db, self.service, self.stack["id"])
        action = self.stack["action"]
        failure_reason = (
            failure_message(action, failed[0], failed[0]["reason"])
            if failed
            else reason or f"{action.title()} timed out"
        )
        rolls_back = action in {CREATE, UPDATE} and not self.stack["disable_rollback"]
        rolls_back = rolls_back and not retirement.is_committed(self.stack)
        if not rolls_back or self.stack["owner_id"] is not None:
            await self._set_stack_status(FAILED, failure_reason)
            return
        rollback_columns: Partial[StackRow] = {
            "action": ROLLBACK,
            "revision": self.stack["revision"] + 1,
            "started_us": self.service.now_us(),
        }
        if self.stack["previous_definition"] is not None:
            rollback_columns["definition"] = self.stack["previous_definition"]
        async with self.transaction() as db:
            await rollback.undo(db, self.stack["id"])
            await self._set_stack_status(IN_PROGRESS, failure_reason, rollback_columns)

    async def _refresh_attributes(
        self, resolved: ResolvedTemplate, current: Mapping[str, ResourceRow]
    ) -> None:
        """Re-read the attributes that outputs use, now that all resources exist.

        For example, a server had no floating IP yet when it became ready.
        """
        for name in sorted(resolved.output_resources & current.keys()):
            row = current[name]
            try:
                attributes = await stored_type(row).get_attributes(self.context_for(row))
                if attributes != row["attributes"]:
                    row["attributes"] = attributes
                    async with self.transaction() as db:
                        await rows.update(db, RESOURCES, row["id"], {"attributes": attributes})
            except (NotFound, Refused, Unavailable):
                continue  # The outputs keep the attributes that were read earlier.
        resolved.add_resource_data(current[name] for name in resolved.resources)

    async def _complete(self, resolved: ResolvedTemplate) -> None:
        """Publish the stack's exports and mark its operation as complete."""
        action = self.stack["action"]
        try:
            exported = (await self.service.offload(resolved.exported)).items()
            export_values = {name: None if value is UNKNOWN else value for name, value in exported}
            async with self.transaction() as db:
                export_error = await exports.publish(db, self.service, self.stack, export_values)
        except fault.TemplateFault as error:
            export_error = error.message
        if export_error:
            await self._set_stack_status(FAILED, export_error)
        else:
            text = f"Stack {action} completed successfully"
            async with self.transaction() as db:
                if resolved.restoring:
                    await snapshots.end_restore(db, self.stack["id"])
                await self._set_stack_status(COMPLETE, text)

    async def _finish_delete(self) -> None:
        """Finish the deletion or rollback of a stack that has no resources left."""
        async with self.transaction() as db:
            await exports.remove(db, self.stack["id"])
            await change_sets.delete_for_stack(db, self.stack["id"])
        deleted_columns: Partial[StackRow] = {}
        if self.stack["action"] == DELETE:
            if not await self._delete_snapshots():
                return
            remaining_definition = retained_definition(self.stack["definition"])
            deleted_columns = {
                "deleted_us": self.service.now_us(),
                "definition": remaining_definition,
                "previous_definition": None,
            }
        text = f"Stack {self.stack['action']} completed successfully"
        await self._set_stack_status(COMPLETE, text, deleted_columns)

    async def _delete_snapshots(self) -> bool:
        """Delete the stack's snapshots and return True once they are all gone."""
        try:
            async with self.service.database.read() as db:
                snapshot_rows = await snapshots.list_for_stack(db, self.stack["id"])
            for snapshot in snapshot_rows:
                async with self.transaction() as db:
                    row = await rows.by_id(db, snapshots.TABLE, snapshot["id"])
                    if row is not None:
                        await snapshots.remove(db, self.service, self.stack, row)
        except (Refused, Unavailable) as error:  # A snapshot may still be in progress.
            if self._timed_out():
                await self._set_stack_status(
                    FAILED, f"Could not delete a snapshot: {error.message}"
                )
            return False
        return True


class NestedCleanup(ConvergePass):
    """Pass that deletes a nested stack's retired (replaced or removed) resources after its update.

    It runs within the parent stack's pass. It is cancelled or times out with the root stack's
    operation, and its failure fails that operation.
    """

    def __init__(self, service: Service, stack: StackRow, parent: ConvergePass) -> None:
        super().__init__(service, stack)
        self._parent = parent
        self.failure = ""

    async def run(self, resources: list[ResourceRow]) -> bool:
        """Continue deleting replaced and removed resources. Return True once none is left."""
        for row in resources:
            if (
                row["replaced"]
                and row["status"] == IN_PROGRESS
                and not await self._poll_and_continue(row)
            ):
                return False
        return await self._clean_up([row for row in resources if row["action"] != "GONE"], set())

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator[Connection]:
        """Open a transaction. Raises Superseded if the root stack's operation has changed."""
        async with self._parent.transaction() as db:
            yield db

    async def commit_if_irreversible(self, db: Connection, row: ResourceRow) -> None:
        """Disable rollback of the root stack's update if deleting resource `row` may lose data."""
        await self._parent.commit_if_irreversible(db, row)

    def survives_rollback(self, row: ResourceRow) -> bool:
        """Return True if the root stack is rolling back and must not delete `row`."""
        return self._parent.survives_rollback(row)

    async def _set_stack_status(
        self, status: str, reason: str, columns: Partial[StackRow] | None = None
    ) -> None:
        del status, columns  # Called only on failure, which the parent pass reports.
        self.failure = reason
