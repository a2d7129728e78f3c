"""Pool page: members and the health monitor."""

from __future__ import annotations

import asyncio
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard.pages.balancer import client
from ringstack.dashboard.pages.balancer.client import Resource, call_api, path_id, submit
from ringstack.dashboard.pages.compute.servers import server_names
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PREFIX, PageRequest

CONFIRMATIONS = {
    "delete": ("Delete pool {}?", "Its members and its health monitor are deleted too.", "Delete"),
    "remove": ("Remove the member from {}?", "It receives no new connections.", "Remove"),
    "unmonitor": (
        "Remove the health monitor of {}?",
        "Members that have failed receive connections again.",
        "Remove",
    ),
}


async def pool(context: PageRequest, message: str = "") -> Response:
    """Render a pool."""
    path = f"/pools/{path_id(context, 'pool')}"
    item = await call_api(context, "GET", path)
    balancer, members, servers = await asyncio.gather(
        client.balancer_of(context, item),
        call_api(context, "GET", f"{path}/members"),
        server_names(context),
    )
    monitor_id = item["healthmonitor_id"]
    return await show(
        context,
        "pool.html",
        400 if message else 200,
        pool=item,
        balancer=balancer,
        members=members,
        monitor=monitor_id and await call_api(context, "GET", f"/healthmonitors/{monitor_id}"),
        servers=servers,
        message=message,
    )


async def _requested_member(context: PageRequest, item: Resource) -> Resource:
    address, port = context.field("address").strip(), client.port_in(context, "member_port")
    if bool(address) == bool(context.field("server")):
        raise Refused("BadMember", "Either select a server or enter an IP address.")
    if address:
        return {"address": address, "protocol_port": port}
    subnet_id = (await client.balancer_of(context, item))["vip_subnet_id"]
    return (await client.server_members(context, subnet_id, port))[0]


async def act(context: PageRequest) -> Response:
    """Add or remove a member or the health monitor, or delete the pool."""
    action, pool_id = context.path_params["action"], path_id(context, "pool")
    path, back = f"/pools/{pool_id}", f"/pool/{pool_id}"
    item = await call_api(context, "GET", path)
    if action in CONFIRMATIONS and context.field("sure") != "yes":
        title, warning, button = CONFIRMATIONS[action]
        title = title.format(item["name"] or item["id"])
        return await confirm(context, title, warning, button, PREFIX + back)

    async def change() -> str:
        if action == "delete":
            await call_api(context, "DELETE", path)
            return f"/load-balancer/{item['loadbalancers'][0]['id']}"
        if action == "member":
            member = await _requested_member(context, item)
            await call_api(context, "POST", f"{path}/members", {"member": member})
        elif action == "remove":
            member_id = quote(context.field("member"), safe="")
            await call_api(context, "DELETE", f"{path}/members/{member_id}")
        elif action == "monitor":
            monitor = {"pool_id": item["id"], **(client.monitor_in(context) or {})}
            await call_api(context, "POST", "/healthmonitors", {"healthmonitor": monitor})
        elif action != "unmonitor":
            raise client.unknown_action()
        elif item["healthmonitor_id"]:
            await call_api(context, "DELETE", f"/healthmonitors/{item['healthmonitor_id']}")
        return back

    return await submit(context, change(), pool)
