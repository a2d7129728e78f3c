"""CloudFormation's query API: another door to the same stacks.

What changes something is asked of the Orchestration API with the caller's rights, so both doors have one set of rules. Reference: AWS
CloudFormation API Reference, 2010-05-15. A parameter that is not built is refused by name.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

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
from stackd.fault import MALFORMED_VALUE_ERRORS, TemplateFault, reraise_programming_error
from stackd.service import Service
from stackd.template.definition import ResolvedTemplate, StackDefinition, received, without_hidden
from stackd.template.hot import loaded
from stackd.template.languages import parsed
from stackd.template.yaql_client import Expressions
from stackd.validation import preview

NATIVE = "/orchestration/v1"
FORM_BYTES_MAX = 2 << 20
NAMESPACE = "http://cloudformation.amazonaws.com/doc/2010-05-15/"
SET_NAME = re.compile(r"[a-zA-Z][-a-zA-Z0-9]{0,127}")
NO_UPDATE = "No updates are to be performed."
TEMPLATE = {"TemplateBody", "TemplateURL", "UsePreviousTemplate"}
GIVEN = {"StackName", "Parameters", "Tags", *TEMPLATE}
ACKNOWLEDGED = {"Capabilities", "ClientRequestToken"}  # they say that the caller knows what he does
FAILURES = {"DO_NOTHING": True, "ROLLBACK": False}  # whether the stack stays as it is

T = TypeVar("T")
Given = dict[str, Any]
Handler = Callable[[ApiRequest, Given], Awaitable[Mapping[str, Any] | None]]


class Operation(NamedTuple):
    """An action: the policy rule of the Orchestration API that it is under, its handler, and the parameters that it has."""

    rule: str
    handler: Handler
    parameters: Collection[str]


class CloudFormation:
    """All actions that are built."""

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
        """One address for all: the action is a parameter."""
        return [Route(one, "/", OWN, self.answer, streams=True) for one in ("GET", "POST")]

    async def answer(self, call: ApiRequest) -> ApiResponse:
        """Do what a request's parameters ask for."""
        given = nested(call.request.context[FORM])
        action = str(given.get("Action", ""))
        operation = self.operations.get(action)
        if operation is None:
            if not action:
                raise QueryFault("MissingAction", "the request has no Action")
            text = f"The action {action[:80]} is not built or not valid for this web service."
            raise QueryFault("InvalidAction", text)
        if call.identity.access_limited or not call.identity.project_id:
            raise QueryFault("AccessDenied", "credentials with access rules open nothing here", 403)
        call.allow(operation.rule, of={"project_id": call.identity.project_id})
        asked = {name: one for name, one in given.items() if SIGNED.fullmatch(name) is None}
        for name, one in asked.items():
            if name not in operation.parameters and one not in ("", [], {}):
                raise invalid(f"{name[:80]} is not built")
        if url := asked.get("TemplateURL"):
            asked["TemplateBody"] = await self._fetched(call, str(url))
        try:
            result = await operation.handler(call, asked)
        except TemplateFault as error:
            raise invalid(f"Template error: {error.message}") from None
        except MALFORMED_VALUE_ERRORS as error:
            reraise_programming_error(error)
            raise invalid(
                f"the request has not the form that it must have ({error!r:.80})"
            ) from error
        shown = None if result is None else await render_outputs(self._service, call, result)
        return ApiResponse(answer(NAMESPACE, action, shown, call.request_id), headers=(XML,))

    async def _offload(self, work: Callable[..., T], *given: Any) -> T:
        return await self._service.offload(work, *given)

    async def _fetched(self, call: ApiRequest, url: str) -> str:
        """The template that an object of the caller's project is: `aws cloudformation deploy --s3-bucket` puts long ones there. Raises QueryFault."""
        whose = {"project_id": call.identity.project_id, "user_id": call.identity.user_id}
        try:
            return await self._service.containers.text(whose, url)
        except Refused as error:
            raise invalid(error.message) from None

    # -- asking the Orchestration API ------------------------------------------------------------

    async def _ask(self, call: ApiRequest, method: str, path: str, body: Any = None) -> Any:
        """One request with the caller's rights. Raises QueryFault."""
        target = f"{NATIVE}/{call.identity.project_id}/{path}"
        status, found = await self._service.apps.ask(call, method, target, body)
        if status < 400:
            return found
        error = (found or {}).get("error", {})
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
        """A stack by name while it is there, by id or ARN at any time. Raises QueryFault."""
        if not isinstance(name, str) or not name:
            raise invalid("StackName is missing")
        table, wanted = stacks.TABLE, id_in(name)
        alive = sa.and_(table.c.name == name, table.c.deleted_us == 0)
        statement = sa.select(table).where(
            table.c.project_id == call.identity.project_id, sa.or_(alive, table.c.id == wanted)
        )
        row = await rows.fetch_one(
            db, statement.order_by(table.c.id != wanted)
        )  # an id counts first
        if row is None:
            raise invalid(f"Stack with id {name[:500]} does not exist")
        return row

    def _request(self, given: Given, former: Row | None) -> Row:
        """The body that asks for the same. Raises QueryFault."""
        held = former["wanted"] if former is not None else None
        template: Any = given.get("TemplateBody")
        if _is_true(given.get("UsePreviousTemplate")) and held is not None:
            template = held["template"]
        if not template:
            raise invalid("Either Template URL or Template Body must be specified.")
        before = held["environment"]["parameters"] if held is not None else {}
        parameters = {}
        keeps = _is_true(given.get("UsePreviousTemplate"))
        for one in given.get("Parameters") or ():
            keeps |= _is_true(one.get("UsePreviousValue"))
            name = one["ParameterKey"]
            if not _is_true(one.get("UsePreviousValue")):
                parameters[name] = one.get("ParameterValue", "")
            elif name in before:
                parameters[name] = before[name]
        body = {"template": template, "parameters": parameters}
        if given.get("TemplateURL"):
            body["admins"] = ()  # any member may write that object
        elif held is not None and keeps:
            body["admins"] = held.get("admins", ())
        if given.get("Tags"):
            body["tags"] = [f"{one['Key']}={one.get('Value', '')}" for one in given["Tags"]]
        return body

    # -- stacks ----------------------------------------------------------------------------------

    async def create(self, call: ApiRequest, given: Given) -> Given:
        """CreateStack."""
        body = self._request(given, None)
        stays = _is_true(given.get("DisableRollback"))
        if "OnFailure" in given:
            stays = _on_failure(given["OnFailure"])
        body |= {"stack_name": given.get("StackName"), "disable_rollback": stays}
        if given.get("TimeoutInMinutes"):
            body["timeout_mins"] = int(given["TimeoutInMinutes"])
        found = await self._ask(call, "POST", "stacks", body)
        return {"StackId": await self._arn(call, found["stack"]["id"])}

    async def _arn(self, call: ApiRequest, stack_id: str) -> str:
        async with self._database.read() as db:
            return view.arn_of(await self._stack(db, call, stack_id), self._region)

    async def update(self, call: ApiRequest, given: Given) -> Given:
        """UpdateStack."""
        async with self._database.read() as db:
            row = await self._stack(db, call, given.get("StackName"))
        body = self._request(given, _lent(call, row))
        if await self._offload(_is_same, row, body):
            raise invalid(NO_UPDATE)
        if "DisableRollback" in given:
            body["disable_rollback"] = _is_true(given["DisableRollback"])
        await self._update(call, row, body)
        return {"StackId": view.arn_of(row, self._region)}

    async def _update(self, call: ApiRequest, row: Row, body: Any) -> None:
        """Amazon's stacks do not come back from a removal that has failed. Raises QueryFault."""
        if (row["action"], row["status"]) == (stacks.DELETE, stacks.FAILED):
            raise invalid(f"Stack:{row['name']} is in DELETE_FAILED state and can not be updated.")
        await self._ask(call, "PUT", f"stacks/{row['id']}/{row['id']}", body)

    async def cancel(self, call: ApiRequest, given: Given) -> None:
        """CancelUpdateStack: of an update alone, never of the rollback that it has just become."""
        async with self._database.together() as db:
            row = await self._stack(db, call, given.get("StackName"))
            if row["action"] not in {stacks.UPDATE, stacks.RESTORE}:
                raise invalid("CancelUpdateStack cannot be called from current stack status")
            path = f"stacks/{row['id']}/{row['id']}/actions"
            await self._ask(call, "POST", path, {"cancel_update": None})

    async def delete(self, call: ApiRequest, given: Given) -> None:
        """DeleteStack: one that is not there is deleted."""
        async with self._database.read() as db:
            try:
                row = await self._stack(db, call, given.get("StackName"))
            except QueryFault:
                if not given.get("StackName"):
                    raise
                return
        if not row["deleted_us"]:
            await self._ask(call, "DELETE", f"stacks/{row['id']}/{row['id']}")

    async def describe(self, call: ApiRequest, given: Given) -> Given:
        """DescribeStacks."""
        table = stacks.TABLE
        async with self._database.read() as db:
            if given.get("StackName"):
                names = [(await self._stack(db, call, given["StackName"]))["id"]]
            else:
                mine = (table.c.project_id == call.identity.project_id, table.c.deleted_us == 0)
                own = sa.select(table.c.id).where(*mine, table.c.owner_id.is_(None))
                own = own.order_by(table.c.created_us.desc(), table.c.id)
                names = [row["id"] for row in await rows.fetch_all(db, own)]
        several = [await self._described(call, one) for one in names]  # in turn: they may be long
        return {"Stacks": [one for one in several if one is not None]}

    async def _described(self, call: ApiRequest, stack_id: str) -> Given | None:
        async with self._database.read() as db:
            row = await rows.by_id(db, stacks.TABLE, stack_id)
            if row is None:
                return None
            held = await stacks.resources_of(db, stack_id)
            is_withheld = await hidden_parameters.is_made_of_hidden(db, call, row)
        shown = await self._offload(_shown, row, held, self._region)
        if is_withheld and "Parameters" in shown:
            for one in shown["Parameters"]:
                one["ParameterValue"] = view.HIDDEN
            for one in shown["Outputs"]:
                one["OutputValue"] = await self._offload(masked, row, one["OutputValue"])
        return shown

    async def list_stacks(self, call: ApiRequest, given: Given) -> Given:
        """ListStacks: also those that have gone."""
        table, wanted = stacks.TABLE, given.get("StackStatusFilter") or ()
        mine = (table.c.project_id == call.identity.project_id, table.c.owner_id.is_(None))
        statement = view.BRIEF.where(*mine).order_by(table.c.created_us.desc(), table.c.id)
        async with self._database.read() as db:
            found = await rows.fetch_all(db, statement.limit(stacks.STACKS_MAX))
        several = [view.summary(row, self._region) for row in found]
        return {
            "StackSummaries": [one for one in several if not wanted or one["StackStatus"] in wanted]
        }

    async def events(self, call: ApiRequest, given: Given) -> Given:
        """DescribeStackEvents, the newest first."""
        table = stacks.EVENTS
        async with self._database.read() as db:
            owner = await self._stack(db, call, given.get("StackName"))
            statement = sa.select(table).where(table.c.stack_id == owner["id"])
            found = await rows.fetch_all(db, statement.order_by(table.c.number.desc()))
        return {"StackEvents": [view.event(owner, row, self._region) for row in found]}

    # -- resources -------------------------------------------------------------------------------

    async def _resources(self, call: ApiRequest, name: Any) -> tuple[Row, list[Row]]:
        async with self._database.read() as db:
            owner = await self._stack(db, call, name)
            held = await stacks.resources_of(db, owner["id"])
            if await hidden_parameters.withholds(db, call, owner):
                held = [
                    {**row, "metadata": hidden_parameters.withheld(row["metadata"])} for row in held
                ]
        return owner, [row for row in held if not row["replaced"]]

    async def resources(self, call: ApiRequest, given: Given) -> Given:
        """DescribeStackResources, of a stack or of the one that something belongs to."""
        name = given.get("StackName")
        if wanted := given.get("PhysicalResourceId"):
            name = await self._owner_of(call, wanted)
        owner, found = await self._resources(call, name)
        one = given.get("LogicalResourceId")
        several = [row for row in found if one in {None, row["name"]}]
        return {"StackResources": [view.resource(owner, row, self._region) for row in several]}

    async def _owner_of(self, call: ApiRequest, physical_id: str) -> str:
        """The id of the project's stack that something belongs to. Raises QueryFault."""
        held, homes = stacks.RESOURCES.c, stacks.TABLE.c
        mine = (held.physical_id == physical_id, homes.project_id == call.identity.project_id)
        statement = sa.select(homes.id).join_from(
            stacks.RESOURCES, stacks.TABLE, homes.id == held.stack_id
        )
        async with self._database.read() as db:
            row = await rows.fetch_one(db, statement.where(*mine, homes.deleted_us == 0))
        if row is None:
            raise invalid(f"Stack for {physical_id[:200]} does not exist")
        return str(row["id"])

    async def resource(self, call: ApiRequest, given: Given) -> Given:
        """DescribeStackResource."""
        owner, found = await self._resources(call, given.get("StackName"))
        name = str(given.get("LogicalResourceId"))
        for row in found:
            if row["name"] == name:
                return {"StackResourceDetail": view.resource(owner, row, self._region, detail=True)}
        raise invalid(f"Resource {name[:200]} does not exist for stack {owner['name']}")

    async def list_resources(self, call: ApiRequest, given: Given) -> Given:
        """ListStackResources."""
        owner, found = await self._resources(call, given.get("StackName"))
        several = [view.resource(owner, row, self._region, detail=True) for row in found]
        for one in several:
            for name in ("StackName", "StackId", "Metadata"):
                del one[name]
        return {"StackResourceSummaries": several}

    # -- templates -------------------------------------------------------------------------------

    async def template(self, call: ApiRequest, given: Given) -> Given:
        """GetTemplate."""
        async with self._database.read() as db:
            stack_id = None
            if given.get("StackName"):
                row = await self._stack(db, call, given["StackName"])
                found: Any = await hidden_parameters.template(db, call, row)
                stack_id = row["id"]
            if given.get("ChangeSetName"):
                one = await change_sets.get(db, given["ChangeSetName"], stack_id)
                await self._stack(db, call, one["stack_id"])
                found = one["request"]["template"]
            elif stack_id is None:
                raise invalid("StackName is missing")
        if not given.get("ChangeSetName"):
            found = await self._offload(masked, row, found)
        elif hidden_parameters.only_reads(call):
            raw = await self._offload(loaded, found) if isinstance(found, str) else found
            found = found if (shown := hidden_parameters.without_defaults(raw)) == raw else shown
        text = found if isinstance(found, str) else msgspec.json.encode(found).decode()
        return {"TemplateBody": text, "StagesAvailable": ["Original", "Processed"]}

    async def summarize(self, call: ApiRequest, given: Given) -> Given:
        """GetTemplateSummary."""
        if given.get("StackName"):
            async with self._database.read() as db:
                row = await self._stack(db, call, given["StackName"])
                if await hidden_parameters.is_made_of_hidden(db, call, row):
                    text = f"the template of {row['name']} may be made of hidden parameters"
                    raise QueryFault("AccessDenied", text, 403)
            raw = row["wanted"]["template"]
        else:
            raw = await self._offload(loaded, str(self._request(given, None)["template"]))
        template = await self._offload(parsed, raw)
        return {
            "Parameters": view.declared(raw, template),
            "Description": template.description or None,
            "ResourceTypes": sorted({one.type for one in template.resources.values()}),
            "Version": template.version,
            "DeclaredTransforms": [],
        }

    async def validate(self, call: ApiRequest, given: Given) -> Given:
        """ValidateTemplate."""
        template = self._request(given, None)["template"]
        judged = await self._ask(call, "POST", "validate", {"template": template})
        if warnings := judged.get("Warnings"):  # this answer has no place for them
            raise invalid(warnings[0])
        raw = await self._offload(loaded, str(template))
        found = await self._offload(parsed, raw)
        names = ("ParameterKey", "DefaultValue", "NoEcho", "Description")
        several = [{name: one[name] for name in names} for one in view.declared(raw, found)]
        return {"Parameters": several, "Description": found.description or None}

    async def list_exports(self, call: ApiRequest, given: Given) -> Given:
        """ListExports."""
        del given
        async with self._database.read() as db:
            held = await exports.of_project(db, call.identity.project_id)
            names = {one["stack_id"] for one in held}
            statement = view.BRIEF.where(stacks.TABLE.c.id.in_(names))
            owners = {row["id"]: row for row in await rows.fetch_all(db, statement)}
        return {
            "Exports": [
                {
                    "ExportingStackId": view.arn_of(owners[one["stack_id"]], self._region),
                    "Name": one["name"],
                    "Value": text_of(one["value"]),
                }
                for one in held
                if one["stack_id"] in owners
            ]
        }

    async def list_imports(self, call: ApiRequest, given: Given) -> Given:
        """ListImports."""
        name = str(given.get("ExportName"))
        async with self._database.read() as db:
            users = await exports.importers(db, call.identity.project_id, [name])
        if not users[name]:
            raise invalid(f"Export '{name[:255]}' is not imported by any stack.")
        return {"Imports": users[name]}

    # -- change sets -----------------------------------------------------------------------------

    async def create_change_set(self, call: ApiRequest, given: Given) -> Given:
        """CreateChangeSet: what an update would do, or a new stack."""
        name, kind = str(given.get("ChangeSetName")), given.get("ChangeSetType") or "UPDATE"
        if SET_NAME.fullmatch(name) is None:
            raise invalid("ChangeSetName must be letters, digits and hyphens, a letter first")
        if kind not in {"CREATE", "UPDATE"}:
            raise invalid(f"a ChangeSetType of {str(kind)[:40]} is not built")
        if _is_true(given.get("IncludeNestedStacks")):
            raise invalid("IncludeNestedStacks is not built")
        row = await self._reviewed(call, given, is_new=kind == "CREATE")
        body = self._request(given, row and _lent(call, row))
        if "OnStackFailure" in given:
            body["disable_rollback"] = _on_failure(given["OnStackFailure"])
        elif kind == "CREATE":
            body["disable_rollback"] = False
        parts = [body["admins"]] if "admins" in body else []
        body["admins"] = givers(call.identity, call.identity.project_id, *parts)
        body["hiders"] = givers(call.identity, call.identity.project_id)
        wanted = await self._offload(received, body)
        if row is None:
            asked, project_id = {**body, "stack_name": given["StackName"]}, call.identity.project_id
            await self._ask(call, "POST", "stacks/preview", asked)
            whole = await exports.known_to(self._service, project_id, wanted)
            changes = await self._offload(_first_changes, project_id, given["StackName"], whole)
        else:
            path = f"stacks/{row['id']}/{row['id']}/preview"
            changes = view.changes((await self._ask(call, "PUT", path, body))["resource_changes"])
            if not changes and not await self._offload(_is_same, row, body):
                changes = [{"Type": "Resource"}]  # its outputs alone are others
        about = {"kind": kind, "description": str(given.get("Description") or "")}
        async with self._database.write() as db:
            if row is None:
                row = self._new(call, given["StackName"], body, wanted)
                await stacks.insert(db, self._service, row)
            made = await change_sets.insert(db, self._service, row, name, body, changes, **about)
        arn = change_set_arn(name, made["id"], row["project_id"], self._region)
        return {"Id": arn, "StackId": view.arn_of(row, self._region)}

    async def _reviewed(self, call: ApiRequest, given: Given, *, is_new: bool) -> Row | None:
        """The stack that a change set is for; None for a new one. Raises QueryFault."""
        async with self._database.read() as db:
            try:
                row = await self._stack(db, call, given.get("StackName"))
            except QueryFault:
                if not is_new or not given.get("StackName"):
                    raise
                return None
        if is_new and row["action"] != stacks.INIT:
            text = f"Stack [{row['name']}] already exists and cannot be created again with the changeSet"
            raise invalid(text)
        return row

    def _new(self, call: ApiRequest, name: str, body: Row, wanted: StackDefinition) -> Row:
        """A stack that has a change set and nothing else."""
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
            wanted=msgspec.to_builtins(wanted),
            tags=body.get("tags", []),
            disable_rollback=False,
        )

    async def _change_set(self, call: ApiRequest, given: Given) -> tuple[Row, Row]:
        """A change set and its stack. Raises QueryFault."""
        name = str(given.get("ChangeSetName"))
        async with self._database.read() as db:
            owner = None
            if given.get("StackName"):
                owner = await self._stack(db, call, given["StackName"])
            row = await change_sets.get(db, name, None if owner is None else owner["id"])
            try:
                return row, await self._stack(db, call, row["stack_id"])
            except QueryFault:  # another project's
                text = f"ChangeSet [{name[:500]}] does not exist"
                raise QueryFault("ChangeSetNotFound", text, 404) from None

    async def describe_change_set(self, call: ApiRequest, given: Given) -> Given:
        """DescribeChangeSet."""
        row, owner = await self._change_set(call, given)
        wanted = msgspec.to_builtins(await self._offload(received, row["request"]))
        asked = {**owner, "wanted": {**owner["wanted"], **wanted, "imports": {}}}
        design = await self._offload(designed, asked)
        return {
            **view.change_set(owner, row, self._region),
            "Parameters": [] if design is None else view.parameters(design),
            "Tags": view.tags_of({"tags": row["request"].get("tags", owner["tags"])}),
            "Changes": [one for one in row["changes"] if "ResourceChange" in one],
        }

    async def list_change_sets(self, call: ApiRequest, given: Given) -> Given:
        """ListChangeSets."""
        async with self._database.read() as db:
            owner = await self._stack(db, call, given.get("StackName"))
            found = await change_sets.of_stack(db, owner["id"])
        return {"Summaries": [view.change_set(owner, row, self._region) for row in found]}

    async def delete_change_set(self, call: ApiRequest, given: Given) -> Given:
        """DeleteChangeSet."""
        row, _ = await self._change_set(call, given)
        async with self._database.write() as db:
            table = change_sets.TABLE
            await rows.delete(db, table, table.c.id == row["id"])
        return {}

    async def execute_change_set(self, call: ApiRequest, given: Given) -> Given:
        """ExecuteChangeSet: as long as the stack is what it was looked at for."""
        row, owner = await self._change_set(call, given)
        arn = change_set_arn(row["name"], row["id"], owner["project_id"], self._region)
        if row["execution"] != change_sets.AVAILABLE or row["revision"] != owner["revision"]:
            status = row["status"] if row["revision"] == owner["revision"] else "OBSOLETE"
            text = f"ChangeSet [{arn}] cannot be executed in its current status of [{status}]"
            raise QueryFault("InvalidChangeSetStatus", text)
        body = dict(row["request"])
        if "DisableRollback" in given:
            body["disable_rollback"] = _is_true(given["DisableRollback"])
        await self._update(call, owner, body)
        async with self._database.write() as db:
            await change_sets.forget(db, owner["id"])
        return {}


def _lent(call: ApiRequest, row: Row) -> Row:
    """A stack as far as who asks may use what it holds."""
    if is_closed(row["wanted"], call.identity, row["project_id"]):
        return {**row, "wanted": without_hidden(row["wanted"])}
    return row


def _first_changes(project_id: str, name: str, wanted: StackDefinition) -> list[dict[str, Any]]:
    """What a new stack adds."""
    design = ResolvedTemplate(
        wanted,
        stacks.facts_of({"id": "", "name": name, "project_id": project_id}),
        evaluate=Expressions(),
    )
    return view.changes(preview.changes(design, []))


def _shown(row: Row, held: Sequence[Row], region: str) -> Given:
    """A stack with what it tells."""
    design = designed(row)
    if design is None or row["deleted_us"]:
        return view.stack(row, region, design, {}, {})
    design.know(held)
    outputs = {name: design.output(name) for name in design.template.outputs}
    exported = {
        name: str(design.value(one.export, name))
        for name, one in design.template.outputs.items()
        if one.export is not None
    }
    return view.stack(row, region, design, outputs, exported)


def _is_true(value: Any) -> bool:
    return str(value).lower() == "true"


def _on_failure(value: Any) -> bool:
    if value not in FAILURES:
        raise invalid(f"{str(value)[:40]} is not built: it is one of {', '.join(FAILURES)}")
    return FAILURES[value]


def _is_same(row: Row, body: Row) -> bool:
    """A stack is what a request asks for."""
    template = body["template"]
    template = loaded(template) if isinstance(template, str) else template
    wanted = row["wanted"]
    return bool(
        template == wanted["template"]
        and {name: str(one) for name, one in body["parameters"].items()}
        == {name: str(one) for name, one in wanted["environment"]["parameters"].items()}
        and body.get("tags", row["tags"]) == row["tags"]
        and row["action"] != stacks.INIT
    )
