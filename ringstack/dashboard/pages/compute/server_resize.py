"""The resize and rebuild tabs of a server's page."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute import servers
from ringstack.dashboard.pages.compute.server_choices import list_flavors, list_images
from ringstack.dashboard.pages.compute.server_detail import show_tab
from ringstack.dashboard.render import confirm
from ringstack.dashboard.request_context import PageRequest, page_message, raise_for_status

REIMAGE_VERSION = "2.93"  # With earlier microversions, a rebuild leaves a boot volume unchanged.


def resize_targets(server: dict[str, Any], flavors: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the other flavors that would not shrink any of a server's disks."""
    current = server["flavor"]
    return [
        flavor
        for flavor in flavors
        if flavor["name"] != current["original_name"]
        and (not server["image"] or flavor["disk"] >= current["disk"])
        and flavor["OS-FLV-EXT-DATA:ephemeral"] >= current["ephemeral"]
    ]


async def resize_form(context: PageRequest, message: str = "") -> Response:
    """Render the form that selects a server's new flavor."""
    server, flavors = await asyncio.gather(servers.get_server(context), list_flavors(context))
    targets = resize_targets(server, flavors)
    return await show_tab(context, "server-resize.html", server, message, flavors=targets)


async def resize(context: PageRequest) -> Response:
    """Start a resize after a confirmation."""
    url, flavor_id = servers.server_url(context.path_params["server"]), context.field("flavor")
    try:
        if not flavor_id:
            raise Refused("NoFlavor", "Select a flavor.")
        if context.field("sure") != "yes":
            server, body = await asyncio.gather(
                servers.get_server(context),
                servers.call_api(context, "GET", f"/flavors/{quote(flavor_id, safe='')}"),
            )
            title = f"Resize {server['name']} to {body['flavor']['name']}?"
            warning = (
                "If the server is running, it restarts. You then confirm or revert the resize."
            )
            return await confirm(context, title, warning, "Resize", f"{url}/resize")
        await servers.run_action(context, {"resize": {"flavorRef": flavor_id}})
    except Refused as error:
        return await resize_form(context, page_message(error))
    return login.redirect(url)


async def rebuild_form(context: PageRequest, message: str = "") -> Response:
    """Render the form that selects the image for a rebuild."""
    server, images = await asyncio.gather(servers.get_server(context), list_images(context))
    return await show_tab(context, "server-rebuild.html", server, message, images=images)


async def rebuild(context: PageRequest) -> Response:
    """Replace a server's boot disk with an image, after a confirmation."""
    url, image_id = servers.server_url(context.path_params["server"]), context.field("image")
    try:
        if not image_id:
            raise Refused("NoImage", "Select an image.")
        if context.field("sure") != "yes":
            server, reply = await asyncio.gather(
                servers.get_server(context),
                context.call_api("GET", f"/image/v2/images/{quote(image_id, safe='')}"),
            )
            image = raise_for_status(servers.IMAGE, reply).body
            title = f"Rebuild {server['name']} from {image['name'] or image['id']}?"
            warning = "All data on the boot disk is erased permanently."
            return await confirm(context, title, warning, "Rebuild", f"{url}/rebuild")
        action = {"rebuild": {"imageRef": image_id}}
        await servers.run_action(context, action, version=REIMAGE_VERSION)
    except Refused as error:
        return await rebuild_form(context, page_message(error))
    return login.redirect(url)
