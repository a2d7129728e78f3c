"""Detail pages for a network and for a router."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute.servers import server_names
from ringstack.dashboard.pages.network.networks import call_api
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, page_message

DEVICE_OWNER_LABELS = {
    "network:router_interface": "router",
    "network:router_gateway": "router gateway",
    "network:floatingip": "floating IP",
    "network:dhcp": "DHCP",
}
# The title, warning and button of each router action that needs a confirmation.
CONFIRMATIONS = {
    "leave": (
        "Remove the selected interfaces from {}?",
        "Servers on those subnets can no longer reach other networks through this router.",
        "Remove interface",
    ),
    "delete": ("Delete router {} permanently?", "Its external address is released.", "Delete"),
}


async def network(context: PageRequest, message: str = "") -> Response:
    """Render a network's subnets and ports."""
    network_id = quote(context.path_params["network"], safe="")
    body, subnets, ports, servers = await asyncio.gather(
        call_api(context, "GET", f"/networks/{network_id}"),
        call_api(context, "GET", f"/subnets?network_id={network_id}"),
        call_api(context, "GET", f"/ports?network_id={network_id}"),
        server_names(context),
    )
    return await show(
        context,
        "network.html",
        400 if message else 200,
        network=body["network"],
        subnets=subnets["subnets"],
        ports=sorted(ports["ports"], key=lambda port: (port["device_owner"], port["id"])),
        servers=servers,
        owners=DEVICE_OWNER_LABELS,
        resource_url=f"{PREFIX}/network/{network_id}",
        message=message,
    )


async def change_network(context: PageRequest) -> Response:
    """Rename a network, or add a subnet to it."""
    action, network_id = context.path_params["action"], context.path_params["network"]
    path = f"/networks/{quote(network_id, safe='')}"
    try:
        if action == "rename":
            change = {"name": context.field("new_name").strip()}
            await call_api(context, "PUT", path, {"network": change})
        elif action == "subnet":
            cidr = context.field("range").strip()
            subnet = {"network_id": network_id, "cidr": cidr, "ip_version": 6 if ":" in cidr else 4}
            await call_api(context, "POST", "/subnets", {"subnet": subnet})
        else:
            raise Refused("BadAction", "Unknown action.")
    except Refused as error:
        return await network(context, page_message(error))
    return login.redirect(f"{PREFIX}/network/{quote(network_id, safe='')}")


async def router(context: PageRequest, message: str = "") -> Response:
    """Render a router's external gateway and attached subnets."""
    router_id = quote(context.path_params["router"], safe="")
    body, ports, subnets = await asyncio.gather(
        call_api(context, "GET", f"/routers/{router_id}"),
        call_api(context, "GET", f"/ports?device_id={router_id}"),
        call_api(context, "GET", "/subnets"),
    )
    subnets_by_id = {subnet["id"]: subnet for subnet in subnets["subnets"]}
    interfaces = [
        (port["id"], address["ip_address"], subnets_by_id.get(address["subnet_id"]))
        for port in ports["ports"]
        if port["device_owner"] == "network:router_interface"
        for address in port["fixed_ips"]
    ]
    attached_ids = {subnet["id"] for _, _, subnet in interfaces if subnet}
    project_id = context.session.project_id
    return await show(
        context,
        "router.html",
        400 if message else 200,
        router=body["router"],
        joined=interfaces,
        others=[
            subnet
            for subnet in subnets_by_id.values()
            if subnet["id"] not in attached_ids and subnet["project_id"] == project_id
        ],
        resource_url=f"{PREFIX}/router/{router_id}",
        message=message,
    )


async def act(context: PageRequest) -> Response:
    """Rename a router, add or remove its interfaces, or delete it if it has none left."""
    action, router_id = context.path_params["action"], quote(context.path_params["router"], safe="")

    async def leave(port: str) -> Any:
        return await call_api(
            context, "PUT", f"/routers/{router_id}/remove_router_interface", {"port_id": port}
        )

    if action in CONFIRMATIONS and context.field("sure") != "yes":
        router_info = (await call_api(context, "GET", f"/routers/{router_id}"))["router"]
        title, warning, button = CONFIRMATIONS[action]
        title = title.format(router_info["name"] or router_info["id"])
        return await confirm(context, title, warning, button, f"{PREFIX}/router/{router_id}")
    try:
        if action == "rename":
            change = {"name": context.field("new_name").strip()}
            await call_api(context, "PUT", f"/routers/{router_id}", {"router": change})
        elif action == "join":
            body = {"subnet_id": context.field("subnet")}
            await call_api(context, "PUT", f"/routers/{router_id}/add_router_interface", body)
        elif action == "leave":
            await delete_each(context.form.get("port", []), leave)
        elif action == "delete":
            await call_api(context, "DELETE", f"/routers/{router_id}")
            return login.redirect(f"{PREFIX}/networks/map")
        else:
            raise NotFound("BadAction", "Unknown action.")
    except NotFound:
        raise
    except Refused as error:
        return await router(context, page_message(error))
    return login.redirect(f"{PREFIX}/router/{router_id}")
