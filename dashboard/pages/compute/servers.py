"""Server pages: the list, the creation form and the detail page with console log."""

from __future__ import annotations

import asyncio
import re
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from core.errors import Refused, RingstackError
from core.http.message import Response
from dashboard import login
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each, is_number, raise_for_status

SERVICE, NETWORK, IMAGE = "The compute service", "The network service", "The image service"
VOLUMES = "The block storage service"
API_PATH = "/compute/v2.1"
VERSION = {"OpenStack-API-Version": "compute 2.79"}
ROWS_MAX = 100
FIELDS = ("name", "image", "flavor", "network", "key", "public_key", "outside")
LOG_LINES = 25  # Console log lines to show.
LOG_CHARS = 20_000  # Limit on those lines, because a server may write without newlines.
# ECMA-48 escape sequences, title sequences and control characters other than tab and newline.
CONTROL_SEQUENCES = re.compile(
    r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)?"
    r"|\x1b[ -/]*[0-~]?|[\0-\x08\x0b-\x1f\x7f]"
)
DETACH_S = 30  # How long a page waits for a volume to detach.
IMAGES_MAX = 100  # Images per category in the creation form.
NEW_KEY = "*"  # Form value for "new key pair"; not a valid key name.
ACTIONS: dict[str, Any] = {
    "start": {"os-start": None},
    "stop": {"os-stop": None},
    "restart": {"reboot": {"type": "SOFT"}},
    "pull": {"reboot": {"type": "HARD"}},
}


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
        (address, network if is_fixed else "floating IP")
        for is_fixed, address, network in sorted(addresses)
    ]


class Disk(NamedTuple):
    """Volume attached to a server, with its device name in the server."""

    id: str
    name: str
    device: str = ""
    change: str = ""  # "attaching", "detaching" or "".


def disks_of(
    server: dict[str, Any], volumes: list[dict[str, Any]], detaching_id: str = ""
) -> list[Disk]:
    """Return a Disk for each volume attached to a server.

    Volume names and device names come from the listing `volumes`. A volume that is missing from the
    listing is named by its ID. The volume `detaching_id` is marked as detaching.
    """
    disks_by_id = {}
    for volume in volumes:
        devices = (
            attachment["device"]
            for attachment in volume["attachments"]
            if attachment["server_id"] == server["id"]
        )
        change = "attaching" if volume["status"] in {"reserved", "attaching"} else ""
        change = "detaching" if volume["id"] == detaching_id else change
        disks_by_id[volume["id"]] = Disk(
            volume["id"], volume["name"] or volume["id"], next(devices, "") or "", change
        )
    attached_ids = [attached["id"] for attached in server["os-extended-volumes:volumes_attached"]]
    return [disks_by_id.get(volume_id) or Disk(volume_id, volume_id) for volume_id in attached_ids]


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


async def _call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    return raise_for_status(
        SERVICE, await context.call_api(method, API_PATH + path, body, headers=VERSION)
    ).body


async def first_port(context: PageRequest, server_id: str) -> str:
    """Return the ID of a server's first port, or raise Refused if it has none.

    This queries the Compute API. A port's `device_id` in the Networking API is not reliable,
    because the port's creator can set it.
    """
    path = f"/servers/{quote(server_id, safe='')}/os-interface"
    ports = (await _call_api(context, "GET", path))["interfaceAttachments"]
    if not ports:
        raise Refused("NoPort", "The server has no network yet: try again in a moment.")
    return str(ports[0]["port_id"])


async def server_names(context: PageRequest) -> dict[str, str]:
    """Return the names of up to 1,000 of the project's servers, by ID."""
    if not context.session.offers("servers"):
        return {}
    body = await _call_api(context, "GET", "/servers?limit=1000")
    return {server_info["id"]: server_info["name"] for server_info in body["servers"]}


def server_url(server_id: str) -> str:
    """Return the URL of a server's page."""
    return f"{PREFIX}/server/{quote(server_id, safe='')}"


async def _has_no_host(context: PageRequest) -> bool:
    """Return True if no compute host is available.

    If the query fails, return False so that the user can still try.
    """
    reply = await context.call_api("GET", f"{API_PATH}/os-availability-zone", headers=VERSION)
    return reply.status == 200 and not any(
        zone["zoneState"]["available"] for zone in reply.body["availabilityZoneInfo"]
    )


async def servers(context: PageRequest) -> Response:
    """Render the project's servers, 100 per page."""
    after = context.query.get("after", "")
    marker = f"&marker={quote(after, safe='')}" if after else ""
    listing, hostless = await asyncio.gather(
        _call_api(context, "GET", f"/servers/detail?limit={ROWS_MAX}{marker}"),
        _has_no_host(context),
    )
    rows = [
        (server_info, state_of(server_info), addresses_of(server_info)[:1])
        for server_info in listing["servers"]
    ]
    more = rows[-1][0]["id"] if "servers_links" in listing else ""
    is_changing = any(state.is_transient for _, state, _ in rows)
    return await show(
        context, "servers.html", rows=rows, more=more, is_changing=is_changing, hostless=hostless
    )


async def new_server(context: PageRequest, message: str = "") -> Response:
    """Render the server creation form, or a notice if no host is available."""
    if await _has_no_host(context):
        return await show(
            context, "new-server.html", 400 if message else 200, message=message, hostless=True
        )
    flavors, keys, networks, images = await asyncio.gather(
        _call_api(context, "GET", "/flavors/detail"),
        _call_api(context, "GET", "/os-keypairs"),
        context.call_api("GET", "/network/v2.0/networks"),
        _images(context),
    )
    usable_networks = list_usable_networks(
        context, raise_for_status(NETWORK, networks).body["networks"]
    )
    return await show(
        context,
        "new-server.html",
        400 if message else 200,
        message=message,
        hostless=False,
        projects=[],  # Omit the project switcher, as a page may make at most six API calls.
        flavors=sorted(flavors["flavors"], key=lambda flavor: (flavor["ram"], flavor["vcpus"])),
        keys=[entry["keypair"]["name"] for entry in keys["keypairs"]],
        networks=[network for network in usable_networks if not network["router:external"]],
        outside=[network for network in usable_networks if network["router:external"]],
        images=images,
        new_key=NEW_KEY,
        form={name: context.field(name) or context.query.get(name, "") for name in FIELDS},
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


async def _images(context: PageRequest) -> list[dict[str, Any]]:
    """Return the active images to offer in the server creation form.

    The API lists every project's images for an administrator, who could select one with a
    misleading name. Administrators therefore get only the project's own images, then public ones,
    then shared ones.
    """

    async def listed(query: str) -> list[dict[str, Any]]:
        reply = await context.call_api(
            "GET", f"/image/v2/images?status=active&limit={IMAGES_MAX}&{query}"
        )
        return list(raise_for_status(IMAGE, reply).body["images"])

    active_images = await listed("sort=name:asc")
    if not context.session.is_admin:  # The API already filters the list for other users.
        return active_images
    filters = [
        ("owner", context.session.project_id),
        ("visibility", "public"),
        ("visibility", "shared"),
    ]
    if len(active_images) < IMAGES_MAX:
        parts = [
            [image for image in active_images if image[name] == value] for name, value in filters
        ]
    else:  # Other projects' images may have filled the single listing.
        parts = await asyncio.gather(*(listed(f"{name}={value}") for name, value in filters))
    return list({image["id"]: image for part in parts for image in part}.values())


async def create_server(context: PageRequest) -> Response:
    """Create a server, optionally with a new key pair and a floating IP.

    A rejection is shown next to the form. The private key of a generated pair is shown once.
    """
    server_spec: dict[str, Any] = {
        "name": context.field("name"),
        "flavorRef": context.field("flavor"),
        "imageRef": context.field("image"),
        "networks": [{"uuid": context.field("network")}],
    }
    public_key = context.field("public_key").strip()
    created_key_name = private_key = ""
    try:
        if public_key and context.field("key") not in {"", NEW_KEY}:
            text = "A server has one key. Clear the public key, or choose “New key pair”."
            raise Refused("TwoKeys", text)
        if public_key or context.field("key") == NEW_KEY:
            pair = {"name": context.field("name"), "type": "ssh"}
            pair |= {"public_key": public_key} if public_key else {}
            keypair_body = await _call_api(context, "POST", "/os-keypairs", {"keypair": pair})
            private_key = keypair_body["keypair"].get("private_key", "")
            created_key_name = server_spec["key_name"] = pair["name"]
        elif context.field("key"):
            server_spec["key_name"] = context.field("key")
        created = await _call_api(context, "POST", "/servers", {"server": server_spec})
    except Refused as error:
        if error.code == "LogIn":
            raise
        if created_key_name:  # Delete the new key pair, or a retry would conflict with it.
            await _call_api(context, "DELETE", f"/os-keypairs/{quote(created_key_name, safe='')}")
        return await new_server(context, error.message)
    server_id = created["server"]["id"]
    if context.field("outside"):
        await _associate_floating_ip(context, server_id, context.field("outside"))
    if private_key:
        context.path_params = {"server": server_id}
        return await server(context, private_key)
    return login.redirect(server_url(server_id))


async def _associate_floating_ip(context: PageRequest, server_id: str, network_id: str) -> None:
    """Associate a new floating IP with a server's first port."""
    floating_ip = {
        "floating_network_id": network_id,
        "port_id": await first_port(context, server_id),
    }
    raise_for_status(
        NETWORK,
        await context.call_api("POST", "/network/v2.0/floatingips", {"floatingip": floating_ip}),
    )


async def _console_log_tail(context: PageRequest, server_id: str) -> str:
    """Return the end of a server's console log, or the error message on failure."""
    body = {"os-getConsoleOutput": {"length": LOG_LINES}}
    try:
        log = (await _call_api(context, "POST", f"/servers/{server_id}/action", body))["output"]
    except RingstackError as error:
        log = error.message
    return CONTROL_SEQUENCES.sub("", log[-LOG_CHARS:])


async def server(context: PageRequest, private_key: str = "") -> Response:
    """Render a server's page. The console log appears only if ACTIVE or SHUTOFF."""
    server_id = quote(context.path_params["server"], safe="")
    server_info = (await _call_api(context, "GET", f"/servers/{server_id}"))["server"]
    log = (
        await _console_log_tail(context, server_id)
        if server_info["status"] in {"ACTIVE", "SHUTOFF"}
        else ""
    )
    path = f"/volume/v3/{context.session.project_id}/volumes/detail?limit={ROWS_MAX}"
    volumes: list[dict[str, Any]] = []
    if context.session.offers("volumes"):
        volumes = raise_for_status(VOLUMES, await context.call_api("GET", path)).body["volumes"]
    ports = [
        address
        for network_addresses in server_info["addresses"].values()
        for address in network_addresses
    ]
    has_floating_ip = any(address["OS-EXT-IPS:type"] == "floating" for address in ports)
    external_networks: list[dict[str, Any]] = []
    if ports and not has_floating_ip and context.session.offers("networks"):
        reply = await context.call_api("GET", "/network/v2.0/networks?router:external=true")
        external_networks = raise_for_status(NETWORK, reply).body["networks"]
    return await show(
        context,
        "server.html",
        server=server_info,
        state=state_of(server_info),
        addresses=addresses_of(server_info),
        outside=external_networks,
        ssh_address=addresses_of(server_info)[0][0] if has_floating_ip else "",
        disks=disks_of(server_info, volumes, detaching_volume_id(context)),
        free=[volume for volume in volumes if volume["status"] == "available"],
        log=log,
        private_key=private_key,
        resource_url=server_url(server_info["id"]),
    )


async def act(context: PageRequest) -> Response:
    """Start, stop, reboot or snapshot a server, or attach a volume or floating IP."""
    server_id, action = context.path_params["server"], context.path_params["action"]
    if action == "image":
        image_request = {"createImage": {"name": context.field("name")}}
        created = await _call_api(
            context, "POST", f"/servers/{quote(server_id, safe='')}/action", image_request
        )
        return login.redirect(f"{PREFIX}/image/{created['image_id']}")
    if action == "open":
        await _associate_floating_ip(context, server_id, context.field("network"))
    elif action == "attach":
        path = f"/servers/{quote(server_id, safe='')}/os-volume_attachments"
        body = {"volumeAttachment": {"volumeId": context.field("volume")}}
        await _call_api(context, "POST", path, body)
    elif action in ACTIONS:
        await _call_api(
            context, "POST", f"/servers/{quote(server_id, safe='')}/action", ACTIONS[action]
        )
    else:
        raise Refused("BadAction", "Unknown action.")
    return login.redirect(server_url(server_id))


async def _console_url(context: PageRequest, protocol: str, kind: str) -> str:
    body = {"remote_console": {"protocol": protocol, "type": kind}}
    path = f"/servers/{quote(context.path_params['server'], safe='')}/remote-consoles"
    return str((await _call_api(context, "POST", path, body))["remote_console"]["url"])


async def vnc_console(context: PageRequest) -> Response:
    """Redirect to the server's VNC console."""
    return login.redirect(await _console_url(context, "vnc", "novnc"))


async def serial(context: PageRequest) -> Response:
    """Render a serial console that starts with the end of the console log."""
    server_id = quote(context.path_params["server"], safe="")
    server_info = (await _call_api(context, "GET", f"/servers/{server_id}"))["server"]
    console_url = log = ""
    if server_info["status"] == "ACTIVE":
        console_url, log = await asyncio.gather(
            _console_url(context, "serial", "serial"), _console_log_tail(context, server_id)
        )
    template_vars = {
        "server": server_info,
        "state": state_of(server_info),
        "resource_url": server_url(server_info["id"]),
    }
    return await show(context, "serial.html", line=console_url, log=log, **template_vars)


async def delete(context: PageRequest) -> Response:
    """Delete the selected servers after a confirmation that names them."""
    selected = context.form.get("server", [])
    if not selected:
        return login.redirect(f"{PREFIX}/servers")
    if context.field("sure") != "yes":
        bodies = [
            await _call_api(context, "GET", f"/servers/{quote(server_id, safe='')}")
            for server_id in selected
        ]
        items = [(body["server"]["id"], body["server"]["name"]) for body in bodies]
        return await show(
            context, "confirm-delete.html", kind="server", items=items, plural="servers"
        )
    await delete_each(
        selected,
        lambda server_id: _call_api(context, "DELETE", f"/servers/{quote(server_id, safe='')}"),
    )
    return login.redirect(f"{PREFIX}/servers")
