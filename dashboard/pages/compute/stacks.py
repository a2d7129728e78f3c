"""Stack pages: listing, creation, resources, and previewing and applying updates."""

from __future__ import annotations

import asyncio
import re
from typing import Any
from urllib.parse import quote, urlencode

from core.errors import Refused
from core.http.message import Response
from dashboard import login
from dashboard.charts import stack_graph
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each, raise_for_status

SERVICE = "The orchestration service"
ROWS_MAX = 100
EVENTS_MAX = 20
EXAMPLE = """heat_template_version: 2018-08-31
resources:
  network: {type: OS::Neutron::Net}
  subnet:
    type: OS::Neutron::Subnet
    properties: {network: {get_resource: network}, cidr: 10.30.0.0/24}
  disk: {type: OS::Cinder::Volume, properties: {size: 1}}
outputs:
  disk: {value: {get_resource: disk}}
"""
CHANGE_TYPES = ("replaced", "updated", "added", "deleted", "unchanged")


async def call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """Call the Orchestration API and return the body, or raise RingstackError."""
    target = f"/orchestration/v1/{context.session.project_id}{path}"
    return raise_for_status(SERVICE, await context.call_api(method, target, body)).body


def _path(name: str) -> str:
    """Return the API path `/stacks/NAME/ID`, with the stack's ID in both positions."""
    quoted_id = quote(name, safe="")
    return f"/stacks/{quoted_id}/{quoted_id}"


def parse_parameters(text: str) -> dict[str, str]:
    """Parse `name: value` or `name=value` lines; raise Refused for any other form."""
    parameters = {}
    for number, line in enumerate(text.splitlines(), 1):
        name, *value = (part.strip() for part in re.split("[:=]", line, maxsplit=1))
        if name and value:
            parameters[name] = value[0]
        elif name or value:
            raise Refused(
                "NoParameter", f"Line {number} of the parameters must have the form name: value."
            )
    return parameters


async def stacks(context: PageRequest) -> Response:
    """Render the project's stacks, 100 per page."""
    after = context.query.get("after", "")
    query = urlencode({"limit": ROWS_MAX, **({"marker": after} if after else {})})
    rows = (await call_api(context, "GET", f"/stacks?{query}"))["stacks"]
    return await show(
        context,
        "stacks.html",
        rows=rows,
        more=rows[-1]["id"] if len(rows) == ROWS_MAX else "",
        is_changing=any(stack_info["stack_status"].endswith("IN_PROGRESS") for stack_info in rows),
    )


async def new_stack(context: PageRequest, message: str = "") -> Response:
    """Render the stack creation form with an example template."""
    form_values = {name: context.field(name) for name in ("name", "template", "parameters")}
    form_values["template"] = form_values["template"] or EXAMPLE
    return await show(
        context, "new-stack.html", 400 if message else 200, submitted=form_values, message=message
    )


async def create_stack(context: PageRequest) -> Response:
    """Create a stack from the submitted template, or show the validation error."""
    body: dict[str, Any] = {
        "stack_name": context.field("name"),
        "template": context.field("template"),
        "disable_rollback": not context.field("rollback"),
    }
    try:
        body["parameters"] = parse_parameters(context.field("parameters"))
        created = await call_api(context, "POST", "/stacks", body)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await new_stack(context, error.message)
    return login.redirect(f"{PREFIX}/stack/{created['stack']['id']}")


async def stack(context: PageRequest, message: str = "", changes: Any = None) -> Response:
    """Render a stack's outputs, resources and recent events."""
    path = _path(context.path_params["stack"])
    body, resources, events = await asyncio.gather(
        call_api(context, "GET", path),
        call_api(context, "GET", f"{path}/resources"),
        call_api(context, "GET", f"{path}/events?sort_dir=desc&limit={EVENTS_MAX}"),
    )
    stack_info = body["stack"]
    form_values = {name: context.field(name) for name in ("template", "parameters")}
    return await show(
        context,
        "stack.html",
        400 if message else 200,
        stack=stack_info,
        resources=resources["resources"],
        graph=stack_graph.layout(resources["resources"]),
        events=events["events"],
        is_changing=stack_info["stack_status"].endswith("IN_PROGRESS")
        and changes is None
        and not message,
        submitted=form_values,
        changes=changes,
        change_types=CHANGE_TYPES,
        message=message,
    )


async def act(context: PageRequest) -> Response:
    """Preview, start or cancel a stack update."""
    action, path = context.path_params["action"], _path(context.path_params["stack"])
    body: dict[str, Any] = {}
    if context.field("template"):
        body["template"] = context.field("template")
    try:
        body["parameters"] = parse_parameters(context.field("parameters"))
        if action == "preview":
            preview = await call_api(context, "PATCH", f"{path}/preview", body)
            return await stack(context, changes=preview["resource_changes"])
        if action == "update":
            await call_api(context, "PATCH", path, body)
        elif action == "cancel":
            await call_api(context, "POST", f"{path}/actions", {"cancel_update": None})
        else:
            raise Refused("NoAction", "Unknown action.")
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await stack(context, error.message)
    return login.redirect(f"{PREFIX}/stack/{quote(context.path_params['stack'], safe='')}")


async def delete(context: PageRequest) -> Response:
    """Delete the selected stacks and their resources after a confirmation."""
    selected = context.form.get("stack", [])
    if selected and context.field("sure") != "yes":
        selected_stacks = [
            (await call_api(context, "GET", _path(stack_id)))["stack"] for stack_id in selected
        ]
        items = [(stack_info["id"], stack_info["stack_name"]) for stack_info in selected_stacks]
        return await show(
            context, "confirm-delete.html", kind="stack", items=items, plural="stacks"
        )
    await delete_each(selected, lambda stack_id: call_api(context, "DELETE", _path(stack_id)))
    return login.redirect(f"{PREFIX}/stacks")
