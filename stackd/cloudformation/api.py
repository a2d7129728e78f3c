"""CloudFormation query API, a second interface to the same stacks.

Mutating actions call the Orchestration API with the caller's rights, so both APIs enforce the same
rules. Unsupported parameters are rejected by name. Reference: AWS CloudFormation API Reference,
2010-05-15.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.query_protocol import FORM, SIGNED, XML, QueryFault, answer, invalid, nested
from core.api.route import OWN, Route
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd.admin_rights import givers, is_closed
from stackd.api import hidden_parameters
from stackd.api.view import designed, masked, render_outputs, text_of
from stackd.cloudformation import change_sets, view
from stackd.cloudformation.names import change_set_arn, id_in
from stackd.db import exports, stacks
from stackd.fault import (
    TOO_DEEP,
    TemplateFault,
)
from stackd.service import Service
from stackd.template.definition import ResolvedTemplate, StackDefinition, received, without_hidden
from stackd.template.hot import loaded
from stackd.template.languages import parsed
from stackd.template.value_checks import (
    as_integer,
)
from stackd.template.yaql_client import Expressions
from stackd.validation import preview

NATIVE = "/orchestration/v1"
FORM_BYTES_MAX = 2 << 20
NAMESPACE = "http://cloudformation.amazonaws.com/doc/2010-05-15/"
SET_NAME = re.compile(r"[a-zA-Z][-a-zA-Z0-9]{0,127}")
NO_UPDATE = "No updates are to be performed."
TEMPLATE = {"TemplateBody", "TemplateURL", "UsePreviousTemplate"}
GIVEN = {"StackName", "Parameters", "Tags", *TEMPLATE}
# Client acknowledgements that are accepted and ignored.
ACKNOWLEDGED = {"Capabilities", "ClientRequestToken"}
FAILURES = {"DO_NOTHING": True, "ROLLBACK": False}  # Maps OnFailure to `disable_rollback`.

# List parameters whose members are structures, each with its required field.
STRUCTURE_LISTS = {"Parameters": "ParameterKey", "Tags": "Key"}
STRING_LISTS = {"Capabilities", "StackStatusFilter"}

Given = dict[str, Any]
Handler = Callable[[ApiRequest, Given], Awaitable[Mapping[str, Any] | None]]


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
        self.operations = {
            "CancelUpdateStack": Operation(
                "actions:action", self.cancel, {"StackName", "ClientRequestToken"}
            ),
            "CreateChangeSet": Operation(
                "stacks:create",
                self.create_change_set,
                GIVEN
                | ACKNOWLEDGED
                | {"ChangeSetName", "ChangeSetType", "ClientToken", "Description"}
                | {"IncludeNestedStacks", "OnStackFailure"},
            ),
            "CreateStack": Operation(
                "stacks:create",
                self.create,
                GIVEN | ACKNOWLEDGED | {"DisableRollback", "OnFailure", "TimeoutInMinutes"},
            ),
            "DeleteChangeSet": Operation(
                "stacks:update", self.delete_change_set, {"ChangeSetName", "StackName"}
            ),
            "DeleteStack": Operation(
                "stacks:delete", self.delete, {"StackName", "ClientRequestToken"}
            ),
            "DescribeChangeSet": Operation(
                "stacks:show",
                self.describe_change_set,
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
                self.execute_change_set,
                {"ChangeSetName", "StackName", "ClientRequestToken", "DisableRollback"},
            ),
            "GetTemplate": Operation(
                "stacks:template", self.template, {"StackName", "ChangeSetName", "TemplateStage"}
            ),
            "GetTemplateSummary": Operation(
                "stacks:validate_template", self.summarize, {"StackName", *TEMPLATE}
            ),
            "ListChangeSets": Operation("stacks:show", self.list_change_sets, {"StackName"}),
            "ListExports": Operation("stacks:index", self.list_exports, ()),
            "ListImports": Operation("stacks:index", self.list_imports, {"ExportName"}),
            "ListStackResources": Operation("resource:index", self.list_resources, {"StackName"}),
            "ListStacks": Operation("stacks:index", self.list_stacks, {"StackStatusFilter"}),
            "UpdateStack": Operation(
                "stacks:update", self.update, GIVEN | ACKNOWLEDGED | {"DisableRollback"}
            ),
            "ValidateTemplate": Operation("stacks:validate_template", self.validate, TEMPLATE),
        }

    def routes(self) -> list[Route]:
        """Return the routes. All actions share one path and are selected by `Action`."""
        return [Route(method, "/", OWN, self.answer, streams=True) for method in ("GET", "POST")]

    async def answer(self, call: ApiRequest) -> ApiResponse:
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
        call.allow(operation.rule, of={"project_id": call.identity.project_id})
        action_params = {
            name: value for name, value in params.items() if SIGNED.fullmatch(name) is None
        }
        for name, value in action_params.items():
            if name not in operation.parameters and value not in ("", [], {}):
                raise invalid(f"{name[:80]} is not supported")
            _check_parameter(name, value)
        if url := action_params.get("TemplateURL"):
            action_params["TemplateBody"] = await self._fetched(call, str(url))
        try:
            result = await operation.handler(call, action_params)
        except TemplateFault as error:
            raise invalid(f"Template error: {error.message}") from None
        except RecursionError:
            raise invalid(TOO_DEEP) from None
        rendered = None if result is None else await render_outputs(self._service, call, result)
        return ApiResponse(answer(NAMESPACE, action, rendered, call.request_id), headers=(XML,))

    async def _fetched(self, call: ApiRequest, url: str) -> str:
        """Fetch a template from an object in the caller's project.

        Raises QueryFault on failure. `aws cloudformation deploy --s3-bucket` uploads large
        templates there.
        """
        owner = {"project_id": call.identity.project_id, "user_id": call.identity.user_id}
        try:
            return await self._service.containers.text(owner, url)
        except Refused as error:
            raise invalid(error.message) from None

    # -- Orchestration API calls ------------------------------------------------------------------

    async def _call_orchestration(
        self, call: ApiRequest, method: str, path: str, body: Any = None
    ) -> Any:
        """Call the Orchestration API with the caller's rights. Raises QueryFault on error."""
        target = f"{NATIVE}/{call.identity.project_id}/{path}"
        status, response = await self._service.apps.ask(call, method, target, body)
        if status < 400:
            return response
        error = (response or {}).get("error", {})
        message, kind = str(error.get("message", "")), error.get("type")
        if kind == "StackExists":
            raise QueryFault(
                "AlreadyExistsException", f"Stack [{body['stack_name']}] already exists"
            )
        if status in {401, 403}:
            raise QueryFault("AccessDenied", message, 403)
        if status >= 500 and status != 501:
            raise QueryFault("ServiceUnavailable", message, 503)
        raise invalid(message)

    async def _stack(self, db: Connection, call: ApiRequest, name: Any) -> Row:
        """Find a stack by name, ID or ARN.

        Deleted stacks are found only by ID or ARN.

        Raises:
            QueryFault: The name is missing or no stack matches.
        """
        if not isinstance(name, str) or not name:
            raise invalid("StackName is missing")
        table, stack_id = stacks.TABLE, id_in(name)
        alive = sa.and_(table.c.name == name, table.c.deleted_us == 0)
        statement = sa.select(table).where(
            table.c.project_id == call.identity.project_id, sa.or_(alive, table.c.id == stack_id)
        )
        row = await rows.fetch_one(
            db, statement.order_by(table.c.id != stack_id)
        )  # An ID match takes precedence over a name match.
        if row is None:
            raise invalid(f"Stack with id {name[:500]} does not exist")
        return row

    def _request(self, params: Given, former: Row | None) -> Row:
        """Convert CloudFormation parameters to an Orchestration API request body.

        Raises:
            QueryFault: No template was specified.
        """
        previous = former["wanted"] if former is not None else None
        template: Any = params.get("TemplateBody")
        if _is_true(params.get("UsePreviousTemplate")) and previous is not None:
            template = previous["template"]
        if not template:
            raise invalid("Either Template URL or Template Body must be specified.")
        before = previous["environment"]["parameters"] if previous is not None else {}
        parameters = {}
        keeps = _is_true(params.get("UsePreviousTemplate"))
        for parameter in params.get("Parameters") or ():
            keeps |= _is_true(parameter.get("UsePreviousValue"))
            name = parameter["ParameterKey"]
            if not _is_true(parameter.get("UsePreviousValue")):
                parameters[name] = parameter.get("ParameterValue", "")
            elif name in before:
                parameters[name] = before[name]
        body = {"template": template, "parameters": parameters}
        if params.get("TemplateURL"):
            body["admins"] = ()  # Any project member could have written that object.
        elif previous is not None and keeps:
            body["admins"] = previous.get("admins", ())
        if params.get("Tags"):
            body["tags"] = [f"{tag['Key']}={tag.get('Value', '')}" for tag in params["Tags"]]
        return body

    # -- Stacks -----------------------------------------------------------------------------------

    async def create(self, call: ApiRequest, params: Given) -> Given:
        """Handle CreateStack."""
        body = self._request(params, None)
        stays = _is_true(params.get("DisableRollback"))
        if "OnFailure" in params:
            stays = _on_failure(params["OnFailure"])
        body |= {"stack_name": params.get("StackName"), "disable_rollback": stays}
        if params.get("TimeoutInMinutes"):
            body["timeout_mins"] = as_integer(params["TimeoutInMinutes"], "TimeoutInMinutes")
        response = await self._call_orchestration(call, "POST", "stacks", body)
        return {"StackId": await self._arn(call, response["stack"]["id"])}

    async def _arn(self, call: ApiRequest, stack_id: str) -> str:
        async with self._database.read() as db:
            return view.arn_of(await self._stack(db, call, stack_id), self._region)

    async def update(self, call: ApiRequest, params: Given) -> Given:
        """Handle UpdateStack."""
        async with self._database.read() as db:
            row = await self._stack(db, call, params.get("StackName"))
        body = self._request(params, _lent(call, row))
        if await self._service.offload(_is_same, row, body):
            raise invalid(NO_UPDATE)
        if "DisableRollback" in params:
            body["disable_rollback"] = _is_true(params["DisableRollback"])
        await self._update(call, row, body)
        return {"StackId": view.arn_of(row, self._region)}

    async def _update(self, call: ApiRequest, row: Row, body: Any) -> None:
        """Update a stack. As in AWS, a stack in DELETE_FAILED raises QueryFault."""
        if (row["action"], row["status"]) == (stacks.DELETE, stacks.FAILED):
            raise invalid(f"Stack:{row['name']} is in DELETE_FAILED state and can not be updated.")
        await self._call_orchestration(call, "PUT", f"stacks/{row['id']}/{row['id']}", body)

    async def cancel(self, call: ApiRequest, params: Given) -> None:
        """Handle CancelUpdateStack. It never cancels a rollback that has just begun."""
        async with self._database.together() as db:
            row = await self._stack(db, call, params.get("StackName"))
            if row["action"] not in {stacks.UPDATE, stacks.RESTORE}:
                raise invalid("CancelUpdateStack cannot be called from current stack status")
            path = f"stacks/{row['id']}/{row['id']}/actions"
            await self._call_orchestration(call, "POST", path, {"cancel_update": None})

    async def delete(self, call: ApiRequest, params: Given) -> None:
        """Handle DeleteStack. Deleting a stack that does not exist succeeds."""
        async with self._database.read() as db:
            try:
                row = await self._stack(db, call, params.get("StackName"))
            except QueryFault:
                if not params.get("StackName"):
                    raise
                return
        if not row["deleted_us"]:
            await self._call_orchestration(call, "DELETE", f"stacks/{row['id']}/{row['id']}")

    async def describe(self, call: ApiRequest, params: Given) -> Given:
        """Handle DescribeStacks."""
        table = stacks.TABLE
        async with self._database.read() as db:
            if params.get("StackName"):
                names = [(await self._stack(db, call, params["StackName"]))["id"]]
            else:
                conditions = (
                    table.c.project_id == call.identity.project_id,
                    table.c.deleted_us == 0,
                )
                statement = sa.select(table.c.id).where(*conditions, table.c.owner_id.is_(None))
                statement = statement.order_by(table.c.created_us.desc(), table.c.id)
                names = [row["id"] for row in await rows.fetch_all(db, statement)]
        # Describe the stacks one at a time, because they can be large.
        descriptions = [await self._described(call, stack_id) for stack_id in names]
        return {"Stacks": [description for description in descriptions if description is not None]}

    async def _described(self, call: ApiRequest, stack_id: str) -> Given | None:
        async with self._database.read() as db:
            row = await rows.by_id(db, stacks.TABLE, stack_id)
            if row is None:
                return None
            resource_rows = await stacks.resources_of(db, stack_id)
            is_withheld = await hidden_parameters.may_derive_from_hidden(db, call, row)
        description = await self._service.offload(_describe_stack, row, resource_rows, self._region)
        if is_withheld and "Parameters" in description:
            for entry in description["Parameters"]:
                entry["ParameterValue"] = view.HIDDEN
            for entry in description["Outputs"]:
                entry["OutputValue"] = await self._service.offload(
                    masked, row, entry["OutputValue"]
                )
        return description

    async def list_stacks(self, call: ApiRequest, params: Given) -> Given:
        """Handle ListStacks, which includes deleted stacks."""
        table, statuses = stacks.TABLE, params.get("StackStatusFilter") or ()
        conditions = (table.c.project_id == call.identity.project_id, table.c.owner_id.is_(None))
        statement = view.BRIEF.where(*conditions).order_by(table.c.created_us.desc(), table.c.id)
        async with self._database.read() as db:
            stack_rows = await rows.fetch_all(db, statement.limit(stacks.STACKS_MAX))
        summaries = [view.summary(row, self._region) for row in stack_rows]
        return {
            "StackSummaries": [
                summary
                for summary in summaries
                if not statuses or summary["StackStatus"] in statuses
            ]
        }

    async def events(self, call: ApiRequest, params: Given) -> Given:
        """Handle DescribeStackEvents, returning the newest event first."""
        table = stacks.EVENTS
        async with self._database.read() as db:
            owner = await self._stack(db, call, params.get("StackName"))
            statement = sa.select(table).where(table.c.stack_id == owner["id"])
            event_rows = await rows.fetch_all(db, statement.order_by(table.c.number.desc()))
        return {"StackEvents": [view.event(owner, row, self._region) for row in event_rows]}

    # -- Resources --------------------------------------------------------------------------------

    async def _resources(self, call: ApiRequest, name: Any) -> tuple[Row, list[Row]]:
        async with self._database.read() as db:
            owner = await self._stack(db, call, name)
            resource_rows = await stacks.resources_of(db, owner["id"])
            if await hidden_parameters.withholds(db, call, owner):
                resource_rows = [
                    {**row, "metadata": hidden_parameters.withheld(row["metadata"])}
                    for row in resource_rows
                ]
        return owner, [row for row in resource_rows if not row["replaced"]]

    async def resources(self, call: ApiRequest, params: Given) -> Given:
        """Handle DescribeStackResources, by stack name or by physical resource ID."""
        name = params.get("StackName")
        if physical_id := params.get("PhysicalResourceId"):
            name = await self._owner_of(call, physical_id)
        owner, resource_rows = await self._resources(call, name)
        logical_id = params.get("LogicalResourceId")
        matches = [row for row in resource_rows if logical_id in {None, row["name"]}]
        return {"StackResources": [view.resource(owner, row, self._region) for row in matches]}

    async def _owner_of(self, call: ApiRequest, physical_id: str) -> str:
        """Return the ID of the project's stack that owns a physical resource.

        Raises:
            QueryFault: No such stack exists.
        """
        resource_columns, homes = stacks.RESOURCES.c, stacks.TABLE.c
        conditions = (
            resource_columns.physical_id == physical_id,
            homes.project_id == call.identity.project_id,
        )
        statement = sa.select(homes.id).join_from(
            stacks.RESOURCES, stacks.TABLE, homes.id == resource_columns.stack_id
        )
        async with self._database.read() as db:
            row = await rows.fetch_one(db, statement.where(*conditions, homes.deleted_us == 0))
        if row is None:
            raise invalid(f"Stack for {physical_id[:200]} does not exist")
        return str(row["id"])

    async def resource(self, call: ApiRequest, params: Given) -> Given:
        """Handle DescribeStackResource."""
        owner, resource_rows = await self._resources(call, params.get("StackName"))
        name = str(params.get("LogicalResourceId"))
        for row in resource_rows:
            if row["name"] == name:
                return {"StackResourceDetail": view.resource(owner, row, self._region, detail=True)}
        raise invalid(f"Resource {name[:200]} does not exist for stack {owner['name']}")

    async def list_resources(self, call: ApiRequest, params: Given) -> Given:
        """Handle ListStackResources."""
        owner, resource_rows = await self._resources(call, params.get("StackName"))
        summaries = [view.resource(owner, row, self._region, detail=True) for row in resource_rows]
        for summary in summaries:
            for name in ("StackName", "StackId", "Metadata"):
                del summary[name]
        return {"StackResourceSummaries": summaries}

    # -- Templates --------------------------------------------------------------------------------

    async def template(self, call: ApiRequest, params: Given) -> Given:
        """Handle GetTemplate."""
        async with self._database.read() as db:
            stack_id = None
            if params.get("StackName"):
                row = await self._stack(db, call, params["StackName"])
                body: Any = await hidden_parameters.template(db, call, row)
                stack_id = row["id"]
            if params.get("ChangeSetName"):
                change_set_row = await change_sets.get(db, params["ChangeSetName"], stack_id)
                await self._stack(db, call, change_set_row["stack_id"])
                body = change_set_row["request"]["template"]
            elif stack_id is None:
                raise invalid("StackName is missing")
        if not params.get("ChangeSetName"):
            body = await self._service.offload(masked, row, body)
        elif hidden_parameters.only_reads(call):
            raw = await self._service.offload(loaded, body) if isinstance(body, str) else body
            body = (
                body
                if (without_defaults := hidden_parameters.without_defaults(raw)) == raw
                else without_defaults
            )
        text = body if isinstance(body, str) else msgspec.json.encode(body).decode()
        return {"TemplateBody": text, "StagesAvailable": ["Original", "Processed"]}

    async def summarize(self, call: ApiRequest, params: Given) -> Given:
        """Handle GetTemplateSummary."""
        if params.get("StackName"):
            async with self._database.read() as db:
                row = await self._stack(db, call, params["StackName"])
                if await hidden_parameters.may_derive_from_hidden(db, call, row):
                    text = (
                        f"the template of {row['name']} may contain values derived from "
                        "hidden parameters"
                    )
                    raise QueryFault("AccessDenied", text, 403)
            raw = row["wanted"]["template"]
        else:
            raw = await self._service.offload(loaded, str(self._request(params, None)["template"]))
        template = await self._service.offload(parsed, raw)
        return {
            "Parameters": view.declared(raw, template),
            "Description": template.description or None,
            "ResourceTypes": sorted({resource.type for resource in template.resources.values()}),
            "Version": template.version,
            "DeclaredTransforms": [],
        }

    async def validate(self, call: ApiRequest, params: Given) -> Given:
        """Handle ValidateTemplate."""
        template = self._request(params, None)["template"]
        judged = await self._call_orchestration(call, "POST", "validate", {"template": template})
        # The response has no field for warnings, so they become errors.
        if warnings := judged.get("Warnings"):
            raise invalid(warnings[0])
        raw = await self._service.offload(loaded, str(template))
        parsed_template = await self._service.offload(parsed, raw)
        names = ("ParameterKey", "DefaultValue", "NoEcho", "Description")
        parameters = [
            {name: parameter[name] for name in names}
            for parameter in view.declared(raw, parsed_template)
        ]
        return {"Parameters": parameters, "Description": parsed_template.description or None}

    async def list_exports(self, call: ApiRequest, params: Given) -> Given:
        """Handle ListExports."""
        del params
        async with self._database.read() as db:
            export_rows = await exports.of_project(db, call.identity.project_id)
            names = {export_row["stack_id"] for export_row in export_rows}
            statement = view.BRIEF.where(stacks.TABLE.c.id.in_(names))
            owners = {row["id"]: row for row in await rows.fetch_all(db, statement)}
        return {
            "Exports": [
                {
                    "ExportingStackId": view.arn_of(owners[export_row["stack_id"]], self._region),
                    "Name": export_row["name"],
                    "Value": text_of(export_row["value"]),
                }
                for export_row in export_rows
                if export_row["stack_id"] in owners
            ]
        }

    async def list_imports(self, call: ApiRequest, params: Given) -> Given:
        """Handle ListImports."""
        name = str(params.get("ExportName"))
        async with self._database.read() as db:
            users = await exports.importers(db, call.identity.project_id, [name])
        if not users[name]:
            raise invalid(f"Export '{name[:255]}' is not imported by any stack.")
        return {"Imports": users[name]}

    # -- Change sets ------------------------------------------------------------------------------

    async def create_change_set(self, call: ApiRequest, params: Given) -> Given:
        """Handle CreateChangeSet, which previews an update or a new stack."""
        name, kind = str(params.get("ChangeSetName")), params.get("ChangeSetType") or "UPDATE"
        if SET_NAME.fullmatch(name) is None:
            raise invalid(
                "ChangeSetName must start with a letter and contain only letters, digits and "
                "hyphens"
            )
        if kind not in {"CREATE", "UPDATE"}:
            raise invalid(f"ChangeSetType {str(kind)[:40]} is not supported")
        if _is_true(params.get("IncludeNestedStacks")):
            raise invalid("IncludeNestedStacks is not supported")
        row = await self._reviewed(call, params, is_new=kind == "CREATE")
        body = self._request(params, row and _lent(call, row))
        if "OnStackFailure" in params:
            body["disable_rollback"] = _on_failure(params["OnStackFailure"])
        elif kind == "CREATE":
            body["disable_rollback"] = False
        parts = [body["admins"]] if "admins" in body else []
        body["admins"] = givers(call.identity, call.identity.project_id, *parts)
        body["hiders"] = givers(call.identity, call.identity.project_id)
        definition = await self._service.offload(received, body)
        if row is None:
            preview_body, project_id = (
                {**body, "stack_name": params["StackName"]},
                call.identity.project_id,
            )
            await self._call_orchestration(call, "POST", "stacks/preview", preview_body)
            with_imports = await exports.with_imports_and_region(
                self._service, project_id, definition
            )
            changes = await self._service.offload(
                _first_changes, project_id, params["StackName"], with_imports
            )
        else:
            path = f"stacks/{row['id']}/{row['id']}/preview"
            changes = view.changes(
                (await self._call_orchestration(call, "PUT", path, body))["resource_changes"]
            )
            if not changes and not await self._service.offload(_is_same, row, body):
                changes = [{"Type": "Resource"}]  # Only the outputs change.
        about = {"kind": kind, "description": str(params.get("Description") or "")}
        async with self._database.write() as db:
            if row is None:
                row = self._new(call, params["StackName"], body, definition)
                await stacks.insert(db, self._service, row)
            change_set_row = await change_sets.insert(
                db, self._service, row, name, body, changes, **about
            )
        arn = change_set_arn(name, change_set_row["id"], row["project_id"], self._region)
        return {"Id": arn, "StackId": view.arn_of(row, self._region)}

    async def _reviewed(self, call: ApiRequest, params: Given, *, is_new: bool) -> Row | None:
        """Return the stack that a change set targets, or None for a new stack.

        Raises:
            QueryFault: The stack's existence does not match the change set type.
        """
        async with self._database.read() as db:
            try:
                row = await self._stack(db, call, params.get("StackName"))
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

    def _new(self, call: ApiRequest, name: str, body: Row, definition: StackDefinition) -> Row:
        """Build a row for a stack in review, which has only a change set."""
        identity = call.identity
        return stacks.new_row(
            self._service,
            name,
            identity.project_id,
            identity.user_id,
            user_name=identity.user_name,
            action=stacks.INIT,
            status=stacks.COMPLETE,
            reason="User Initiated",
            wanted=msgspec.to_builtins(definition),
            tags=body.get("tags", []),
            disable_rollback=False,
        )

    async def _change_set(self, call: ApiRequest, params: Given) -> tuple[Row, Row]:
        """Return the requested change set and its stack. Raises QueryFault if not found."""
        name = str(params.get("ChangeSetName"))
        async with self._database.read() as db:
            owner = None
            if params.get("StackName"):
                owner = await self._stack(db, call, params["StackName"])
            row = await change_sets.get(db, name, None if owner is None else owner["id"])
            try:
                return row, await self._stack(db, call, row["stack_id"])
            except QueryFault:  # The change set belongs to another project.
                text = f"ChangeSet [{name[:500]}] does not exist"
                raise QueryFault("ChangeSetNotFound", text, 404) from None

    async def describe_change_set(self, call: ApiRequest, params: Given) -> Given:
        """Handle DescribeChangeSet."""
        row, owner = await self._change_set(call, params)
        definition = msgspec.to_builtins(await self._service.offload(received, row["request"]))
        updated_row = {**owner, "wanted": {**owner["wanted"], **definition, "imports": {}}}
        design = await self._service.offload(designed, updated_row)
        return {
            **view.change_set(owner, row, self._region),
            "Parameters": [] if design is None else view.parameters(design),
            "Tags": view.tags_of({"tags": row["request"].get("tags", owner["tags"])}),
            "Changes": [change for change in row["changes"] if "ResourceChange" in change],
        }

    async def list_change_sets(self, call: ApiRequest, params: Given) -> Given:
        """Handle ListChangeSets."""
        async with self._database.read() as db:
            owner = await self._stack(db, call, params.get("StackName"))
            change_set_rows = await change_sets.of_stack(db, owner["id"])
        return {"Summaries": [view.change_set(owner, row, self._region) for row in change_set_rows]}

    async def delete_change_set(self, call: ApiRequest, params: Given) -> Given:
        """Handle DeleteChangeSet."""
        row, _ = await self._change_set(call, params)
        async with self._database.write() as db:
            table = change_sets.TABLE
            await rows.delete(db, table, table.c.id == row["id"])
        return {}

    async def execute_change_set(self, call: ApiRequest, params: Given) -> Given:
        """Handle ExecuteChangeSet, if the stack has not changed since the preview."""
        row, owner = await self._change_set(call, params)
        arn = change_set_arn(row["name"], row["id"], owner["project_id"], self._region)
        if row["execution"] != change_sets.AVAILABLE or row["revision"] != owner["revision"]:
            status = row["status"] if row["revision"] == owner["revision"] else "OBSOLETE"
            text = f"ChangeSet [{arn}] cannot be executed in its current status of [{status}]"
            raise QueryFault("InvalidChangeSetStatus", text)
        body = dict(row["request"])
        if "DisableRollback" in params:
            body["disable_rollback"] = _is_true(params["DisableRollback"])
        await self._update(call, owner, body)
        async with self._database.write() as db:
            await change_sets.forget(db, owner["id"])
        return {}


def _lent(call: ApiRequest, row: Row) -> Row:
    """Return a stack row without the hidden values that the caller may not reuse."""
    if is_closed(row["wanted"], call.identity, row["project_id"]):
        return {**row, "wanted": without_hidden(row["wanted"])}
    return row


def _first_changes(project_id: str, name: str, definition: StackDefinition) -> list[dict[str, Any]]:
    """Return the change list for a new stack, in which every resource is added."""
    design = ResolvedTemplate(
        definition,
        stacks.facts_of({"id": "", "name": name, "project_id": project_id}),
        evaluate=Expressions(),
    )
    return view.changes(preview.changes(design, []))


def _describe_stack(row: Row, resource_rows: Sequence[Row], region: str) -> Given:
    """Return a stack's description, including its outputs."""
    design = designed(row)
    if design is None or row["deleted_us"]:
        return view.stack(row, region, design, {}, {})
    design.add_resource_data(resource_rows)
    outputs = {name: design.output(name) for name in design.template.outputs}
    exported = {
        name: str(design.value(output.export, name))
        for name, output in design.template.outputs.items()
        if output.export is not None
    }
    return view.stack(row, region, design, outputs, exported)


def _check_parameter(name: str, value: Any) -> None:
    """Raise QueryFault if a parameter is not the string or list that the API defines."""
    if not value:
        return
    if key := STRUCTURE_LISTS.get(name):
        if not isinstance(value, list) or not all(
            isinstance(member, dict) and isinstance(member.get(key), str) for member in value
        ):
            raise invalid(f"{name} must be a list whose members have a {key}")
    elif name not in STRING_LISTS and not isinstance(value, str):
        raise invalid(f"{name[:80]} must be a single value")


def _is_true(value: Any) -> bool:
    return str(value).lower() == "true"


def _on_failure(value: Any) -> bool:
    if value not in FAILURES:
        raise invalid(f"{str(value)[:40]} is not supported: use one of {', '.join(FAILURES)}")
    return FAILURES[value]


def _is_same(row: Row, body: Row) -> bool:
    """Return True if a request would not change the stack."""
    template = body["template"]
    template = loaded(template) if isinstance(template, str) else template
    definition = row["wanted"]
    return bool(
        template == definition["template"]
        and {name: str(value) for name, value in body["parameters"].items()}
        == {name: str(value) for name, value in definition["environment"]["parameters"].items()}
        and body.get("tags", row["tags"]) == row["tags"]
        and row["action"] != stacks.INIT
    )
