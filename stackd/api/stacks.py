"""`/v1/{project_id}/stacks`: stacks made, shown, changed and removed.

A path with a stack's name alone leads to the one with its id too, by 302, as clients of Heat expect.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote

import msgspec
import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request
from core.api.route import Route
from core.api.schema import ObjectSchema, boolean, integer, nullable, text
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd import abandon_adopt, custom_constraints, quota, restore, sources
from stackd.admin_rights import givers, is_closed
from stackd.api import hidden_parameters, view
from stackd.api.consoles import with_consoles
from stackd.api.lookup import found, own, stack_owner
from stackd.db import exports, snapshots, stacks
from stackd.fault import (
    MALFORMED_VALUE_ERRORS,
    StackFault,
    TemplateFault,
    invalid,
    reraise_programming_error,
)
from stackd.resources.base import ResourceContext
from stackd.service import Service
from stackd.template.definition import (
    ResolvedTemplate,
    StackDefinition,
    secrets_of,
    without_secrets,
)
from stackd.template.masking import HIDDEN
from stackd.template.parameters import check_immutable
from stackd.validation import preview
from stackd.validation.nested import check_all
from stackd.validation.outline import NOBODY, ResourceBudget, outline
from stackd.validation.preview_nested import check_update_supported, levels

T = TypeVar("T")
TOP = "/v1/{project_id}/stacks"
ONE = TOP + "/{stack_name}/{stack_id}"
BODY_BYTES_MAX = 4 << 20  # a template with all its files
NAME = re.compile(r"[a-zA-Z][a-zA-Z0-9_.-]{0,254}")
TIMEOUT_MIN_MAX = 1440
GIVEN = ObjectSchema(
    {
        "stack_name": text(1, 255),
        "timeout_mins": nullable(integer(1, TIMEOUT_MIN_MAX)),
        "disable_rollback": nullable(boolean),
    }
)
LIST_MAX = 1000
SOURCES = {
    "template",
    "template_url",
    "files",
    "files_container",
    "environment",
    "environment_files",
}
NOTHING = stacks.Outputs({}, {})
CHANGES = (stacks.CREATE, stacks.UPDATE)
SORTED = {
    **dict.fromkeys(("updated_at", "updated_time"), "updated_us"),
    **dict.fromkeys(("stack_name", "name"), "name"),
    **dict.fromkeys(("stack_status", "status"), "status"),
}


BY_NAME = {  # operations that a path without the id leads to
    "": "GET PUT PATCH DELETE POST",
    "/preview": "PUT PATCH",
    "/resources": "GET",
    "/resources/{resource_name}": "GET PATCH",
    "/resources/{resource_name}/metadata": "GET",
    "/resources/{resource_name}/signal": "POST",
    "/resources/{resource_name}/events": "GET",
    "/actions": "POST",
    **dict.fromkeys(("/events", "/template", "/environment", "/files", "/outputs"), "GET"),
    "/outputs/{output_key}": "GET",
}


class _Change(NamedTuple):
    """What a request makes of a stack: what is kept of it, and what others will find."""

    wanted: Row
    exported: dict[str, Any]


def plainly(handler: Any) -> Any:
    """A template of a form that nobody expects is its user's fault, not ours."""

    async def answer(call: ApiRequest) -> Any:
        try:
            return await handler(call)
        except MALFORMED_VALUE_ERRORS as error:
            reraise_programming_error(error)
            text_ = f"something in it is not of the form that it must have ({type(error).__name__})"
            raise StackFault(400, "StackValidationFailed", text_) from error

    return answer


def _rule_of(method: str) -> str:
    """Who may not change anything needs not be led to where it is changed."""
    return "stacks:lookup" if method == "GET" else "stacks:update"


class Stacks:
    """Operations on stacks."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        """What is served."""

        def route(method: str, path: str, rule: str, handler: Any, success: int = 200) -> Route:
            body = GIVEN if method in {"POST", "PUT", "PATCH"} else None
            return Route(
                method,
                path,
                f"stacks:{rule}",
                plainly(handler),
                success,
                body,
                body_bytes_max=BODY_BYTES_MAX,
            )

        looked_up = [
            Route(method, f"{TOP}/{{stack_name}}{more}", _rule_of(method), self.lead, 302)
            for more, methods in BY_NAME.items()
            for method in methods.split()
        ]
        return [
            route("GET", TOP, "index", self.index),
            route("POST", TOP, "create", self.create, 201),
            route("GET", f"{TOP}/detail", "detail", self.index),
            route("POST", f"{TOP}/preview", "preview", self.preview),
            *looked_up,
            route("GET", ONE, "show", self.show),
            route("PUT", ONE, "update", self.update, 202),
            route("PATCH", ONE, "update_patch", self.update, 202),
            route("PUT", f"{ONE}/preview", "preview_update", self.preview_update),
            route("PATCH", f"{ONE}/preview", "preview_update", self.preview_update),
            route("DELETE", ONE, "delete", self.delete, 204),
            route("DELETE", f"{ONE}/abandon", "abandon", self.abandon),
            route("GET", f"{ONE}/export", "export", self.export),
            route("GET", f"{ONE}/template", "template", self.template),
            route("GET", f"{ONE}/environment", "environment", self.environment),
            route("GET", f"{ONE}/files", "files", self.files),
            route("GET", f"{ONE}/outputs", "list_outputs", self.outputs),
            route("GET", f"{ONE}/outputs/{{output_key}}", "show_output", self.output),
        ]

    async def lead(self, call: ApiRequest) -> ApiResponse:
        """To the path with the id."""
        async with self._database.read() as db:
            row = await found(db, call)
        parts = {name: quote(value, safe="") for name, value in call.variables.items()}
        more = call.route.path.removeprefix(f"{TOP}/{{stack_name}}").strip("/").format(**parts)
        query = f"?{call.request.query}" if call.request.query else ""
        where = view.url(call, row, *([more] if more else [])) + query
        return ApiResponse(None, 302, (("Location", where),))

    async def index(self, call: ApiRequest) -> dict[str, Any]:
        """The project's stacks, newest first; with `global_tenant` those of all projects."""
        own(call)
        table, query = stacks.TABLE, call.query
        if query.flag("global_tenant"):
            call.allow("stacks:global_index")
        async with self._database.read() as db:
            found = sa.select(table.c.id, table.c.tags).where(*_conditions(call))
            every = await rows.fetch_all(db, found.order_by(*_order(call)))
            names = [row["id"] for row in every if _has_tags(call, row)]
            page = _page(call, names)
            wanted = view.BRIEF.where(table.c.id.in_(page))
            shown = {row["id"]: row for row in await rows.fetch_all(db, wanted)}
        answer: dict[str, Any] = {
            "stacks": [view.render_summary(call, shown[name]) for name in page]
        }
        return answer | ({"count": len(names)} if query.flag("with_count") else {})

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Accept a new stack."""
        try:
            body, held = await self._offload(abandon_adopt.received, call.body)
        except TemplateFault as error:
            raise invalid(error) from None
        row, _ = await self._asked(call, body)
        if call.body.get("adopt_stack_data"):
            row |= {"action": stacks.ADOPT, "reason": "Stack ADOPT started"}
        async with self._database.write() as db:
            await stacks.insert(db, self._service, row)
            await abandon_adopt.adopt(db, self._service, row, held)
        self._service.wake()
        body = {"stack": {"id": row["id"], "links": view.links(call, row)}}
        return ApiResponse(body, headers=(("Location", view.url(call, row)),))

    async def _offload(self, work: Callable[..., T], *given: Any) -> T:
        return await self._service.offload(work, *given)

    async def _wanted(
        self, call: ApiRequest, body: Row, former: StackDefinition | None = None
    ) -> StackDefinition:
        """What a request asks for, with what it may import. Raises TemplateFault."""
        wanted, is_fetched = await sources.asked_for(self._service, stack_owner(call), body, former)
        wanted = await exports.known_to(self._service, call.identity.project_id, wanted)
        parts = [] if former is None else [former.admins]
        parts += [()] if is_fetched else []
        if "admins" in body:  # CloudFormation's door says who gave what it passes on
            parts.append(body["admins"])
        admins = givers(call.identity, call.variables["project_id"], *parts)
        hiders = givers(call.identity, call.variables["project_id"])
        hiders = hiders or tuple(body.get("hiders") or ())  # who gave a change set its values
        if former is not None:
            hiders = hiders or former.hiders
            wanted = msgspec.structs.replace(wanted, secrets=former.secrets)
        return msgspec.structs.replace(wanted, admins=admins, hiders=hiders)

    async def _noted(
        self, call: ApiRequest, wanted: StackDefinition, design: ResolvedTemplate
    ) -> Row:
        """What is written down of a request; who gave what it imports had a part in it."""
        found: Row = await self._offload(noted, wanted, design)
        if found["admins"] and found["imports"]:
            project_id = call.variables["project_id"]
            parts = await exports.givers_of(self._service, project_id, list(found["imports"]))
            found["admins"] = givers(call.identity, project_id, found["admins"], *parts)
        return found

    async def _asked(self, call: ApiRequest, body: Row) -> tuple[Row, ResolvedTemplate]:
        """The row of a new stack, and its design. Raises Fault 400."""
        own(call)
        check_rights(call)
        identity = call.identity
        name = str(body.get("stack_name") or "")
        if not NAME.fullmatch(name):
            text_ = f"Invalid stack name {name[:80]} must contain only alphanumeric or _-. characters and start with a letter"
            raise StackFault(400, "StackValidationFailed", text_)
        row = stacks.new_row(
            self._service,
            name,
            identity.project_id,
            identity.user_id,
            user_name=identity.user_name,
            timeout_min=body.get("timeout_mins"),
            disable_rollback=body.get("disable_rollback", True) is not False,
            tags=_tags(body.get("tags")),
        )
        try:
            wanted = await self._wanted(call, body)
            row["wanted"] = msgspec.to_builtins(wanted)
            design = await self._offload(checked, self._service, row)
            await custom_constraints.check(
                ResourceContext(self._service, row, {"data": {}}, {}), design
            )
            row["wanted"] = await self._noted(call, wanted, design)
        except TemplateFault as error:
            raise invalid(error) from None
        return row, design

    async def preview(self, call: ApiRequest) -> dict[str, Any]:
        """What would be made."""
        row, design = await self._asked(call, call.body)
        try:
            found = await self._offload(outline, self._service, row, design)
        except TemplateFault as error:
            raise invalid(error) from None
        shown = await self._offload(view.full, call, {**row, "id": NOBODY}, design, NOTHING)
        secrets = await self._offload(secrets_of, stacks.load_definition(row["wanted"]))
        found = await self._offload(view.masked, {"wanted": {"secrets": secrets}}, found)
        return {"stack": {**shown, "resources": found}}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """A stack with what it tells."""
        row, is_withheld = await self._given(call)
        design = await self._offload(view.designed, row)
        told = NOTHING
        if design is not None and not row["deleted_us"]:
            told = await self._outputs(call, row, design)
        shown = await self._offload(view.full, call, row, design, told)
        if is_withheld and design is not None:
            shown["parameters"] |= hidden_parameters.withheld(design.parameters)
        return {"stack": shown}

    async def _changed(self, call: ApiRequest, row: Row, held: list[Row]) -> _Change:
        """What a request makes of a stack. Raises Fault 400."""
        stacks.check_outermost(row)
        body = call.body
        kept = row["wanted"]
        if SOURCES & body.keys() and is_closed(kept, call.identity, row["project_id"]):
            # a member's template could tell him what it is given
            kept = await self._offload(
                view.masked, row, await self._offload(hidden_parameters.lent, kept)
            )
        former = stacks.load_definition(kept)
        patch = call.request.method == "PATCH" or body.get("existing")
        if not patch and not (body.get("template") or body.get("template_url")):
            raise bad_request("No template specified")
        try:
            asked = await self._wanted(call, body, former if patch else None)
            is_same = all(
                getattr(asked, one) == getattr(former, one) for one in abandon_adopt.PARTS
            )
            # a restoration that has failed is finished by who asks for nothing else
            left = row["wanted"] if patch and is_same else restore.stopped(row["wanted"])
            asked = msgspec.structs.replace(asked, restoring=restore.of(left))
            wanted = {**row, "wanted": msgspec.to_builtins(asked)}
            design = await self._offload(checked, self._service, wanted)
            if (before := await self._offload(view.designed, row)) is not None:
                check_immutable(design.template, before.parameters, design.parameters)
            task = ResourceContext(
                self._service,
                {**wanted, **stack_owner(call), "project_id": row["project_id"]},
                {"data": {}},
                {},
            )
            await custom_constraints.check(task, design, before.parameters if before else None)
            design.afresh(design.evaluate)
            await self._offload(preview.changes, design, held)  # for what it refuses
            exported = await self._offload(design.exported)
            return _Change(await self._noted(call, asked, design), exported)
        except TemplateFault as error:
            raise await self._offload(_refusal, call, row, error) from None

    async def preview_update(self, call: ApiRequest) -> dict[str, Any]:
        """What an update would do to each resource; with `show_nested` to those of stacks within, too."""
        if call.body.get("converge"):  # other services are asked, as by the update
            check_rights(call)
        async with self._database.read() as db:
            row = await found(db, call)
            held = await stacks.resources_of(db, row["id"])
            keeper = await _keeper(self._service, db, call, row)
            is_withheld = await hidden_parameters.withholds(db, call, row)
        if row["deleted_us"]:
            raise stacks.absent(row["id"])
        change = await self._changed(call, row, held)
        try:
            asked = {**row, **keeper, "action": stacks.UPDATE, "wanted": change.wanted}
            own_, *within = await levels(self._service, asked, ResourceBudget())
        except Refused as error:
            raise await self._offload(_refusal, call, row, error) from None
        told = await self._offload(view.changes, *own_)
        for inner, changes in within if call.query.flag("show_nested") else ():
            place = {"stack_name": inner["name"], "parent_resource": inner["parent_resource"]}
            for what, several in (await self._offload(view.changes, inner, changes)).items():
                told[what] += [one | place for one in several]
        for one in itertools.chain(*told.values()) if is_withheld else ():
            if "properties" in one:
                one["properties"] = hidden_parameters.withheld(one["properties"])
        return {"resource_changes": told}

    async def update(self, call: ApiRequest) -> ApiResponse:
        """Accept a change; what was wanted until now is kept, to go back to."""
        check_rights(call)
        async with self._database.read() as db:
            row = await found(db, call)
            _check_change(row)
            held = await stacks.resources_of(db, row["id"])
            keeper = await _keeper(self._service, db, call, row)
        change = await self._changed(call, row, held)
        try:
            updated = {**row, **keeper, "action": stacks.UPDATE, "wanted": change.wanted}
            await check_update_supported(self._service, updated)
        except TemplateFault as error:
            raise await self._offload(_refusal, call, row, error) from None
        async with self._database.write() as db:
            before, row = row, await found(db, call)
            is_changed = _check_change(row)
            former = row["former"] if is_changed and row["former"] else row["wanted"]
            is_other = restore.of(row["wanted"]) != restore.of(before["wanted"])
            if row["revision"] != before["revision"] or is_other:
                raise StackFault(409, "ActionInProgress", f"Stack {row['name']} was just changed.")
            await exports.check_free(db, row, change.exported)
            now_us, body = self._service.now_us(), call.body
            is_new = row["action"] == stacks.INIT  # it was only looked at until now
            action = stacks.CREATE if is_new else stacks.UPDATE
            columns: Row = {
                "wanted": change.wanted,
                "former": None if is_new else restore.stopped(former),
                "action": action,
                "status": stacks.IN_PROGRESS,
                "reason": f"Stack {action} started",
                "revision": row["revision"] + 1,
                "updated_us": now_us,
                "begun_us": now_us,
            }
            if "tags" in body:
                columns["tags"] = _tags(body["tags"])
            if body.get("timeout_mins"):
                columns["timeout_min"] = body["timeout_mins"]
            if body.get("disable_rollback") is not None:
                columns["disable_rollback"] = body["disable_rollback"]
            grown_bytes = quota.size_of(change.wanted) - row["brief"].get("bytes", 0)
            if grown_bytes > 0:
                await quota.check(db, row["project_id"], grown_bytes)
            await change_owner(self._service, db, call, row)
            await stacks.enqueue(
                db, self._service, await stacks.change(db, self._service, row, **columns)
            )
        return ApiResponse(None)

    async def delete(self, call: ApiRequest) -> None:
        """Begin to remove it with all in it, whatever is being done with it."""
        check_rights(call)
        async with self._database.write() as db:
            row = await found(db, call)
            if row["deleted_us"]:
                raise stacks.absent(row["id"])
            if row["action"] == stacks.DELETE and row["status"] == stacks.IN_PROGRESS:
                return
            await exports.check_free(db, row)
            columns: Row = {
                "action": stacks.DELETE,
                "status": stacks.IN_PROGRESS,
                "reason": "Stack DELETE started",
            }
            columns |= {"begun_us": self._service.now_us(), "revision": row["revision"] + 1}
            removers = givers(call.identity, row["project_id"])
            columns["wanted"] = {**row["wanted"], "removers": removers}
            if row["action"] == stacks.SNAPSHOT:  # what has begun is known by it
                await snapshots.end(db, self._service, row, stacks.FAILED, "its stack is deleted")
            await change_owner(self._service, db, call, row)
            await stacks.enqueue(
                db, self._service, await stacks.change(db, self._service, row, **columns)
            )

    async def export(self, call: ApiRequest) -> Row:
        """All that another cloud, or another stack, needs to take it up."""
        async with self._database.read() as db:
            row = await found(db, call)
            told = await abandon_adopt.told(db, row)
            is_withheld = await hidden_parameters.is_made_of_hidden(db, call, row)
        told = await self._offload(_open, call, row, told)
        parts = ("template", "environment") if is_withheld else ()
        return told | {part: hidden_parameters.withheld(told[part]) for part in parts}

    async def abandon(self, call: ApiRequest) -> Row:
        """The same, and the stack is no more; what it stood for stays."""
        check_rights(call)
        async with self._database.write() as db:
            row = await found(db, call)
            check_not_in_progress(row)
            if row["owner_id"] is not None:
                text_ = f"{row['name']} is within a stack: abandon that"
                raise StackFault(409, "ActionInProgress", text_)
            await exports.check_free(db, row)
            told = await abandon_adopt.told(db, row)
            await abandon_adopt.give_up(db, self._service, row)
        return await self._offload(_open, call, row, told)

    async def template(self, call: ApiRequest) -> Any:
        """Its template."""
        async with self._database.read() as db:
            row = await found(db, call)
            told = await hidden_parameters.template(db, call, row)
        return await self._offload(view.masked, row, told)

    async def environment(self, call: ApiRequest) -> dict[str, Any]:
        """Its environment. Who only reads gets no default for stacks within, which may hide it."""
        row, is_withheld = await self._given(call)
        told = dict(row["wanted"]["environment"])
        design = await self._offload(view.designed, row)
        hidden = {*told["parameters"], *told["parameter_defaults"]}
        if design is not None and not is_withheld:
            others = (
                hidden - design.parameters.keys() if hidden_parameters.only_reads(call) else set()
            )
            if is_closed(row["wanted"], call.identity, row["project_id"]):
                others = {
                    *others,
                    *await self._offload(hidden_parameters.hidden_within, row["wanted"]),
                }
            hidden = view.hidden_in(design).union(others)
        for part in ("parameters", "parameter_defaults"):
            told[part] = {
                name: HIDDEN if name in hidden else one for name, one in told[part].items()
            }
        return {"event_sinks": [], **await self._offload(view.masked, row, told)}

    async def files(self, call: ApiRequest) -> dict[str, str]:
        """Its files."""
        files = dict((await self._row(call))["wanted"]["files"])
        if hidden_parameters.only_reads(call):
            return await self._offload(hidden_parameters.files_without_defaults, files)
        return files

    async def _given(self, call: ApiRequest) -> tuple[Row, bool]:
        """A stack, and whether what it was given is withheld."""
        async with self._database.read() as db:
            row = await found(db, call)
            return row, await hidden_parameters.is_made_of_hidden(db, call, row)

    async def _row(self, call: ApiRequest) -> Row:
        async with self._database.read() as db:
            return await found(db, call)

    async def _told(self, call: ApiRequest) -> tuple[ResolvedTemplate, stacks.Outputs]:
        row = await self._row(call)
        design = await self._offload(stacks.design_of, row)
        return design, await self._outputs(call, row, design)

    async def _outputs(
        self, call: ApiRequest, row: Row, design: ResolvedTemplate
    ) -> stacks.Outputs:
        if not design.template.outputs:
            return NOTHING
        async with self._database.read() as db:
            held = await stacks.resources_of(db, row["id"])
        held = await with_consoles(self._service, call, design, held)
        told = await self._offload(stacks.outputs_of, design, held)
        if hidden_parameters.only_reads(call) or is_closed(
            row["wanted"], call.identity, row["project_id"]
        ):
            # the author of a template within does not know what is hidden around it
            values = await self._offload(view.masked, row, list(told.values.values()))
            return told._replace(values=dict(zip(told.values, values, strict=True)))
        return told

    async def outputs(self, call: ApiRequest) -> dict[str, Any]:
        """Names of what it tells."""
        design, _ = await self._told(call)
        several = design.template.outputs.values()
        return {
            "outputs": [{"output_key": one.name, "description": view.about(one)} for one in several]
        }

    async def output(self, call: ApiRequest) -> dict[str, Any]:
        """One thing that it tells."""
        design, told = await self._told(call)
        name = call.variables["output_key"]
        if name not in told.values:
            raise StackFault(404, "NotFound", f"Specified output key {name[:255]} not found.")
        return {"output": view.output(design, name, told)}


def noted(wanted: StackDefinition, design: ResolvedTemplate) -> Row:
    """What is written down of a request: of all that it might import, what it does."""
    for name in design.template.outputs:
        design.output(name)
    imports = {name: wanted.imports[name] for name in sorted(design.imported_names)}
    found: Row = msgspec.to_builtins(msgspec.structs.replace(wanted, imports=imports))
    return found


def _open(call: ApiRequest, row: Row, told: Row) -> Row:
    """What a stack's whole tells to who asks."""
    is_whole = not is_closed(row["wanted"], call.identity, row["project_id"])
    return told if is_whole else view.masked(row, hidden_parameters.handed_over(told))


def checked(service: Service, row: Row) -> ResolvedTemplate:
    """What a stack is to be, if all of its resources can be. Raises TemplateFault."""
    design = stacks.design_of(row)
    check_all(service, row, design)
    return design


def _refusal(call: ApiRequest, row: Row, error: Refused) -> StackFault:
    """400 for a change of a stack, without what that hides from who asks."""
    is_hidden = is_closed(row["wanted"], call.identity, row["project_id"])
    secrets = secrets_of(stacks.load_definition(row["wanted"])) if is_hidden else ()
    return StackFault(400, error.code, without_secrets(error.message, secrets))


def _check_change(row: Row) -> bool:
    """Whether a stack is just being changed: who asks last counts. Raises Fault 400, 409 when it cannot be changed now."""
    is_changed = row["status"] == stacks.IN_PROGRESS and row["action"] in CHANGES
    if not is_changed:
        check_not_in_progress(row)
    if (row["action"], row["status"]) == (stacks.SUSPEND, stacks.COMPLETE):
        text_ = "Updating a stack when it is suspended is not supported."
        raise StackFault(400, "NotSupported", text_)
    return is_changed


def check_rights(call: ApiRequest) -> None:
    """A stack goes on with a member's rights, which a narrower credential must not lend it. Raises Fault 403."""
    identity = call.identity
    if identity.access_limited or identity.trust_id:
        text_ = (
            "A stack needs a log-in of its own: credentials with access rules and trusts make none."
        )
        raise StackFault(403, "Forbidden", text_)


async def change_owner(service: Service, db: Connection, call: ApiRequest, row: Row) -> None:
    """Who changes a stack last is who it acts for from then on, in all of it; an administrator from elsewhere only when nobody else is left."""
    if keeper := await _keeper(service, db, call, row):
        await rows.update_where(db, stacks.TABLE, keeper, stacks.TABLE.c.root_id == row["root_id"])


async def _keeper(service: Service, db: Connection, call: ApiRequest, row: Row) -> Row:
    """The columns that this changes."""
    project_id = row["project_id"]
    is_from_here = call.identity.project_id == project_id
    if not is_from_here and await service.roles_of(db, project_id, row["user_id"]):
        return {}
    return {"user_id": call.identity.user_id, "user_name": call.identity.user_name}


def check_not_in_progress(row: Row) -> None:
    """Nothing else is being done with it. Raises Fault 409."""
    if row["deleted_us"]:
        raise stacks.absent(row["id"])
    if row["status"] == stacks.IN_PROGRESS:
        text_ = f"Stack {row['name']} already has an action ({row['action']}) in progress."
        raise StackFault(409, "ActionInProgress", text_)


def _tags(given: Any) -> list[str]:
    several = given.split(",") if isinstance(given, str) else given or []
    if not isinstance(several, list) or any(
        not isinstance(one, str) or len(one) > 80 or "," in one for one in several
    ):
        raise bad_request("Invalid tags: each is a text of at most 80 characters without a comma.")
    return [one for one in several if one]


EXACT = {
    "id": "id",
    "name": "name",
    "stack_name": "name",
    "action": "action",
    "owner_id": "owner_id",
}
EXACT |= {"tenant": "project_id", "username": "user_name"}


def _conditions(call: ApiRequest) -> list[sa.ColumnElement[bool]]:
    """What is asked of the stacks in a list, without their tags."""
    table, query = stacks.TABLE, call.query
    found = [] if query.flag("global_tenant") else [table.c.project_id == call.identity.project_id]
    if not query.flag("show_deleted"):
        found.append(table.c.deleted_us == 0)
    if not query.flag("show_nested") and "owner_id" not in query:
        found.append(table.c.owner_id.is_(None))
    for field, column in EXACT.items():
        if wanted := [value for name, value in query.fields if name == field]:
            found.append(table.c[column].in_(wanted))
    if wanted := [value for name, value in query.fields if name in {"status", "stack_status"}]:
        whole = table.c.action + "_" + table.c.status
        found.append(table.c.status.in_(wanted) | whole.in_(wanted))
    return found


def _order(call: ApiRequest) -> tuple[sa.ColumnElement[Any], ...]:
    table = stacks.TABLE
    by = table.c[SORTED.get(call.query.get("sort_keys") or "", "created_us")]
    return by if call.query.get("sort_dir") == "asc" else by.desc(), table.c.id


def _has_tags(call: ApiRequest, row: Row) -> bool:
    """Whether a stack has the tags that a list asks for."""
    held, query = set(row["tags"]), call.query

    def asked(name: str) -> set[str]:
        return set((query.get(name) or "").split(",")) - {""}

    return (
        asked("tags") <= held
        and (not asked("tags_any") or bool(asked("tags_any") & held))
        and (not asked("not_tags") or not asked("not_tags") <= held)
        and not asked("not_tags_any") & held
    )


def _page(call: ApiRequest, names: list[str]) -> list[str]:
    """One page of ids. Raises Fault 400."""
    marker, limit = call.query.get("marker"), call.query.get("limit")
    if marker:
        if marker not in names:
            raise bad_request(f"The marker {marker[:80]} could not be found.")
        names = names[names.index(marker) + 1 :]
    if limit is None:
        return names[:LIST_MAX]
    if not limit.isascii() or not limit.isdigit():
        raise bad_request(f"Only integer is allowed for limit, not {limit[:20]}.")
    return names[: min(int(limit), LIST_MAX)]
