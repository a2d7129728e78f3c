"""The lists of database instances and backups, the create form, and an instance's tabs."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from core.http.message import Response
from ringstack.dashboard.connection_string import address_of, connection_string, default_login
from ringstack.dashboard.pages.balancer.client import path_id
from ringstack.dashboard.pages.compute.servers import list_usable_networks
from ringstack.dashboard.pages.network import networks
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest, raise_for_status

Resource = dict[str, Any]
PAGES_MAX = 20


async def call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """Call the Database API below the project's URL, and return the body.

    Raises the errors of `raise_for_status`.
    """
    target = f"/database/v1.0/{context.session.project_id}{path}"
    return raise_for_status(
        "The database service", await context.call_api(method, target, body)
    ).body


async def list_all(context: PageRequest, path: str, key: str) -> list[Resource]:
    """Return the items of a collection, from at most PAGES_MAX pages."""
    items, query = [], "limit=1000"
    for _ in range(PAGES_MAX):
        page = await call_api(context, "GET", f"{path}?{query}")
        items += page[key]
        links = [link["href"] for link in page.get("links", ()) if link["rel"] == "next"]
        if not links:
            break
        query = links[0].partition("?")[2]
    return items


def instance_path(context: PageRequest) -> str:
    """Return the API path of the instance in the page's path."""
    return f"/instances/{path_id(context, 'database')}"


async def _flavors(context: PageRequest, version_path: str = "") -> list[Resource]:
    flavors = (await call_api(context, "GET", f"{version_path}/flavors"))["flavors"]
    return sorted(flavors, key=lambda flavor: (flavor["ram"], flavor["vcpus"]))


async def instances(context: PageRequest) -> Response:
    """Render the project's database instances."""
    listing = await list_all(context, "/instances/detail", "instances")
    rows, more = networks.list_page(listing, context.query.get("after", ""))
    return await show(context, "databases.html", rows=rows, more=more, address_of=address_of)


async def new_instance(context: PageRequest, message: str = "") -> Response:
    """Render the form for an empty instance, or for the restore of the backup `backup`."""
    datastores, listing = await asyncio.gather(
        call_api(context, "GET", "/datastores"), networks.call_api(context, "GET", "/networks")
    )
    versions = [
        f"/datastores/{datastore['id']}/versions/{version['id']}"
        for datastore in datastores["datastores"]
        for version in datastore["versions"]
    ]
    # Only flavors that fit an image are offered. The images of the engines have similar needs.
    flavors = await _flavors(context, versions[0]) if versions else []
    backup = None
    if backup_id := context.field("backup") or context.query.get("backup"):
        backup = (await call_api(context, "GET", f"/backups/{quote(backup_id, safe='')}"))["backup"]
    usable = list_usable_networks(context, listing["networks"])
    return await show(
        context,
        "new-database.html",
        400 if message else 200,
        datastores=datastores["datastores"],
        flavors=flavors,
        networks=[item for item in usable if item["subnets"] and not item["router:external"]],
        backup=backup,
        message=message,
    )


async def project_backups(context: PageRequest) -> Response:
    """Render the project's backups, including those of deleted instances."""
    rows = await list_all(context, "/backups", "backups")
    return await show(context, "database-project-backups.html", backups=rows)


async def _show_tab(context: PageRequest, template: str, message: str, **values: Any) -> Response:
    if "instance" not in values:
        values |= await call_api(context, "GET", instance_path(context))
    return await show(context, template, 400 if message else 200, message=message, **values)


async def instance(context: PageRequest, message: str = "") -> Response:
    """Render an instance's connection string, details and size."""
    path = instance_path(context)
    item = (await call_api(context, "GET", path))["instance"]
    user_list, flavors = await asyncio.gather(_contents(context, item, "users"), _flavors(context))
    login = default_login(user_list)
    return await _show_tab(
        context,
        "database.html",
        message,
        instance=item,
        flavors=flavors,
        address=address_of(item),
        login=login,
        uri=connection_string(item, *login),
        verified_uri=connection_string(item, *login, "ca.pem"),
    )


async def _contents(context: PageRequest, item: Resource, kind: str) -> list[Resource]:
    return await list_all(context, f"/instances/{item['id']}/{kind}", kind)


async def users(context: PageRequest, message: str = "", root: Resource | None = None) -> Response:
    """Render an instance's databases and users. `root` has a new root password to show once."""
    item = (await call_api(context, "GET", instance_path(context)))["instance"]
    databases, user_list, root_status = await asyncio.gather(
        _contents(context, item, "databases"),
        _contents(context, item, "users"),
        call_api(context, "GET", f"{instance_path(context)}/root"),
    )
    return await _show_tab(
        context,
        "database-users.html",
        message,
        instance=item,
        databases=databases,
        users=user_list,
        is_root_enabled=root_status["rootEnabled"],
        root=root,
    )


async def backups(context: PageRequest, message: str = "") -> Response:
    """Render an instance's backups and their schedule."""
    rows = await list_all(context, f"{instance_path(context)}/backups", "backups")
    return await _show_tab(context, "database-backups.html", message, backups=rows)


async def copies(context: PageRequest, message: str = "") -> Response:
    """Render an instance's replicas, and the forms for a branch and a point-in-time restore."""
    listing = await list_all(context, "/instances/detail", "instances")
    by_id = {item["id"]: item for item in listing}
    return await _show_tab(context, "database-copies.html", message, instances=by_id)


async def download_certificate(context: PageRequest) -> Response:
    """Return the certificate of the authority that signs the instances' certificates."""
    pem = (await call_api(context, "GET", "/ca-certificate"))["ca_certificate"]["pem"]
    headers = [
        ("Content-Type", "application/x-pem-file"),
        ("Content-Disposition", 'attachment; filename="ca.pem"'),
    ]
    return Response(200, headers, pem.encode())
