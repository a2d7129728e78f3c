"""The list of bare-metal nodes, the enroll form, and a node's tabs with their forms."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard.pages.balancer.client import path_id, submit, unknown_action
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PREFIX, PageRequest, raise_for_status

Resource = dict[str, Any]
VERSION = {"x-openstack-ironic-api-version": "1.89"}
PAGE_SIZE = 100
LIST_FIELDS = "uuid,name,provision_state,power_state,maintenance,resource_class,instance_uuid"
# The provision verbs that each state offers. A deployment needs an image, so it has no button.
VERBS = {
    "enroll": ("manage",),
    "manageable": ("inspect", "provide"),
    "available": ("manage",),
    "inspect wait": ("abort",),
    "inspect failed": ("inspect", "manage"),
    "clean wait": ("abort",),
    "clean failed": ("manage",),
    "adopt failed": ("manage",),
    **dict.fromkeys(("active", "wait call-back", "deploy failed", "error"), ("undeploy",)),
}
POWER_TARGETS = {"power-on": "power on", "power-off": "power off", "reboot": "rebooting"}
CONFIRMATIONS = {
    "provide": ("Provide", "Cleaning erases all disks of the node. Then servers can use it."),
    "undeploy": ("Undeploy", "The node is powered off, and all its disks are erased."),
    "power-off": ("Power off", "The operating system is not shut down first."),
    "reboot": ("Reboot", "The operating system is not shut down first."),
    "delete": ("Delete", "Its ports and history are deleted. Its disks are not erased."),
    "delete-port": ("Delete a port of", "The node can no longer boot through this network card."),
}


async def _call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    reply = await context.call_api(method, f"/baremetal/v1{path}", body, headers=VERSION)
    if reply.status >= 300 and "error_message" in (reply.body or {}):  # JSON inside a string.
        reply = reply._replace(body=msgspec.json.decode(reply.body["error_message"]))
    return raise_for_status("The bare-metal service", reply).body


def _node_path(context: PageRequest) -> str:
    return f"/nodes/{path_id(context, 'machine')}"


async def nodes(context: PageRequest) -> Response:
    """Render one page of the nodes."""
    marker = {"marker": context.query["after"]} if "after" in context.query else {}
    query = urlencode({"fields": LIST_FIELDS, "limit": PAGE_SIZE, **marker})
    page = await _call_api(context, "GET", f"/nodes?{query}")
    more = page["nodes"][-1]["uuid"] if page.get("next") else ""
    return await show(context, "machines.html", rows=page["nodes"], more=more)


async def new_node(context: PageRequest, message: str = "") -> Response:
    """Render the enroll form."""
    return await show(context, "new-machine.html", 400 if message else 200, message=message)


def _requested_node(context: PageRequest) -> Resource:
    driver, field = context.field("driver"), context.field
    names = ("address", "username", "password", "system_id")
    info: Resource = {f"{driver}_{name}": field(name) for name in names if field(name)}
    if field("insecure"):
        info["redfish_verify_ca"] = False
    if driver != "redfish" and (field("system_id") or field("insecure")):
        raise Refused("NotRedfish", "The system ID and the certificate option need Redfish.")
    if driver not in {"redfish", "ipmi"} and info:
        raise Refused("NoController", "This driver uses no controller. Clear its fields.")
    if driver == "ipmi" and field("address").count(":") == 1:
        info["ipmi_address"], info["ipmi_port"] = field("address").split(":")
    node: Resource = {"name": field("name").strip(), "driver": driver, "driver_info": info}
    if field("resource_class"):
        node["resource_class"] = field("resource_class").strip()
    if field("boot_mode"):
        node["properties"] = {"capabilities": f"boot_mode:{field('boot_mode')}"}
    return node


async def enroll(context: PageRequest) -> Response:
    """Create a node and its first port. If the port is rejected, delete the node again."""

    async def create() -> str:
        uuid = (await _call_api(context, "POST", "/nodes", _requested_node(context)))["uuid"]
        if address := context.field("mac").strip():
            try:
                await _call_api(context, "POST", "/ports", {"node_uuid": uuid, "address": address})
            except Refused:
                await _call_api(context, "DELETE", f"/nodes/{uuid}")
                raise
        return f"/machine/{uuid}"

    return await submit(context, create(), new_node)


async def node(context: PageRequest, message: str = "") -> Response:
    """Render a node's details, ports and forms."""
    path = _node_path(context)
    item, ports = await asyncio.gather(
        _call_api(context, "GET", path), _call_api(context, "GET", f"{path}/ports/detail")
    )
    values = {"node": item, "verbs": VERBS, "message": message, "ports": ports["ports"]}
    return await show(context, "machine.html", 400 if message else 200, **values)


async def _show_tab(context: PageRequest, tab: str) -> Response:
    item = await _call_api(context, "GET", _node_path(context))
    try:
        contents = (await _call_api(context, "GET", f"{_node_path(context)}/{tab}"))[tab]
    except NotFound:  # The node has not been inspected.
        contents = None
    values = {"node": item, "verbs": VERBS, "message": "", tab: contents}
    return await show(context, f"machine-{tab}.html", **values)


async def history(context: PageRequest) -> Response:
    """Render a node's events."""
    return await _show_tab(context, "history")


async def inventory(context: PageRequest) -> Response:
    """Render the hardware that a node's last inspection reported."""
    return await _show_tab(context, "inventory")


def _request_for(context: PageRequest, action: str, uuid: str) -> tuple[str, str, Any]:
    """Return the method, path and body of the API request for a form of a node."""
    path, field = f"/nodes/{uuid}", context.field
    if action in POWER_TARGETS:
        return "PUT", f"{path}/states/power", {"target": POWER_TARGETS[action]}
    if any(action in verbs for verbs in VERBS.values()):
        return "PUT", f"{path}/states/provision", {"target": action}
    requests: dict[str, tuple[str, str, Any]] = {
        "maintenance": ("PUT", f"{path}/maintenance", {"reason": field("reason") or None}),
        "end-maintenance": ("DELETE", f"{path}/maintenance", None),
        "add-port": ("POST", "/ports", {"node_uuid": uuid, "address": field("mac").strip()}),
        "delete-port": ("DELETE", f"/ports/{quote(field('port') or '-', safe='')}", None),
        "delete": ("DELETE", path, None),
    }
    if action not in requests:
        raise unknown_action()
    return requests[action]


async def act(context: PageRequest) -> Response:
    """Submit a form of a node, after a confirmation if the action is disruptive."""
    action, item = (
        context.path_params["action"],
        await _call_api(context, "GET", _node_path(context)),
    )
    request, back = _request_for(context, action, item["uuid"]), f"/machine/{item['uuid']}"
    if action in CONFIRMATIONS and context.field("sure") != "yes":
        verb, warning = CONFIRMATIONS[action]
        if action == "undeploy" and item["instance_uuid"]:
            warning += " If a server uses the node, it cannot start again. Delete it instead."
        title = f"{verb} node {item['name'] or item['uuid']}?"
        return await confirm(context, title, warning, verb.partition(" a ")[0], PREFIX + back)

    async def change() -> str:
        await _call_api(context, *request)
        return "/machines" if action == "delete" else back

    return await submit(context, change(), node)
