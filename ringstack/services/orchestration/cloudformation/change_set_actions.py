"""CloudFormation actions that create, describe, execute and delete change sets."""

from __future__ import annotations

import re
from typing import Any

import msgspec

from core.api.call import ApiRequest
from core.api.query_protocol import QueryFault, invalid
from core.sql import rows
from ringstack.services.orchestration import image_catalog
from ringstack.services.orchestration.admin_rights import contributing_admins
from ringstack.services.orchestration.amazon_names import change_set_arn
from ringstack.services.orchestration.api.view import resolve_or_none
from ringstack.services.orchestration.cloudformation import capabilities, change_sets, view
from ringstack.services.orchestration.cloudformation.backend import (
    call_orchestration,
    find_stack,
    update_stack,
)
from ringstack.services.orchestration.cloudformation.params import (
    Params,
    changes_nothing,
    disables_rollback,
    is_true,
    request_body,
    reusable_stack,
)
from ringstack.services.orchestration.db import exports, stacks
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.change_set import ChangeSetRow, StackRequest
from ringstack.services.orchestration.tables.documents import StoredDefinition
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.definition import (
    ResolvedTemplate,
    StackDefinition,
    build_definition,
)
from ringstack.services.orchestration.template.yaql_client import YaqlEvaluator
from ringstack.services.orchestration.validation import preview

CHANGE_SET_NAME = re.compile(r"[a-zA-Z][-a-zA-Z0-9]{0,127}")


class ChangeSetActions:
    """Handlers for the change set actions."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database, self._region = service.database, service.region

    async def create_change_set(self, call: ApiRequest, params: Params) -> Params:
        """Handle CreateChangeSet, which previews an update or a new stack."""
        name = str(params.get("ChangeSetName"))
        change_set_type = params.get("ChangeSetType") or "UPDATE"
        if CHANGE_SET_NAME.fullmatch(name) is None:
            raise invalid(
                "ChangeSetName must start with a letter and contain only letters, digits and "
                "hyphens"
            )
        if change_set_type not in {"CREATE", "UPDATE"}:
            raise invalid(f"ChangeSetType {str(change_set_type)[:40]} is not supported")
        if is_true(params.get("IncludeNestedStacks")):
            raise invalid("IncludeNestedStacks is not supported")
        row = await self._target_stack(call, params, is_new=change_set_type == "CREATE")
        body = request_body(params, None if row is None else reusable_stack(call, row))
        await self._service.offload(
            capabilities.check, body["template"], params.get("Capabilities")
        )
        if "OnStackFailure" in params:
            body["disable_rollback"] = disables_rollback(params["OnStackFailure"])
        elif change_set_type == "CREATE":
            body["disable_rollback"] = False
        contributors = [body["admins"]] if "admins" in body else []
        body["admins"] = contributing_admins(call.identity, call.identity.project_id, *contributors)
        body["hiders"] = contributing_admins(call.identity, call.identity.project_id)
        definition = await self._service.offload(build_definition, body)
        images = await image_catalog.load(self._service, call, body)
        definition = msgspec.structs.replace(definition, images=images)
        if row is None:
            project_id = call.identity.project_id
            preview_body = {**body, "stack_name": params["StackName"]}
            await call_orchestration(self._service, call, "POST", "stacks/preview", preview_body)
            with_imports = await exports.with_imports_and_region(
                self._service, project_id, definition
            )
            changes = await self._service.offload(
                _new_stack_changes, project_id, params["StackName"], with_imports
            )
        else:
            path = f"stacks/{row['id']}/{row['id']}/preview"
            response = await call_orchestration(self._service, call, "PUT", path, body)
            changes = view.changes(response["resource_changes"])
            if not changes and not await self._service.offload(changes_nothing, row, body):
                changes = [{"Type": "Resource"}]  # Only the outputs change.
        description = str(params.get("Description") or "")
        async with self._database.write() as db:
            if row is None:
                row = self._review_stack_row(call, params["StackName"], body, definition)
                await stacks.insert(db, self._service, row)
            change_set_row = await change_sets.insert(
                db,
                self._service,
                row,
                name,
                body,
                changes,
                kind=change_set_type,
                description=description,
            )
        arn = change_set_arn(name, change_set_row["id"], row["project_id"], self._region)
        return {"Id": arn, "StackId": view.arn_of(row, self._region)}

    async def _target_stack(
        self, call: ApiRequest, params: Params, *, is_new: bool
    ) -> StackRow | None:
        """Return the stack that a change set targets, or None for a new stack.

        Raises:
            QueryFault: The stack's existence does not match the change set type.
        """
        async with self._database.read() as db:
            try:
                row = await find_stack(db, call, params.get("StackName"))
            except QueryFault:
                if not is_new or not params.get("StackName"):
                    raise
                return None
        if is_new and row["action"] != stacks.INIT:
            text = (
                f"Stack [{row['name']}] already exists and cannot be created again with the "
                "changeSet"
            )
            raise invalid(text)
        return row

    def _review_stack_row(
        self, call: ApiRequest, name: str, body: StackRequest, definition: StackDefinition
    ) -> StackRow:
        """Build the row of a new stack that has no resources until its change set is executed."""
        identity = call.identity
        return stacks.new_row(
            self._service,
            name=name,
            project_id=identity.project_id,
            user_id=identity.user_id,
            user_name=identity.user_name,
            action=stacks.INIT,
            status=stacks.COMPLETE,
            reason="User Initiated",
            definition=msgspec.to_builtins(definition),
            tags=body.get("tags", []),
            disable_rollback=False,
        )

    async def _change_set(self, call: ApiRequest, params: Params) -> tuple[ChangeSetRow, StackRow]:
        """Return the requested change set and its stack. Raises QueryFault if not found."""
        name = str(params.get("ChangeSetName"))
        async with self._database.read() as db:
            stack = None
            if params.get("StackName"):
                stack = await find_stack(db, call, params["StackName"])
            row = await change_sets.get(db, name, None if stack is None else stack["id"])
            try:
                return row, await find_stack(db, call, row["stack_id"])
            except QueryFault:  # The change set belongs to another project.
                text = f"ChangeSet [{name[:500]}] does not exist"
                raise QueryFault("ChangeSetNotFound", text, 404) from None

    async def describe_change_set(self, call: ApiRequest, params: Params) -> Params:
        """Handle DescribeChangeSet."""
        row, stack = await self._change_set(call, params)
        definition: StoredDefinition = msgspec.to_builtins(
            await self._service.offload(build_definition, row["request"])
        )
        definition["images"] = await image_catalog.load(self._service, call, row["request"])
        updated_row: StackRow = {
            **stack,
            "definition": {**stack["definition"], **definition, "imports": {}},
        }
        resolved = await self._service.offload(resolve_or_none, updated_row)
        return {
            **view.change_set(stack, row, self._region),
            "Parameters": [] if resolved is None else view.parameters(resolved),
            "Tags": view.tags_of(row["request"].get("tags", stack["tags"])),
            "Changes": [change for change in row["changes"] if "ResourceChange" in change],
        }

    async def list_change_sets(self, call: ApiRequest, params: Params) -> Params:
        """Handle ListChangeSets."""
        async with self._database.read() as db:
            stack = await find_stack(db, call, params.get("StackName"))
            change_set_rows = await change_sets.list_for_stack(db, stack["id"])
        return {"Summaries": [view.change_set(stack, row, self._region) for row in change_set_rows]}

    async def delete_change_set(self, call: ApiRequest, params: Params) -> Params:
        """Handle DeleteChangeSet."""
        row, _ = await self._change_set(call, params)
        async with self._database.write() as db:
            table = change_sets.TABLE
            await rows.delete(db, table, table.c.id == row["id"])
        return {}

    async def execute_change_set(self, call: ApiRequest, params: Params) -> Params:
        """Handle ExecuteChangeSet, if the stack has not changed since the preview."""
        row, stack = await self._change_set(call, params)
        arn = change_set_arn(row["name"], row["id"], stack["project_id"], self._region)
        if row["execution"] != change_sets.AVAILABLE or row["revision"] != stack["revision"]:
            status = row["status"] if row["revision"] == stack["revision"] else "OBSOLETE"
            text = f"ChangeSet [{arn}] cannot be executed in its current status of [{status}]"
            raise QueryFault("InvalidChangeSetStatus", text)
        body = row["request"].copy()
        if "DisableRollback" in params:
            body["disable_rollback"] = is_true(params["DisableRollback"])
        await update_stack(self._service, call, stack, body)
        async with self._database.write() as db:
            await change_sets.delete_for_stack(db, stack["id"])
        return {}


def _new_stack_changes(
    project_id: str, name: str, definition: StackDefinition
) -> list[dict[str, Any]]:
    """Return the change list for a new stack, in which every resource is added."""
    resolved = ResolvedTemplate(
        definition,
        stacks.pseudo_parameters({"id": "", "name": name, "project_id": project_id}),
        evaluate=YaqlEvaluator(),
    )
    return view.changes(preview.changes(resolved, []))
