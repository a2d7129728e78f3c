"""Networks page: creates a network, its subnet and a router interface in one step."""

from __future__ import annotations

import asyncio
import ipaddress
from typing import Any
from urllib.parse import quote

from core.errors import RingstackError
from core.http.message import Response
from dashboard import login
from dashboard.charts import network_topology
from dashboard.pages.compute.servers import list_usable_networks, server_names
from dashboard.render import shell, show
from dashboard.request_context import PREFIX, PageRequest, delete_each, raise_for_status

SERVICE = "The network service"
TOP = "/network/v2.0"
ROWS_MAX = 100
TOPOLOGY_NODES_MAX = 300
RANGES = ipaddress.ip_network("10.0.0.0/8")


async def call_api(visit: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """Call the Networking API and return the body, or raise RingstackError."""
    return raise_for_status(SERVICE, await visit.call_api(method, TOP + path, body)).body


def list_page(resources: list[dict[str, Any]], after: str) -> tuple[list[dict[str, Any]], str]:
    """Return a page of 100 resources sorted by name, and the next marker or "".

    The page starts after the resource with ID `after`, or at the beginning if there is none.
    """
    ordered = sorted(resources, key=lambda resource: (resource["name"], resource["id"]))
    begin = next((at + 1 for at, resource in enumerate(ordered) if resource["id"] == after), 0)
    rows = ordered[begin : begin + ROWS_MAX]
    return rows, rows[-1]["id"] if begin + ROWS_MAX < len(ordered) else ""


async def networks(visit: PageRequest, message: str = "") -> Response:
    """Render the usable networks with their subnets, and suggest a free CIDR."""
    listing, subnets, routers = await asyncio.gather(
        call_api(visit, "GET", "/networks"),
        call_api(visit, "GET", "/subnets"),
        call_api(visit, "GET", "/routers"),
    )
    ranges: dict[str, list[str]] = {}
    for subnet in subnets["subnets"]:
        ranges.setdefault(subnet["network_id"], []).append(subnet["cidr"])
    usable_networks = list_usable_networks(visit, listing["networks"])
    rows, more = list_page(usable_networks, visit.query.get("after", ""))
    return await show(
        visit,
        "networks.html",
        400 if message else 200,
        rows=rows,
        more=more,
        ranges=ranges,
        routers=[
            router
            for router in routers["routers"]
            if router["external_gateway_info"] and router["project_id"] == visit.session.project_id
        ],
        outside=[network for network in usable_networks if network["router:external"]],
        suggested=visit.field("range")
        or free_range([subnet["cidr"] for subnet in subnets["subnets"]]),
        message=message,
    )


async def topology(visit: PageRequest) -> Response:
    """Render the project's network topology diagram."""
    project_id = visit.session.project_id
    listing, routers, ports, servers = await asyncio.gather(
        call_api(visit, "GET", "/networks"),
        call_api(visit, "GET", f"/routers?project_id={project_id}"),
        call_api(visit, "GET", f"/ports?project_id={project_id}"),
        server_names(visit),
    )
    usable_networks = list_usable_networks(visit, listing["networks"])
    server_entries = [{"id": server_id, "name": name} for server_id, name in servers.items()]
    rows = network_topology.layout(
        network_topology.topology_nodes(
            usable_networks, routers["routers"], ports["ports"], server_entries
        )
    )
    return await show(
        visit,
        "topology.html",
        rows=rows[:TOPOLOGY_NODES_MAX],
        more=max(0, len(rows) - TOPOLOGY_NODES_MAX),
        width=network_topology.width(rows[:TOPOLOGY_NODES_MAX]),
        high=network_topology.ROW_HEIGHT,
    )


def free_range(used_cidrs: list[str]) -> str:
    """Return the first /24 in 10.0.0.0/8 that overlaps no given CIDR, or ""."""
    free, last = int(RANGES.network_address), int(RANGES.broadcast_address)
    for subnet in sorted(ipaddress.IPv4Network(cidr) for cidr in used_cidrs if ":" not in cidr):
        if int(subnet.network_address) > free + 255:
            break
        free = max(free, (int(subnet.broadcast_address) | 255) + 1)
    return f"{ipaddress.IPv4Address(free)}/24" if free < last else ""


async def create_network(visit: PageRequest) -> Response:
    """Create a network with one subnet, optionally attached to a gateway router.

    If a step fails, the resources already created are deleted.
    """
    network_id = ""
    try:
        name = visit.field("name")
        network_id = (await call_api(visit, "POST", "/networks", {"network": {"name": name}}))[
            "network"
        ]["id"]
        subnet_spec = {
            "network_id": network_id,
            "ip_version": 4,
            "cidr": visit.field("range"),
            "name": name,
        }
        subnet = (await call_api(visit, "POST", "/subnets", {"subnet": subnet_spec}))["subnet"][
            "id"
        ]
        if visit.field("way"):
            await _attach_to_router(visit, name, subnet, visit.field("way"))
    except RingstackError as error:
        if error.code == "LogIn":
            raise
        message = error.message
        if (
            network_id
            and (await visit.call_api("DELETE", f"{TOP}/networks/{network_id}")).status >= 300
        ):
            message += " The partially created network still exists."
        return await networks(visit, message)
    return login.redirect(f"{PREFIX}/networks")


async def _attach_to_router(visit: PageRequest, name: str, subnet_id: str, way: str) -> None:
    """Attach a subnet to a router.

    `way` is a router ID, or `new:` followed by the external network ID for a new router.
    """
    kind, _, outside = way.partition(":")
    router_id = way
    if kind == "new":
        router_spec = {"name": name, "external_gateway_info": {"network_id": outside}}
        router_id = (await call_api(visit, "POST", "/routers", {"router": router_spec}))["router"][
            "id"
        ]
    path = f"/routers/{quote(router_id, safe='')}/add_router_interface"
    try:
        await call_api(visit, "PUT", path, {"subnet_id": subnet_id})
    except RingstackError:
        if kind == "new":
            await visit.call_api("DELETE", f"{TOP}/routers/{router_id}")
        raise


async def delete(visit: PageRequest) -> Response:
    """Detach the selected networks from routers and delete them, after confirmation."""
    chosen = visit.form.get("network", [])
    if chosen and visit.field("sure") != "yes":
        bodies = [
            await call_api(visit, "GET", f"/networks/{quote(network_id, safe='')}")
            for network_id in chosen
        ]
        items = [(body["network"]["id"], body["network"]["name"]) for body in bodies]
        before = [
            f"openstack router remove port {shell(port['device_id'])} {port['id']}"
            for network_id, _ in items
            for port in await _router_ports(visit, network_id)
        ]
        return await show(
            visit,
            "confirm-delete.html",
            kind="network",
            items=items,
            plural="networks",
            before=before,
        )
    await delete_each(chosen, lambda network_id: _delete_network(visit, quote(network_id, safe="")))
    return login.redirect(f"{PREFIX}/networks")


async def _router_ports(visit: PageRequest, network: str) -> list[dict[str, Any]]:
    """Return the router interface ports on a network."""
    query = f"/ports?network_id={network}&device_owner=network:router_interface"
    return list((await call_api(visit, "GET", query))["ports"])


async def _delete_network(visit: PageRequest, network: str) -> None:
    for port in await _router_ports(visit, network):
        path = f"/routers/{port['device_id']}/remove_router_interface"
        await call_api(visit, "PUT", path, {"port_id": port["id"]})
    await call_api(visit, "DELETE", f"/networks/{network}")
