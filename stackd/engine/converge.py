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
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Any

import sqlalchemy as sa

from core.errors import Conflict, NotFound, Refused, Unavailable
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd import abandon_adopt, restore
from stackd.admin_rights import admins_of
from stackd.cloudformation import change_sets
from stackd.db import exports, snapshots, stacks
from stackd.db.stacks import (
    ADOPT,
    CHECK,
    COMPLETE,
    CREATE,
    DELETE,
    FAILED,
    FORMER_NEEDS,
    IN_PROGRESS,
    INIT,
    NEEDS_UPDATE,
    REJECTED,
    RELEASED,
    RESOURCES,
    ROLLBACK,
    ROUNDS,
    SNAPSHOT,
    UNTOUCHED,
    UPDATE,
)
from stackd.engine import retirement, rollback
from stackd.engine.reconcile_pass import ReconcilePass, failure
from stackd.engine.resource_state import (
    failures,
    is_converged,
    is_going,
    is_half_changed,
    is_in_progress,
    needs_of,
    pause_reason,
    unused_associations,
    waits,
)
from stackd.engine.stack_actions import StackActionPass, drift, exists
from stackd.fault import (
    PROGRAMMING_ERRORS,
    TemplateFault,
    report_internal_error,
)
from stackd.purge import remembered
from stackd.resources import ignored_changes, references
from stackd.resources.base import IN_PLACE, NeedsAdmin, ResourceContext, ResourceType
from stackd.resources.nested import Nested
from stackd.resources.registry import (
    UnsupportedUpdate,
    check_external,
    check_supported,
    is_broken,
    kind_of,
    plan_update,
    properties_of,
)
from stackd.restore import MARK
from stackd.service import Service
from stackd.template.definition import ResolvedTemplate
from stackd.template.hot import RESOURCES_MAX, Definition
from stackd.template.resolver import UNKNOWN
from stackd.template.yaql_client import Expressions

log = logging.getLogger("ringstack.stacks")

ROWS_MAX = 2 * RESOURCES_MAX  # Replaced resources remain until all new ones exist.
CLEAN_UP = "CLEAN_UP"  # In-memory action of a nested stack that has retired resources to delete.
TOO_MANY = f"Maximum resources per stack exceeded ({RESOURCES_MAX})."


LOOKS: Mapping[str, type[ReconcilePass]] = dict.fromkeys(ROUNDS, StackActionPass)


async def reconcile_stack_tree(service: Service, root_id: str) -> bool | None:
    """Run one reconcile pass over a root stack and its nested stacks.

    Returns:
        True if the pass made progress, False if it is waiting, or None if the root stack has no
        operation in progress.
    """
    table = stacks.TABLE
    at_it = (table.c.root_id == root_id, table.c.status == IN_PROGRESS, table.c.deleted_us == 0)
    async with service.database.read() as db:
        busy = await rows.fetch_all(
            db, sa.select(table).where(*at_it).order_by(table.c.created_us, table.c.id)
        )
    root = next((row for row in busy if row["id"] == root_id), None)
    if root is None:
        return None
    done = False
    for stack_row in reversed(busy):  # Innermost stacks first.
        row = stacks.with_files(stack_row, root["wanted"]["files"])
        done |= await LOOKS.get(row["action"], ConvergePass)(service, row).at_all()
    return done


class ConvergePass(ReconcilePass):
    """Reconcile pass that creates, updates, rolls back or deletes a stack."""

    def __init__(self, service: Service, stack: Row) -> None:
        super().__init__(service, stack)
        self._retired = defaultdict[str, list[Row]](list)  # By resource name, oldest first.

    async def act(self, resource_rows: list[Row]) -> None:
        """Poll the resources in progress, then start the operations that are ready."""
        for row in resource_rows:
            if row["status"] == IN_PROGRESS and not await self._follow(row):
                return
        resource_rows = [row for row in resource_rows if row["action"] != "GONE"]
        if self._stack["action"] == DELETE or self._is_create_rollback():
            if await self._remove(resource_rows):
                await self._end_removal()
        else:
            await self._converge(resource_rows)

    async def _follow(self, row: Row) -> bool:
        """Poll a resource. Return False if its deletion failed, which ends the pass."""
        await self._poll_resource(row)
        if row["action"] == DELETE and row["status"] == IN_PROGRESS and self._timed_out():
            await self._set_resource_status(row, status=FAILED, reason="deletion timed out")
        if row["action"] == DELETE and row["status"] == FAILED:
            await self._set_stack_status(FAILED, failure(DELETE, row, row["reason"]))
            return False
        return True

    def _is_create_rollback(self) -> bool:
        return bool(self._stack["action"] == ROLLBACK and self._stack["former"] is None)

    # -- Create and update ------------------------------------------------------------------------

    async def _converge(self, resource_rows: list[Row]) -> None:
        design = await self._service.offload(stacks.design_of, self._stack)
        revision = self._stack["revision"]
        current = {row["name"]: row for row in resource_rows if not row["replaced"]}
        for row in resource_rows:
            if row["replaced"]:
                self._retired[row["name"]].append(row)
        failed = failures(current.values(), revision)
        if failed or self._timed_out():
            if self._timed_out() or not any(is_in_progress(row, 0) for row in resource_rows):
                await self._fail(failed)
            return
        settled = {name for name, row in current.items() if is_converged(row, revision)}
        design.add_resource_data(current[name] for name in settled)
        if not design.resources.keys() <= settled:
            if not design.resources.keys() <= current.keys():
                await self._check_size(design)
            await self._start_ready_resources(design, current, settled)
            return
        dropped = [row for name, row in current.items() if name not in design.resources]
        if self._stack["owner_id"] is not None:
            # A parent can still fail and roll back, so only the root stack deletes data.
            if not await self._remove(unused_associations(dropped, resource_rows)):
                return
            if dropped := [row for row in dropped if row["action"] != "GONE"]:
                async with self.writing() as db:
                    await retirement.retire(db, dropped)
        elif not await self._clean_up(resource_rows, {row["name"] for row in dropped}):
            return
        await self._refresh_attributes(design, current)
        await self._complete(design)

    async def _clean_up(self, resources: list[Row], dropped: set[str]) -> bool:
        """Delete retired and `dropped` resources, including those of nested stacks.

        A nested stack takes part in the dependency order as a single resource.

        Returns:
            True once nothing is left to delete.
        """
        async with self._service.database.read() as db:
            pending = await retirement.stacks_to_clean_up(db, self._stack["id"])
        leaving = []
        for row in resources:
            if row["replaced"] or row["name"] in dropped:
                if not self.survives_rollback(row):
                    leaving.append(row)
            elif isinstance(kind_of(row["kind"], row["name"]), Nested) and (
                row["physical_id"] in pending or FORMER_NEEDS in row["data"]
            ):
                leaving.append({**row, "action": CLEAN_UP})
        return await self._remove(leaving)

    async def _clean_up_nested(self, row: Row) -> bool:
        """Advance the cleanup of one nested stack. Return False if the cleanup has failed."""
        async with self._service.database.read() as db:
            nested = await stacks.get(db, row["physical_id"])
            resources = await stacks.resources_of(db, nested["id"])
        nested = stacks.with_files(nested, self._stack["wanted"]["files"])
        if not admins_of(self._stack):  # The nested stack may date from an administrator's update.
            nested["wanted"]["admins"] = ()
        nested |= {name: self._stack[name] for name in ("begun_us", "timeout_min")}
        cleanup = NestedCleanup(self._service, nested, self)
        if await cleanup.run(resources):
            if FORMER_NEEDS in row["data"]:
                async with self.writing() as db:
                    await retirement.forget_former_needs(db, row["id"])
            row["action"] = "GONE"
        self._done |= cleanup.made_progress
        if cleanup.failure:
            await self._set_stack_status(FAILED, failure(UPDATE, row, cleanup.failure))
        return not cleanup.failure

    async def commit(self, db: Connection, row: Row) -> None:
        """End the possibility of a rollback if removing `row` discards state."""
        kind = kind_of(row["kind"], row["name"])
        if isinstance(kind, Nested) or not kind.only_waits:
            await retirement.commit_update(db, self._stack)

    def survives_rollback(self, row: Row) -> bool:
        """Return True if the root stack is rolling back and must not delete `row`."""
        return retirement.survives_rollback(self._stack, row)

    async def _check_size(self, design: ResolvedTemplate) -> None:
        """Raise TemplateFault if the stack tree would have too many resources.

        Replaced resources do not count, because they are about to be deleted.
        """
        columns = RESOURCES.c
        old = self._in_tree(), columns.replaced, columns.physical_id.is_not(None)
        stays = (
            ~columns.replaced,
            columns.stack_id.not_in(sa.select(columns.physical_id).where(*old)),
        )
        others = self._in_tree(), columns.stack_id != self._stack["id"]
        async with self._service.database.read() as db:
            count = await rows.count(db, RESOURCES, *others, *stays)
        if count + len(design.resources) > RESOURCES_MAX:
            raise TemplateFault(TOO_MANY, kind="RequestLimitExceeded")

    def _in_tree(self) -> sa.ColumnElement[bool]:
        """Return a condition that matches the resources of the whole stack tree."""
        table = stacks.TABLE
        tree = sa.select(table.c.id).where(table.c.root_id == self._stack["root_id"])
        return RESOURCES.c.stack_id.in_(tree)

    async def _start_ready_resources(
        self, design: ResolvedTemplate, current: dict[str, Row], settled: set[str]
    ) -> None:
        """Start ready resources in batches, in dependency order.

        The next batch starts if its dependencies completed immediately. A failure or the end of the
        time slice stops the pass.
        """
        revision = self._stack["revision"]
        places = {name: at for at, name in enumerate(design.resources) if name not in settled}
        order = graphlib.TopologicalSorter({name: design.needs[name] - settled for name in places})
        order.prepare()
        while wave := [
            name
            for name in sorted(order.get_ready(), key=places.__getitem__)
            if not is_in_progress(current.get(name), revision)
            and not waits(current.get(name), revision)
            and not self._pauses(current.get(name), (current[need] for need in design.needs[name]))
        ]:
            for name in wave:
                await self._begin(design, design.resources[name], current.get(name))
            async with self._service.database.read() as db:
                begun = await stacks.resources_by_name(db, self._stack["id"], *wave)
            for row in begun:
                if row["status"] == IN_PROGRESS and row["revision"] == revision:
                    await self._poll_resource(row)
                if is_converged(row, revision):
                    current[row["name"]] = row
                    design.add_resource_data([row])
                    order.done(row["name"])
            if self._time_slice_expired() or failures(begun, revision):
                return
            design.reset_budget(Expressions())

    def _pauses(self, row: Row | None, before: Iterable[Row]) -> bool:
        """Return True if a group member must pause after its predecessors.

        There is no pause if the group only grows or nothing has changed.
        """
        pause_s = self._stack["wanted"].get("pause_s")
        if not pause_s or (row is None and self._stack["action"] != CREATE):
            return False
        since_us = max(self._stack["begun_us"], self._service.now_us() - pause_s * 1e6 + 1)
        return any(predecessor["updated_us"] >= since_us for predecessor in before)

    async def _begin(
        self, design: ResolvedTemplate, definition: Definition, row: Row | None
    ) -> None:
        """Start creating or updating a resource. A rejected request fails the resource."""
        name = definition.name
        target = design.environment.type_of(name, definition.type)
        fresh = self._fresh(definition, target, design.needs[name])
        try:
            target, kind, properties = await self._service.offload(properties_of, design, name)
            if row is not None:
                check_external(target, row)
            fresh["kind"] = target
            location = f"resources.{name}.metadata"
            fresh["metadata"] = await self._service.offload(
                design.value, definition.metadata, location
            )
            fresh["properties"] = properties
            if row is not None and row["action"] == INIT and row["physical_id"]:
                await self._adopt(kind, row, fresh)
                return
            if self._stack["action"] == ADOPT:
                fresh["action"] = ADOPT
                raise Refused("NotFound", abandon_adopt.NO_RESOURCE_ID)
            await self._create_or_update(design, kind, fresh, row)
        except NotFound as error:
            if row is None or not await self._was_deleted_externally(row):
                await self._refused(fresh, row, error.message)
        except Refused as error:
            await self._refused(fresh, row, design.without_hidden(error.message))
        except Unavailable as error:
            log.info("%s of %s waits: %s", name, self._stack["name"], error.message)
        except PROGRAMMING_ERRORS as error:
            await self._refused(fresh, row, report_internal_error(error, self._stack["id"]))

    async def _create_or_update(
        self, design: ResolvedTemplate, kind: ResourceType, fresh: Row, row: Row | None
    ) -> None:
        """Start the action that turns the current resource `row` into the definition `fresh`."""
        name, target, properties = fresh["name"], fresh["kind"], fresh["properties"]
        restored = design.restored(name)
        if row is None or row["physical_id"] is None:
            if not await self._is_paused_by_hook("pre-create", fresh, row):
                await self._replace(design, kind, fresh, row)
            return
        if is_half_changed(row) and await self._was_deleted_externally(row):
            return
        task = self._task(row)
        live = await drift(design, task, target)
        unchanged = await references.unchanged(task, target, properties)
        compared = properties
        if self._stack["action"] == ROLLBACK:
            compared = kind.rollback_properties(row["properties"], properties)
        is_same, changes = plan_update(row, target, compared, unchanged | live, restored)
        # The hook applies even if nothing changes.
        if await self._is_paused_by_hook("pre-update", fresh, row):
            return
        if action := design.restricted(name, changes, is_same=is_same):
            reason = f"ResourceActionRestricted: {action} is restricted for resource."
            await self._reject(row, reason)
            return
        if not is_same:
            await self._replace(design, kind, fresh, row)
            return
        # A failed update may have retired a resource with exactly this definition. Drift does not
        # count as a difference, or two drifted resources would be exchanged in every pass.
        differs = (
            self._retired[name] and plan_update(row, target, properties, unchanged, restored)[1]
        )
        if differs and await self._reinstate(fresh, row, restored, exact=True):
            return
        try:
            check_supported(name, fresh["type"], changes, properties)
        except UnsupportedUpdate as error:
            await self._reject(row, error.message)
            return
        if row["data"].get(RELEASED):
            if not await self._reclaim_ports(row):
                return
            changes = dict.fromkeys(kind.reapplied, IN_PLACE) | changes
        owed = restored if restore.is_owed(restored, row) else {}
        await self._update(kind, row, fresh, changes, owed)

    async def _replace(
        self, design: ResolvedTemplate, kind: ResourceType, fresh: Row, row: Row | None
    ) -> None:
        """Put a matching retired resource in the place of `row`, or else create a new one."""
        restored = design.restored(fresh["name"])
        if await self._reinstate(fresh, row, restored):
            return
        if row is None or await self._prepare_for_replace(row):
            fresh["data"] = {MARK: design.restoring["mark"]} if design.restoring else {}
            await self._create(
                kind, fresh, row, restore.restore_properties(restored, fresh["properties"])
            )

    async def _reinstate(
        self, fresh: Row, row: Row | None, restored: Row, *, exact: bool = False
    ) -> bool:
        """Put a matching retired resource in the place of `row`. Return False if there is none."""
        retired = map(self._task, self._retired[fresh["name"]])
        match = await retirement.find_reusable(retired, fresh, restored, exact=exact)
        if match is None:
            return False
        async with self.writing() as db:
            await retirement.reinstate(db, await self.current(db, match), row)
        self._done = True  # The next pass updates it like any other current resource.
        return True

    async def _reclaim_ports(self, row: Row) -> bool:
        """Return True once the replacements of `row` have detached the ports that it released."""
        if reason := await retirement.health_problem(self._task(row)):
            await self._set_resource_status(row, action=CHECK, status=FAILED, reason=reason)
            return False
        return all([await self._prepare_for_replace(other) for other in self._retired[row["name"]]])

    async def _reject(self, row: Row, reason: str) -> None:
        """Fail the stack operation. As in Heat, the untouched resource keeps its status."""
        event = {**row, "action": UPDATE, "status": FAILED, "reason": reason}
        async with self.writing() as db:
            data = (await self.current(db, row))["data"]
            data[REJECTED] = [self._stack["revision"], reason]
            await rows.update(db, RESOURCES, row["id"], {"data": data})
            await stacks.note(db, self._service, self._stack, event)
        self._done = True

    def _has_hook(self, name: str, hook: str) -> bool:
        environment = stacks.load_definition(self._stack["wanted"]).environment
        return hook in environment.resource_setting(name, "hooks")

    async def _is_paused_by_hook(self, hook: str, fresh: Row, row: Row | None) -> bool:
        """Return True if a resource is paused at a hook, until an `unset_hook` signal."""
        hook_marker, data = [hook, self._stack["revision"]], {} if row is None else row["data"]
        if not self._has_hook(fresh["name"], hook) or data.get("cleared") == hook_marker:
            return False
        if data.get("hook") != hook_marker:
            text = pause_reason(hook)
            async with self.writing() as db:
                if row is None:
                    row = {**fresh, "action": INIT, "status": COMPLETE, "revision": 0}
                    row |= {"reason": text, "data": {"hook": hook_marker}, "properties": {}}
                    await rows.insert(db, RESOURCES, row)
                else:
                    new_data = {**(await self.current(db, row))["data"], "hook": hook_marker}
                    await rows.update(db, RESOURCES, row["id"], {"data": new_data})
                await stacks.note(db, self._service, self._stack, {**row, "reason": text})
            self._done = True
        return True

    async def _was_deleted_externally(self, row: Row) -> bool:
        """Return True if a resource was deleted out of band, and mark it for replacement."""
        if not exists(row) and not is_half_changed(row):
            return False
        try:
            await kind_of(row["kind"], row["name"]).live_properties(self._task(row))
        except NotFound as error:
            await self._set_resource_status(row, action=CHECK, status=FAILED, reason=error.message)
            return True
        return False

    def _fresh(self, definition: Definition, kind: str, needs: Iterable[str]) -> Row:
        now_us = self._service.now_us()
        return {
            "id": self._service.new_id(),
            "stack_id": self._stack["id"],
            "name": definition.name,
            "type": definition.type,
            "kind": kind,
            "physical_id": None,
            "action": CREATE,
            "status": IN_PROGRESS,
            "reason": "state changed",
            "revision": self._stack["revision"],
            "replaced": False,
            "deletion_policy": definition.deletion_policy,
            "properties": {},
            "attributes": {},
            "metadata": {},
            "needs": sorted(needs),
            "data": {},
            "created_us": now_us,
            "updated_us": now_us,
        }

    async def _prepare_for_replace(self, row: Row) -> bool:
        """Return True once `row` has released everything that its replacement needs.

        A server that detaches its ports reattaches them after a rollback. Any other resource is
        marked as failed, so that a rollback creates it again.
        """
        if row["physical_id"] is None:
            return True
        kind = kind_of(row["kind"], row["name"])
        try:
            async with self.writing() as db:
                if await kind.release_for_replacement(self._task(row)):
                    return True
                if kind.reapplied:
                    data = (await self.current(db, row))["data"]
                    self._done |= not data.get(RELEASED)
                    await rows.update(db, RESOURCES, row["id"], {"data": {**data, RELEASED: True}})
                elif not is_broken(row):
                    columns = {
                        "action": CHECK,
                        "status": FAILED,
                        "reason": "the resource is being replaced",
                    }
                    await rows.update(db, RESOURCES, row["id"], columns)
                    self._done = True
        except NotFound:
            return True
        return False

    async def _create(
        self, kind: ResourceType, fresh: Row, before: Row | None, properties: Mapping[str, Any]
    ) -> None:
        """Create a physical resource, insert its row and retire the old one atomically."""
        task = ResourceContext(self._service, self._stack, fresh, properties)
        await kind.prepare(task)
        async with self.writing() as db:
            if await rows.count(db, RESOURCES, self._in_tree()) >= ROWS_MAX:
                raise Refused("RequestLimitExceeded", TOO_MANY)
            fresh["physical_id"] = await kind.create(task)
            await references.record(task, kind)
            fresh["data"] = task.data
            if before is not None and before["physical_id"] is None:
                await rows.delete(db, RESOURCES, RESOURCES.c.id == before["id"])
            elif before is not None:
                await rows.update(db, RESOURCES, before["id"], {"replaced": True})
            await rows.insert(db, RESOURCES, fresh)
            await stacks.note(db, self._service, self._stack, fresh)
        self._done = True

    async def _adopt(self, kind: ResourceType, row: Row, fresh: Row) -> None:
        """Adopt a physical resource that another stack abandoned."""
        if row["physical_id"] == abandon_adopt.NESTED_STACK and not isinstance(kind, Nested):
            raise Refused("NotFound", abandon_adopt.NO_RESOURCE_ID)
        row = {**row, "kind": fresh["kind"], "type": fresh["type"]}
        preserved = ("id", "physical_id", "data", "created_us")
        columns = {name: value for name, value in fresh.items() if name not in preserved}
        more = await kind.fetch(
            ResourceContext(self._service, self._stack, row, fresh["properties"])
        )
        async with self.writing() as db:
            now = {**await self.current(db, row), "kind": row["kind"], "type": row["type"]}
            task = ResourceContext(self._service, self._stack, now, fresh["properties"])
            task.data |= more
            columns |= {"physical_id": await kind.adopt(task), "data": task.data, "action": ADOPT}
            await rows.update(db, RESOURCES, row["id"], columns)
            await stacks.note(db, self._service, self._stack, {**row, **columns})
        self._done = True

    async def _update(
        self, kind: ResourceType, row: Row, fresh: Row, changes: Mapping[str, str], owed: Row
    ) -> None:
        """Update a resource in place, which may change only its row.

        A non-empty `owed` overwrites its contents from a snapshot. A previously failed update is
        retried.
        """
        copied_columns = {"revision", "deletion_policy", "metadata", "needs", "kind", "type"}
        if kind.for_admins and not admins_of(self._stack):
            # A user without permission to delete the resource may not change its deletion policy.
            copied_columns -= {"deletion_policy"}
        columns = {name: fresh[name] for name in (*copied_columns, "properties")}
        properties = restore.restore_properties(owed, fresh["properties"])
        is_due = bool(changes) or row["status"] == FAILED or NEEDS_UPDATE in row["data"]
        renamed, more = (
            {name: fresh[name] for name in ("kind", "type", "metadata")},
            dict[str, Any](),
        )
        if is_due:
            more = await kind.fetch(
                ResourceContext(self._service, self._stack, row | renamed, properties)
            )
        async with self.writing() as db:
            now = await self.current(db, row)
            task = ResourceContext(self._service, self._stack, now | renamed, properties)
            task.data |= more
            for flag in (NEEDS_UPDATE, REJECTED, RELEASED):
                task.data.pop(flag, None)
            if isinstance(kind, Nested) and (former := needs_of(now) - set(fresh["needs"])):
                task.data[FORMER_NEEDS] = sorted(former)
            if is_due:
                await kind.update(task, {name: properties.get(name) for name in changes})
                task.data |= {MARK: owed["mark"]} if owed else {}
                columns |= {"action": UPDATE, "status": IN_PROGRESS}
                columns |= {name: fresh[name] for name in ("updated_us", "reason")}
            if properties != now["properties"]:
                await references.record(task, kind)
                ignored_changes.record(task, kind, fresh["properties"])
            columns["data"] = task.data
            await rows.update(db, RESOURCES, row["id"], columns)
            if "status" in columns:
                await stacks.note(db, self._service, self._stack, {**row, **columns})
        self._done = True

    async def _refused(self, fresh: Row, row: Row | None, reason: str) -> None:
        """Record a resource as failed, whether or not it existed before."""
        failed = {"status": FAILED, "reason": reason, "revision": self._stack["revision"]}
        async with self.writing() as db:
            if row is None:
                fresh |= failed
                await rows.insert(db, RESOURCES, fresh)
            else:
                is_none = is_broken(row) or row["action"] == INIT
                failed["action"] = row["action"] if is_none else UPDATE
                fresh = {**row, **failed}
                await rows.update(db, RESOURCES, row["id"], failed)
            await stacks.note(db, self._service, self._stack, fresh)
        self._done = True

    # -- Operations in progress -------------------------------------------------------------------

    async def _poll_resource(self, row: Row) -> None:
        """Poll a resource and record whether it is now ready, deleted or failed."""
        kind = kind_of(row["kind"], row["name"])
        task = self._task(row)
        try:
            if row["action"] == DELETE:
                if await kind.is_deleted(task) and not await self._is_paused_by_hook(
                    "post-delete", row, row
                ):
                    await self._forget(row)
                return
            if not await kind.check_create_complete(task):
                return
            attributes = await kind.get_attributes(task)
            reference, hook = (
                kind.reference({**row, "attributes": attributes}),
                f"post-{row['action'].lower()}",
            )
            data = {} if reference is None else {"reference": reference}
            if is_held := self._has_hook(row["name"], hook):
                data |= {"hook": [hook, self._stack["revision"]], "cleared": None}
            async with self.writing() as db:
                await self._record(db, row, status=COMPLETE, attributes=attributes, more=data)
                if is_held:
                    await stacks.note(
                        db, self._service, self._stack, {**row, "reason": pause_reason(hook)}
                    )
        except Refused as error:
            await self._set_resource_status(row, status=FAILED, reason=error.message)
        except Unavailable as error:
            log.info("%s of %s: %s", row["name"], self._stack["name"], error.message)
        except PROGRAMMING_ERRORS as error:
            reason = report_internal_error(error, self._stack["id"])
            await self._set_resource_status(row, status=FAILED, reason=reason)

    # -- Deletion ---------------------------------------------------------------------------------

    async def _remove(self, leaving: list[Row]) -> bool:
        """Delete resources in reverse dependency order.

        Return True once all are gone. Further batches start while deletions complete immediately.
        """
        needs = {row["id"]: needs_of(row) for row in leaving}
        users = Counter(name for names in needs.values() for name in names)
        started = {row["id"] for row in leaving if is_going(row)}
        while leaving:
            # Dependencies from two revisions can form a cycle. Then try all, and let their services
            # enforce the order.
            free = [row for row in leaving if not users[row["name"]]] or leaving
            wave = [row for row in free if row["id"] not in started]
            if not wave or self._time_slice_expired():
                return False
            started.update(row["id"] for row in wave)
            for row in wave:
                if not await self._start_delete(row):
                    return False
            for row in wave:
                if is_going(row) and not await self._follow(row):
                    return False
                if row["action"] == "GONE":
                    users.subtract(needs[row["id"]])
            leaving = [row for row in leaving if row["action"] != "GONE"]
        return True

    async def _start_delete(self, row: Row) -> bool:
        """Start deleting a resource if possible. Return False if the pass must stop."""
        if row["action"] == CLEAN_UP:
            return await self._clean_up_nested(row)
        reason = ""  # Why the resource cannot be deleted yet.
        try:
            if row["physical_id"] is None or row["deletion_policy"] == "Retain":
                await self._forget(row, stays=row["physical_id"] is not None)
            elif await self._is_paused_by_hook("pre-delete", row, row):
                reason = "the pre-delete hook was not cleared in time"
            else:
                await self._begin_removal(kind_of(row["kind"], row["name"]), row)
        except NotFound:
            await self._forget(row)
        # The resource is still in use, possibly only briefly.
        except (Conflict, Unavailable) as error:
            reason = error.message
            log.info(
                "resource %s of stack %s cannot be deleted yet: %s",
                row["name"],
                self._stack["name"],
                reason,
            )
        except Refused as error:
            # After NeedsAdmin, the resource's health is unchanged.
            if not isinstance(error, NeedsAdmin):
                failed = {"action": DELETE, "status": FAILED, "reason": error.message}
                await self._set_resource_status(row, **failed, more={UNTOUCHED: not is_broken(row)})
            reason = await self._service.offload(stacks.without_hidden, self._stack, error.message)
            await self._set_stack_status(FAILED, failure(DELETE, row, reason))
            return False
        if reason and self._timed_out():
            reason = await self._service.offload(stacks.without_hidden, self._stack, reason)
            await self._set_stack_status(FAILED, failure(DELETE, row, reason))
            return False
        return True

    async def _begin_removal(self, kind: ResourceType, row: Row) -> None:
        if row["deletion_policy"] == "Snapshot":
            await self._copy(kind, row)
        async with self.writing() as db:
            task = self._task(await self.current(db, row))
            await kind.remove(task)
            task.data.pop(UNTOUCHED, None)
            columns = {"action": DELETE, "status": IN_PROGRESS, "data": task.data}
            columns["reason"] = "state changed"
            await rows.update(db, RESOURCES, row["id"], columns)
            await stacks.note(db, self._service, self._stack, {**row, **columns})
            await self.commit(db, row)
        row |= columns
        self._done = True

    async def _copy(self, kind: ResourceType, row: Row) -> None:
        """Take the image or backup that the Snapshot deletion policy retains.

        Raises:
            Conflict: The copy is not finished yet.
            NotFound: The resource does not exist.
        """
        # The resource never held any data.
        if row["action"] == CREATE and row["status"] != COMPLETE:
            return
        if row["data"].get("copied") != self._stack["revision"]:
            async with self.writing() as db:
                task = self._task(await self.current(db, row))
                await kind.act(task, SNAPSHOT)
                data = {**task.data, "copied": self._stack["revision"]}
                await rows.update(db, RESOURCES, row["id"], {"data": data})
            row["data"], self._done = data, True
        try:
            is_copied = await kind.check_action_complete(self._task(row), SNAPSHOT)
        except NotFound as error:
            raise Refused("Failed", f"its snapshot no longer exists: {error.message}") from None
        if not is_copied:
            raise Conflict("Busy", "its snapshot is still in progress")

    async def _forget(self, row: Row, *, stays: bool = False) -> None:
        """Delete the row of a resource that is gone or, with `stays`, is retained."""
        gone = {**row, "action": DELETE, "status": COMPLETE, "reason": "state changed"}
        async with self.writing() as db:
            if stays:
                with contextlib.suppress(NotFound):
                    await kind_of(row["kind"], row["name"]).release(self._task(row))
                await self.commit(db, row)
            await rows.delete(db, RESOURCES, RESOURCES.c.id == row["id"])
            await stacks.note(db, self._service, self._stack, gone)
        row["action"] = "GONE"
        self._done = True

    # -- Stack status -----------------------------------------------------------------------------

    async def abort(self, reason: str) -> None:
        """Fail the operation, rolling back if that is enabled."""
        await self._fail([], reason)

    async def _fail(self, failed: list[Row], reason: str = "") -> None:
        """Fail the stack with the first failure's reason, and roll back if enabled."""
        async with self.writing() as db:
            await stacks.break_off(db, self._service, self._stack["id"])
        action = self._stack["action"]
        failure_reason = (
            failure(action, failed[0], failed[0]["reason"])
            if failed
            else reason or f"{action.title()} timed out"
        )
        goes_back = action in {CREATE, UPDATE} and not self._stack["disable_rollback"]
        goes_back = goes_back and not retirement.is_committed(self._stack)
        if not goes_back or self._stack["owner_id"] is not None:
            await self._set_stack_status(FAILED, failure_reason)
            return
        back = {} if self._stack["former"] is None else {"wanted": self._stack["former"]}
        back |= {"revision": self._stack["revision"] + 1, "begun_us": self._service.now_us()}
        async with self.writing() as db:
            await rollback.undo(db, self._stack["id"])
            await self._set_stack_status(IN_PROGRESS, failure_reason, action=ROLLBACK, **back)

    async def _refresh_attributes(
        self, design: ResolvedTemplate, current: Mapping[str, Row]
    ) -> None:
        """Re-read the attributes that outputs use, now that all resources exist.

        For example, a server had no floating IP yet when it became ready.
        """
        for name in sorted(design.told & current.keys()):
            row = current[name]
            try:
                attributes = await kind_of(row["kind"], name).get_attributes(self._task(row))
                if attributes != row["attributes"]:
                    row["attributes"] = attributes
                    async with self.writing() as db:
                        await rows.update(db, RESOURCES, row["id"], {"attributes": attributes})
            except (NotFound, Refused, Unavailable):
                continue  # The outputs keep the attributes that were read earlier.
        design.add_resource_data(current[name] for name in design.resources)

    async def _complete(self, design: ResolvedTemplate) -> None:
        """Publish the stack's exports and mark its operation as complete."""
        action = self._stack["action"]
        try:
            exported = (await self._service.offload(design.exported)).items()
            export_values = {name: None if value is UNKNOWN else value for name, value in exported}
            async with self.writing() as db:
                export_error = await exports.publish(db, self._service, self._stack, export_values)
        except TemplateFault as error:
            export_error = error.message
        if export_error:
            await self._set_stack_status(FAILED, export_error)
        else:
            text = f"Stack {action} completed successfully"
            async with self.writing() as db:
                if design.restoring:
                    await snapshots.end_restoration(db, self._stack["id"])
                await self._set_stack_status(COMPLETE, text)

    async def _end_removal(self) -> None:
        """Finish the deletion or rollback of a stack that has no resources left."""
        async with self.writing() as db:
            await exports.remove(db, self._stack["id"])
            await change_sets.forget(db, self._stack["id"])
        gone: Row = {}
        if self._stack["action"] == DELETE:
            if not await self._remove_snapshots():
                return
            remaining_definition = remembered(self._stack["wanted"])
            gone = {
                "deleted_us": self._service.now_us(),
                "wanted": remaining_definition,
                "former": None,
            }
        text = f"Stack {self._stack['action']} completed successfully"
        await self._set_stack_status(COMPLETE, text, **gone)

    async def _remove_snapshots(self) -> bool:
        """Delete the stack's snapshots and return True once they are all gone."""
        try:
            async with self._service.database.read() as db:
                snapshot_rows = await snapshots.of_stack(db, self._stack["id"])
            for snapshot in snapshot_rows:
                async with self.writing() as db:
                    row = await rows.by_id(db, snapshots.TABLE, snapshot["id"])
                    if row is not None:
                        await snapshots.remove(db, self._service, self._stack, row)
        except (Refused, Unavailable) as error:  # A snapshot may still be in progress.
            if self._timed_out():
                await self._set_stack_status(FAILED, f"A snapshot stays: {error.message}")
            return False
        return True


class NestedCleanup(ConvergePass):
    """Deletion of a completed nested stack's retired resources, as part of its parent's pass.

    The root stack's operation decides about cancellation, the timeout and the result.
    """

    def __init__(self, service: Service, stack: Row, parent: ConvergePass) -> None:
        super().__init__(service, stack)
        self._parent = parent
        self.failure = ""

    @property
    def made_progress(self) -> bool:
        """True if `run` has changed anything."""
        return self._done

    async def run(self, resources: list[Row]) -> bool:
        """Advance the cleanup. Return True once no retired resource is left."""
        for row in resources:
            if row["replaced"] and row["status"] == IN_PROGRESS and not await self._follow(row):
                return False
        return await self._clean_up([row for row in resources if row["action"] != "GONE"], set())

    @contextlib.asynccontextmanager
    async def writing(self) -> AsyncIterator[Connection]:
        """Open a transaction. Raises Superseded if the root stack's operation has changed."""
        async with self._parent.writing() as db:
            yield db

    async def commit(self, db: Connection, row: Row) -> None:
        """Make the root stack's update final if removing `row` discards state."""
        await self._parent.commit(db, row)

    def survives_rollback(self, row: Row) -> bool:
        """Return True if the root stack is rolling back and must not delete `row`."""
        return self._parent.survives_rollback(row)

    async def _set_stack_status(self, status: str, reason: str, **columns: Any) -> None:
        del status, columns  # A cleanup concludes only by failing, and its parent reports that.
        self.failure = reason
