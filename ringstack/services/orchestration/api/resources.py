"""Stack resource, event and action endpoints under `…/stacks/NAME/ID`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, TypedDict

import sqlalchemy as sa

from core.api import audit
from core.api.body import decode_json
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request
from core.api.paging import by_name
from core.api.route import PUBLIC, Route
from core.fair_lock import REQUESTER
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import Column, SortKey, after_row, fetch_page
from core.sql.table import Partial
from ringstack.services.orchestration.admin_rights import admins_of, contributing_admins
from ringstack.services.orchestration.api import hidden_parameters, view
from ringstack.services.orchestration.api.lookup import find_stack
from ringstack.services.orchestration.api.stack_access import check_not_in_progress
from ringstack.services.orchestration.api.stack_listing import DIALECT
from ringstack.services.orchestration.api.stack_routing import STACK_PATH, reject_deep_nesting
from ringstack.services.orchestration.db import snapshots, stacks
from ringstack.services.orchestration.engine import retirement, rollback
from ringstack.services.orchestration.fault import StackFault
from ringstack.services.orchestration.resources import wait_conditions
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.resources.nova.server_properties import SOFTWARE_CONFIG
from ringstack.services.orchestration.resources.registry import stored_type
from ringstack.services.orchestration.service import Handlers
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRef, StackRow

STACK_ACTIONS = {"suspend": stacks.SUSPEND, "resume": stacks.RESUME, "check": stacks.CHECK}
ACTIONS = (*STACK_ACTIONS, "cancel_update", "cancel_without_rollback")
EVENT_DIALECT = replace(
    DIALECT, limit_default=5000, limit_max=5000, unset=[("limit", ""), ("nested_depth", "")]
)
INACTIVE_OWNER = (
    "The stack's project is disabled, or its owner has no role in it. Update the stack as a "
    "project member to take ownership."
)
RESOURCE_FILTERS = {  # List filter name -> column name.
    **{name: name for name in ("name", "type", "status", "action", "id")},
    "physical_resource_id": "physical_id",
}
EVENT_FILTERS = by_name(
    stacks.EVENTS.c.resource_name,
    stacks.EVENTS.c.resource_type,
    resource_action=stacks.EVENTS.c.action,
    resource_status=stacks.EVENTS.c.status,
)


class MarkBody(TypedDict, total=False):
    """A request to mark a resource. The handler checks the types, for Heat's error message."""

    mark_unhealthy: Any
    resource_status_reason: Any


class Resources(Handlers):
    """Operations on a stack's resources, events and actions."""

    def routes(self) -> list[Route]:
        """Return the resource, signal, event and action routes."""
        item_path = f"{STACK_PATH}/resources/{{resource_name}}"
        return [
            Route(
                "GET", f"{STACK_PATH}/resources", "resource:index", reject_deep_nesting(self.index)
            ),
            Route("GET", item_path, "resource:show", self.show),
            Route("GET", f"{item_path}/metadata", "resource:metadata", self.metadata),
            Route(
                "PATCH", item_path, "resource:mark_unhealthy", self.mark_unhealthy, 200, MarkBody
            ),
            Route("POST", f"{item_path}/signal", "resource:signal", self.signal, 200),
            *(
                Route(method, "/signal/{resource_id}/{secret}", PUBLIC, self.signal_by_secret, 200)
                for method in ("POST", "PUT")
            ),
            Route("GET", "/signal/{resource_id}/{secret}", PUBLIC, self.read_by_secret, 200),
            Route("GET", f"{STACK_PATH}/events", "events:index", self.events),
            Route("GET", f"{item_path}/events", "events:index", self.events),
            Route("GET", f"{item_path}/events/{{event_id}}", "events:show", self.event),
            Route(
                "POST", f"{STACK_PATH}/actions", "actions:action", self.run_action, 200, JsonObject
            ),
        ]

    async def index(self, call: ApiRequest) -> dict[str, Any]:
        """List a stack's resources, including nested stacks up to `nested_depth`."""
        depth = _nested_depth(call)
        async with self._database.read() as db:
            row = await find_stack(db, call)
            stack_resources = await self._with_nested(db, row, depth)
            parents = await _parent_resources(db, row)
            if call.query.flag("with_detail") and await hidden_parameters.must_withhold(
                db, call, row
            ):
                stack_resources = [
                    (stack, _without_values(resource)) for stack, resource in stack_resources
                ]
        if call.query.flag("with_detail") and hidden_parameters.is_read_only(call):
            stack_resources = [
                (stack, hidden_parameters.for_reader(row)) for stack, row in stack_resources
            ]
        valid_filters = {*RESOURCE_FILTERS, "nested_depth", "with_detail"}
        if unknown_filters := sorted({name for name, _ in call.query.fields} - valid_filters):
            raise bad_request(f"Invalid filter parameters {unknown_filters!r:.200}")
        filters = _filters(call, RESOURCE_FILTERS)
        detail = call.query.flag("with_detail")
        dependents = defaultdict[tuple[str, str], set[str]](set)
        for stack, resource in stack_resources:
            for dependency in resource["requires"]:
                dependents[stack["id"], dependency].add(resource["name"])
        return {
            "resources": [
                view.resource(call, stack, resource, detail=detail)
                | {"required_by": sorted(dependents[stack["id"], resource["name"]])}
                | parents.get(stack["id"], {})
                for stack, resource in stack_resources
                if all(resource.get(column) in values for column, values in filters.items())
            ]
        }

    async def _with_nested(
        self, db: Connection, row: StackRow, depth: int
    ) -> list[tuple[StackRow, ResourceRow]]:
        stack_resources = [
            (row, resource) for resource in _visible(await stacks.list_resources(db, row["id"]))
        ]
        if depth:
            nested = await rows.filter_in(
                db, stacks.TABLE, "owner_id", [row["id"]], "created_us", "id"
            )
            for nested_stack in nested:
                if not nested_stack["deleted_us"]:
                    stack_resources += await self._with_nested(db, nested_stack, depth - 1)
        return stack_resources

    async def _load_from_path(
        self, db: Connection, call: ApiRequest
    ) -> tuple[StackRow, ResourceRow]:
        """Return the stack and resource named in the path. Raises Fault 404."""
        stack, name = await find_stack(db, call), call.variables["resource_name"]
        for row in await stacks.resources_by_name(db, stack["id"], name):
            return stack, row
        for row in await _paused_retired(db, stack["id"], name):
            return stack, row
        text = f"The Resource ({name[:255]}) could not be found in Stack {stack['name']}."
        raise StackFault(404, "ResourceNotFound", text)

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return one resource with its attributes."""
        async with self._database.read() as db:
            stack, row = await self._load_from_path(db, call)
            resource_rows = await stacks.list_resources(db, stack["id"])
            parents = await _parent_resources(db, stack)
            if await hidden_parameters.must_withhold(db, call, stack):
                row = _without_values(row)
        if hidden_parameters.is_read_only(call):
            row = hidden_parameters.for_reader(row)
        document = view.resource(call, stack, row, detail=True) | parents.get(stack["id"], {})
        document["required_by"] = sorted(
            other["name"] for other in resource_rows if row["name"] in other["requires"]
        )
        return {"resource": document}

    async def metadata(self, call: ApiRequest) -> dict[str, Any]:
        """Return a resource's metadata.

        For a server with Heat agents, this includes its software deployments. As in Heat, a
        resource of the template whose creation has not started has empty metadata.
        """
        async with self._database.read() as db:
            stack, name = await find_stack(db, call), call.variables["resource_name"]
            if stack["status"] == stacks.IN_PROGRESS and stack["action"] == stacks.CREATE:
                template = stack["definition"]["template"]
                is_declared = name in (template.get("resources") or template.get("Resources") or ())
                if is_declared and not await stacks.resources_by_name(db, stack["id"], name):
                    return {"metadata": {}}
            stack, row = await self._load_from_path(db, call)
            resource_metadata = row["metadata"]
            if row["properties"].get("user_data_format") == SOFTWARE_CONFIG:
                context = ResourceContext(self._service, stack, row, row["properties"])
                resource_metadata = await stored_type(row).guest_document(db, context)
                resource_metadata["deployments"] = [
                    hidden_parameters.masked_config(call, config)
                    for config in resource_metadata["deployments"]
                ]
            is_withheld = await hidden_parameters.must_withhold(db, call, stack)
        if is_withheld:
            resource_metadata = hidden_parameters.mask_values(resource_metadata)
        return {"metadata": resource_metadata}

    async def mark_unhealthy(self, call: ApiRequest) -> None:
        """Mark a resource as unhealthy, so that the next update replaces it, or unmark it."""
        body = call.body_as(MarkBody)
        if not isinstance(is_unhealthy := body.get("mark_unhealthy"), bool):
            raise bad_request("Missing mandatory (mark_unhealthy) key from mark unhealthy request")
        async with self._database.write() as db:
            stack, row = await self._load_from_path(db, call)
            if row["status"] == stacks.IN_PROGRESS:
                raise StackFault(
                    409, "ActionInProgress", f"{row['name']} has an action in progress."
                )
            needs_admin = stored_type(row).admin_only and admins_of(stack)
            if needs_admin and not contributing_admins(call.identity, stack["project_id"]):
                text = (
                    f"{row['name']} can only be marked by an administrator, because marking "
                    "causes its replacement"
                )
                raise StackFault(403, "Forbidden", text)
            if not is_unhealthy and (row["action"], row["status"]) != (stacks.CHECK, stacks.FAILED):
                return  # The resource is not marked as unhealthy.
            status = stacks.FAILED if is_unhealthy else stacks.COMPLETE
            reason = str(body.get("resource_status_reason") or "marked by the user")[:255]
            columns: Partial[ResourceRow] = {
                "action": stacks.CHECK,
                "status": status,
                "reason": reason,
            }
            columns["data"] = {**row["data"], "marked": is_unhealthy}
            await rows.update(db, stacks.RESOURCES, row["id"], columns)
            await stacks.record_event(db, self._service, stack, {**row, **columns})

    async def signal(self, call: ApiRequest) -> None:
        """Send a signal to a resource, or clear its hook, for an authenticated caller."""
        payload = _signal_data(call)
        if "unset_hook" in payload:
            async with self._database.shared_transaction() as db:
                stack, row = await self._load_from_path(db, call)
                paused = await _paused_retired(db, stack["id"], row["name"])
                hook = str(payload["unset_hook"])
                for target in [
                    retired for retired in paused if retired["data"]["hook"][0] == hook
                ] or [row]:
                    await self._clear_hook(db, stack, target, hook)
            return
        async with self._database.read() as db:
            _, row = await self._load_from_path(db, call)
        await self._deliver_signal(row, payload)

    async def _clear_hook(
        self, db: Connection, stack: StackRow, row: ResourceRow, hook: str
    ) -> None:
        """Clear a hook so that the paused action continues. Raises Fault 400 if it is not set."""
        pending_hook = row["data"].get("hook")
        if not pending_hook or pending_hook[0] != hook:
            text = f'The "{hook[:40]}" hook is not defined on {row["name"]}'
            raise StackFault(400, "InvalidBreakPointHook", text)
        data = {name: value for name, value in row["data"].items() if name != "hook"}
        await rows.update(
            db, stacks.RESOURCES, row["id"], {"data": {**data, "cleared": pending_hook}}
        )
        event_row: ResourceRow = {**row, "reason": f"Hook {hook} is cleared"}
        await stacks.record_event(db, self._service, stack, event_row)
        await stacks.wake_worker(db, self._service, stack["root_id"])

    async def _load_by_secret(self, call: ApiRequest) -> ResourceRow:
        """Return the resource whose ID and secret are in the signal URL.

        Raises:
            Fault: 404 for an invalid URL, or 403 if the stack's owner or project has lost access.
        """
        # The caller is unauthenticated, so this must not block writers.
        async with self._database.read() as db:
            row = await rows.by_id(db, stacks.RESOURCES, call.variables["resource_id"])
            if row is None or not wait_conditions.secret_matches(row, call.variables["secret"]):
                text = f"The Resource ({call.variables['resource_id'][:80]}) could not be found."
                raise StackFault(404, "EntityNotFound", text)
            stack = stacks.TABLE.c
            owner = sa.select(stack.project_id, stack.user_id).where(stack.id == row["stack_id"])
            project_id, user_id = (await db.execute(owner)).one()
            REQUESTER.set(project_id)  # Queue the guest's request under its own project.
            if not await self._service.is_owner_active(db, project_id, user_id):
                raise StackFault(403, "Forbidden", INACTIVE_OWNER)
        return row

    async def read_by_secret(self, call: ApiRequest) -> dict[str, Any]:
        """Return a server's metadata and software deployments to its guest agent.

        The request needs no token, because the secret in the URL authorizes it.
        """
        row = await self._load_by_secret(call)
        async with self._database.read() as db:
            stack = await stacks.get(db, row["stack_id"])
            context = ResourceContext(self._service, stack, row, row["properties"])
            return await stored_type(row).guest_document(db, context)

    async def signal_by_secret(self, call: ApiRequest) -> None:
        """Send a signal to a resource, authorized by the secret in the URL."""
        payload = _signal_data(call)
        await self._deliver_signal(await self._load_by_secret(call), payload)

    async def _deliver_signal(self, resource: ResourceRow, payload: JsonObject) -> None:
        """Deliver a signal, masking hidden values in its event text.

        Masking can take seconds, so it happens before the write transaction.

        Raises:
            Fault: 400 for an invalid signal, or 404 if the resource was deleted.
        """
        async with self._database.read() as db:
            stack = await stacks.get(db, resource["stack_id"])
        _, reason = stored_type(resource).handle_signal(resource["data"], payload)
        masked_reason = await self._service.offload(stacks.without_hidden, stack, reason)
        async with self._database.shared_transaction() as db:
            row = await rows.by_id(db, stacks.RESOURCES, resource["id"])
            if row is None:
                raise StackFault(404, "EntityNotFound", f"{resource['name']} was just deleted.")
            await self._apply_signal(
                db, row, payload, "" if masked_reason == reason else masked_reason
            )

    async def _apply_signal(
        self, db: Connection, row: ResourceRow, payload: JsonObject, masked_reason: str
    ) -> None:
        """Apply a signal to a resource, record an event and wake the stack's worker.

        A non-empty `masked_reason` replaces the event's reason. Raises Fault 400 for an invalid
        signal.
        """
        stack = await stacks.get(db, row["stack_id"])
        resource_type = stored_type(row)
        data, reason = resource_type.handle_signal(row["data"], payload)
        await rows.update(db, stacks.RESOURCES, row["id"], {"data": data})
        await resource_type.apply_signal(
            db, ResourceContext(self._service, stack, {**row, "data": data}, row["properties"])
        )
        event_row: ResourceRow = {
            **row,
            "action": stacks.SIGNAL,
            "status": stacks.COMPLETE,
            "reason": masked_reason or reason,
        }
        await stacks.record_event(db, self._service, stack, event_row)
        await stacks.wake_worker(db, self._service, stack["root_id"])

    async def events(self, call: ApiRequest) -> dict[str, Any]:
        """List a stack's events, oldest first by default.

        With `nested_depth`, events of nested stacks are included, even of deleted ones.
        """
        depth, event_columns = _nested_depth(call), stacks.EVENTS.c
        request = EVENT_DIALECT.page(call.query, *_order(call, is_nested=bool(depth)))
        conditions: list[sa.ColumnElement[bool]] = [
            column.in_(call.query.values(name))
            for name, column in EVENT_FILTERS.items()
            if name in call.query
        ]
        if "resource_name" in call.variables:
            conditions.append(event_columns.resource_name == call.variables["resource_name"])
        async with self._database.read() as db:
            root = await find_stack(db, call)
            tree = stacks.tree(root["id"], depth)
            in_tree = sa.select(stacks.EVENTS).where(event_columns.stack_id.in_(tree))
            if request.marker:  # The marker event need not match the filters.
                marked = in_tree.where(event_columns.id == request.marker)
                if (after := await after_row(db, marked, request.order)) is not None:
                    conditions.append(after)
                elif request.order[0].descending:  # It was purged, and so were all older events.
                    return {"events": []}
            statement = in_tree.where(*conditions)
            event_rows = (await fetch_page(db, statement, request._replace(marker=None))).rows
            names = rows.select_as(stacks.TABLE, StackRef)
            stack_rows = await rows.fetch_all(db, names.where(stacks.TABLE.c.id.in_(tree)))
        by_id = {stack["id"]: stack for stack in stack_rows}
        # Heat's client builds the path of a nested stack from the name in this field.
        for row in event_rows:
            is_create_start = (row["action"], row["status"]) == (stacks.CREATE, stacks.IN_PROGRESS)
            physical_id = row["physical_id"]
            if is_create_start and physical_id != row["stack_id"] and physical_id in by_id:
                row["physical_id"] = by_id[physical_id]["name"]
        extra_links = [{"href": view.url(call, root), "rel": "root_stack"}] if depth else []
        return {
            "events": [
                view.event(call, by_id[row["stack_id"]], row, *extra_links) for row in event_rows
            ]
        }

    async def event(self, call: ApiRequest) -> dict[str, Any]:
        """Return one event."""
        async with self._database.read() as db:
            stack = await find_stack(db, call)
            row = await rows.by_id(db, stacks.EVENTS, call.variables["event_id"])
        if row is None or row["stack_id"] != stack["id"]:
            raise StackFault(404, "EntityNotFound", "The Event could not be found.")
        return {
            "event": {
                **view.event(call, stack, row),
                "resource_type": row["resource_type"],
                "resource_properties": {},
            }
        }

    async def run_action(self, call: ApiRequest) -> ApiResponse:
        """Run a stack action: check, suspend, resume, or cancel with or without rollback."""
        body = call.body_as(JsonObject)
        if len(body) != 1:
            raise bad_request("Action specified must be exactly one of " + ", ".join(ACTIONS))
        action = next(iter(body))
        if action not in ACTIONS:
            raise bad_request(f"Invalid action {action[:40]} specified")
        call.request.context[audit.ACTION] = action
        async with self._database.write() as db:
            row = await find_stack(db, call)
            if action in STACK_ACTIONS:
                columns = self._action_columns(row, STACK_ACTIONS[action])
            else:
                columns = _cancel_columns(row, roll_back=action == "cancel_update")
                if "definition" in columns and not contributing_admins(
                    call.identity, row["project_id"]
                ):
                    columns["definition"] = {**columns["definition"], "admins": ()}
                await self._cancel_action(db, row, columns)
            if columns:
                columns |= {"revision": row["revision"] + 1, "started_us": self._service.now_us()}
                row = await stacks.update_stack(db, self._service, row, **columns)
                await stacks.enqueue(db, self._service, row)
        return ApiResponse(None)

    async def _cancel_action(
        self, db: Connection, row: StackRow, columns: Partial[StackRow]
    ) -> None:
        """Stop the work of a cancelled action. `columns` holds the stack's new values."""
        if row["action"] == stacks.SNAPSHOT:
            await snapshots.end(db, self._service, row, stacks.FAILED, columns["reason"])
            return
        if "definition" in columns:
            await rollback.undo(db, row["id"])
        else:
            await self._stop_removals(db, row["id"])
        # Otherwise, nested stacks would continue the action.
        await stacks.interrupt(db, self._service, row["id"])

    async def _stop_removals(self, db: Connection, stack_id: str) -> None:
        """Mark in-progress deletions of nested stacks and of wait-only resources as failed.

        A wait-only resource has a type that sets `only_waits`, such as a wait condition. The next
        stack deletion retries these deletions. Deletions already started in other services
        continue.
        """
        interrupted: Partial[ResourceRow] = {"status": stacks.FAILED, "reason": stacks.INTERRUPTED}
        resource_columns = stacks.RESOURCES.c
        being_deleted = (
            resource_columns.action == stacks.DELETE,
            resource_columns.status == stacks.IN_PROGRESS,
        )
        deleting = stacks.RESOURCES.select().where(
            resource_columns.stack_id.in_(stacks.tree(stack_id)), *being_deleted
        )
        for resource in await rows.fetch_all(db, deleting):
            nested = await rows.first_by(
                db, stacks.TABLE, id=resource["physical_id"] or "", owner_id=resource["stack_id"]
            )
            if stored_type(resource).only_waits and not (nested and nested["deleted_us"]):
                await rows.update(db, stacks.RESOURCES, resource["id"], interrupted)
            if nested is not None and nested["status"] == stacks.IN_PROGRESS:
                changes: Partial[StackRow] = {"status": stacks.FAILED, "reason": stacks.INTERRUPTED}
                changes["revision"] = nested["revision"] + 1
                await stacks.update_stack(db, self._service, nested, **changes)
                await stacks.interrupt(db, self._service, nested["id"])

    def _action_columns(self, row: StackRow, action: str) -> Partial[StackRow]:
        """Return the column changes that start a suspend, resume or check.

        The result is empty if the suspend or resume is already complete.

        Raises:
            Fault: 409 if another action is in progress.
        """
        check_not_in_progress(row)
        if row["action"] == action != stacks.CHECK and row["status"] == stacks.COMPLETE:
            return {}
        reason = f"Stack {action} started"
        return {"action": action, "status": stacks.IN_PROGRESS, "reason": reason}


def _is_paused_retired(resource: ResourceRow) -> bool:
    """Return True if a replaced or removed resource waits at a pre-delete or post-delete hook."""
    hook = resource["data"].get("hook") or [""]
    return bool(resource["replaced"] and hook[0].endswith("-delete"))


async def _paused_retired(db: Connection, stack_id: str, name: str) -> list[ResourceRow]:
    columns = stacks.RESOURCES.c
    conditions = columns.stack_id == stack_id, columns.name == name, columns.replaced
    retired = await rows.fetch_all(db, stacks.RESOURCES.select().where(*conditions))
    return list(filter(_is_paused_retired, retired))


def _visible(resources: list[ResourceRow]) -> list[ResourceRow]:
    """Return the resources that the API shows for a stack.

    These are the current resources, plus removed resources whose deletion is paused at a hook.
    Clients need to see the latter to clear the hook.
    """
    current = {row["name"]: row for row in resources if not row["replaced"]}
    paused = {row["name"]: row for row in resources if _is_paused_retired(row)}
    return [*current.values(), *(row for name, row in paused.items() if name not in current)]


def _signal_data(call: ApiRequest) -> JsonObject:
    """Return the signal's data. Clients send `null` or no body for none. Raises Fault 400."""
    try:
        payload = decode_json(call.raw) if call.raw.strip() else None
    except ValueError:
        raise bad_request("Signal data is not JSON.") from None
    if payload is not None and not isinstance(payload, dict):
        raise bad_request("Signal data is not an object.")
    return payload or {}


async def _parent_resources(db: Connection, stack: StackRow) -> dict[str, JsonObject]:
    """Return the `parent_resource` field for each nested stack of a tree, by stack ID."""
    columns, table = stacks.RESOURCES.c, stacks.TABLE.c
    statement = sa.select(table.id, columns.name).where(
        table.root_id == stack["root_id"],
        columns.stack_id == table.owner_id,
        columns.physical_id == table.id,
    )
    parents = await rows.fetch_tuples(db, statement)
    return {stack_id: {"parent_resource": name} for stack_id, name in parents}


def _without_values(row: ResourceRow) -> ResourceRow:
    return {**row, "attributes": hidden_parameters.mask_values(row["attributes"])}


def _nested_depth(call: ApiRequest) -> int:
    return min(EVENT_DIALECT.integer(call.query, "nested_depth") or 0, stacks.DEPTH_MAX)


def _order(call: ApiRequest, *, is_nested: bool) -> list[SortKey]:
    """Return the sort order of events.

    Heat's client sorts by any other keys itself. Raises Fault 400 for an invalid direction.
    """
    direction = call.query.get("sort_dir") or "asc"
    if direction not in {"asc", "desc"}:
        raise bad_request(f"Unknown sort direction {direction[:20]}, must be asc or desc.")
    event = stacks.EVENTS.c
    columns: list[Column] = [event.created_us, event.stack_id] if is_nested else []
    keys = [key for key in call.query.values("sort_keys") if key in {"event_time", "resource_type"}]
    if keys[:1] == ["resource_type"]:
        columns.insert(0, event.resource_type)
    return [SortKey(column, direction == "desc") for column in (*columns, event.number)]


def _filters(call: ApiRequest, columns: Mapping[str, str]) -> dict[str, list[str]]:
    """Return the filter values by column. Several values for one column are ORed."""
    values_by_column = defaultdict[str, list[str]](list)
    for name, value in call.query.fields:
        if name in columns:
            values_by_column[columns[name]].append(value)
    return values_by_column


def _cancel_columns(row: StackRow, *, roll_back: bool) -> Partial[StackRow]:
    """Return the column changes for a cancelled stack action.

    Raises:
        Fault: 400 if no action is in progress or rollback is no longer possible.
    """
    if row["status"] != stacks.IN_PROGRESS:
        raise bad_request("Cancelling update when stack is not in progress is not allowed")
    text = f"Stack {row['action']} cancelled by user"
    if roll_back and retirement.is_committed(row):
        raise bad_request(
            f"Cannot roll back stack {row['name']}: the update has succeeded and is deleting "
            "the old resources. Wait for it to finish, or cancel it without rollback."
        )
    previous = row["previous_definition"]
    if roll_back and row["action"] in {stacks.UPDATE, stacks.RESTORE} and previous is not None:
        return {"action": stacks.ROLLBACK, "reason": text, "definition": previous}
    return {"status": stacks.FAILED, "reason": text}
