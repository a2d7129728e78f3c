"""The overview and history tabs of a server's page."""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from core.http.message import Response
from ringstack.dashboard.pages.compute import servers
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest, raise_for_status

ACTIONS_MAX = 25  # Rows per page of the history.
AVAILABLE_VOLUMES_MAX = 500  # Options of the attach form, within the page size budget.
REASONS_MAX = 2  # The reason for each failure costs an API call.
ACTION_LABELS = {
    "confirmResize": "Confirm resize",
    "revertResize": "Revert resize",
    "createImage": "Create snapshot",
}


class Disk(NamedTuple):
    """Volume attached to a server, with its device name in the server."""

    id: str
    name: str
    device: str = ""
    change: str = ""  # "attaching", "detaching" or "".


def disks_of(
    server: dict[str, Any], volumes: list[dict[str, Any]], detaching_id: str = ""
) -> list[Disk]:
    """Return a Disk for each volume attached to a server.

    Volume names and device names come from the listing `volumes`. A volume that is missing from the
    listing is named by its ID. The volume `detaching_id` is marked as detaching.
    """
    disks_by_id = {}
    for volume in volumes:
        devices = (
            attachment["device"]
            for attachment in volume["attachments"]
            if attachment["server_id"] == server["id"]
        )
        change = "attaching" if volume["status"] in {"reserved", "attaching"} else ""
        change = "detaching" if volume["id"] == detaching_id else change
        disks_by_id[volume["id"]] = Disk(
            volume["id"], volume["name"] or volume["id"], next(devices, "") or "", change
        )
    attached_ids = [attached["id"] for attached in server["os-extended-volumes:volumes_attached"]]
    return [disks_by_id.get(volume_id) or Disk(volume_id, volume_id) for volume_id in attached_ids]


def _is_bare_metal(server_info: dict[str, Any]) -> bool:
    """Return True if a server's flavor requests a custom resource class and no vCPUs."""
    specs = server_info["flavor"].get("extra_specs", {})
    amounts = {key: int(value) for key, value in specs.items() if value.isdecimal()}
    has_custom = any(key.startswith("resources:CUSTOM_") and amounts[key] for key in amounts)
    return has_custom and amounts.get("resources:VCPU") == 0


async def show_tab(
    context: PageRequest, template: str, server_info: dict[str, Any], message: str, **variables: Any
) -> Response:
    """Render a template that extends server-frame.html. `message` is a rejection, or ""."""
    return await show(
        context,
        template,
        400 if message else 200,
        server=server_info,
        state=servers.state_of(server_info),
        is_virtual=not _is_bare_metal(server_info),
        resource_url=servers.server_url(server_info["id"]),
        message=message,
        **variables,
    )


async def list_security_groups(context: PageRequest, server_id: str) -> list[dict[str, Any]]:
    """Return the security groups of a server's ports in the Compute API's format, by name."""
    if not context.session.offers("security-groups"):
        return []
    path = f"{servers.server_path(server_id)}/os-security-groups"
    groups = (await servers.call_api(context, "GET", path))["security_groups"]
    return sorted(groups, key=lambda group: str(group["name"]))


async def _list_volumes(context: PageRequest) -> tuple[list[dict[str, Any]], bool]:
    """Return the newest volumes and the available ones, and True if more volumes are available."""
    if not context.session.offers("volumes"):
        return [], False
    path = f"/volume/v3/{context.session.project_id}/volumes/detail"
    volumes: dict[str, dict[str, Any]] = {}
    for query in (f"limit={servers.ROWS_MAX}", f"status=available&limit={AVAILABLE_VOLUMES_MAX}"):
        reply = await context.call_api("GET", f"{path}?{query}")
        listing = raise_for_status(servers.VOLUMES, reply).body
        volumes |= {volume["id"]: volume for volume in listing["volumes"]}
        if "volumes_links" not in listing:
            break
    return list(volumes.values()), "volumes_links" in listing


async def _image_name(context: PageRequest, server_info: dict[str, Any]) -> str:
    """Return the name of a server's image, or "" if there is none that the user can see."""
    if not server_info["image"] or not context.session.offers("images"):
        return ""
    reply = await context.call_api("GET", f"/image/v2/images/{server_info['image']['id']}")
    return str(reply.body["name"] or reply.body["id"]) if reply.status == 200 else ""


async def server(
    context: PageRequest, message: str = "", new_key_pair: dict[str, Any] | None = None
) -> Response:
    """Render a server's overview, below any private key that was just generated."""
    server_info = await servers.get_server(context)
    (volumes, has_more_free), groups, image_name = await asyncio.gather(
        _list_volumes(context),
        list_security_groups(context, server_info["id"]),
        _image_name(context, server_info),
    )
    addresses, boot_volume_id = (
        servers.addresses_of(server_info),
        servers.boot_volume_id(server_info),
    )
    floating_ips = (address for address, network in addresses if network == servers.FLOATING_IP)
    return await show_tab(
        context,
        "server.html",
        server_info,
        message,
        addresses=addresses,
        ssh_address=next(floating_ips, ""),
        disks=disks_of(server_info, volumes, servers.detaching_volume_id(context)),
        boot_volume_id=boot_volume_id,
        boot_volume=next((volume for volume in volumes if volume["id"] == boot_volume_id), None),
        free=[volume for volume in volumes if volume["status"] == "available"],
        has_more_free=has_more_free,
        groups=groups,
        image_name=image_name,
        has_evacuation=servers.has_automatic_evacuation(server_info),
        new_key_pair=new_key_pair,
    )


async def history(context: PageRequest) -> Response:
    """Render a server's actions, newest first.

    The newest failures show their reason. The query parameter `reason` selects an older failure.
    """
    path = f"{servers.server_path(context.path_params['server'])}/os-instance-actions"
    after = context.query.get("after", "")
    query = urlencode({"limit": ACTIONS_MAX} | ({"marker": after} if after else {}))
    server_info, listing = await asyncio.gather(
        servers.get_server(context), servers.call_api(context, "GET", f"{path}?{query}")
    )
    actions = listing["instanceActions"]
    failed_ids = [action["request_id"] for action in actions if action["message"]]
    failed_ids.sort(key=lambda request_id: request_id != context.query.get("reason"))

    async def failure_reason(request_id: str) -> tuple[str, str]:
        action_path = f"{path}/{quote(request_id, safe='')}"
        body = await servers.call_api(context, "GET", action_path, version="2.84")
        details = (event["details"] for event in body["instanceAction"].get("events", ()))
        return request_id, " ".join(filter(None, details)) or "No reason was recorded."

    return await show_tab(
        context,
        "server-history.html",
        server_info,
        "",
        actions=actions,
        labels=ACTION_LABELS,
        reasons=dict(await asyncio.gather(*map(failure_reason, failed_ids[:REASONS_MAX]))),
        after=after,
        more=actions[-1]["request_id"] if "links" in listing else "",
    )
