"""Creation, adoption, in-place update and replacement of single resources."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

import sqlalchemy as sa

from core.errors import NotFound, Refused, Unavailable
from core.json_types import JsonObject
from core.sql import rows
from core.sql.table import Partial
from ringstack.services.orchestration import abandon_adopt, fault, restore
from ringstack.services.orchestration.admin_rights import admins_of
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.db.stacks import (
    ADOPT,
    CHECK,
    CREATE,
    FAILED,
    IN_PROGRESS,
    INIT,
    NEEDS_UPDATE,
    PORTS_RELEASED,
    RESOURCES,
    RETIRED_DEPENDENCIES,
    ROLLBACK,
    UPDATE,
    UPDATE_REJECTED,
)
from ringstack.services.orchestration.engine import retirement
from ringstack.services.orchestration.engine.hooks import is_paused_by_hook
from ringstack.services.orchestration.engine.reconcile_pass import ReconcilePass
from ringstack.services.orchestration.engine.resource_state import (
    dependencies_of,
    is_partly_updated,
)
from ringstack.services.orchestration.engine.stack_actions import drifted_properties, exists
from ringstack.services.orchestration.resources import (
    creation_policy,
    ec2_tags,
    ignored_changes,
    references,
    registry,
)
from ringstack.services.orchestration.resources.base import IN_PLACE, ResourceContext, ResourceType
from ringstack.services.orchestration.resources.nested import NestedStack
from ringstack.services.orchestration.restore import MARK
from ringstack.services.orchestration.tables.documents import RestoreOrder
from ringstack.services.orchestration.tables.resource import ResourceRow, blank_resource
from ringstack.services.orchestration.template.definition import ResolvedTemplate
from ringstack.services.orchestration.template.hot import RESOURCES_MAX, ResourceDefinition

log = logging.getLogger("ringstack.stacks")

ROWS_MAX = 2 * RESOURCES_MAX  # Replaced resources remain until all new ones exist.
TOO_MANY_RESOURCES = f"Maximum resources per stack exceeded ({RESOURCES_MAX})."


class ResourceUpdater:
    """Helper of one reconcile pass that starts the create, update or replacement of resources."""

    def __init__(self, reconcile: ReconcilePass, resource_rows: Iterable[ResourceRow]) -> None:
        self._pass = reconcile
        self._service, self._stack = reconcile.service, reconcile.stack
        self._retired = defaultdict[str, list[ResourceRow]](list)  # By resource name, oldest first.
        for row in resource_rows:
            if row["replaced"]:
                self._retired[row["name"]].append(row)

    async def check_size(self, resolved: ResolvedTemplate) -> None:
        """Raise TemplateFault if the stack tree would have too many resources.

        Replaced resources do not count, because they are about to be deleted.
        """
        columns = RESOURCES.c
        old = self._in_tree(), columns.replaced, columns.physical_id.is_not(None)
        is_live = (
            ~columns.replaced,
            columns.stack_id.not_in(sa.select(columns.physical_id).where(*old)),
        )
        in_other_stacks = self._in_tree(), columns.stack_id != self._stack["id"]
        async with self._service.database.read() as db:
            count = await rows.count(db, RESOURCES, *in_other_stacks, *is_live)
        if count + len(resolved.resources) > RESOURCES_MAX:
            raise fault.TemplateFault(TOO_MANY_RESOURCES, kind="RequestLimitExceeded")

    def _in_tree(self) -> sa.ColumnElement[bool]:
        """Return a condition that matches the resources of the whole stack tree."""
        table = stacks.TABLE
        tree = sa.select(table.c.id).where(table.c.root_id == self._stack["root_id"])
        return RESOURCES.c.stack_id.in_(tree)

    async def start(
        self, resolved: ResolvedTemplate, definition: ResourceDefinition, row: ResourceRow | None
    ) -> None:
        """Start creating or updating a resource. A rejected request fails the resource."""
        name = definition.name
        type_name = resolved.environment.type_of(name, definition.type)
        desired = self._new_row(definition, type_name, resolved.dependencies[name])
        try:
            type_name, resource_type, properties = await self._service.offload(
                registry.resolve_resource, resolved, name
            )
            if row is not None:
                registry.check_external(type_name, row)
            desired["resolved_type"] = type_name
            location = f"resources.{name}.metadata"
            desired["metadata"] = await self._service.offload(
                resolved.value, definition.metadata, location, {}
            )
            desired["properties"] = properties
            if row is not None and row["action"] == INIT and row["physical_id"]:
                await self._adopt(resource_type, row, desired)
                return
            if self._stack["action"] == ADOPT:
                desired["action"] = ADOPT
                raise Refused("NotFound", abandon_adopt.NO_RESOURCE_ID)
            await self._create_or_update(resolved, resource_type, desired, row)
        except NotFound as error:
            if row is None or not await self._was_deleted_externally(row):
                await self._record_failure(desired, row, error.message)
        except Refused as error:
            await self._record_failure(desired, row, resolved.without_hidden(error.message))
        except Unavailable as error:
            log.info("%s of %s waits: %s", name, self._stack["name"], error.message)
        except fault.PROGRAMMING_ERRORS as error:
            await self._record_failure(
                desired, row, fault.report_internal_error(error, self._stack["id"])
            )

    async def _create_or_update(
        self,
        resolved: ResolvedTemplate,
        resource_type: ResourceType,
        desired: ResourceRow,
        row: ResourceRow | None,
    ) -> None:
        """Start the action that turns the current resource `row` into the definition `desired`."""
        name, type_name = desired["name"], desired["resolved_type"]
        properties = desired["properties"]
        restored = resolved.restore_entry(name)
        if row is None or row["physical_id"] is None:
            if not await is_paused_by_hook(self._pass, "pre-create", desired, row):
                await self._replace(resolved, resource_type, desired, row)
            return
        if is_partly_updated(row) and await self._was_deleted_externally(row):
            return
        context = self._pass.context_for(row)
        live = await drifted_properties(resolved, context, type_name)
        unchanged = await references.equivalent_properties(context, type_name, properties)
        compared = properties
        if self._stack["action"] == ROLLBACK:
            compared = resource_type.rollback_properties(row["properties"], properties)
        in_place, changes = registry.plan_update(
            row, type_name, compared, unchanged | live, restored
        )
        # The hook applies even if nothing changes.
        if await is_paused_by_hook(self._pass, "pre-update", desired, row):
            return
        if action := resolved.restricted_action(name, changes, in_place=in_place):
            reason = f"ResourceActionRestricted: {action} is restricted for resource."
            await self._reject(row, reason)
            return
        if not in_place:
            await self._replace(resolved, resource_type, desired, row)
            return
        # A failed update may have retired a resource with exactly this definition. Drift does not
        # count as a difference, or two drifted resources would be exchanged in every pass.
        differs = (
            self._retired[name]
            and registry.plan_update(row, type_name, properties, unchanged, restored)[1]
        )
        if differs and await self._reinstate(desired, row, restored, exact=True):
            return
        try:
            registry.check_supported(name, desired["type"], changes, properties)
        except registry.UnsupportedUpdate as error:
            await self._reject(row, error.message)
            return
        if row["data"].get(PORTS_RELEASED):
            if not await self._reclaim_ports(row):
                return
            changes = dict.fromkeys(resource_type.reapplied_properties, IN_PLACE) | changes
        pending_restore: RestoreOrder = restored if restore.is_pending(restored, row) else {}
        await self._update(resource_type, row, desired, changes, pending_restore)

    async def _replace(
        self,
        resolved: ResolvedTemplate,
        resource_type: ResourceType,
        desired: ResourceRow,
        row: ResourceRow | None,
    ) -> None:
        """Replace resource `row`, if any, with a resource that matches `desired`.

        A matching retired resource (replaced or removed earlier, but not yet deleted) is reused. If
        there is none, a new resource is created.
        """
        restored = resolved.restore_entry(desired["name"])
        if await self._reinstate(desired, row, restored):
            return
        if row is None or await self._prepare_for_replace(row):
            desired["data"] = {MARK: resolved.restoring["mark"]} if resolved.restoring else {}
            if policy := await self._service.offload(
                creation_policy.resolve, resolved, desired["name"], desired["resolved_type"]
            ):
                policy["since_us"] = self._stack["started_us"]
                desired["data"][creation_policy.POLICY] = policy
            properties = restore.restore_properties(restored, desired["properties"])
            await self._create(resource_type, desired, row, properties)

    async def _reinstate(
        self,
        desired: ResourceRow,
        row: ResourceRow | None,
        restored: RestoreOrder,
        *,
        exact: bool = False,
    ) -> bool:
        """Replace `row` with a retired resource that matches `desired`; return False if none does.

        A retired resource is one that an update replaced or removed but has not yet deleted.
        """
        retired = map(self._pass.context_for, self._retired[desired["name"]])
        match = await retirement.find_reusable(retired, desired, restored, exact=exact)
        if match is None:
            return False
        async with self._pass.transaction() as db:
            await retirement.reinstate(db, await self._pass.reload(db, match), row)
        self._pass.made_progress = True  # The next pass updates it like any other current resource.
        return True

    async def _reclaim_ports(self, row: ResourceRow) -> bool:
        """Detach the ports of the reinstated server `row` from the servers that replaced it.

        Return True once the ports are free. If `row` is unhealthy, mark it failed and return False.
        """
        if reason := await retirement.health_problem(self._pass.context_for(row)):
            await self._pass.set_resource_status(row, action=CHECK, status=FAILED, reason=reason)
            return False
        return all([await self._prepare_for_replace(other) for other in self._retired[row["name"]]])

    async def _reject(self, row: ResourceRow, reason: str) -> None:
        """Record that the update of a resource was rejected, which fails the stack operation.

        As in Heat, the resource's own status does not change, because it was not modified.
        """
        event: ResourceRow = {**row, "action": UPDATE, "status": FAILED, "reason": reason}
        async with self._pass.transaction() as db:
            data = (await self._pass.reload(db, row))["data"]
            data[UPDATE_REJECTED] = [self._stack["revision"], reason]
            await rows.update(db, RESOURCES, row["id"], {"data": data})
            await stacks.record_event(db, self._service, self._stack, event)
        self._pass.made_progress = True

    async def _was_deleted_externally(self, row: ResourceRow) -> bool:
        """Return True if a resource was deleted out of band, and mark it for replacement."""
        if not exists(row) and not is_partly_updated(row):
            return False
        try:
            await registry.stored_type(row).live_properties(self._pass.context_for(row))
        except NotFound as error:
            await self._pass.set_resource_status(
                row, action=CHECK, status=FAILED, reason=error.message
            )
            return True
        return False

    def _new_row(
        self, definition: ResourceDefinition, type_name: str, dependencies: Iterable[str]
    ) -> ResourceRow:
        now_us = self._service.now_us()
        return {
            **blank_resource(),
            "id": self._service.new_id(),
            "stack_id": self._stack["id"],
            "name": definition.name,
            "type": definition.type,
            "resolved_type": type_name,
            "action": CREATE,
            "status": IN_PROGRESS,
            "reason": "state changed",
            "revision": self._stack["revision"],
            "deletion_policy": definition.deletion_policy,
            "requires": sorted(dependencies),
            "created_us": now_us,
            "updated_us": now_us,
        }

    async def _prepare_for_replace(self, row: ResourceRow) -> bool:
        """Make `row` release anything that its replacement needs. Return True once it has.

        While a server detaches its ports, it is flagged so that a rollback reattaches them. Any
        other resource that must release something is marked as failed, so that a rollback recreates
        it.
        """
        if row["physical_id"] is None:
            return True
        resource_type = registry.stored_type(row)
        try:
            async with self._pass.transaction() as db:
                if await resource_type.release_for_replacement(self._pass.context_for(row)):
                    return True
                if resource_type.reapplied_properties:
                    data = (await self._pass.reload(db, row))["data"]
                    self._pass.made_progress |= not data.get(PORTS_RELEASED)
                    await rows.update(
                        db, RESOURCES, row["id"], {"data": {**data, PORTS_RELEASED: True}}
                    )
                elif not registry.is_broken(row):
                    columns: Partial[ResourceRow] = {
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
        self,
        resource_type: ResourceType,
        desired: ResourceRow,
        previous: ResourceRow | None,
        properties: Mapping[str, Any],
    ) -> None:
        """Atomically create a resource, insert its row and mark `previous` as replaced."""
        context = ResourceContext(self._service, self._stack, desired, properties)
        await resource_type.prepare_create(context)
        async with self._pass.transaction() as db:
            if await rows.count(db, RESOURCES, self._in_tree()) >= ROWS_MAX:
                raise Refused("RequestLimitExceeded", TOO_MANY_RESOURCES)
            desired["physical_id"] = await resource_type.create(context)
            await references.record(context, resource_type)
            await ec2_tags.record(self._pass.context_for(desired))
            desired["data"] = context.data
            if previous is not None and previous["physical_id"] is None:
                await rows.delete(db, RESOURCES, RESOURCES.c.id == previous["id"])
            elif previous is not None:
                await rows.update(db, RESOURCES, previous["id"], {"replaced": True})
            await rows.insert(db, RESOURCES, desired)
            await stacks.record_event(db, self._service, self._stack, desired)
        self._pass.made_progress = True

    async def _adopt(
        self, resource_type: ResourceType, row: ResourceRow, desired: ResourceRow
    ) -> None:
        """Adopt a physical resource that another stack abandoned."""
        if row["physical_id"] == abandon_adopt.NESTED_STACK and not isinstance(
            resource_type, NestedStack
        ):
            raise Refused("NotFound", abandon_adopt.NO_RESOURCE_ID)
        row = {**row, "resolved_type": desired["resolved_type"], "type": desired["type"]}
        extra_data = await resource_type.prepare_update(
            ResourceContext(self._service, self._stack, row, desired["properties"])
        )
        async with self._pass.transaction() as db:
            latest: ResourceRow = {
                **await self._pass.reload(db, row),
                "resolved_type": row["resolved_type"],
                "type": row["type"],
            }
            context = ResourceContext(self._service, self._stack, latest, desired["properties"])
            context.data |= extra_data
            adopted: ResourceRow = {
                **desired,
                "id": row["id"],
                "created_us": row["created_us"],
                "physical_id": await resource_type.adopt(context),
                "data": context.data,
                "action": ADOPT,
            }
            await ec2_tags.record(self._pass.context_for(adopted))
            await rows.update(db, RESOURCES, row["id"], adopted)
            await stacks.record_event(db, self._service, self._stack, adopted)
        self._pass.made_progress = True

    async def _update(
        self,
        resource_type: ResourceType,
        row: ResourceRow,
        desired: ResourceRow,
        changes: Mapping[str, str],
        pending_restore: RestoreOrder,
    ) -> None:
        """Update a resource in place. If no property changed, usually only its row is written.

        The physical resource is also updated if it has failed or is flagged with NEEDS_UPDATE. A
        non-empty `pending_restore` names the snapshot data that overwrites the resource's contents.
        """
        type_columns: Partial[ResourceRow] = {
            "resolved_type": desired["resolved_type"],
            "type": desired["type"],
            "metadata": desired["metadata"],
        }
        columns: Partial[ResourceRow] = {
            **type_columns,
            "revision": desired["revision"],
            "requires": desired["requires"],
            "properties": desired["properties"],
        }
        # A user without permission to delete the resource may not change its deletion policy.
        if not resource_type.admin_only or admins_of(self._stack):
            columns["deletion_policy"] = desired["deletion_policy"]
        properties = restore.restore_properties(pending_restore, desired["properties"])
        needs_update = bool(changes) or row["status"] == FAILED or NEEDS_UPDATE in row["data"]
        extra_data: JsonObject = {}
        if needs_update:
            extra_data = await resource_type.prepare_update(
                ResourceContext(self._service, self._stack, {**row, **type_columns}, properties)
            )
        async with self._pass.transaction() as db:
            latest = await self._pass.reload(db, row)
            context = ResourceContext(
                self._service, self._stack, {**latest, **type_columns}, properties
            )
            context.data |= extra_data
            for flag in (NEEDS_UPDATE, UPDATE_REJECTED, PORTS_RELEASED):
                context.data.pop(flag, None)
            if isinstance(resource_type, NestedStack) and (
                dropped_dependencies := dependencies_of(latest) - set(desired["requires"])
            ):
                context.data[RETIRED_DEPENDENCIES] = sorted(dropped_dependencies)
            if needs_update:
                await resource_type.update(
                    context, {name: properties.get(name) for name in changes}
                )
                context.data |= {MARK: pending_restore["mark"]} if pending_restore else {}
                columns |= {"action": UPDATE, "status": IN_PROGRESS}
                columns |= {"updated_us": desired["updated_us"], "reason": desired["reason"]}
            if properties != latest["properties"]:
                await references.record(context, resource_type)
                ignored_changes.record(context, resource_type, desired["properties"])
            await ec2_tags.record(context)  # An earlier release may have created the resource.
            columns["data"] = context.data
            await rows.update(db, RESOURCES, row["id"], columns)
            if "status" in columns:
                await stacks.record_event(db, self._service, self._stack, {**row, **columns})
        self._pass.made_progress = True

    async def _record_failure(
        self, desired: ResourceRow, row: ResourceRow | None, reason: str
    ) -> None:
        """Record a resource as failed, whether or not it existed before."""
        failed: Partial[ResourceRow] = {"status": FAILED, "reason": reason}
        failed["revision"] = self._stack["revision"]
        async with self._pass.transaction() as db:
            if row is None:
                desired |= failed
                await rows.insert(db, RESOURCES, desired)
            else:
                keeps_action = registry.is_broken(row) or row["action"] == INIT
                failed["action"] = row["action"] if keeps_action else UPDATE
                desired = {**row, **failed}
                await rows.update(db, RESOURCES, row["id"], failed)
            await stacks.record_event(db, self._service, self._stack, desired)
        self._pass.made_progress = True
