"""Networks page: creates a network, its subnet and a router interface in one step."""

from __future__ import annotations

import asyncio
import ipaddress
from typing import Any
from urllib.parse import quote

from core.errors import RingstackError
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.charts import network_topology
from ringstack.dashboard.pages.compute.servers import list_usable_networks, server_names
from ringstack.dashboard.render import shell, show
from ringstack.dashboard.request_context import (
    PREFIX,
    PageRequest,
    delete_each,
    page_message,
    raise_for_status,
)

SERVICE = "The network service"
API_PATH = "/network/v2.0"
ROWS_MAX = 100
TOPOLOGY_NODES_MAX = 300
SUGGESTED_RANGE = ipaddress.ip_network("10.0.0.0/8")


async def call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """Call the Networking API and return the body, or raise RingstackError."""
    return raise_for_status(SERVICE, await context.call_api(method, API_PATH + path, body)).body


def list_page(resources: list[dict[str, Any]], after: str) -> tuple[list[dict[str, Any]], str]:
    """Return a page of 100 resources sorted by name, and the next marker or "".

    The page starts after the resource with ID `after`, or at the beginning if there is none.
    """
    ordered = sorted(resources, key=lambda resource: (resource["name"], resource["id"]))
    begin = next(
        (index + 1 for index, resource in enumerate(ordered) if resource["id"] == after), 0
    )
    rows = ordered[begin : begin + ROWS_MAX]
    return rows, rows[-1]["id"] if begin + ROWS_MAX < len(ordered) else ""


async def networks(context: PageRequest, message: str = "") -> Response:
    """Render the usable networks with their subnets, and suggest a free CIDR."""
    listing, subnets, routers = await asyncio.gather(
        call_api(context, "GET", "/networks"),
        call_api(context, "GET", "/subnets"),
        call_api(context, "GET", "/routers"),
    )
    ranges: dict[str, list[str]] = {}
    for subnet in subnets["subnets"]:
        ranges.setdefault(subnet["network_id"], []).append(subnet["cidr"])
    usable_networks = list_usable_networks(context, listing["networks"])
    rows, more = list_page(usable_networks, context.query.get("after", ""))
    return await show(
        context,
        "networks.html",
        400 if message else 200,
        rows=rows,
        more=more,
        ranges=ranges,
        routers=[
            router
            for router in routers["routers"]
            if router["external_gateway_info"]
            and router["project_id"] == context.session.project_id
        ],
        outside=[network for network in usable_networks if network["router:external"]],
        suggested=context.field("range")
        or free_cidr([subnet["cidr"] for subnet in subnets["subnets"]]),
        message=message,
    )


async def topology(context: PageRequest) -> Response:
    """Render the project's network topology diagram."""
    project_id = context.session.project_id
    listing, routers, ports, servers = await asyncio.gather(
        call_api(context, "GET", "/networks"),
        call_api(context, "GET", f"/routers?project_id={project_id}"),
        call_api(context, "GET", f"/ports?project_id={project_id}"),
        server_names(context),
    )
    usable_networks = list_usable_networks(context, listing["networks"])
    server_entries = [{"id": server_id, "name": name} for server_id, name in servers.items()]
    rows = network_topology.layout(
        network_topology.topology_nodes(
            usable_networks, routers["routers"], ports["ports"], server_entries
        )
    )
    return await show(
        context,
        "topology.html",
        rows=rows[:TOPOLOGY_NODES_MAX],
        more=max(0, len(rows) - TOPOLOGY_NODES_MAX),
        width=network_topology.width(rows[:TOPOLOGY_NODES_MAX]),
        row_height=network_topology.ROW_HEIGHT,
    )


def free_cidr(used_cidrs: list[str]) -> str:
    """Return the first /24 in 10.0.0.0/8 that overlaps no given CIDR, or ""."""
    free, last = int(SUGGESTED_RANGE.network_address), int(SUGGESTED_RANGE.broadcast_address)
    for subnet in sorted(ipaddress.IPv4Network(cidr) for cidr in used_cidrs if ":" not in cidr):
        if int(subnet.network_address) > free + 255:
            break
        free = max(free, (int(subnet.broadcast_address) | 255) + 1)
    return f"{ipaddress.IPv4Address(free)}/24" if free < last else ""


async def create_network(context: PageRequest) -> Response:
    """Create a network with one subnet, optionally attached to a gateway router.

    If a step fails, the resources already created are deleted.
    """
    network_id = ""
    try:
        name = context.field("name")
        network_id = (await call_api(context, "POST", "/networks", {"network": {"name": name}}))[
            "network"
        ]["id"]
        subnet_spec = {
            "network_id": network_id,
            "ip_version": 4,
            "cidr": context.field("range"),
            "name": name,
        }
        subnet = (await call_api(context, "POST", "/subnets", {"subnet": subnet_spec}))["subnet"][
            "id"
        ]
        if context.field("way"):
            await _attach_to_router(context, name, subnet, context.field("way"))
    except RingstackError as error:
        message = page_message(error)
        if (
            network_id
            and (await context.call_api("DELETE", f"{API_PATH}/networks/{network_id}")).status
            >= 300
        ):
            message += " The partially created network still exists."
        return await networks(context, message)
    return login.redirect(f"{PREFIX}/networks")


async def _attach_to_router(
    context: PageRequest, name: str, subnet_id: str, router_choice: str
) -> None:
    """Attach a subnet to a router.

    `router_choice` is a router ID, or `new:` followed by the external network ID for a new router.
    """
    kind, _, external_id = router_choice.partition(":")
    router_id = router_choice
    if kind == "new":
        router_spec = {"name": name, "external_gateway_info": {"network_id": external_id}}
        router_id = (await call_api(context, "POST", "/routers", {"router": router_spec}))[
            "router"
        ]["id"]
    path = f"/routers/{quote(router_id, safe='')}/add_router_interface"
    try:
        await call_api(context, "PUT", path, {"subnet_id": subnet_id})
    except RingstackError:
        if kind == "new":
            await context.call_api("DELETE", f"{API_PATH}/routers/{router_id}")
        raise


async def delete(context: PageRequest) -> Response:
    """Detach the selected networks from routers and delete them, after confirmation."""
    selected = context.form.get("network", [])
    if selected and context.field("sure") != "yes":
        bodies = [
            await call_api(context, "GET", f"/networks/{quote(network_id, safe='')}")
            for network_id in selected
        ]
        items = [(body["network"]["id"], body["network"]["name"]) for body in bodies]
        detach_commands = [
            f"openstack router remove port {shell(port['device_id'])} {port['id']}"
            for network_id, _ in items
            for port in await _router_ports(context, network_id)
        ]
        return await show(
            context,
            "confirm-delete.html",
            kind="network",
            items=items,
            plural="networks",
            before=detach_commands,
        )
    await delete_each(
        selected, lambda network_id: _delete_network(context, quote(network_id, safe=""))
    )
    return login.redirect(f"{PREFIX}/networks")


async def _router_ports(context: PageRequest, network: str) -> list[dict[str, Any]]:
    """Return the router interface ports on a network."""
    query = f"/ports?network_id={network}&device_owner=network:router_interface"
    return list((await call_api(context, "GET", query))["ports"])


async def _delete_network(context: PageRequest, network: str) -> None:
    for port in await _router_ports(context, network):
        path = f"/routers/{port['device_id']}/remove_router_interface"
        await call_api(context, "PUT", path, {"port_id": port["id"]})
    await call_api(context, "DELETE", f"/networks/{network}")
