"""Floating IPs page: the project's floating IPs and their servers."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute.servers import first_port, server_names
from ringstack.dashboard.pages.network.networks import call_api
from ringstack.dashboard.render import confirm, delete_selected, show
from ringstack.dashboard.request_context import PREFIX, PageRequest, page_message


async def addresses(context: PageRequest, message: str = "") -> Response:
    """Render the project's floating IPs and the form to allocate one."""
    project_id = context.session.project_id
    listing, external, servers = await asyncio.gather(
        call_api(context, "GET", f"/floatingips?project_id={project_id}"),
        call_api(context, "GET", "/networks?router:external=true"),
        server_names(context),
    )
    rows = sorted(
        listing["floatingips"], key=lambda floating_ip: str(floating_ip["floating_ip_address"])
    )
    return await show(
        context,
        "addresses.html",
        400 if message else 200,
        rows=[
            (floating_ip, (floating_ip["port_details"] or {}).get("device_id", ""))
            for floating_ip in rows
        ],
        outside=external["networks"],
        servers=servers,
        message=message,
    )


async def create_address(context: PageRequest) -> Response:
    """Allocate a floating IP, optionally associating it with a server."""
    floating_ip: dict[str, Any] = {"floating_network_id": context.field("network")}
    return await _call_or_show_error(context, "POST", "/floatingips", floating_ip)


async def associate(context: PageRequest) -> Response:
    """Associate a floating IP with a server, or disassociate it after a confirmation."""
    name = quote(context.path_params["address"], safe="")
    if not context.field("server") and context.field("sure") != "yes":
        floating_ip = (await call_api(context, "GET", f"/floatingips/{name}"))["floatingip"]
        title = f"Disassociate {floating_ip['floating_ip_address']}?"
        warning = (
            "The server is no longer reachable at this address. The project keeps the address."
        )
        return await confirm(context, title, warning, "Disassociate", f"{PREFIX}/addresses")
    return await _call_or_show_error(context, "PUT", f"/floatingips/{name}", {"port_id": None})


async def _call_or_show_error(
    context: PageRequest, method: str, path: str, floating_ip: dict[str, Any]
) -> Response:
    try:
        if context.field("server"):
            floating_ip["port_id"] = await first_port(context, context.field("server"))
        await call_api(context, method, path, {"floatingip": floating_ip})
    except Refused as error:
        return await addresses(context, page_message(error))
    return login.redirect(f"{PREFIX}/addresses")


async def delete(context: PageRequest) -> Response:
    """Release floating IPs after a confirmation, as they cannot be recovered."""
    return await delete_selected(
        context,
        partial(call_api, context),
        "address",
        "addresses",
        lambda item: item["floating_ip_address"],
        resource="floatingip",
    )
