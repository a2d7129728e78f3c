"""Pages of stacks: applications that a template describes, what they are made of, and what a change of the template would do."""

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
HOWS = ("replaced", "updated", "added", "deleted", "unchanged")


async def ask(visit: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """One request to the service. Raises as `checked`."""
    target = f"/orchestration/v1/{visit.session.project_id}{path}"
    return raise_for_status(SERVICE, await visit.ask(method, target, body)).body


def _path(name: str) -> str:
    """Where a stack is, by its id alone."""
    one = quote(name, safe="")
    return f"/stacks/{one}/{one}"


def given_parameters(text: str) -> dict[str, str]:
    """Lines of `name: value` or `name=value`. Raises Refused for any other. Pure."""
    found = {}
    for number, line in enumerate(text.splitlines(), 1):
        name, *value = (one.strip() for one in re.split("[:=]", line, maxsplit=1))
        if name and value:
            found[name] = value[0]
        elif name or value:
            raise Refused("NoParameter", f"Line {number} of the parameters is not name: value.")
    return found


async def stacks(visit: PageRequest) -> Response:
    """All stacks of the project."""
    after = visit.query.get("after", "")
    query = urlencode({"limit": ROWS_MAX, **({"marker": after} if after else {})})
    rows = (await ask(visit, "GET", f"/stacks?{query}"))["stacks"]
    return await show(
        visit,
        "stacks.html",
        rows=rows,
        more=rows[-1]["id"] if len(rows) == ROWS_MAX else "",
        passing=any(one["stack_status"].endswith("IN_PROGRESS") for one in rows),
    )


async def new_stack(visit: PageRequest, message: str = "") -> Response:
    """A template to begin with."""
    given = {name: visit.field(name) for name in ("name", "template", "parameters")}
    given["template"] = given["template"] or EXAMPLE
    return await show(
        visit, "new-stack.html", 400 if message else 200, given=given, message=message
    )


async def make_stack(visit: PageRequest) -> Response:
    """Make what the template says, or say what is wrong in it."""
    body: dict[str, Any] = {
        "stack_name": visit.field("name"),
        "template": visit.field("template"),
        "disable_rollback": not visit.field("rollback"),
    }
    try:
        body["parameters"] = given_parameters(visit.field("parameters"))
        made = await ask(visit, "POST", "/stacks", body)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await new_stack(visit, error.message)
    return login.led(f"{PREFIX}/stack/{made['stack']['id']}")


async def stack(visit: PageRequest, message: str = "", changes: Any = None) -> Response:
    """One stack: its outputs, what it is made of, and what has happened lately."""
    path = _path(visit.place["stack"])
    shown, resources, events = await asyncio.gather(
        ask(visit, "GET", path),
        ask(visit, "GET", f"{path}/resources"),
        ask(visit, "GET", f"{path}/events?sort_dir=desc&limit={EVENTS_MAX}"),
    )
    one = shown["stack"]
    given = {name: visit.field(name) for name in ("template", "parameters")}
    return await show(
        visit,
        "stack.html",
        400 if message else 200,
        one=one,
        resources=resources["resources"],
        drawn=stack_graph.drawing(resources["resources"]),
        events=events["events"],
        passing=one["stack_status"].endswith("IN_PROGRESS") and changes is None and not message,
        given=given,
        changes=changes,
        hows=HOWS,
        message=message,
    )


async def act(visit: PageRequest) -> Response:
    """See what a template would change, or change it; stop what is being changed."""
    action, path = visit.place["action"], _path(visit.place["stack"])
    body: dict[str, Any] = {}
    if visit.field("template"):
        body["template"] = visit.field("template")
    try:
        body["parameters"] = given_parameters(visit.field("parameters"))
        if action == "preview":
            found = await ask(visit, "PATCH", f"{path}/preview", body)
            return await stack(visit, changes=found["resource_changes"])
        if action == "update":
            await ask(visit, "PATCH", path, body)
        elif action == "cancel":
            await ask(visit, "POST", f"{path}/actions", {"cancel_update": None})
        else:
            raise Refused("NoAction", "there is no such action")
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await stack(visit, error.message)
    return login.led(f"{PREFIX}/stack/{quote(visit.place['stack'], safe='')}")


async def delete(visit: PageRequest) -> Response:
    """Ask once, naming what is meant; then delete stacks with all in them."""
    chosen = visit.form.get("stack", [])
    if chosen and visit.field("sure") != "yes":
        found = [(await ask(visit, "GET", _path(one)))["stack"] for one in chosen]
        items = [(one["id"], one["stack_name"]) for one in found]
        return await show(visit, "sure.html", kind="stack", items=items, plural="stacks")
    await delete_each(chosen, lambda one: ask(visit, "DELETE", _path(one)))
    return login.led(f"{PREFIX}/stacks")
