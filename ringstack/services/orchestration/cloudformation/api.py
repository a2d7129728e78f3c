"""CloudFormation query API, a second interface to the same stacks.

Mutating actions call the Orchestration API with the caller's rights, so both APIs enforce the same
rules. Unsupported parameters are rejected by name. Reference: AWS CloudFormation API Reference,
2010-05-15.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import msgspec
import sqlalchemy as sa

from core.api import audit
from core.api.call import ApiRequest, ApiResponse
from core.api.query_protocol import (
    COMMON_PARAMETER,
    FORM,
    XML,
    QueryFault,
    invalid,
    nested,
    success_document,
)
from core.api.route import OWN, Route
from core.errors import Refused
from core.sql import rows
from ringstack.services.ec2.mapping import ids
from ringstack.services.orchestration import image_catalog
from ringstack.services.orchestration.api import hidden_parameters
from ringstack.services.orchestration.api.view import (
    mask_credentials,
    masked,
    resolve_or_none,
    text_of,
)
from ringstack.services.orchestration.cloudformation import capabilities, change_sets, signals, view
from ringstack.services.orchestration.cloudformation.backend import (
    call_orchestration,
    find_stack,
    update_stack,
)
from ringstack.services.orchestration.cloudformation.change_set_actions import ChangeSetActions
from ringstack.services.orchestration.cloudformation.params import (
    Params,
    changes_nothing,
    check_parameter,
    disables_rollback,
    is_true,
    request_body,
    reusable_stack,
)
from ringstack.services.orchestration.containers import Owner
from ringstack.services.orchestration.db import exports, stacks
from ringstack.services.orchestration.fault import TOO_DEEP, TemplateFault
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRef, StackRow
from ringstack.services.orchestration.template.hot import load_document
from ringstack.services.orchestration.template.languages import parse_template
from ringstack.services.orchestration.template.value_checks import as_integer

FORM_BYTES_MAX = 2 << 20
NAMESPACE = "http://cloudformation.amazonaws.com/doc/2010-05-15/"
NO_UPDATE = "No updates are to be performed."
TEMPLATE_PARAMS = {"TemplateBody", "TemplateURL", "UsePreviousTemplate"}
STACK_PARAMS = {"StackName", "Parameters", "Tags", "Capabilities", *TEMPLATE_PARAMS}
IGNORED_PARAMS = {"ClientRequestToken"}
Handler = Callable[[ApiRequest, Params], Awaitable[Mapping[str, Any] | None]]


class Operation(NamedTuple):
    """CloudFormation action: its Orchestration policy rule, handler and parameters."""

    rule: str
    handler: Handler
    parameters: Collection[str]


class CloudFormation:
    """Handlers for the supported CloudFormation actions."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database, self._region = service.database, service.region
        change_set_actions = ChangeSetActions(service)
        self.operations = {
            "CancelUpdateStack": Operation(
                "actions:action", self.cancel, {"StackName", "ClientRequestToken"}
            ),
            "CreateChangeSet": Operation(
                "stacks:create",
                change_set_actions.create_change_set,
                STACK_PARAMS
                | IGNORED_PARAMS
                | {"ChangeSetName", "ChangeSetType", "ClientToken", "Description"}
                | {"IncludeNestedStacks", "OnStackFailure"},
            ),
            "CreateStack": Operation(
                "stacks:create",
                self.create,
                STACK_PARAMS
                | IGNORED_PARAMS
                | {"DisableRollback", "OnFailure", "TimeoutInMinutes"},
            ),
            "DeleteChangeSet": Operation(
                "stacks:update",
                change_set_actions.delete_change_set,
                {"ChangeSetName", "StackName"},
            ),
            "DeleteStack": Operation(
                "stacks:delete", self.delete, {"StackName", "ClientRequestToken"}
            ),
            "DescribeChangeSet": Operation(
                "stacks:show",
                change_set_actions.describe_change_set,
                {"ChangeSetName", "StackName", "IncludePropertyValues"},
            ),
            "DescribeStackEvents": Operation("events:index", self.events, {"StackName"}),
            "DescribeStackResource": Operation(
                "resource:show", self.resource, {"StackName", "LogicalResourceId"}
            ),
            "DescribeStackResources": Operation(
                "resource:index",
                self.resources,
                {"StackName", "LogicalResourceId", "PhysicalResourceId"},
            ),
            "DescribeStacks": Operation("stacks:show", self.describe, {"StackName"}),
            "ExecuteChangeSet": Operation(
                "stacks:update",
                change_set_actions.execute_change_set,
                {"ChangeSetName", "StackName", "ClientRequestToken", "DisableRollback"},
            ),
            "GetTemplate": Operation(
                "stacks:template", self.template, {"StackName", "ChangeSetName", "TemplateStage"}
            ),
            "GetTemplateSummary": Operation(
                "stacks:validate_template", self.summarize, {"StackName", *TEMPLATE_PARAMS}
            ),
            "ListChangeSets": Operation(
                "stacks:show", change_set_actions.list_change_sets, {"StackName"}
            ),
            "ListExports": Operation("stacks:index", self.list_exports, ()),
            "ListImports": Operation("stacks:index", self.list_imports, {"ExportName"}),
            "ListStackResources": Operation("resource:index", self.list_resources, {"StackName"}),
            "ListStacks": Operation("stacks:index", self.list_stacks, {"StackStatusFilter"}),
            signals.ACTION: Operation(
                "resource:signal", partial(signals.signal_resource, service), signals.PARAMETERS
            ),
            "UpdateStack": Operation(
                "stacks:update", self.update, STACK_PARAMS | IGNORED_PARAMS | {"DisableRollback"}
            ),
            "ValidateTemplate": Operation(
                "stacks:validate_template", self.validate, TEMPLATE_PARAMS
            ),
        }

    def routes(self) -> list[Route]:
        """Return the routes. All actions share one path and are selected by `Action`."""
        return [Route(method, "/", OWN, self.dispatch, streams=True) for method in ("GET", "POST")]

    async def dispatch(self, call: ApiRequest) -> ApiResponse:
        """Dispatch a request to the handler for its `Action` parameter."""
        params = nested(call.request.context[FORM])
        action = str(params.get("Action", ""))
        operation = self.operations.get(action)
        if operation is None:
            if not action:
                raise QueryFault("MissingAction", "the request has no Action")
            text = f"The action {action[:80]} is not supported or not valid for this web service."
            raise QueryFault("InvalidAction", text)
        if call.identity.access_limited or not call.identity.project_id:
            raise QueryFault(
                "AccessDenied",
                "this API requires project-scoped credentials without access rules",
                403,
            )
        if not signals.is_role_session(call):
            call.allow(operation.rule, of={"project_id": call.identity.project_id})
        elif action != signals.ACTION:
            raise signals.access_denied(action)
        action_params = {
            name: value
            for name, value in params.items()
            if COMMON_PARAMETER.fullmatch(name) is None
        }
        for name, value in action_params.items():
            if name not in operation.parameters and value not in ("", [], {}):
                raise invalid(f"{name[:80]} is not supported")
            check_parameter(name, value)
        if url := action_params.get("TemplateURL"):
            action_params["TemplateBody"] = await self._fetch_template(call, str(url))
        try:
            result = await operation.handler(call, action_params)
        except TemplateFault as error:
            raise invalid(f"Template error: {error.message}") from None
        except RecursionError:
            raise invalid(TOO_DEEP) from None
        audit.note_result(call.request, result)
        rendered = None if result is None else await mask_credentials(self._service, call, result)
        return ApiResponse(
            success_document(NAMESPACE, action, rendered, call.request_id), headers=(XML,)
        )

    async def _fetch_template(self, call: ApiRequest, url: str) -> str:
        """Fetch a template from an object in the caller's project.

        Raises QueryFault on failure. `aws cloudformation deploy --s3-bucket` uploads large
        templates there.
        """
        owner: Owner = {"project_id": call.identity.project_id, "user_id": call.identity.user_id}
        try:
            return await self._service.containers.fetch_template(owner, url)
        except Refused as error:
            raise invalid(error.message) from None

    # -- Stacks -----------------------------------------------------------------------------------

    async def create(self, call: ApiRequest, params: Params) -> Params:
        """Handle CreateStack."""
        body = request_body(params, None)
        await self._service.offload(
            capabilities.check, body["template"], params.get("Capabilities")
        )
        disable_rollback = is_true(params.get("DisableRollback"))
        if "OnFailure" in params:
            disable_rollback = disables_rollback(params["OnFailure"])
        body |= {"stack_name": params.get("StackName"), "disable_rollback": disable_rollback}
        if params.get("TimeoutInMinutes"):
            body["timeout_mins"] = as_integer(params["TimeoutInMinutes"], "TimeoutInMinutes")
        response = await call_orchestration(self._service, call, "POST", "stacks", body)
        return {"StackId": await self._arn(call, response["stack"]["id"])}

    async def _arn(self, call: ApiRequest, stack_id: str) -> str:
        async with self._database.read() as db:
            return view.arn_of(await find_stack(db, call, stack_id), self._region)

    async def update(self, call: ApiRequest, params: Params) -> Params:
        """Handle UpdateStack."""
        async with self._database.read() as db:
            row = await find_stack(db, call, params.get("StackName"))
        body = request_body(params, reusable_stack(call, row))
        await self._service.offload(
            capabilities.check, body["template"], params.get("Capabilities")
        )
        images = await image_catalog.load(self._service, call, body)
        has_same_images = images == row["definition"].get("images", {})
        if has_same_images and await self._service.offload(changes_nothing, row, body):
            raise invalid(NO_UPDATE)
        if "DisableRollback" in params:
            body["disable_rollback"] = is_true(params["DisableRollback"])
        await update_stack(self._service, call, row, body)
        return {"StackId": view.arn_of(row, self._region)}

    async def cancel(self, call: ApiRequest, params: Params) -> None:
        """Handle CancelUpdateStack, which cancels a stack's update or snapshot restore.

        Any other action is rejected. The check and the cancellation share one transaction, so that
        a rollback that starts concurrently is not cancelled by mistake.
        """
        async with self._database.shared_transaction() as db:
            row = await find_stack(db, call, params.get("StackName"))
            if row["action"] not in {stacks.UPDATE, stacks.RESTORE}:
                raise invalid("CancelUpdateStack cannot be called from current stack status")
            path = f"stacks/{row['id']}/{row['id']}/actions"
            await call_orchestration(self._service, call, "POST", path, {"cancel_update": None})

    async def delete(self, call: ApiRequest, params: Params) -> None:
        """Handle DeleteStack. Deleting a stack that does not exist succeeds."""
        async with self._database.read() as db:
            try:
                row = await find_stack(db, call, params.get("StackName"))
            except QueryFault:
                if not params.get("StackName"):
                    raise
                return
        if not row["deleted_us"]:
            await call_orchestration(
                self._service, call, "DELETE", f"stacks/{row['id']}/{row['id']}"
            )

    async def describe(self, call: ApiRequest, params: Params) -> Params:
        """Handle DescribeStacks."""
        table = stacks.TABLE
        async with self._database.read() as db:
            if params.get("StackName"):
                stack_ids = [(await find_stack(db, call, params["StackName"]))["id"]]
            else:
                conditions = (
                    table.c.project_id == call.identity.project_id,
                    table.c.deleted_us == 0,
                )
                statement = sa.select(table.c.id).where(*conditions, table.c.owner_id.is_(None))
                statement = statement.order_by(table.c.created_us.desc(), table.c.id)
                stack_ids = await rows.fetch_values(db, statement)
        # Describe the stacks one at a time, because they can be large.
        descriptions = [await self._describe_by_id(call, stack_id) for stack_id in stack_ids]
        return {"Stacks": [description for description in descriptions if description is not None]}

    async def _describe_by_id(self, call: ApiRequest, stack_id: str) -> Params | None:
        async with self._database.read() as db:
            row = await rows.by_id(db, stacks.TABLE, stack_id)
            if row is None:
                return None
            resource_rows = await stacks.list_resources(db, stack_id)
            is_withheld = await hidden_parameters.may_derive_from_hidden(db, call, row)
        description = await self._service.offload(_describe_stack, row, resource_rows, self._region)
        if is_withheld and "Parameters" in description:
            for entry in description["Parameters"]:
                entry["ParameterValue"] = view.HIDDEN
                entry.pop("ResolvedValue", None)
            for entry in description["Outputs"]:
                entry["OutputValue"] = await self._service.offload(
                    masked, row["definition"], entry["OutputValue"]
                )
        return description

    async def list_stacks(self, call: ApiRequest, params: Params) -> Params:
        """Handle ListStacks, which includes deleted stacks."""
        table, statuses = stacks.TABLE, params.get("StackStatusFilter") or ()
        conditions = (table.c.project_id == call.identity.project_id, table.c.owner_id.is_(None))
        statement = view.SELECT_SUMMARY.where(*conditions).order_by(
            table.c.created_us.desc(), table.c.id
        )
        async with self._database.read() as db:
            stack_rows = await rows.fetch_as(
                db, view.SummaryRow, statement.limit(stacks.STACKS_MAX)
            )
        summaries = [
            view.summary(row, self._region, has_previous=bool(row["has_previous"]))
            for row in stack_rows
        ]
        return {
            "StackSummaries": [
                summary
                for summary in summaries
                if not statuses or summary["StackStatus"] in statuses
            ]
        }

    async def events(self, call: ApiRequest, params: Params) -> Params:
        """Handle DescribeStackEvents, returning the newest event first."""
        table = stacks.EVENTS
        async with self._database.read() as db:
            stack = await find_stack(db, call, params.get("StackName"))
            statement = sa.select(table).where(table.c.stack_id == stack["id"])
            event_rows = await rows.fetch_all(db, statement.order_by(table.c.number.desc()))
        return {"StackEvents": [view.event(stack, row, self._region) for row in event_rows]}

    # -- Resources --------------------------------------------------------------------------------

    async def _resources(self, call: ApiRequest, name: Any) -> tuple[StackRow, list[ResourceRow]]:
        async with self._database.read() as db:
            stack = await find_stack(db, call, name)
            resource_rows = await stacks.list_resources(db, stack["id"])
            if await hidden_parameters.must_withhold(db, call, stack):
                resource_rows = [
                    {**row, "metadata": hidden_parameters.mask_values(row["metadata"])}
                    for row in resource_rows
                ]
        return stack, [row for row in resource_rows if not row["replaced"]]

    async def resources(self, call: ApiRequest, params: Params) -> Params:
        """Handle DescribeStackResources, by stack name or by physical resource ID."""
        name = params.get("StackName")
        if physical_id := params.get("PhysicalResourceId"):
            name = await self._find_owning_stack(call, physical_id)
        stack, resource_rows = await self._resources(call, name)
        logical_id = params.get("LogicalResourceId")
        matches = [row for row in resource_rows if logical_id in {None, row["name"]}]
        return {"StackResources": [view.resource(stack, row, self._region) for row in matches]}

    async def _find_owning_stack(self, call: ApiRequest, physical_id: str) -> str:
        """Return the ID of the project's stack that owns a physical resource.

        Raises:
            QueryFault: No such stack exists.
        """
        resource_columns, stack_columns = stacks.RESOURCES.c, stacks.TABLE.c
        is_match = resource_columns.physical_id == physical_id
        if ids.EC2_ID.fullmatch(physical_id):
            is_match |= resource_columns.physical_id.between(*ids.uuid_range(physical_id))
        conditions = (
            is_match,
            stack_columns.project_id == call.identity.project_id,
        )
        statement = sa.select(stack_columns.id).join_from(
            stacks.RESOURCES, stacks.TABLE, stack_columns.id == resource_columns.stack_id
        )
        async with self._database.read() as db:
            stack_ids = await rows.fetch_values(
                db, statement.where(*conditions, stack_columns.deleted_us == 0).limit(1)
            )
        if not stack_ids:
            raise invalid(f"Stack for {physical_id[:200]} does not exist")
        return stack_ids[0]

    async def resource(self, call: ApiRequest, params: Params) -> Params:
        """Handle DescribeStackResource."""
        stack, resource_rows = await self._resources(call, params.get("StackName"))
        name = str(params.get("LogicalResourceId"))
        for row in resource_rows:
            if row["name"] == name:
                return {"StackResourceDetail": view.resource(stack, row, self._region, detail=True)}
        raise invalid(f"Resource {name[:200]} does not exist for stack {stack['name']}")

    async def list_resources(self, call: ApiRequest, params: Params) -> Params:
        """Handle ListStackResources."""
        stack, resource_rows = await self._resources(call, params.get("StackName"))
        summaries = [view.resource(stack, row, self._region, detail=True) for row in resource_rows]
        for summary in summaries:
            for name in ("StackName", "StackId", "Metadata"):
                del summary[name]
        return {"StackResourceSummaries": summaries}

    # -- Templates --------------------------------------------------------------------------------

    async def template(self, call: ApiRequest, params: Params) -> Params:
        """Handle GetTemplate."""
        async with self._database.read() as db:
            stack_id = None
            if params.get("StackName"):
                row = await find_stack(db, call, params["StackName"])
                body: Any = await hidden_parameters.masked_template_of(db, call, row)
                stack_id = row["id"]
            if params.get("ChangeSetName"):
                change_set_row = await change_sets.get(db, params["ChangeSetName"], stack_id)
                await find_stack(db, call, change_set_row["stack_id"])
                body = change_set_row["request"]["template"]
            elif stack_id is None:
                raise invalid("StackName is missing")
        if not params.get("ChangeSetName"):
            body = await self._service.offload(masked, row["definition"], body)
        elif hidden_parameters.is_read_only(call):
            raw = (
                await self._service.offload(load_document, body) if isinstance(body, str) else body
            )
            if (without_defaults := hidden_parameters.without_defaults(raw)) != raw:
                body = without_defaults
        text = body if isinstance(body, str) else msgspec.json.encode(body).decode()
        return {"TemplateBody": text, "StagesAvailable": ["Original", "Processed"]}

    async def summarize(self, call: ApiRequest, params: Params) -> Params:
        """Handle GetTemplateSummary."""
        if params.get("StackName"):
            async with self._database.read() as db:
                row = await find_stack(db, call, params["StackName"])
                if await hidden_parameters.may_derive_from_hidden(db, call, row):
                    text = (
                        f"the template of {row['name']} may contain values derived from "
                        "hidden parameters"
                    )
                    raise QueryFault("AccessDenied", text, 403)
            raw = row["definition"]["template"]
        else:
            raw = await self._service.offload(
                load_document, str(request_body(params, None)["template"])
            )
        template = await self._service.offload(parse_template, raw)
        return {
            "Parameters": view.parameter_declarations(raw, template),
            "Description": template.description or None,
            "ResourceTypes": sorted({resource.type for resource in template.resources.values()}),
            "Version": template.version,
            "DeclaredTransforms": [],
            **capabilities.required_by(raw),
        }

    async def validate(self, call: ApiRequest, params: Params) -> Params:
        """Handle ValidateTemplate."""
        template = request_body(params, None)["template"]
        validation = await call_orchestration(
            self._service, call, "POST", "validate", {"template": template}
        )
        # The response has no field for warnings, so they become errors.
        if warnings := validation.get("Warnings"):
            raise invalid(warnings[0])
        raw = await self._service.offload(load_document, str(template))
        parsed_template = await self._service.offload(parse_template, raw)
        names = ("ParameterKey", "DefaultValue", "NoEcho", "Description")
        parameters = [
            {name: parameter[name] for name in names}
            for parameter in view.parameter_declarations(raw, parsed_template)
        ]
        return {
            "Parameters": parameters,
            "Description": parsed_template.description or None,
            **capabilities.required_by(raw),
        }

    async def list_exports(self, call: ApiRequest, params: Params) -> Params:
        """Handle ListExports."""
        del params
        async with self._database.read() as db:
            export_rows = await exports.list_for_project(db, call.identity.project_id)
            stack_ids = {export_row["stack_id"] for export_row in export_rows}
            statement = rows.select_as(stacks.TABLE, StackRef)
            exporters = await rows.fetch_all(db, statement.where(stacks.TABLE.c.id.in_(stack_ids)))
        stacks_by_id = {row["id"]: row for row in exporters}
        return {
            "Exports": [
                {
                    "ExportingStackId": view.arn_of(
                        stacks_by_id[export_row["stack_id"]], self._region
                    ),
                    "Name": export_row["name"],
                    "Value": text_of(export_row["value"]),
                }
                for export_row in export_rows
                if export_row["stack_id"] in stacks_by_id
            ]
        }

    async def list_imports(self, call: ApiRequest, params: Params) -> Params:
        """Handle ListImports."""
        name = str(params.get("ExportName"))
        async with self._database.read() as db:
            importers = await exports.importers(db, call.identity.project_id, [name])
        if not importers[name]:
            raise invalid(f"Export '{name[:255]}' is not imported by any stack.")
        return {"Imports": importers[name]}


def _describe_stack(row: StackRow, resource_rows: Sequence[ResourceRow], region: str) -> Params:
    """Return a stack's description, including its outputs."""
    resolved = resolve_or_none(row)
    if resolved is None or row["deleted_us"]:
        return view.stack(row, region, resolved, {}, {})
    resolved.add_resource_data(resource_rows)
    outputs = {name: resolved.output(name) for name in resolved.template.outputs}
    exported = {
        name: str(resolved.value(output.export, name))
        for name, output in resolved.template.outputs.items()
        if output.export is not None and outputs[name] is not None
    }
    return view.stack(row, region, resolved, outputs, exported)
