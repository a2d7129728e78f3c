"""The security groups tab and the floating IP form of a server's page."""

from __future__ import annotations

import asyncio
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute import servers
from ringstack.dashboard.pages.compute.server_detail import list_security_groups, show_tab
from ringstack.dashboard.pages.network.networks import call_api
from ringstack.dashboard.pages.network.security_groups import REMOVAL_WARNING, describe_ingress
from ringstack.dashboard.render import confirm
from ringstack.dashboard.request_context import PageRequest, page_message


async def security_groups(context: PageRequest, message: str = "") -> Response:
    """Render a server's security groups with their inbound rules."""
    server = await servers.get_server(context)
    applied, listing = await asyncio.gather(
        list_security_groups(context, server["id"]),
        call_api(context, "GET", f"/security-groups?project_id={server['tenant_id']}"),
    )
    project_groups = sorted(listing["security_groups"], key=lambda group: str(group["name"]))
    names = {group["id"]: group["name"] for group in project_groups}
    applied_ids = {group["id"] for group in applied}
    return await show_tab(
        context,
        "server-security-groups.html",
        server,
        message,
        groups=applied,
        rules={
            group["id"]: describe_ingress(group, names)
            for group in project_groups
            if group["id"] in applied_ids
        },
        others=[group for group in project_groups if group["id"] not in applied_ids],
    )


async def change_security_groups(context: PageRequest) -> Response:
    """Add a security group to a server, or remove one after a confirmation."""
    url = f"{servers.server_url(context.path_params['server'])}/security-groups"
    action, group_id = context.path_params["action"], context.field("group")
    try:
        if action not in {"add", "remove"} or not group_id:
            raise Refused("BadAction", "Select a security group to add or remove.")
        if action == "remove" and context.field("sure") != "yes":
            server, body = await asyncio.gather(
                servers.get_server(context),
                call_api(context, "GET", f"/security-groups/{quote(group_id, safe='')}"),
            )
            title = f"Remove security group {body['security_group']['name']} from {server['name']}?"
            return await confirm(context, title, REMOVAL_WARNING, "Remove", url)
        await servers.run_action(context, {f"{action}SecurityGroup": {"name": group_id}})
    except Refused as error:
        return await security_groups(context, page_message(error))
    return login.redirect(url)


async def floating_ip_form(context: PageRequest, message: str = "") -> Response:
    """Render the choice between the project's unused floating IPs and a new one."""
    server, listing, external = await asyncio.gather(
        servers.get_server(context),
        call_api(context, "GET", f"/floatingips?project_id={context.session.project_id}"),
        call_api(context, "GET", "/networks?router:external=true"),
    )
    return await show_tab(
        context,
        "server-floating-ip.html",
        server,
        message,
        unused=[address for address in listing["floatingips"] if not address["port_id"]],
        outside=external["networks"],
    )


async def associate_floating_ip(context: PageRequest) -> Response:
    """Associate a floating IP with a server.

    The field `address` is a floating IP's ID, or `new:` followed by an external network's ID.
    """
    server_id, choice = context.path_params["server"], context.field("address")
    try:
        if not choice:
            raise Refused("NoAddress", "Select a floating IP.")
        if choice.startswith("new:"):
            await servers.allocate_floating_ip(context, server_id, choice.removeprefix("new:"))
        else:
            path = f"/floatingips/{quote(choice, safe='')}"
            # The Networking API would take the address from its current server.
            if (await call_api(context, "GET", path))["floatingip"]["port_id"]:
                raise Refused("InUse", "That floating IP is now in use. Select another one.")
            change = {"port_id": await servers.first_port(context, server_id)}
            await call_api(context, "PUT", path, {"floatingip": change})
    except Refused as error:
        return await floating_ip_form(context, page_message(error))
    return login.redirect(servers.server_url(server_id))
