"""Detail pages for a network and for a router."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from core.errors import NotFound, Refused
from core.http.message import Response
from dashboard import login
from dashboard.pages.compute.servers import server_names
from dashboard.pages.network.networks import call_api
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each

OWNERS = {"network:router_interface": "router", "network:dhcp": "DHCP"}


async def network(visit: PageRequest) -> Response:
    """Render a network's subnets and ports."""
    name = quote(visit.path_params["network"], safe="")
    body, subnets, ports, servers = await asyncio.gather(
        call_api(visit, "GET", f"/networks/{name}"),
        call_api(visit, "GET", f"/subnets?network_id={name}"),
        call_api(visit, "GET", f"/ports?network_id={name}"),
        server_names(visit),
    )
    return await show(
        visit,
        "network.html",
        network=body["network"],
        subnets=subnets["subnets"],
        ports=sorted(ports["ports"], key=lambda port: (port["device_owner"], port["id"])),
        servers=servers,
        owners=OWNERS,
    )


async def router(visit: PageRequest, message: str = "") -> Response:
    """Render a router's external gateway and attached subnets."""
    name = quote(visit.path_params["router"], safe="")
    body, ports, subnets = await asyncio.gather(
        call_api(visit, "GET", f"/routers/{name}"),
        call_api(visit, "GET", f"/ports?device_id={name}"),
        call_api(visit, "GET", "/subnets"),
    )
    subnets_by_id = {subnet["id"]: subnet for subnet in subnets["subnets"]}
    joined = [
        (port["id"], address["ip_address"], subnets_by_id.get(address["subnet_id"]))
        for port in ports["ports"]
        if port["device_owner"] == "network:router_interface"
        for address in port["fixed_ips"]
    ]
    inside = {subnet["id"] for _, _, subnet in joined if subnet}
    project_id = visit.session.project_id
    return await show(
        visit,
        "router.html",
        400 if message else 200,
        router=body["router"],
        joined=joined,
        others=[
            subnet
            for subnet in subnets_by_id.values()
            if subnet["id"] not in inside and subnet["project_id"] == project_id
        ],
        place=f"{PREFIX}/router/{name}",
        message=message,
    )


async def act(visit: PageRequest) -> Response:
    """Add or remove router interfaces, or delete a router that has none left."""
    action, name = visit.path_params["action"], quote(visit.path_params["router"], safe="")

    async def leave(port: str) -> Any:
        return await call_api(
            visit, "PUT", f"/routers/{name}/remove_router_interface", {"port_id": port}
        )

    try:
        if action == "join":
            body = {"subnet_id": visit.field("subnet")}
            await call_api(visit, "PUT", f"/routers/{name}/add_router_interface", body)
        elif action == "leave":
            await delete_each(visit.form.get("port", []), leave)
        elif action == "delete":
            await call_api(visit, "DELETE", f"/routers/{name}")
            return login.redirect(f"{PREFIX}/networks/map")
        else:
            raise NotFound("BadAction", "Unknown action.")
    except NotFound:
        raise
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await router(visit, error.message)
    return login.redirect(f"{PREFIX}/router/{name}")
