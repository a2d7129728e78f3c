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


async def call_api(visit: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """Call the Orchestration API and return the body, or raise RingstackError."""
    target = f"/orchestration/v1/{visit.session.project_id}{path}"
    return raise_for_status(SERVICE, await visit.call_api(method, target, body)).body


def _path(name: str) -> str:
    """Return a stack's API path, using its ID as the name too."""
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


async def stacks(visit: PageRequest) -> Response:
    """Render the project's stacks, 100 per page."""
    after = visit.query.get("after", "")
    query = urlencode({"limit": ROWS_MAX, **({"marker": after} if after else {})})
    rows = (await call_api(visit, "GET", f"/stacks?{query}"))["stacks"]
    return await show(
        visit,
        "stacks.html",
        rows=rows,
        more=rows[-1]["id"] if len(rows) == ROWS_MAX else "",
        is_changing=any(stack_info["stack_status"].endswith("IN_PROGRESS") for stack_info in rows),
    )


async def new_stack(visit: PageRequest, message: str = "") -> Response:
    """Render the stack creation form with an example template."""
    form_values = {name: visit.field(name) for name in ("name", "template", "parameters")}
    form_values["template"] = form_values["template"] or EXAMPLE
    return await show(
        visit, "new-stack.html", 400 if message else 200, submitted=form_values, message=message
    )


async def create_stack(visit: PageRequest) -> Response:
    """Create a stack from the submitted template, or show the validation error."""
    body: dict[str, Any] = {
        "stack_name": visit.field("name"),
        "template": visit.field("template"),
        "disable_rollback": not visit.field("rollback"),
    }
    try:
        body["parameters"] = parse_parameters(visit.field("parameters"))
        created = await call_api(visit, "POST", "/stacks", body)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await new_stack(visit, error.message)
    return login.redirect(f"{PREFIX}/stack/{created['stack']['id']}")


async def stack(visit: PageRequest, message: str = "", changes: Any = None) -> Response:
    """Render a stack's outputs, resources and recent events."""
    path = _path(visit.path_params["stack"])
    body, resources, events = await asyncio.gather(
        call_api(visit, "GET", path),
        call_api(visit, "GET", f"{path}/resources"),
        call_api(visit, "GET", f"{path}/events?sort_dir=desc&limit={EVENTS_MAX}"),
    )
    stack_info = body["stack"]
    form_values = {name: visit.field(name) for name in ("template", "parameters")}
    return await show(
        visit,
        "stack.html",
        400 if message else 200,
        one=stack_info,
        resources=resources["resources"],
        drawn=stack_graph.layout(resources["resources"]),
        events=events["events"],
        is_changing=stack_info["stack_status"].endswith("IN_PROGRESS")
        and changes is None
        and not message,
        submitted=form_values,
        changes=changes,
        change_types=CHANGE_TYPES,
        message=message,
    )


async def act(visit: PageRequest) -> Response:
    """Preview, start or cancel a stack update."""
    action, path = visit.path_params["action"], _path(visit.path_params["stack"])
    body: dict[str, Any] = {}
    if visit.field("template"):
        body["template"] = visit.field("template")
    try:
        body["parameters"] = parse_parameters(visit.field("parameters"))
        if action == "preview":
            preview = await call_api(visit, "PATCH", f"{path}/preview", body)
            return await stack(visit, changes=preview["resource_changes"])
        if action == "update":
            await call_api(visit, "PATCH", path, body)
        elif action == "cancel":
            await call_api(visit, "POST", f"{path}/actions", {"cancel_update": None})
        else:
            raise Refused("NoAction", "Unknown action.")
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await stack(visit, error.message)
    return login.redirect(f"{PREFIX}/stack/{quote(visit.path_params['stack'], safe='')}")


async def delete(visit: PageRequest) -> Response:
    """Delete the selected stacks and their resources after a confirmation."""
    chosen = visit.form.get("stack", [])
    if chosen and visit.field("sure") != "yes":
        selected_stacks = [
            (await call_api(visit, "GET", _path(stack_id)))["stack"] for stack_id in chosen
        ]
        items = [(stack_info["id"], stack_info["stack_name"]) for stack_info in selected_stacks]
        return await show(visit, "confirm-delete.html", kind="stack", items=items, plural="stacks")
    await delete_each(chosen, lambda stack_id: call_api(visit, "DELETE", _path(stack_id)))
    return login.redirect(f"{PREFIX}/stacks")
