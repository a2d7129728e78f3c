"""Creation, adoption, in-place update and replacement of single resources."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

import sqlalchemy as sa

from core.errors import NotFound, Refused, Unavailable
from core.sql import rows
from core.sql.rows import Row
from stackd import abandon_adopt, restore
from stackd.admin_rights import admins_of
from stackd.db import stacks
from stackd.db.stacks import (
    ADOPT,
    CHECK,
    CREATE,
    FAILED,
    IN_PROGRESS,
    INIT,
    NEEDS_UPDATE,
    REJECTED,
    RELEASED,
    RESOURCES,
    RETIRED_DEPENDENCIES,
    ROLLBACK,
    UPDATE,
)
from stackd.engine import retirement
from stackd.engine.hooks import is_paused_by_hook
from stackd.engine.reconcile_pass import ReconcilePass
from stackd.engine.resource_state import (
    dependencies_of,
    is_partly_updated,
)
from stackd.engine.stack_actions import drift, exists
from stackd.fault import (
    PROGRAMMING_ERRORS,
    TemplateFault,
    report_internal_error,
)
from stackd.resources import ignored_changes, references
from stackd.resources.base import IN_PLACE, ResourceContext, ResourceType
from stackd.resources.nested import Nested
from stackd.resources.registry import (
    UnsupportedUpdate,
    check_external,
    check_supported,
    is_broken,
    plan_update,
    properties_of,
    resource_type_of,
)
from stackd.restore import MARK
from stackd.template.definition import ResolvedTemplate
from stackd.template.hot import RESOURCES_MAX, Definition

log = logging.getLogger("ringstack.stacks")

ROWS_MAX = 2 * RESOURCES_MAX  # Replaced resources remain until all new ones exist.
TOO_MANY = f"Maximum resources per stack exceeded ({RESOURCES_MAX})."


class ResourceUpdater:
    """Helper of one reconcile pass that starts the create, update or replacement of resources."""

    def __init__(self, reconcile: ReconcilePass, resource_rows: Iterable[Row]) -> None:
        self._pass = reconcile
        self._service, self._stack = reconcile.service, reconcile.stack
        self._retired = defaultdict[str, list[Row]](list)  # By resource name, oldest first.
        for row in resource_rows:
            if row["replaced"]:
                self._retired[row["name"]].append(row)

    async def check_size(self, design: ResolvedTemplate) -> None:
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

    async def start(
        self, design: ResolvedTemplate, definition: Definition, row: Row | None
    ) -> None:
        """Start creating or updating a resource. A rejected request fails the resource."""
        name = definition.name
        target = design.environment.type_of(name, definition.type)
        fresh = self._new_row(definition, target, design.dependencies[name])
        try:
            target, kind, properties = await self._service.offload(properties_of, design, name)
            if row is not None:
                check_external(target, row)
            fresh["resolved_type"] = target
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
                await self._record_failure(fresh, row, error.message)
        except Refused as error:
            await self._record_failure(fresh, row, design.without_hidden(error.message))
        except Unavailable as error:
            log.info("%s of %s waits: %s", name, self._stack["name"], error.message)
        except PROGRAMMING_ERRORS as error:
            await self._record_failure(fresh, row, report_internal_error(error, self._stack["id"]))

    async def _create_or_update(
        self, design: ResolvedTemplate, kind: ResourceType, fresh: Row, row: Row | None
    ) -> None:
        """Start the action that turns the current resource `row` into the definition `fresh`."""
        name, target, properties = fresh["name"], fresh["resolved_type"], fresh["properties"]
        restored = design.restored(name)
        if row is None or row["physical_id"] is None:
            if not await is_paused_by_hook(self._pass, "pre-create", fresh, row):
                await self._replace(design, kind, fresh, row)
            return
        if is_partly_updated(row) and await self._was_deleted_externally(row):
            return
        task = self._pass.context_for(row)
        live = await drift(design, task, target)
        unchanged = await references.unchanged(task, target, properties)
        compared = properties
        if self._stack["action"] == ROLLBACK:
            compared = kind.rollback_properties(row["properties"], properties)
        is_same, changes = plan_update(row, target, compared, unchanged | live, restored)
        # The hook applies even if nothing changes.
        if await is_paused_by_hook(self._pass, "pre-update", fresh, row):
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
        owed = restored if restore.is_pending(restored, row) else {}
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
        retired = map(self._pass.context_for, self._retired[fresh["name"]])
        match = await retirement.find_reusable(retired, fresh, restored, exact=exact)
        if match is None:
            return False
        async with self._pass.writing() as db:
            await retirement.reinstate(db, await self._pass.current(db, match), row)
        self._pass.made_progress = True  # The next pass updates it like any other current resource.
        return True

    async def _reclaim_ports(self, row: Row) -> bool:
        """Return True once the replacements of `row` have detached the ports that it released."""
        if reason := await retirement.health_problem(self._pass.context_for(row)):
            await self._pass.set_resource_status(row, action=CHECK, status=FAILED, reason=reason)
            return False
        return all([await self._prepare_for_replace(other) for other in self._retired[row["name"]]])

    async def _reject(self, row: Row, reason: str) -> None:
        """Fail the stack operation. As in Heat, the untouched resource keeps its status."""
        event = {**row, "action": UPDATE, "status": FAILED, "reason": reason}
        async with self._pass.writing() as db:
            data = (await self._pass.current(db, row))["data"]
            data[REJECTED] = [self._stack["revision"], reason]
            await rows.update(db, RESOURCES, row["id"], {"data": data})
            await stacks.record_event(db, self._service, self._stack, event)
        self._pass.made_progress = True

    async def _was_deleted_externally(self, row: Row) -> bool:
        """Return True if a resource was deleted out of band, and mark it for replacement."""
        if not exists(row) and not is_partly_updated(row):
            return False
        try:
            await resource_type_of(row["resolved_type"], row["name"]).live_properties(
                self._pass.context_for(row)
            )
        except NotFound as error:
            await self._pass.set_resource_status(
                row, action=CHECK, status=FAILED, reason=error.message
            )
            return True
        return False

    def _new_row(self, definition: Definition, kind: str, needs: Iterable[str]) -> Row:
        now_us = self._service.now_us()
        return {
            "id": self._service.new_id(),
            "stack_id": self._stack["id"],
            "name": definition.name,
            "type": definition.type,
            "resolved_type": kind,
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
            "requires": sorted(needs),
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
        kind = resource_type_of(row["resolved_type"], row["name"])
        try:
            async with self._pass.writing() as db:
                if await kind.release_for_replacement(self._pass.context_for(row)):
                    return True
                if kind.reapplied:
                    data = (await self._pass.current(db, row))["data"]
                    self._pass.made_progress |= not data.get(RELEASED)
                    await rows.update(db, RESOURCES, row["id"], {"data": {**data, RELEASED: True}})
                elif not is_broken(row):
                    columns = {
                        "action": CHECK,
                        "status": FAILED,
                        "reason": "the resource is being replaced",
                    }
                    await rows.update(db, RESOURCES, row["id"], columns)
                    self._pass.made_progress = True
        except NotFound:
            return True
        return False

    async def _create(
        self, kind: ResourceType, fresh: Row, before: Row | None, properties: Mapping[str, Any]
    ) -> None:
        """Create a physical resource, insert its row and retire the old one atomically."""
        task = ResourceContext(self._service, self._stack, fresh, properties)
        await kind.prepare(task)
        async with self._pass.writing() as db:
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
            await stacks.record_event(db, self._service, self._stack, fresh)
        self._pass.made_progress = True

    async def _adopt(self, kind: ResourceType, row: Row, fresh: Row) -> None:
        """Adopt a physical resource that another stack abandoned."""
        if row["physical_id"] == abandon_adopt.NESTED_STACK and not isinstance(kind, Nested):
            raise Refused("NotFound", abandon_adopt.NO_RESOURCE_ID)
        row = {**row, "resolved_type": fresh["resolved_type"], "type": fresh["type"]}
        preserved = ("id", "physical_id", "data", "created_us")
        columns = {name: value for name, value in fresh.items() if name not in preserved}
        more = await kind.fetch(
            ResourceContext(self._service, self._stack, row, fresh["properties"])
        )
        async with self._pass.writing() as db:
            now = {
                **await self._pass.current(db, row),
                "resolved_type": row["resolved_type"],
                "type": row["type"],
            }
            task = ResourceContext(self._service, self._stack, now, fresh["properties"])
            task.data |= more
            columns |= {"physical_id": await kind.adopt(task), "data": task.data, "action": ADOPT}
            await rows.update(db, RESOURCES, row["id"], columns)
            await stacks.record_event(db, self._service, self._stack, {**row, **columns})
        self._pass.made_progress = True

    async def _update(
        self, kind: ResourceType, row: Row, fresh: Row, changes: Mapping[str, str], owed: Row
    ) -> None:
        """Update a resource in place, which may change only its row.

        If `owed` is a restore entry, the contents are overwritten from its snapshot. A previously
        failed update is retried.
        """
        copied_columns = {
            "revision",
            "deletion_policy",
            "metadata",
            "requires",
            "resolved_type",
            "type",
        }
        if kind.admin_only and not admins_of(self._stack):
            # A user without permission to delete the resource may not change its deletion policy.
            copied_columns -= {"deletion_policy"}
        columns = {name: fresh[name] for name in (*copied_columns, "properties")}
        properties = restore.restore_properties(owed, fresh["properties"])
        is_due = bool(changes) or row["status"] == FAILED or NEEDS_UPDATE in row["data"]
        renamed, more = (
            {name: fresh[name] for name in ("resolved_type", "type", "metadata")},
            dict[str, Any](),
        )
        if is_due:
            more = await kind.fetch(
                ResourceContext(self._service, self._stack, row | renamed, properties)
            )
        async with self._pass.writing() as db:
            now = await self._pass.current(db, row)
            task = ResourceContext(self._service, self._stack, now | renamed, properties)
            task.data |= more
            for flag in (NEEDS_UPDATE, REJECTED, RELEASED):
                task.data.pop(flag, None)
            if isinstance(kind, Nested) and (
                former := dependencies_of(now) - set(fresh["requires"])
            ):
                task.data[RETIRED_DEPENDENCIES] = sorted(former)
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
                await stacks.record_event(db, self._service, self._stack, {**row, **columns})
        self._pass.made_progress = True

    async def _record_failure(self, fresh: Row, row: Row | None, reason: str) -> None:
        """Record a resource as failed, whether or not it existed before."""
        failed = {"status": FAILED, "reason": reason, "revision": self._stack["revision"]}
        async with self._pass.writing() as db:
            if row is None:
                fresh |= failed
                await rows.insert(db, RESOURCES, fresh)
            else:
                is_none = is_broken(row) or row["action"] == INIT
                failed["action"] = row["action"] if is_none else UPDATE
                fresh = {**row, **failed}
                await rows.update(db, RESOURCES, row["id"], failed)
            await stacks.record_event(db, self._service, self._stack, fresh)
        self._pass.made_progress = True
