"""Stack endpoints (`/v1/{project_id}/stacks`): create, show, update and delete.

A path with only a stack name redirects with 302 to the path with name and ID, as Heat clients
expect.
"""

from __future__ import annotations

import itertools
import re
from typing import Any, NamedTuple
from urllib.parse import quote

import msgspec

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request
from core.api.route import Route
from core.errors import Refused
from core.json_types import JsonObject
from core.sql.table import Partial
from ringstack.services.orchestration import abandon_adopt, custom_constraints, quota, restore
from ringstack.services.orchestration.admin_rights import contributing_admins, hides_values_from
from ringstack.services.orchestration.api import hidden_parameters, stack_access, view
from ringstack.services.orchestration.api.consoles import with_console_urls
from ringstack.services.orchestration.api.lookup import find_stack, require_own_project, stack_owner
from ringstack.services.orchestration.api.stack_definition import (
    definition_to_store,
    requested_definition,
)
from ringstack.services.orchestration.api.stack_listing import list_stacks
from ringstack.services.orchestration.api.stack_routing import (
    BODY_BYTES_MAX,
    REDIRECTED_SUBPATHS,
    STACK_PATH,
    STACKS_PATH,
    redirect_rule,
    reject_deep_nesting,
)
from ringstack.services.orchestration.api.stack_validation import parse_tags, validate_stack
from ringstack.services.orchestration.db import exports, snapshots, stacks
from ringstack.services.orchestration.fault import StackFault, TemplateFault, invalid
from ringstack.services.orchestration.request_bodies import StackBody
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.service import Handlers
from ringstack.services.orchestration.tables.documents import StoredDefinition
from ringstack.services.orchestration.tables.resource import ResourceRow, blank_resource
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.definition import ResolvedTemplate, secrets_of
from ringstack.services.orchestration.template.masking import HIDDEN
from ringstack.services.orchestration.template.parameters import check_immutable
from ringstack.services.orchestration.validation import preview, preview_nested
from ringstack.services.orchestration.validation.outline import (
    PLACEHOLDER_ID,
    ResourceBudget,
    outline,
)

NAME = re.compile(r"[a-zA-Z][a-zA-Z0-9_.-]{0,254}")
SOURCE_FIELDS = {
    "template",
    "template_url",
    "files",
    "files_container",
    "environment",
    "environment_files",
}
NO_OUTPUTS = stacks.Outputs({}, {})


class _Change(NamedTuple):
    """Result of an update request: the definition to store and the stack's exports."""

    definition: StoredDefinition
    exported: dict[str, Any]


class Stacks(Handlers):
    """Operations on stacks."""

    def routes(self) -> list[Route]:
        """Return the stack routes."""

        def route(method: str, path: str, rule: str, handler: Any, success: int = 200) -> Route:
            body = StackBody if method in {"POST", "PUT", "PATCH"} else None
            rule, handler = f"stacks:{rule}", reject_deep_nesting(handler)
            return Route(method, path, rule, handler, success, body, body_bytes_max=BODY_BYTES_MAX)

        named_path = STACKS_PATH + "/{stack_name}"
        redirects = [
            Route(method, named_path + subpath, redirect_rule(method), self.redirect, 302)
            for subpath, methods in REDIRECTED_SUBPATHS.items()
            for method in methods.split()
        ]
        return [
            route("GET", STACKS_PATH, "index", self.index),
            route("POST", STACKS_PATH, "create", self.create, 201),
            route("GET", f"{STACKS_PATH}/detail", "detail", self.index),
            route("POST", f"{STACKS_PATH}/preview", "preview", self.preview),
            *redirects,
            route("GET", STACK_PATH, "show", self.show),
            route("PUT", STACK_PATH, "update", self.update, 202),
            route("PATCH", STACK_PATH, "update_patch", self.update, 202),
            route("PUT", f"{STACK_PATH}/preview", "preview_update", self.preview_update),
            route("PATCH", f"{STACK_PATH}/preview", "preview_update", self.preview_update),
            route("DELETE", STACK_PATH, "delete", self.delete, 204),
            route("DELETE", f"{STACK_PATH}/abandon", "abandon", self.abandon),
            route("GET", f"{STACK_PATH}/export", "export", self.export),
            route("GET", f"{STACK_PATH}/template", "template", self.template),
            route("GET", f"{STACK_PATH}/environment", "environment", self.environment),
            route("GET", f"{STACK_PATH}/files", "files", self.files),
            route("GET", f"{STACK_PATH}/outputs", "list_outputs", self.outputs),
            route("GET", f"{STACK_PATH}/outputs/{{output_key}}", "show_output", self.output),
        ]

    async def redirect(self, call: ApiRequest) -> ApiResponse:
        """Redirect to the same path with the stack ID added."""
        async with self._database.read() as db:
            row = await find_stack(db, call)
        parts = {name: quote(value, safe="") for name, value in call.variables.items()}
        subpath = (
            call.route.path.removeprefix(f"{STACKS_PATH}/{{stack_name}}").strip("/").format(**parts)
        )
        query = f"?{call.request.query}" if call.request.query else ""
        location = view.url(call, row, *([subpath] if subpath else [])) + query
        return ApiResponse(None, 302, (("Location", location),))

    async def index(self, call: ApiRequest) -> dict[str, Any]:
        """List the project's stacks, newest first, or all projects' with `global_tenant`."""
        require_own_project(call)
        if call.query.flag("global_tenant"):
            call.allow("stacks:global_index")
        page = await list_stacks(self._database, call)
        count = {} if page.total is None else {"count": page.total}
        return {"stacks": [view.render_summary(call, row) for row in page.rows], **count}

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Validate and store a new stack, then start creating or adopting it."""
        try:
            body, adopted_resources = await self._service.offload(
                abandon_adopt.merge_adopt_data, call.body_as(StackBody)
            )
        except TemplateFault as error:
            raise invalid(error) from None
        row, _ = await self._new_stack(call, body)
        if body.get("adopt_stack_data"):
            row |= {"action": stacks.ADOPT, "reason": "Stack ADOPT started"}
        async with self._database.write() as db:
            await stacks.insert(db, self._service, row)
            await abandon_adopt.adopt(db, self._service, row, adopted_resources)
        self._service.wake()
        response = {"stack": {"id": row["id"], "links": view.links(call, row)}}
        return ApiResponse(response, headers=(("Location", view.url(call, row)),))

    async def _new_stack(
        self, call: ApiRequest, body: StackBody
    ) -> tuple[StackRow, ResolvedTemplate]:
        """Return a validated new stack row and its resolved template. Raises Fault 400."""
        require_own_project(call)
        stack_access.require_unrestricted(call)
        identity = call.identity
        name = body.get("stack_name", "")
        if not NAME.fullmatch(name):
            message = (
                f"Invalid stack name {name[:80]} must contain only alphanumeric or _-. "
                "characters and start with a letter"
            )
            raise StackFault(400, "StackValidationFailed", message)
        row = stacks.new_row(
            self._service,
            name=name,
            project_id=identity.project_id,
            user_id=identity.user_id,
            user_name=identity.user_name,
            timeout_min=body.get("timeout_mins"),
            disable_rollback=body.get("disable_rollback", True) is not False,
            tags=parse_tags(body.get("tags")),
        )
        try:
            definition = await requested_definition(self._service, call, body)
            row["definition"] = msgspec.to_builtins(definition)
            resolved = await self._service.offload(validate_stack, self._service, row)
            await custom_constraints.check(
                ResourceContext(self._service, row, blank_resource(), {}), resolved
            )
            row["definition"] = await definition_to_store(self._service, call, definition, resolved)
        except TemplateFault as error:
            raise invalid(error) from None
        return row, resolved

    async def preview(self, call: ApiRequest) -> dict[str, Any]:
        """Return the stack and resources that a create request would produce."""
        row, resolved = await self._new_stack(call, call.body_as(StackBody))
        try:
            resource_previews = await self._service.offload(outline, self._service, row, resolved)
        except TemplateFault as error:
            raise invalid(error) from None
        row["id"] = PLACEHOLDER_ID
        document = await self._service.offload(view.render_stack, call, row, resolved, NO_OUTPUTS)
        secrets = await self._service.offload(secrets_of, stacks.load_definition(row["definition"]))
        resource_previews = await self._service.offload(
            view.masked, StoredDefinition(secrets=secrets), resource_previews
        )
        return {"stack": {**document, "resources": resource_previews}}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return a stack with its parameters and outputs."""
        row, is_withheld = await self._load_for_caller(call)
        resolved = await self._service.offload(view.resolve_or_none, row)
        stack_outputs = NO_OUTPUTS
        if resolved is not None and not row["deleted_us"]:
            stack_outputs = await self._outputs(call, row, resolved)
        document = await self._service.offload(
            view.render_stack, call, row, resolved, stack_outputs
        )
        if is_withheld and resolved is not None:
            document["parameters"] |= hidden_parameters.mask_values(resolved.parameters)
        return {"stack": document}

    async def _requested_change(
        self, call: ApiRequest, row: StackRow, resource_rows: list[ResourceRow]
    ) -> _Change:
        """Validate an update request and return the resulting change. Raises Fault 400."""
        stacks.require_root_stack(row)
        body = call.body_as(StackBody)
        stored = row["definition"]
        if SOURCE_FIELDS & body.keys() and hides_values_from(
            stored, call.identity, row["project_id"]
        ):
            # A member's template could output the hidden values.
            stored = await self._service.offload(hidden_parameters.definition_for_member, stored)
            stored = await self._service.offload(view.masked, row["definition"], stored)
        previous = stacks.load_definition(stored)
        patch = call.request.method == "PATCH" or body.get("existing")
        if not patch and not (body.get("template") or body.get("template_url")):
            raise bad_request("No template specified")
        try:
            requested = await requested_definition(
                self._service, call, body, previous if patch else None
            )
            is_unchanged = all(
                getattr(requested, part) == getattr(previous, part)
                for part in abandon_adopt.DEFINITION_FIELDS
            )
            # An update that changes nothing else resumes a failed restore.
            base_definition = (
                row["definition"]
                if patch and is_unchanged
                else restore.without_mark(row["definition"])
            )
            requested = msgspec.structs.replace(
                requested, restoring=restore.order_of(base_definition)
            )
            updated_row: StackRow = {**row, "definition": msgspec.to_builtins(requested)}
            resolved = await self._service.offload(validate_stack, self._service, updated_row)
            if (before := await self._service.offload(view.resolve_or_none, row)) is not None:
                check_immutable(resolved.template, before.parameters, resolved.parameters)
            caller = stack_owner(call)
            updated_row["user_id"] = caller["user_id"]
            await custom_constraints.check(
                ResourceContext(self._service, updated_row, blank_resource(), {}),
                resolved,
                before.parameters if before else None,
                is_narrow=caller["is_narrow"],
            )
            resolved.reset_budget(resolved.evaluate)
            # Called only to raise on unsupported changes.
            await self._service.offload(preview.changes, resolved, resource_rows)
            exported = await self._service.offload(resolved.exported)
            return _Change(
                await definition_to_store(self._service, call, requested, resolved), exported
            )
        except TemplateFault as error:
            raise await self._service.offload(stack_access.masked_error, call, row, error) from None

    async def preview_update(self, call: ApiRequest) -> dict[str, Any]:
        """Return the effect of an update on each resource.

        With `show_nested`, resources of nested stacks are included.
        """
        # With `converge`, other services are queried, as in a real update.
        if call.body_as(StackBody).get("converge"):
            stack_access.require_unrestricted(call)
        async with self._database.read() as db:
            row = await find_stack(db, call)
            resource_rows = await stacks.list_resources(db, row["id"])
            owner_columns = await stack_access.new_owner_columns(self._service, db, call, row)
            is_withheld = await hidden_parameters.must_withhold(db, call, row)
        if row["deleted_us"]:
            raise stacks.not_found(row["id"])
        change = await self._requested_change(call, row, resource_rows)
        try:
            updated_row: StackRow = {
                **row,
                **owner_columns,
                "action": stacks.UPDATE,
                "definition": change.definition,
            }
            top_level, *nested_levels = await preview_nested.preview_tree(
                self._service, updated_row, ResourceBudget()
            )
        except Refused as error:
            raise await self._service.offload(stack_access.masked_error, call, row, error) from None
        resource_changes = await self._service.offload(view.masked_changes, top_level)
        for level in nested_levels if call.query.flag("show_nested") else ():
            location = {"stack_name": level.stack_name, "parent_resource": level.parent_resource}
            for change_type, entries in (
                await self._service.offload(view.masked_changes, level)
            ).items():
                resource_changes[change_type] += [entry | location for entry in entries]
        for entry in itertools.chain(*resource_changes.values()) if is_withheld else ():
            if "properties" in entry:
                entry["properties"] = hidden_parameters.mask_values(entry["properties"])
        return {"resource_changes": resource_changes}

    async def update(self, call: ApiRequest) -> ApiResponse:
        """Start a stack update, storing the previous definition for rollback."""
        stack_access.require_unrestricted(call)
        async with self._database.read() as db:
            row = await find_stack(db, call)
            stack_access.check_updatable(row)
            resource_rows = await stacks.list_resources(db, row["id"])
            owner_columns = await stack_access.new_owner_columns(self._service, db, call, row)
        change = await self._requested_change(call, row, resource_rows)
        try:
            updated: StackRow = {
                **row,
                **owner_columns,
                "action": stacks.UPDATE,
                "definition": change.definition,
            }
            await preview_nested.check_update_supported(self._service, updated)
        except TemplateFault as error:
            raise await self._service.offload(stack_access.masked_error, call, row, error) from None
        async with self._database.write() as db:
            before, row = row, await find_stack(db, call)
            supersedes = stack_access.check_updatable(row)
            previous = (
                row["previous_definition"]
                if supersedes and row["previous_definition"]
                else row["definition"]
            )
            restore_changed = restore.order_of(row["definition"]) != restore.order_of(
                before["definition"]
            )
            if row["revision"] != before["revision"] or restore_changed:
                raise StackFault(
                    409, "ActionInProgress", f"Stack {row['name']} was modified concurrently."
                )
            await exports.check_not_imported(db, row, change.exported)
            body = call.body_as(StackBody)
            # A stack in INIT has only a change set, so its first update creates it.
            is_new = row["action"] == stacks.INIT
            action = stacks.CREATE if is_new else stacks.UPDATE
            columns: Partial[StackRow] = {
                "definition": change.definition,
                "previous_definition": None if is_new else restore.without_mark(previous),
                "updated_us": self._service.now_us(),
            }
            if "tags" in body:
                columns["tags"] = parse_tags(body["tags"])
            if body.get("timeout_mins"):
                columns["timeout_min"] = body["timeout_mins"]
            if (disable_rollback := body.get("disable_rollback")) is not None:
                columns["disable_rollback"] = disable_rollback
            grown_bytes = quota.size_of(change.definition) - row["summary"].get("bytes", 0)
            if grown_bytes > 0:
                await quota.check(db, row["project_id"], grown_bytes)
            await stack_access.change_owner(self._service, db, call, row)
            await stacks.start_action(db, self._service, row, action, columns)
        return ApiResponse(None)

    async def delete(self, call: ApiRequest) -> None:
        """Start deleting a stack and its resources, superseding any action in progress."""
        stack_access.require_unrestricted(call)
        async with self._database.write() as db:
            row = await find_stack(db, call)
            if row["deleted_us"]:
                raise stacks.not_found(row["id"])
            if row["action"] == stacks.DELETE and row["status"] == stacks.IN_PROGRESS:
                return
            await exports.check_not_imported(db, row)
            removers = contributing_admins(call.identity, row["project_id"])
            columns: Partial[StackRow] = {"definition": {**row["definition"], "removers": removers}}
            # The snapshot row tracks the images and backups already started.
            if row["action"] == stacks.SNAPSHOT:
                await snapshots.end(
                    db, self._service, row, stacks.FAILED, "the stack is being deleted"
                )
            await stack_access.change_owner(self._service, db, call, row)
            await stacks.start_action(db, self._service, row, stacks.DELETE, columns)

    async def export(self, call: ApiRequest) -> JsonObject:
        """Return the data that another cloud or stack needs to adopt this stack."""
        async with self._database.read() as db:
            row = await find_stack(db, call)
            exported = await abandon_adopt.export_stack(db, row)
            is_withheld = await hidden_parameters.may_derive_from_hidden(db, call, row)
        visible = await self._service.offload(stack_access.visible_export, call, row, exported)
        parts = ("template", "environment") if is_withheld else ()
        return visible | {part: hidden_parameters.mask_values(visible[part]) for part in parts}

    async def abandon(self, call: ApiRequest) -> JsonObject:
        """Export the stack and delete it, leaving its physical resources in place."""
        stack_access.require_unrestricted(call)
        async with self._database.write() as db:
            row = await find_stack(db, call)
            stack_access.check_not_in_progress(row)
            if row["owner_id"] is not None:
                message = f"{row['name']} is a nested stack: abandon the root stack instead"
                raise StackFault(409, "ActionInProgress", message)
            await exports.check_not_imported(db, row)
            exported = await abandon_adopt.export_stack(db, row)
            await abandon_adopt.abandon_stack(db, self._service, row)
        return await self._service.offload(stack_access.visible_export, call, row, exported)

    async def template(self, call: ApiRequest) -> Any:
        """Return the stack's template."""
        async with self._database.read() as db:
            row = await find_stack(db, call)
            raw_template = await hidden_parameters.masked_template_of(db, call, row)
        return await self._service.offload(view.masked, row["definition"], raw_template)

    async def environment(self, call: ApiRequest) -> dict[str, Any]:
        """Return the stack's environment with hidden values masked.

        For read-only callers, values of parameters that this stack does not declare are also
        masked, because a nested stack may declare them as hidden.
        """
        row, is_withheld = await self._load_for_caller(call)
        document = row["definition"]["environment"].copy()
        resolved = await self._service.offload(view.resolve_or_none, row)
        hidden = {*document["parameters"], *document["parameter_defaults"]}
        if resolved is not None and not is_withheld:
            also_hidden = (
                hidden - resolved.parameters.keys()
                if hidden_parameters.is_read_only(call)
                else set()
            )
            if hides_values_from(row["definition"], call.identity, row["project_id"]):
                nested_defaults = hidden_parameters.nested_hidden_defaults
                also_hidden.update(await self._service.offload(nested_defaults, row["definition"]))
            hidden = view.hidden_in(resolved).union(also_hidden)
        for part in ("parameters", "parameter_defaults"):
            document[part] = {
                name: HIDDEN if name in hidden else value for name, value in document[part].items()
            }
        return {
            "event_sinks": [],
            **await self._service.offload(view.masked, row["definition"], document),
        }

    async def files(self, call: ApiRequest) -> dict[str, str]:
        """Return the stack's files."""
        files = dict((await self._load_stack(call))["definition"]["files"])
        if hidden_parameters.is_read_only(call):
            return await self._service.offload(hidden_parameters.files_without_defaults, files)
        return files

    async def _load_for_caller(self, call: ApiRequest) -> tuple[StackRow, bool]:
        """Return the stack and whether its inputs must be withheld from the caller."""
        async with self._database.read() as db:
            row = await find_stack(db, call)
            return row, await hidden_parameters.may_derive_from_hidden(db, call, row)

    async def _load_stack(self, call: ApiRequest) -> StackRow:
        async with self._database.read() as db:
            return await find_stack(db, call)

    async def _load_outputs(self, call: ApiRequest) -> tuple[ResolvedTemplate, stacks.Outputs]:
        row = await self._load_stack(call)
        resolved = await self._service.offload(stacks.resolve_template, row)
        return resolved, await self._outputs(call, row, resolved)

    async def _outputs(
        self, call: ApiRequest, row: StackRow, resolved: ResolvedTemplate
    ) -> stacks.Outputs:
        if not resolved.template.outputs:
            return NO_OUTPUTS
        async with self._database.read() as db:
            resource_rows = await stacks.list_resources(db, row["id"])
        resource_rows = await with_console_urls(self._service, call, resolved, resource_rows)
        stack_outputs = await self._service.offload(stacks.outputs_of, resolved, resource_rows)
        if hidden_parameters.is_read_only(call) or hides_values_from(
            row["definition"], call.identity, row["project_id"]
        ):
            # A nested template's author cannot know which values the parent stack hides.
            values = await self._service.offload(
                view.masked, row["definition"], list(stack_outputs.values.values())
            )
            return stack_outputs._replace(
                values=dict(zip(stack_outputs.values, values, strict=True))
            )
        return stack_outputs

    async def outputs(self, call: ApiRequest) -> dict[str, Any]:
        """List the names and descriptions of the stack's outputs."""
        resolved, _ = await self._load_outputs(call)
        declared = resolved.template.outputs.values()
        return {
            "outputs": [
                {"output_key": output.name, "description": view.output_description(output)}
                for output in declared
            ]
        }

    async def output(self, call: ApiRequest) -> dict[str, Any]:
        """Return one output of the stack."""
        resolved, stack_outputs = await self._load_outputs(call)
        name = call.variables["output_key"]
        if name not in stack_outputs.values:
            raise StackFault(404, "NotFound", f"Specified output key {name[:255]} not found.")
        return {"output": view.output(resolved, name, stack_outputs)}
