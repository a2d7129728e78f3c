"""The server list, and the Compute API helpers that other pages share."""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.compute.server_request import EVACUATION_KEY
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, raise_for_status

SERVICE, NETWORK, IMAGE = "The compute service", "The network service", "The image service"
VOLUMES = "The block storage service"
API_PATH = "/compute/v2.1"
VERSION = {"OpenStack-API-Version": "compute 2.79"}
ROWS_MAX = 100
FLOATING_IP = "floating IP"  # Shown in place of the network name.
DETACH_S = 30  # How long a page waits for a volume to detach.


class State(NamedTuple):
    """Display form of a state: label and severity. `is_transient` marks a transitional state."""

    label: str
    severity: str = ""
    is_transient: bool = False


STATES = {
    "ACTIVE": State("Running"),
    "SHUTOFF": State("Stopped", "off"),
    "BUILD": State("Starting", "move", is_transient=True),
    "ERROR": State("Failed", "bad"),
    "REBOOT": State("Rebooting", "move", is_transient=True),
    "HARD_REBOOT": State("Rebooting", "move", is_transient=True),
    "VERIFY_RESIZE": State("Confirm or revert resize", "warn"),
}


def state_of(server: dict[str, Any]) -> State:
    """Return a server's display state. A task state takes precedence over the status."""
    task = server.get("OS-EXT-STS:task_state")
    if task:
        return State(str(task).replace("_", " ").capitalize(), "move", is_transient=True)
    status = str(server["status"])
    return STATES.get(status) or State(status.replace("_", " ").capitalize())


def addresses_of(server: dict[str, Any]) -> list[tuple[str, str]]:
    """Return a server's (address, network) pairs, floating IPs first."""
    addresses = [
        (address["OS-EXT-IPS:type"] != "floating", address["addr"], network)
        for network, ports in server["addresses"].items()
        for address in ports
    ]
    return [
        (address, network if is_fixed else FLOATING_IP)
        for is_fixed, address, network in sorted(addresses)
    ]


def has_automatic_evacuation(server: dict[str, Any]) -> bool:
    """Return True if a server has opted in, with any spelling that the compute service accepts."""
    value = server["metadata"].get(EVACUATION_KEY, "")
    return value.strip().lower() in {"1", "t", "true", "on", "y", "yes"}


def detach_query(context: PageRequest, volume_id: str) -> str:
    """Return a query string that marks a volume as detaching for `DETACH_S` seconds.

    The URL has to carry this state, because no API reports that a detach is in progress or that the
    guest has rejected it.
    """
    until_s = context.console.env.wall_us() // 1_000_000 + DETACH_S
    return urlencode({"leaving": volume_id, "until": until_s})


def detaching_volume_id(context: PageRequest) -> str:
    """Return the volume ID that `detach_query` put in the URL, or "" if absent or expired."""
    until_s = context.query.get("until", "")
    is_waiting = is_number(until_s) and context.console.env.wall_us() < int(until_s) * 1_000_000
    return context.query.get("leaving", "") if is_waiting else ""


async def call_api(
    context: PageRequest, method: str, path: str, body: Any = None, *, version: str = ""
) -> Any:
    """Call the Compute API and return the body, or raise RingstackError.

    `version` selects another microversion than that of `VERSION`, such as "2.93".
    """
    headers = {"OpenStack-API-Version": f"compute {version}"} if version else VERSION
    reply = await context.call_api(method, API_PATH + path, body, headers=headers)
    return raise_for_status(SERVICE, reply).body


def server_path(server_id: str) -> str:
    """Return the path of a server below `API_PATH`."""
    return f"/servers/{quote(server_id, safe='')}"


async def get_server(context: PageRequest) -> dict[str, Any]:
    """Return the server that the page's path names, or raise NotFound."""
    body = await call_api(context, "GET", server_path(context.path_params["server"]))
    return dict(body["server"])


async def run_action(context: PageRequest, action: dict[str, Any], *, version: str = "") -> Any:
    """Send an action, such as `{"os-stop": None}`, to the server that the page's path names."""
    path = f"{server_path(context.path_params['server'])}/action"
    return await call_api(context, "POST", path, action, version=version)


def boot_volume_id(server: dict[str, Any]) -> str:
    """Return the ID of a server's boot volume, or "" if its flavor provides the boot disk."""
    attached = server["os-extended-volumes:volumes_attached"]
    return str(attached[0]["id"]) if attached and not server["image"] else ""


async def first_port(context: PageRequest, server_id: str) -> str:
    """Return the ID of a server's first port, or raise Refused if it has none.

    This queries the Compute API. A port's `device_id` in the Networking API is not reliable,
    because the port's creator can set it.
    """
    path = f"{server_path(server_id)}/os-interface"
    ports = (await call_api(context, "GET", path))["interfaceAttachments"]
    if not ports:
        raise Refused("NoPort", "The server has no network yet: try again in a moment.")
    return str(ports[0]["port_id"])


async def allocate_floating_ip(context: PageRequest, server_id: str, network_id: str) -> None:
    """Allocate a floating IP from an external network for a server's first port."""
    floating_ip = {
        "floating_network_id": network_id,
        "port_id": await first_port(context, server_id),
    }
    reply = await context.call_api("POST", "/network/v2.0/floatingips", {"floatingip": floating_ip})
    raise_for_status(NETWORK, reply)


async def server_names(context: PageRequest) -> dict[str, str]:
    """Return the names of up to 1,000 of the project's servers, by ID."""
    if not context.session.offers("servers"):
        return {}
    body = await call_api(context, "GET", "/servers?limit=1000")
    return {server_info["id"]: server_info["name"] for server_info in body["servers"]}


def server_url(server_id: str) -> str:
    """Return the URL of a server's page."""
    return f"{PREFIX}/server/{quote(server_id, safe='')}"


async def has_no_host(context: PageRequest) -> bool:
    """Return True if no compute host is available.

    If the query fails, return False so that the user can still try.
    """
    reply = await context.call_api("GET", f"{API_PATH}/os-availability-zone", headers=VERSION)
    return reply.status == 200 and not any(
        zone["zoneState"]["available"] for zone in reply.body["availabilityZoneInfo"]
    )


async def servers(
    context: PageRequest, message: str = "", new_key_pair: dict[str, Any] | None = None
) -> Response:
    """Render the project's servers, 100 per page, below any private key that was just generated."""
    after = context.query.get("after", "")
    marker = f"&marker={quote(after, safe='')}" if after else ""
    listing, hostless = await asyncio.gather(
        call_api(context, "GET", f"/servers/detail?limit={ROWS_MAX}{marker}"),
        has_no_host(context),
    )
    rows = [
        (server_info, state_of(server_info), addresses_of(server_info)[:1])
        for server_info in listing["servers"]
    ]
    more = rows[-1][0]["id"] if "servers_links" in listing else ""
    is_changing = any(state.is_transient for _, state, _ in rows)
    return await show(
        context,
        "servers.html",
        rows=rows,
        more=more,
        is_changing=is_changing,
        hostless=hostless,
        message=message,
        new_key_pair=new_key_pair,
    )


def list_usable_networks(
    context: PageRequest, networks: list[dict[str, Any]]
) -> list[dict[str, Any]]:
    """Return the networks that belong to the project, are shared or are external.

    The API lists every project's networks for an administrator, who could otherwise select another
    project's network because of its name.
    """
    project_id = context.session.project_id
    return [
        network
        for network in networks
        if network["project_id"] == project_id or network["shared"] or network["router:external"]
    ]


def _volume_outcomes(server: dict[str, Any]) -> list[str]:
    """Describe the effect of deleting a server on each of its volumes."""
    return [
        f"{'Boot volume' if volume['id'] == boot_volume_id(server) else 'Volume'} {volume['id']} "
        f"will be {'deleted too' if volume['delete_on_termination'] else 'kept'}."
        for volume in server["os-extended-volumes:volumes_attached"]
    ]


async def delete(context: PageRequest) -> Response:
    """Delete the selected servers after a confirmation that names them and their volumes."""
    selected = context.form.get("server", [])
    if selected and context.field("sure") != "yes":
        selected_servers = [
            (await call_api(context, "GET", server_path(server_id)))["server"]
            for server_id in selected
        ]
        return await show(
            context,
            "confirm-delete.html",
            kind="server",
            plural="servers",
            items=[(server["id"], server["name"]) for server in selected_servers],
            dependents={server["id"]: _volume_outcomes(server) for server in selected_servers},
        )
    await delete_each(
        selected, lambda server_id: call_api(context, "DELETE", server_path(server_id))
    )
    return login.redirect(f"{PREFIX}/servers")
