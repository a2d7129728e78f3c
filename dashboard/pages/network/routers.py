"""Pages of one network and of one router: ranges, who is on them, and which ranges a router joins."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from core.errors import NotFound, Refused
from core.http.message import Response
from dashboard import login
from dashboard.pages.compute.servers import server_names
from dashboard.pages.network.networks import ask
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each

OWNERS = {"network:router_interface": "router", "network:dhcp": "its address service"}


async def network(visit: PageRequest) -> Response:
    """One network: its ranges, and whose addresses are in them."""
    name = quote(visit.place["network"], safe="")
    found, subnets, ports, servers = await asyncio.gather(
        ask(visit, "GET", f"/networks/{name}"),
        ask(visit, "GET", f"/subnets?network_id={name}"),
        ask(visit, "GET", f"/ports?network_id={name}"),
        server_names(visit),
    )
    return await show(
        visit,
        "network.html",
        network=found["network"],
        subnets=subnets["subnets"],
        ports=sorted(ports["ports"], key=lambda one: (one["device_owner"], one["id"])),
        servers=servers,
        owners=OWNERS,
    )


async def router(visit: PageRequest, message: str = "") -> Response:
    """One router: the way out, and the ranges that it joins."""
    name = quote(visit.place["router"], safe="")
    found, ports, subnets = await asyncio.gather(
        ask(visit, "GET", f"/routers/{name}"),
        ask(visit, "GET", f"/ports?device_id={name}"),
        ask(visit, "GET", "/subnets"),
    )
    known = {one["id"]: one for one in subnets["subnets"]}
    joined = [
        (port["id"], address["ip_address"], known.get(address["subnet_id"]))
        for port in ports["ports"]
        if port["device_owner"] == "network:router_interface"
        for address in port["fixed_ips"]
    ]
    inside = {subnet["id"] for _, _, subnet in joined if subnet}
    own = visit.session.project_id
    return await show(
        visit,
        "router.html",
        400 if message else 200,
        router=found["router"],
        joined=joined,
        others=[
            one for one in known.values() if one["id"] not in inside and one["project_id"] == own
        ],
        place=f"{PREFIX}/router/{name}",
        message=message,
    )


async def act(visit: PageRequest) -> Response:
    """Join a range to a router, or take it from there; or delete a router that joins nothing any more."""
    action, name = visit.place["action"], quote(visit.place["router"], safe="")

    async def leave(port: str) -> Any:
        return await ask(
            visit, "PUT", f"/routers/{name}/remove_router_interface", {"port_id": port}
        )

    try:
        if action == "join":
            body = {"subnet_id": visit.field("subnet")}
            await ask(visit, "PUT", f"/routers/{name}/add_router_interface", body)
        elif action == "leave":
            await delete_each(visit.form.get("port", []), leave)
        elif action == "delete":
            await ask(visit, "DELETE", f"/routers/{name}")
            return login.led(f"{PREFIX}/networks/map")
        else:
            raise NotFound("BadAction", "There is no such action.")
    except NotFound:
        raise
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await router(visit, error.message)
    return login.led(f"{PREFIX}/router/{name}")
