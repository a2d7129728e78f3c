"""The list of load balancers, the create form and the detail page."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.balancer import client
from ringstack.dashboard.pages.balancer.certificates import list_certificates
from ringstack.dashboard.pages.balancer.client import Resource, call_api, path_id, submit
from ringstack.dashboard.pages.compute.servers import list_usable_networks, server_names
from ringstack.dashboard.pages.network import networks
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PREFIX, PageRequest, page_message

CONFIRMATIONS = {
    "delete": (
        "Delete load balancer {} permanently?",
        "Its listeners and pools are deleted too. Servers, certificates and floating IPs remain.",
        "Delete",
    ),
    "disassociate": (
        "Disassociate the floating IP of {}?",
        "The load balancer is no longer reachable at this address. The project keeps the address.",
        "Disassociate",
    ),
}


async def _floating_ips(context: PageRequest) -> Any:
    path = f"/floatingips?project_id={context.session.project_id}"
    return (await networks.call_api(context, "GET", path))["floatingips"]


async def balancers(context: PageRequest) -> Response:
    """Render the project's load balancers."""
    listing, floating_ips = await asyncio.gather(
        call_api(context, "GET", f"/loadbalancers?project_id={context.session.project_id}"),
        _floating_ips(context),
    )
    rows, more = networks.list_page(listing, context.query.get("after", ""))
    addresses = {item["port_id"]: item["floating_ip_address"] for item in floating_ips}
    return await show(context, "load-balancers.html", rows=rows, more=more, addresses=addresses)


async def new_balancer(context: PageRequest, message: str = "") -> Response:
    """Render the form for a load balancer with one listener and one pool."""
    listing, subnets, servers, certificates = await asyncio.gather(
        networks.call_api(context, "GET", "/networks"),
        networks.call_api(context, "GET", "/subnets"),
        server_names(context),
        list_certificates(context),
    )
    usable = list_usable_networks(context, listing["networks"])
    choices = [
        (subnet["id"], f"{network['name'] or network['id']}: {subnet['cidr']}")
        for network in sorted(usable, key=lambda item: (item["router:external"], item["name"]))
        if network["shared"] or network["project_id"] == context.session.project_id
        for subnet in subnets["subnets"]
        if subnet["network_id"] == network["id"]
    ]
    return await show(
        context,
        "new-load-balancer.html",
        400 if message else 200,
        subnets=choices,
        servers=servers,
        certificates=certificates,
        outside=[network for network in usable if network["router:external"]],
        message=message,
    )


async def _requested_balancer(context: PageRequest) -> Resource:
    listener, name = client.listener_in(context), context.field("name").strip()
    is_terminated = listener["protocol"] == "TERMINATED_HTTPS"
    if context.field("member_port") and not context.field("server"):
        raise Refused("NoServer", "Select the servers that listen on the server port.")
    port = client.port_in(
        context, "member_port", 80 if is_terminated else listener["protocol_port"]
    )
    pool = listener["default_pool"] = {
        "name": name,
        "protocol": "HTTP" if is_terminated else listener["protocol"],
        "lb_algorithm": "ROUND_ROBIN",
        "members": await client.server_members(context, context.field("subnet"), port),
    }
    if monitor := client.monitor_in(context):
        pool["healthmonitor"] = monitor
    return {"name": name, "vip_subnet_id": context.field("subnet"), "listeners": [listener]}


async def create_balancer(context: PageRequest) -> Response:
    """Create a load balancer with all its parts in one call, and then its floating IP."""
    page = new_balancer
    try:
        body = {"loadbalancer": await _requested_balancer(context)}
        created = await call_api(context, "POST", "/loadbalancers", body)
        page, context.path_params = balancer, {"balancer": created["id"]}
        if context.field("outside"):
            await _add_floating_ip(context, created["vip_port_id"])
    except Refused as error:
        note = "The load balancer was created without a floating IP. " if page is balancer else ""
        return await page(context, note + page_message(error))
    return login.redirect(f"{PREFIX}/load-balancer/{created['id']}")


async def _add_floating_ip(context: PageRequest, port_id: str) -> None:
    """Allocate from the network in the field `outside`, or associate its value `ip/ID`."""
    kind, _, choice = context.field("outside").rpartition("/")
    if kind:
        method, path, fields = "PUT", f"/floatingips/{quote(choice, safe='')}", {}
    else:
        method, path, fields = "POST", "/floatingips", {"floating_network_id": choice}
    await networks.call_api(context, method, path, {"floatingip": {"port_id": port_id, **fields}})


async def balancer(context: PageRequest, message: str = "") -> Response:
    """Render a load balancer's listeners, pools, member health and statistics."""
    balancer_id = path_id(context, "balancer")
    path = f"/loadbalancers/{balancer_id}"
    item = await call_api(context, "GET", path)
    query = f"loadbalancer_id={balancer_id}&project_id={item['project_id']}"
    listeners, pools, tree, stats, floating_ips, external = await asyncio.gather(
        call_api(context, "GET", f"/listeners?{query}"),
        call_api(context, "GET", f"/pools?{query}"),
        call_api(context, "GET", f"{path}/status"),
        call_api(context, "GET", f"{path}/stats"),
        _floating_ips(context),
        networks.call_api(context, "GET", "/networks?router:external=true"),
    )
    # The status tree has the members of every pool that a listener uses.
    members = {
        pool["id"]: pool.get("members", [])
        for listener in tree["loadbalancer"].get("listeners", [])
        for pool in listener.get("pools", [])
    }
    return await show(
        context,
        "load-balancer.html",
        400 if message else 200,
        balancer=item,
        listeners=sorted(listeners, key=lambda listener: listener["protocol_port"]),
        pools={pool["id"]: pool for pool in pools},
        members=members,
        stats=stats,
        floating_ips=floating_ips,
        outside=external["networks"],
        message=message,
    )


async def act(context: PageRequest) -> Response:
    """Add a pool, change the floating IP, or delete a load balancer with all its parts."""
    action, balancer_id = context.path_params["action"], path_id(context, "balancer")
    path, back = f"/loadbalancers/{balancer_id}", f"/load-balancer/{balancer_id}"
    item = await call_api(context, "GET", path)
    if action in CONFIRMATIONS and context.field("sure") != "yes":
        title, warning, button = CONFIRMATIONS[action]
        title = title.format(item["name"] or item["id"])
        return await confirm(context, title, warning, button, PREFIX + back)

    async def change() -> str:
        if action == "delete":
            await call_api(context, "DELETE", f"{path}?cascade=true")
            return "/load-balancers"
        if action == "pool":
            pool = {name: context.field(name) for name in ("name", "protocol", "lb_algorithm")}
            body = {"pool": {"loadbalancer_id": item["id"], **pool}}
            return f"/pool/{(await call_api(context, 'POST', '/pools', body))['id']}"
        if action == "floating-ip":
            await _add_floating_ip(context, item["vip_port_id"])
        elif action == "disassociate":
            for address in await _floating_ips(context):
                if address["port_id"] == item["vip_port_id"]:
                    target, unbound = f"/floatingips/{address['id']}", {"port_id": None}
                    await networks.call_api(context, "PUT", target, {"floatingip": unbound})
        else:
            raise client.unknown_action()
        return back

    return await submit(context, change(), balancer)
