"""The page of networks: private ones with their ranges, and a way out made in one step."""

from __future__ import annotations

import asyncio
import ipaddress
from typing import Any
from urllib.parse import quote

from core.errors import RingstackError
from core.http.message import Response
from dashboard import login
from dashboard.charts import network_topology
from dashboard.pages.compute.servers import server_names, usable
from dashboard.render import shell, show
from dashboard.request_context import PREFIX, PageRequest, delete_each, raise_for_status

SERVICE = "The network service"
TOP = "/network/v2.0"
ROWS_MAX = 100
DRAWN_MAX = 300
RANGES = ipaddress.ip_network("10.0.0.0/8")


async def ask(visit: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """One request to the service. Raises as `checked`."""
    return raise_for_status(SERVICE, await visit.ask(method, TOP + path, body)).body


def list_page(every: list[dict[str, Any]], after: str) -> tuple[list[dict[str, Any]], str]:
    """A hundred by name, after the one with this id or else from the first; and the last one's id when more follow. Pure."""
    ordered = sorted(every, key=lambda one: (one["name"], one["id"]))
    begin = next((at + 1 for at, one in enumerate(ordered) if one["id"] == after), 0)
    rows = ordered[begin : begin + ROWS_MAX]
    return rows, rows[-1]["id"] if begin + ROWS_MAX < len(ordered) else ""


async def networks(visit: PageRequest, message: str = "") -> Response:
    """The project's networks and everybody's, with their ranges; a free range is suggested for the next."""
    found, subnets, routers = await asyncio.gather(
        ask(visit, "GET", "/networks"),
        ask(visit, "GET", "/subnets"),
        ask(visit, "GET", "/routers"),
    )
    ranges: dict[str, list[str]] = {}
    for one in subnets["subnets"]:
        ranges.setdefault(one["network_id"], []).append(one["cidr"])
    every = usable(visit, found["networks"])
    rows, more = list_page(every, visit.query.get("after", ""))
    return await show(
        visit,
        "networks.html",
        400 if message else 200,
        rows=rows,
        more=more,
        ranges=ranges,
        routers=[
            one
            for one in routers["routers"]
            if one["external_gateway_info"] and one["project_id"] == visit.session.project_id
        ],
        outside=[one for one in every if one["router:external"]],
        suggested=visit.field("range") or free_range([one["cidr"] for one in subnets["subnets"]]),
        message=message,
    )


async def drawing(visit: PageRequest) -> Response:
    """The project's networks, and what is on them."""
    own = visit.session.project_id
    found, routers, ports, servers = await asyncio.gather(
        ask(visit, "GET", "/networks"),
        ask(visit, "GET", f"/routers?project_id={own}"),
        ask(visit, "GET", f"/ports?project_id={own}"),
        server_names(visit),
    )
    seen = usable(visit, found["networks"])
    named = [{"id": one, "name": name} for one, name in servers.items()]
    rows = network_topology.drawn(
        network_topology.topology_nodes(seen, routers["routers"], ports["ports"], named)
    )
    return await show(
        visit,
        "map.html",
        rows=rows[:DRAWN_MAX],
        more=max(0, len(rows) - DRAWN_MAX),
        width=network_topology.width(rows[:DRAWN_MAX]),
        high=network_topology.HIGH,
    )


def free_range(taken: list[str]) -> str:
    """The first /24 of private addresses that none of these touches; "" when there is none. Pure."""
    free, last = int(RANGES.network_address), int(RANGES.broadcast_address)
    for one in sorted(ipaddress.IPv4Network(one) for one in taken if ":" not in one):
        if int(one.network_address) > free + 255:
            break
        free = max(free, (int(one.broadcast_address) | 255) + 1)
    return f"{ipaddress.IPv4Address(free)}/24" if free < last else ""


async def make_network(visit: PageRequest) -> Response:
    """A network with one range, joined to a router with a way out if one is chosen; nothing stays of what could not be made whole."""
    made = ""
    try:
        name = visit.field("name")
        made = (await ask(visit, "POST", "/networks", {"network": {"name": name}}))["network"]["id"]
        wanted = {"network_id": made, "ip_version": 4, "cidr": visit.field("range"), "name": name}
        subnet = (await ask(visit, "POST", "/subnets", {"subnet": wanted}))["subnet"]["id"]
        if visit.field("way"):
            await _join(visit, name, subnet, visit.field("way"))
    except RingstackError as error:
        if error.code == "LogIn":
            raise
        message = error.message
        if made and (await visit.ask("DELETE", f"{TOP}/networks/{made}")).status >= 300:
            message += " The network that was begun is still there."
        return await networks(visit, message)
    return login.led(f"{PREFIX}/networks")


async def _join(visit: PageRequest, name: str, subnet_id: str, way: str) -> None:
    """Join a range to a router: `way` is the router's id, or `new:` and the outside network of a new one."""
    kind, _, outside = way.partition(":")
    router_id = way
    if kind == "new":
        wanted = {"name": name, "external_gateway_info": {"network_id": outside}}
        router_id = (await ask(visit, "POST", "/routers", {"router": wanted}))["router"]["id"]
    path = f"/routers/{quote(router_id, safe='')}/add_router_interface"
    try:
        await ask(visit, "PUT", path, {"subnet_id": subnet_id})
    except RingstackError:
        if kind == "new":
            await visit.ask("DELETE", f"{TOP}/routers/{router_id}")
        raise


async def delete(visit: PageRequest) -> Response:
    """Ask once, naming what is meant; then take networks from their routers and delete them."""
    chosen = visit.form.get("network", [])
    if chosen and visit.field("sure") != "yes":
        found = [await ask(visit, "GET", f"/networks/{quote(one, safe='')}") for one in chosen]
        items = [(one["network"]["id"], one["network"]["name"]) for one in found]
        before = [
            f"openstack router remove port {shell(port['device_id'])} {port['id']}"
            for one, _ in items
            for port in await _ways_out(visit, one)
        ]
        return await show(
            visit, "sure.html", kind="network", items=items, plural="networks", before=before
        )
    await delete_each(chosen, lambda one: _end(visit, quote(one, safe="")))
    return login.led(f"{PREFIX}/networks")


async def _ways_out(visit: PageRequest, network: str) -> list[dict[str, Any]]:
    """The ports by which routers are on a network."""
    query = f"/ports?network_id={network}&device_owner=network:router_interface"
    return list((await ask(visit, "GET", query))["ports"])


async def _end(visit: PageRequest, network: str) -> None:
    for port in await _ways_out(visit, network):
        path = f"/routers/{port['device_id']}/remove_router_interface"
        await ask(visit, "PUT", path, {"port_id": port["id"]})
    await ask(visit, "DELETE", f"/networks/{network}")
