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
TOP = "/compute/v2.1"
VERSION = {"OpenStack-API-Version": "compute 2.79"}
ROWS_MAX = 100
FIELDS = ("name", "image", "flavor", "network", "key", "public_key", "outside")
LINES = 25  # Console log lines to show.
LOG_CHARS = 20_000  # Limit on those lines, because a server may write without newlines.
# ECMA-48 escape sequences, title sequences and control characters other than tab and newline.
CONTROLS = re.compile(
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
        (address, network if is_inside else "floating IP")
        for is_inside, address, network in sorted(addresses)
    ]


class Disk(NamedTuple):
    """Volume attached to a server, with its device name in the server."""

    id: str
    name: str
    device: str = ""
    change: str = ""  # "attaching", "detaching" or "".


def disks_of(
    server: dict[str, Any], volumes: list[dict[str, Any]], leaving: str = ""
) -> list[Disk]:
    """Return a server's volumes, taking names and devices from `volumes` if listed."""
    disks_by_id = {}
    for volume in volumes:
        devices = (at["device"] for at in volume["attachments"] if at["server_id"] == server["id"])
        change = "attaching" if volume["status"] in {"reserved", "attaching"} else ""
        change = "detaching" if volume["id"] == leaving else change
        disks_by_id[volume["id"]] = Disk(
            volume["id"], volume["name"] or volume["id"], next(devices, "") or "", change
        )
    chosen = [attached["id"] for attached in server["os-extended-volumes:volumes_attached"]]
    return [disks_by_id.get(volume_id) or Disk(volume_id, volume_id) for volume_id in chosen]


def detaching(visit: PageRequest, volume_id: str) -> str:
    """Return the query string that makes a page wait for a volume to detach.

    No API reports a detach that is in progress or that the guest rejects.
    """
    until_s = visit.site.env.wall_us() // 1_000_000 + DETACH_S
    return urlencode({"leaving": volume_id, "until": until_s})


def leaving_of(visit: PageRequest) -> str:
    """Return the ID of the volume that the page waits for, or ""; see `detaching`."""
    until_s = visit.query.get("until", "")
    waits = is_number(until_s) and visit.site.env.wall_us() < int(until_s) * 1_000_000
    return visit.query.get("leaving", "") if waits else ""


async def _call_api(visit: PageRequest, method: str, path: str, body: Any = None) -> Any:
    return raise_for_status(
        SERVICE, await visit.call_api(method, TOP + path, body, headers=VERSION)
    ).body


async def first_port(visit: PageRequest, server_id: str) -> str:
    """Return the ID of a server's first port, or raise Refused if it has none.

    The compute API is queried because a port's own device fields are set by the port's creator.
    """
    path = f"/servers/{quote(server_id, safe='')}/os-interface"
    ports = (await _call_api(visit, "GET", path))["interfaceAttachments"]
    if not ports:
        raise Refused("NoPort", "The server has no network yet: try again in a moment.")
    return str(ports[0]["port_id"])


async def server_names(visit: PageRequest) -> dict[str, str]:
    """Return the names of up to 1,000 of the project's servers, by ID."""
    if not visit.session.offers("servers"):
        return {}
    body = await _call_api(visit, "GET", "/servers?limit=1000")
    return {server_info["id"]: server_info["name"] for server_info in body["servers"]}


def server_url(server_id: str) -> str:
    """Return the URL of a server's page."""
    return f"{PREFIX}/server/{quote(server_id, safe='')}"


async def _is_hostless(visit: PageRequest) -> bool:
    """Return True if no compute host is available.

    If the query fails, return False so that the user can still try.
    """
    reply = await visit.call_api("GET", f"{TOP}/os-availability-zone", headers=VERSION)
    return reply.status == 200 and not any(
        zone["zoneState"]["available"] for zone in reply.body["availabilityZoneInfo"]
    )


async def servers(visit: PageRequest) -> Response:
    """Render the project's servers, 100 per page."""
    after = visit.query.get("after", "")
    marker = f"&marker={quote(after, safe='')}" if after else ""
    listing, hostless = await asyncio.gather(
        _call_api(visit, "GET", f"/servers/detail?limit={ROWS_MAX}{marker}"), _is_hostless(visit)
    )
    rows = [
        (server_info, state_of(server_info), addresses_of(server_info)[:1])
        for server_info in listing["servers"]
    ]
    more = rows[-1][0]["id"] if "servers_links" in listing else ""
    is_changing = any(state.is_transient for _, state, _ in rows)
    return await show(
        visit, "servers.html", rows=rows, more=more, is_changing=is_changing, hostless=hostless
    )


async def new_server(visit: PageRequest, message: str = "") -> Response:
    """Render the server creation form, or a notice if no host is available."""
    if await _is_hostless(visit):
        return await show(
            visit, "new-server.html", 400 if message else 200, message=message, hostless=True
        )
    flavors, keys, networks, images = await asyncio.gather(
        _call_api(visit, "GET", "/flavors/detail"),
        _call_api(visit, "GET", "/os-keypairs"),
        visit.call_api("GET", "/network/v2.0/networks"),
        _images(visit),
    )
    usable_networks = list_usable_networks(
        visit, raise_for_status(NETWORK, networks).body["networks"]
    )
    return await show(
        visit,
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
        form={name: visit.field(name) or visit.query.get(name, "") for name in FIELDS},
    )


def list_usable_networks(
    visit: PageRequest, networks: list[dict[str, Any]]
) -> list[dict[str, Any]]:
    """Return the project's own, shared and external networks.

    The API returns all projects' networks to administrators, and their names can be misleading.
    """
    project_id = visit.session.project_id
    return [
        network
        for network in networks
        if network["project_id"] == project_id or network["shared"] or network["router:external"]
    ]


async def _images(visit: PageRequest) -> list[dict[str, Any]]:
    """Return the images to offer: the project's own, then public, then shared ones.

    The API returns all projects' images to administrators, and their names can be misleading.
    """

    async def listed(query: str) -> list[dict[str, Any]]:
        reply = await visit.call_api(
            "GET", f"/image/v2/images?status=active&limit={IMAGES_MAX}&{query}"
        )
        return list(raise_for_status(IMAGE, reply).body["images"])

    active_images = await listed("sort=name:asc")
    if not visit.session.is_admin:  # The API already filters the list for other users.
        return active_images
    kinds = [
        ("owner", visit.session.project_id),
        ("visibility", "public"),
        ("visibility", "shared"),
    ]
    if len(active_images) < IMAGES_MAX:
        parts = [
            [image for image in active_images if image[name] == value] for name, value in kinds
        ]
    else:  # Other projects' images may have filled the single listing.
        parts = await asyncio.gather(*(listed(f"{name}={value}") for name, value in kinds))
    return list({image["id"]: image for part in parts for image in part}.values())


async def create_server(visit: PageRequest) -> Response:
    """Create a server, optionally with a new key pair and a floating IP.

    A rejection is shown next to the form. The private key of a generated pair is shown once.
    """
    server_spec: dict[str, Any] = {
        "name": visit.field("name"),
        "flavorRef": visit.field("flavor"),
        "imageRef": visit.field("image"),
        "networks": [{"uuid": visit.field("network")}],
    }
    public_key = visit.field("public_key").strip()
    own_pair = private_key = ""
    try:
        if public_key and visit.field("key") not in {"", NEW_KEY}:
            text = "A server has one key. Clear the public key, or choose “a new key pair”."
            raise Refused("TwoKeys", text)
        if public_key or visit.field("key") == NEW_KEY:
            pair = {"name": visit.field("name"), "type": "ssh"}
            pair |= {"public_key": public_key} if public_key else {}
            keypair_body = await _call_api(visit, "POST", "/os-keypairs", {"keypair": pair})
            private_key = keypair_body["keypair"].get("private_key", "")
            own_pair = server_spec["key_name"] = pair["name"]
        elif visit.field("key"):
            server_spec["key_name"] = visit.field("key")
        created = await _call_api(visit, "POST", "/servers", {"server": server_spec})
    except Refused as error:
        if error.code == "LogIn":
            raise
        if own_pair:  # Delete the new key pair, or a retry would conflict with it.
            await _call_api(visit, "DELETE", f"/os-keypairs/{quote(own_pair, safe='')}")
        return await new_server(visit, error.message)
    server_id = created["server"]["id"]
    if visit.field("outside"):
        await _associate_floating_ip(visit, server_id, visit.field("outside"))
    if private_key:
        visit.path_params = {"server": server_id}
        return await server(visit, private_key)
    return login.redirect(server_url(server_id))


async def _associate_floating_ip(visit: PageRequest, server_id: str, network_id: str) -> None:
    """Associate a new floating IP with a server's first port."""
    floating_ip = {"floating_network_id": network_id, "port_id": await first_port(visit, server_id)}
    raise_for_status(
        NETWORK,
        await visit.call_api("POST", "/network/v2.0/floatingips", {"floatingip": floating_ip}),
    )


async def _console_log_tail(visit: PageRequest, server_id: str) -> str:
    """Return the end of a server's console log, or the error message on failure."""
    body = {"os-getConsoleOutput": {"length": LINES}}
    try:
        log = (await _call_api(visit, "POST", f"/servers/{server_id}/action", body))["output"]
    except RingstackError as error:
        log = error.message
    return CONTROLS.sub("", log[-LOG_CHARS:])


async def server(visit: PageRequest, private_key: str = "") -> Response:
    """Render a server's page. The console log appears only if ACTIVE or SHUTOFF."""
    server_id = quote(visit.path_params["server"], safe="")
    server_info = (await _call_api(visit, "GET", f"/servers/{server_id}"))["server"]
    log = (
        await _console_log_tail(visit, server_id)
        if server_info["status"] in {"ACTIVE", "SHUTOFF"}
        else ""
    )
    path = f"/volume/v3/{visit.session.project_id}/volumes/detail?limit={ROWS_MAX}"
    volumes: list[dict[str, Any]] = []
    if visit.session.offers("volumes"):
        volumes = raise_for_status(VOLUMES, await visit.call_api("GET", path)).body["volumes"]
    ports = [
        address
        for network_addresses in server_info["addresses"].values()
        for address in network_addresses
    ]
    is_open = any(address["OS-EXT-IPS:type"] == "floating" for address in ports)
    outside: list[dict[str, Any]] = []
    if ports and not is_open and visit.session.offers("networks"):
        reply = await visit.call_api("GET", "/network/v2.0/networks?router:external=true")
        outside = raise_for_status(NETWORK, reply).body["networks"]
    return await show(
        visit,
        "server.html",
        server=server_info,
        state=state_of(server_info),
        addresses=addresses_of(server_info),
        outside=outside,
        ssh_address=addresses_of(server_info)[0][0] if is_open else "",
        disks=disks_of(server_info, volumes, leaving_of(visit)),
        free=[volume for volume in volumes if volume["status"] == "available"],
        log=log,
        private_key=private_key,
        place=server_url(server_info["id"]),
    )


async def act(visit: PageRequest) -> Response:
    """Start, stop, reboot or snapshot a server, or attach a volume or floating IP."""
    server_id, action = visit.path_params["server"], visit.path_params["action"]
    if action == "image":
        image_request = {"createImage": {"name": visit.field("name")}}
        created = await _call_api(
            visit, "POST", f"/servers/{quote(server_id, safe='')}/action", image_request
        )
        return login.redirect(f"{PREFIX}/image/{created['image_id']}")
    if action == "open":
        await _associate_floating_ip(visit, server_id, visit.field("network"))
    elif action == "attach":
        path = f"/servers/{quote(server_id, safe='')}/os-volume_attachments"
        body = {"volumeAttachment": {"volumeId": visit.field("volume")}}
        await _call_api(visit, "POST", path, body)
    elif action in ACTIONS:
        await _call_api(
            visit, "POST", f"/servers/{quote(server_id, safe='')}/action", ACTIONS[action]
        )
    else:
        raise Refused("BadAction", "Unknown action.")
    return login.redirect(server_url(server_id))


async def _console_url(visit: PageRequest, protocol: str, kind: str) -> str:
    body = {"remote_console": {"protocol": protocol, "type": kind}}
    path = f"/servers/{quote(visit.path_params['server'], safe='')}/remote-consoles"
    return str((await _call_api(visit, "POST", path, body))["remote_console"]["url"])


async def vnc_console(visit: PageRequest) -> Response:
    """Redirect to the server's VNC console."""
    return login.redirect(await _console_url(visit, "vnc", "novnc"))


async def serial(visit: PageRequest) -> Response:
    """Render a serial console that starts with the end of the console log."""
    server_id = quote(visit.path_params["server"], safe="")
    server_info = (await _call_api(visit, "GET", f"/servers/{server_id}"))["server"]
    line = log = ""
    if server_info["status"] == "ACTIVE":
        line, log = await asyncio.gather(
            _console_url(visit, "serial", "serial"), _console_log_tail(visit, server_id)
        )
    page_context = {
        "server": server_info,
        "state": state_of(server_info),
        "place": server_url(server_info["id"]),
    }
    return await show(visit, "serial.html", line=line, log=log, **page_context)


async def delete(visit: PageRequest) -> Response:
    """Delete the selected servers after a confirmation that names them."""
    chosen = visit.form.get("server", [])
    if not chosen:
        return login.redirect(f"{PREFIX}/servers")
    if visit.field("sure") != "yes":
        bodies = [
            await _call_api(visit, "GET", f"/servers/{quote(server_id, safe='')}")
            for server_id in chosen
        ]
        items = [(body["server"]["id"], body["server"]["name"]) for body in bodies]
        return await show(
            visit, "confirm-delete.html", kind="server", items=items, plural="servers"
        )
    await delete_each(
        chosen,
        lambda server_id: _call_api(visit, "DELETE", f"/servers/{quote(server_id, safe='')}"),
    )
    return login.redirect(f"{PREFIX}/servers")
