"""The page of floating addresses: which the project has for the outside, and the servers behind them."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from dashboard import login
from dashboard.pages.compute.servers import first_port, server_names
from dashboard.pages.network.networks import ask
from dashboard.render import show
from dashboard.request_context import PREFIX, PageRequest, delete_each


async def addresses(visit: PageRequest, message: str = "") -> Response:
    """All of them, and what is needed for another."""
    own = visit.session.project_id
    found, outside, servers = await asyncio.gather(
        ask(visit, "GET", f"/floatingips?project_id={own}"),
        ask(visit, "GET", "/networks?router:external=true"),
        server_names(visit),
    )
    rows = sorted(found["floatingips"], key=lambda one: str(one["floating_ip_address"]))
    return await show(
        visit,
        "addresses.html",
        400 if message else 200,
        rows=[(one, (one["port_details"] or {}).get("device_id", "")) for one in rows],
        outside=outside["networks"],
        servers=servers,
        message=message,
    )


async def make_address(visit: PageRequest) -> Response:
    """An address of an outside network, for a server or to be kept."""
    wanted: dict[str, Any] = {"floating_network_id": visit.field("network")}
    return await _or_say(visit, "POST", "/floatingips", wanted)


async def move(visit: PageRequest) -> Response:
    """Lead an address to a server, or to none."""
    name = quote(visit.place["address"], safe="")
    return await _or_say(visit, "PUT", f"/floatingips/{name}", {"port_id": None})


async def _or_say(visit: PageRequest, method: str, path: str, wanted: dict[str, Any]) -> Response:
    try:
        if visit.field("server"):
            wanted["port_id"] = await first_port(visit, visit.field("server"))
        await ask(visit, method, path, {"floatingip": wanted})
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await addresses(visit, error.message)
    return login.led(f"{PREFIX}/addresses")


async def delete(visit: PageRequest) -> Response:
    """Ask once, because nobody gets the same address again; then give addresses back."""
    chosen = visit.form.get("address", [])
    if chosen and visit.field("sure") != "yes":
        found = [await ask(visit, "GET", f"/floatingips/{quote(one, safe='')}") for one in chosen]
        items = [
            (one["floatingip"]["id"], one["floatingip"]["floating_ip_address"]) for one in found
        ]
        return await show(visit, "sure.html", kind="address", items=items, plural="addresses")
    await delete_each(
        chosen, lambda one: ask(visit, "DELETE", f"/floatingips/{quote(one, safe='')}")
    )
    return login.led(f"{PREFIX}/addresses")
