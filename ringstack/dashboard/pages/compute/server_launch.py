"""The launch form, which creates servers with their key pair and floating IPs."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from core.errors import Refused, RingstackError
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute import key_pairs, server_detail, server_request, servers
from ringstack.dashboard.pages.compute.server_choices import list_flavors, list_images
from ringstack.dashboard.pages.compute.server_request import NEW_KEY, LaunchForm
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest, raise_for_status

PRESET_FIELDS = ("name", "image", "flavor", "network")  # A link may set these in its query.


def _submitted_form(context: PageRequest) -> LaunchForm:
    field, submitted = context.field, context.submitted_fields
    return LaunchForm(
        name=field("name"),
        quantity=field("count"),
        image=field("image"),
        flavor=field("flavor"),
        network=field("network"),
        outside=field("outside"),
        public_key=field("public_key").strip(),
        disk_size=field("disk_size").strip(),
        delete_volume=field("delete_volume"),
        evacuation=field("evacuation"),
        user_data=field("user_data"),
        user_data_file=field("user_data_file"),
        key=field("key") if "key" in submitted else None,
        groups=context.form.get("group", []) if "group" in submitted else None,
    )


async def _list_network_resources(context: PageRequest, path: str) -> list[dict[str, Any]]:
    reply = await context.call_api("GET", f"/network/v2.0/{path}")
    collection = path.partition("?")[0].replace("-", "_")
    return list(raise_for_status(servers.NETWORK, reply).body[collection])


async def new_server(context: PageRequest, message: str = "") -> Response:
    """Render the launch form, or a notice if no host is available."""
    project_id = context.session.project_id
    hostless, flavors, key_names, images, networks, groups = await asyncio.gather(
        servers.has_no_host(context),
        list_flavors(context),
        key_pairs.list_names(context),
        list_images(context),
        _list_network_resources(context, "networks"),
        _list_network_resources(context, f"security-groups?project_id={project_id}"),
    )
    networks = servers.list_usable_networks(context, networks)
    internal_networks = [network for network in networks if not network["router:external"]]
    presets: dict[str, Any] = {
        name: context.query[name] for name in PRESET_FIELDS if name in context.query
    }
    return await show(
        context,
        "new-server.html",
        400 if message else 200,
        message=message,
        hostless=hostless,
        projects=[],  # Omit the project switcher, to save an API call.
        flavors=flavors,
        keys=key_names,
        networks=[network for network in internal_networks if network["subnets"]],
        without_subnet=[network for network in internal_networks if not network["subnets"]],
        outside=[network for network in networks if network["router:external"]],
        images=images,
        groups=sorted(
            (group["name"], group["id"])
            for group in groups
            if group["name"] != server_request.DEFAULT_GROUP
        ),
        new_key=NEW_KEY,
        count_max=server_request.COUNT_MAX,
        form=_submitted_form(context)._replace(**presets),
    )


async def create_server(context: PageRequest) -> Response:
    """Create servers, optionally with a new key pair and a floating IP each.

    If no server is created, the form is shown again with the reason. Otherwise the response shows
    any later failure and the generated private key, which cannot be retrieved again.
    """
    form = _submitted_form(context)
    key_pair: dict[str, Any] = {}
    try:
        spec, count = server_request.server_spec(form), server_request.server_count(form)
        if form.disk_size:
            reply = await context.call_api("GET", f"/image/v2/images/{quote(form.image, safe='')}")
            image = raise_for_status(servers.IMAGE, reply).body
            server_request.check_boot_volume(image, int(form.disk_size))
        if form.public_key or form.key == NEW_KEY:
            name = server_request.unused_key_name(form.name, await key_pairs.list_names(context))
            key_pair = await key_pairs.create(context, name, form.public_key)
            spec["key_name"] = name
        server_id, message = await _launch(context, spec, count, form.outside)
    except Refused as error:
        if error.code == "LogIn":
            raise
        if key_pair:
            await key_pairs.delete_key_pair(context, key_pair["name"])
        return await new_server(context, error.message)
    generated = key_pair if "private_key" in key_pair else None
    if not (generated or message):
        return login.redirect(servers.server_url(server_id) if count == 1 else f"{PREFIX}/servers")
    if count > 1:
        return await servers.servers(context, message, generated)
    context.path_params = {"server": server_id}
    return await server_detail.server(context, message, generated)


async def _launch(
    context: PageRequest, spec: dict[str, Any], count: int, external_network_id: str
) -> tuple[str, str]:
    """Create `count` servers. Return the ID of one, and a description of any partial failure.

    Raises:
        RingstackError: No server was created.
    """

    async def create(**fields: Any) -> str:
        body = await servers.call_api(context, "POST", "/servers", {"server": spec | fields})
        return str(body["server"]["id"])

    if not external_network_id:
        return await create(min_count=count, max_count=count), ""
    # A floating IP needs a port. Only a request for a single server creates the port immediately.
    server_id, failures = "", []
    for index in range(count):
        name = spec["name"] if count == 1 else f"{spec['name']}-{index + 1}"
        try:
            server_id = await create(name=name)
        except RingstackError as error:
            if not server_id:
                raise
            failures.append(f"Only {index} of {count} servers were created. {error.message}")
            break
        try:
            await servers.allocate_floating_ip(context, server_id, external_network_id)
        except RingstackError as error:
            reason = "It has no port." if error.code == "NoPort" else error.message
            failures.append(f"Server {name} was created without a floating IP. {reason}")
    return server_id, " ".join(failures)
