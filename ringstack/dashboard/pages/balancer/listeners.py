"""Listener pages: a new listener, and a listener's settings, statistics and L7 policies."""

from __future__ import annotations

import asyncio

from core.http.message import Response
from ringstack.dashboard.pages.balancer import client
from ringstack.dashboard.pages.balancer.certificates import list_certificates
from ringstack.dashboard.pages.balancer.client import Resource, call_api, path_id, submit
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PREFIX, PageRequest

POLICIES_MAX = 20  # The rules of each policy cost one API call.


async def _show(context: PageRequest, balancer: Resource, message: str, **more: object) -> Response:
    query = f"loadbalancer_id={balancer['id']}&project_id={balancer['project_id']}"
    pools, certificates = await asyncio.gather(
        call_api(context, "GET", f"/pools?{query}"), list_certificates(context)
    )
    names = {pool["id"]: pool["name"] or pool["id"] for pool in pools}
    more |= {"balancer": balancer, "pools": names, "certificates": certificates}
    return await show(context, "listener.html", 400 if message else 200, message=message, **more)


async def new_listener(context: PageRequest, message: str = "") -> Response:
    """Render the form that adds a listener to a load balancer."""
    balancer = await call_api(context, "GET", f"/loadbalancers/{path_id(context, 'balancer')}")
    return await _show(context, balancer, message, listener=None)


async def create_listener(context: PageRequest) -> Response:
    """Add a listener."""

    async def change() -> str:
        body = client.listener_in(context) | {"loadbalancer_id": context.path_params["balancer"]}
        if context.field("pool"):
            body["default_pool_id"] = context.field("pool")
        await call_api(context, "POST", "/listeners", {"listener": body})
        return f"/load-balancer/{path_id(context, 'balancer')}"

    return await submit(context, change(), new_listener)


async def listener(context: PageRequest, message: str = "") -> Response:
    """Render a listener."""
    path = f"/listeners/{path_id(context, 'listener')}"
    item = await call_api(context, "GET", path)
    query = f"listener_id={item['id']}&project_id={item['project_id']}"
    balancer, stats, policies = await asyncio.gather(
        client.balancer_of(context, item),
        call_api(context, "GET", f"{path}/stats"),
        call_api(context, "GET", f"/l7policies?{query}"),
    )
    policies = sorted(policies, key=lambda policy: policy["position"])[:POLICIES_MAX]
    for policy in policies:
        policy["rules"] = await call_api(context, "GET", f"/l7policies/{policy['id']}/rules")
    return await _show(context, balancer, message, listener=item, stats=stats, policies=policies)


async def act(context: PageRequest) -> Response:
    """Change a listener's default pool and certificate, or delete it after a confirmation."""
    action, listener_id = context.path_params["action"], path_id(context, "listener")
    path = f"/listeners/{listener_id}"
    item = await call_api(context, "GET", path)
    if action == "delete" and context.field("sure") != "yes":
        title = f"Delete the listener on port {item['protocol_port']}?"
        warning = "The port stops accepting connections. Its L7 policies are deleted too."
        return await confirm(context, title, warning, "Delete", f"{PREFIX}/listener/{listener_id}")

    async def change() -> str:
        if action == "delete":
            await call_api(context, "DELETE", path)
        elif action == "update":
            changes = {"default_pool_id": context.field("pool") or None}
            if context.field("certificate"):
                changes["default_tls_container_ref"] = context.field("certificate")
            await call_api(context, "PUT", path, {"listener": changes})
        else:
            raise client.unknown_action()
        return f"/load-balancer/{item['loadbalancers'][0]['id']}"

    return await submit(context, change(), listener)
