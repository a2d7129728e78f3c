"""Pages of servers: what runs, a new one in a form, and one with its addresses, disks and last words."""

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
LINES = 25  # of what a server has written to its console
LOG_CHARS = 20_000  # of these lines: a server may write without ends
# what a terminal acts on instead of showing it (ECMA-48): sequences, titles, other controls but tabs and ends of lines
CONTROLS = re.compile(
    r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)?|\x1b[ -/]*[0-~]?|[\0-\x08\x0b-\x1f\x7f]"
)
DETACH_S = 30  # for so long a page waits for a disk to go
IMAGES_MAX = 100  # of one kind, to choose from
NEW_KEY = "*"  # no key has this name
ACTIONS: dict[str, Any] = {
    "start": {"os-start": None},
    "stop": {"os-stop": None},
    "restart": {"reboot": {"type": "SOFT"}},
    "pull": {"reboot": {"type": "HARD"}},
}


class State(NamedTuple):
    """How a server is, in a word, and the sign before it; `passing` states end by themselves."""

    word: str
    sign: str = ""
    passing: bool = False


STATES = {
    "ACTIVE": State("Running"),
    "SHUTOFF": State("Stopped", "off"),
    "BUILD": State("Starting", "move", passing=True),
    "ERROR": State("Failed", "bad"),
    "REBOOT": State("Restarting", "move", passing=True),
    "HARD_REBOOT": State("Restarting", "move", passing=True),
}


def state_of(server: dict[str, Any]) -> State:
    """A server's state; what is being done to it counts more than what it was. Pure."""
    task = server.get("OS-EXT-STS:task_state")
    if task:
        return State(str(task).replace("_", " ").capitalize(), "move", passing=True)
    status = str(server["status"])
    return STATES.get(status) or State(status.replace("_", " ").capitalize())


def addresses_of(server: dict[str, Any]) -> list[tuple[str, str]]:
    """Address and network, those for the outside first. Pure."""
    found = [
        (one["OS-EXT-IPS:type"] != "floating", one["addr"], network)
        for network, ports in server["addresses"].items()
        for one in ports
    ]
    return [
        (one, network if is_inside else "from outside") for is_inside, one, network in sorted(found)
    ]


class Disk(NamedTuple):
    """A volume that a server has, by the name that the server gives it."""

    id: str
    name: str
    device: str = ""
    change: str = ""  # what is being done to it


def disks_of(
    server: dict[str, Any], volumes: list[dict[str, Any]], leaving: str = ""
) -> list[Disk]:
    """The volumes of a server, of which those in `volumes` are known by name. Pure."""
    known = {}
    for one in volumes:
        held = (at["device"] for at in one["attachments"] if at["server_id"] == server["id"])
        change = "attaching" if one["status"] in {"reserved", "attaching"} else ""
        change = "detaching" if one["id"] == leaving else change
        known[one["id"]] = Disk(one["id"], one["name"] or one["id"], next(held, "") or "", change)
    chosen = [one["id"] for one in server["os-extended-volumes:volumes_attached"]]
    return [known.get(one) or Disk(one, one) for one in chosen]


def detaching(visit: PageRequest, volume_id: str) -> str:
    """The query of the page after a detachment: no API tells of one before it is over, nor of one that a guest refuses."""
    until_s = visit.site.env.wall_us() // 1_000_000 + DETACH_S
    return urlencode({"leaving": volume_id, "until": until_s})


def leaving_of(visit: PageRequest) -> str:
    """The volume that a page is to wait for, see `detaching`."""
    until_s = visit.query.get("until", "")
    waits = is_number(until_s) and visit.site.env.wall_us() < int(until_s) * 1_000_000
    return visit.query.get("leaving", "") if waits else ""


async def _ask(visit: PageRequest, method: str, path: str, body: Any = None) -> Any:
    return raise_for_status(
        SERVICE, await visit.ask(method, TOP + path, body, headers=VERSION)
    ).body


async def first_port(visit: PageRequest, server_id: str) -> str:
    """A server's first port. Raises Refused.

    Compute knows them; ports themselves say whose they are in the words of who made them.
    """
    path = f"/servers/{quote(server_id, safe='')}/os-interface"
    ports = (await _ask(visit, "GET", path))["interfaceAttachments"]
    if not ports:
        raise Refused("NoPort", "The server has no network yet: try again in a moment.")
    return str(ports[0]["port_id"])


async def server_names(visit: PageRequest) -> dict[str, str]:
    """Names of the project's servers by id, a thousand of them."""
    if not visit.session.offers("servers"):
        return {}
    found = await _ask(visit, "GET", "/servers?limit=1000")
    return {one["id"]: one["name"] for one in found["servers"]}


def server_url(server_id: str) -> str:
    """The page of a server."""
    return f"{PREFIX}/server/{quote(server_id, safe='')}"


async def _is_hostless(visit: PageRequest) -> bool:
    """No host takes a server: there is none, or all are disabled. Who is not told may try."""
    reply = await visit.ask("GET", f"{TOP}/os-availability-zone", headers=VERSION)
    return reply.status == 200 and not any(
        one["zoneState"]["available"] for one in reply.body["availabilityZoneInfo"]
    )


async def servers(visit: PageRequest) -> Response:
    """All servers of the project, a hundred at a time."""
    after = visit.query.get("after", "")
    marker = f"&marker={quote(after, safe='')}" if after else ""
    found, hostless = await asyncio.gather(
        _ask(visit, "GET", f"/servers/detail?limit={ROWS_MAX}{marker}"), _is_hostless(visit)
    )
    rows = [(one, state_of(one), addresses_of(one)[:1]) for one in found["servers"]]
    more = rows[-1][0]["id"] if "servers_links" in found else ""
    passing = any(state.passing for _, state, _ in rows)
    return await show(
        visit, "servers.html", rows=rows, more=more, passing=passing, hostless=hostless
    )


async def new_server(visit: PageRequest, message: str = "") -> Response:
    """The form, with what there is to choose from; none where it could only fail."""
    if await _is_hostless(visit):
        return await show(
            visit, "new-server.html", 400 if message else 200, message=message, hostless=True
        )
    flavors, keys, networks, images = await asyncio.gather(
        _ask(visit, "GET", "/flavors/detail"),
        _ask(visit, "GET", "/os-keypairs"),
        visit.ask("GET", "/network/v2.0/networks"),
        _images(visit),
    )
    known = usable(visit, raise_for_status(NETWORK, networks).body["networks"])
    return await show(
        visit,
        "new-server.html",
        400 if message else 200,
        message=message,
        hostless=False,
        projects=[],  # no choice at the foot: a page asks six times at most
        flavors=sorted(flavors["flavors"], key=lambda one: (one["ram"], one["vcpus"])),
        keys=[one["keypair"]["name"] for one in keys["keypairs"]],
        networks=[one for one in known if not one["router:external"]],
        outside=[one for one in known if one["router:external"]],
        images=images,
        new_key=NEW_KEY,
        form={name: visit.field(name) or visit.query.get(name, "") for name in FIELDS},
    )


def usable(visit: PageRequest, known: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Networks to choose from: administrators are told all projects' by the API, and whoever owns one may name it as he likes."""
    own = visit.session.project_id
    return [
        one for one in known if one["project_id"] == own or one["shared"] or one["router:external"]
    ]


async def _images(visit: PageRequest) -> list[dict[str, Any]]:
    """The project's images, then everybody's, then what others share: administrators are told all projects', of whatever name."""

    async def listed(query: str) -> list[dict[str, Any]]:
        reply = await visit.ask("GET", f"/image/v2/images?status=active&limit={IMAGES_MAX}&{query}")
        return list(raise_for_status(IMAGE, reply).body["images"])

    found = await listed("sort=name:asc")
    if not visit.session.is_admin:  # who is told of nothing else
        return found
    kinds = [
        ("owner", visit.session.project_id),
        ("visibility", "public"),
        ("visibility", "shared"),
    ]
    if len(found) < IMAGES_MAX:
        parts = [[one for one in found if one[name] == value] for name, value in kinds]
    else:  # others' images may have pushed them out of one list
        parts = await asyncio.gather(*(listed(f"{name}={value}") for name, value in kinds))
    return list({one["id"]: one for part in parts for one in part}.values())


async def make_server(visit: PageRequest) -> Response:
    """Start a server, with a new key pair and an address for the outside if asked; what is refused is said beside the form.

    Of a pair that is made here, the private key is shown once.
    """
    wanted: dict[str, Any] = {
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
            known = await _ask(visit, "POST", "/os-keypairs", {"keypair": pair})
            private_key = known["keypair"].get("private_key", "")
            own_pair = wanted["key_name"] = pair["name"]
        elif visit.field("key"):
            wanted["key_name"] = visit.field("key")
        made = await _ask(visit, "POST", "/servers", {"server": wanted})
    except Refused as error:
        if error.code == "LogIn":
            raise
        if own_pair:  # or the next try would meet it
            await _ask(visit, "DELETE", f"/os-keypairs/{quote(own_pair, safe='')}")
        return await new_server(visit, error.message)
    server_id = made["server"]["id"]
    if visit.field("outside"):
        await _open_to_outside(visit, server_id, visit.field("outside"))
    if private_key:
        visit.place = {"server": server_id}
        return await server(visit, private_key)
    return login.led(server_url(server_id))


async def _open_to_outside(visit: PageRequest, server_id: str, network_id: str) -> None:
    """Give a server's first port an address of an outside network."""
    wanted = {"floating_network_id": network_id, "port_id": await first_port(visit, server_id)}
    raise_for_status(
        NETWORK, await visit.ask("POST", "/network/v2.0/floatingips", {"floatingip": wanted})
    )


async def _last_words(visit: PageRequest, server_id: str) -> str:
    """What a server has last written to its serial line, or why nobody can tell."""
    wanted = {"os-getConsoleOutput": {"length": LINES}}
    try:
        log = (await _ask(visit, "POST", f"/servers/{server_id}/action", wanted))["output"]
    except RingstackError as error:
        log = error.message
    return CONTROLS.sub("", log[-LOG_CHARS:])


async def server(visit: PageRequest, private_key: str = "") -> Response:
    """One server; its last words are left out when nobody can tell them."""
    server_id = quote(visit.place["server"], safe="")
    found = (await _ask(visit, "GET", f"/servers/{server_id}"))["server"]
    log = await _last_words(visit, server_id) if found["status"] in {"ACTIVE", "SHUTOFF"} else ""
    path = f"/volume/v3/{visit.session.project_id}/volumes/detail?limit={ROWS_MAX}"
    volumes: list[dict[str, Any]] = []
    if visit.session.offers("volumes"):
        volumes = raise_for_status(VOLUMES, await visit.ask("GET", path)).body["volumes"]
    ports = [one for some in found["addresses"].values() for one in some]
    is_open = any(one["OS-EXT-IPS:type"] == "floating" for one in ports)
    outside: list[dict[str, Any]] = []
    if ports and not is_open and visit.session.offers("networks"):
        reply = await visit.ask("GET", "/network/v2.0/networks?router:external=true")
        outside = raise_for_status(NETWORK, reply).body["networks"]
    return await show(
        visit,
        "server.html",
        server=found,
        state=state_of(found),
        addresses=addresses_of(found),
        outside=outside,
        door=addresses_of(found)[0][0] if is_open else "",
        disks=disks_of(found, volumes, leaving_of(visit)),
        free=[one for one in volumes if one["status"] == "available"],
        log=log,
        private_key=private_key,
        place=server_url(found["id"]),
    )


async def act(visit: PageRequest) -> Response:
    """Start, stop or restart a server, make an image of its disk, attach another, or open it to the outside."""
    server_id, action = visit.place["server"], visit.place["action"]
    if action == "image":
        wanted = {"createImage": {"name": visit.field("name")}}
        made = await _ask(visit, "POST", f"/servers/{quote(server_id, safe='')}/action", wanted)
        return login.led(f"{PREFIX}/image/{made['image_id']}")
    if action == "open":
        await _open_to_outside(visit, server_id, visit.field("network"))
    elif action == "attach":
        path = f"/servers/{quote(server_id, safe='')}/os-volume_attachments"
        body = {"volumeAttachment": {"volumeId": visit.field("volume")}}
        await _ask(visit, "POST", path, body)
    elif action in ACTIONS:
        await _ask(visit, "POST", f"/servers/{quote(server_id, safe='')}/action", ACTIONS[action])
    else:
        raise Refused("BadAction", "There is no such action.")
    return login.led(server_url(server_id))


async def _console_url(visit: PageRequest, protocol: str, kind: str) -> str:
    wanted = {"remote_console": {"protocol": protocol, "type": kind}}
    path = f"/servers/{quote(visit.place['server'], safe='')}/remote-consoles"
    return str((await _ask(visit, "POST", path, wanted))["remote_console"]["url"])


async def screen(visit: PageRequest) -> Response:
    """Lead the browser to the server's screen."""
    return login.led(await _console_url(visit, "vnc", "novnc"))


async def serial(visit: PageRequest) -> Response:
    """A terminal on the server's serial line, which goes on from its last words."""
    server_id = quote(visit.place["server"], safe="")
    found = (await _ask(visit, "GET", f"/servers/{server_id}"))["server"]
    line = log = ""
    if found["status"] == "ACTIVE":
        line, log = await asyncio.gather(
            _console_url(visit, "serial", "serial"), _last_words(visit, server_id)
        )
    shown = {"server": found, "state": state_of(found), "place": server_url(found["id"])}
    return await show(visit, "serial.html", line=line, log=log, **shown)


async def delete(visit: PageRequest) -> Response:
    """Ask once, naming what is meant; then delete servers."""
    chosen = visit.form.get("server", [])
    if not chosen:
        return login.led(f"{PREFIX}/servers")
    if visit.field("sure") != "yes":
        found = [await _ask(visit, "GET", f"/servers/{quote(one, safe='')}") for one in chosen]
        items = [(one["server"]["id"], one["server"]["name"]) for one in found]
        return await show(visit, "sure.html", kind="server", items=items, plural="servers")
    await delete_each(chosen, lambda one: _ask(visit, "DELETE", f"/servers/{quote(one, safe='')}"))
    return login.led(f"{PREFIX}/servers")
