"""The resource types that the search covers, and the listing of each."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple
from urllib.parse import quote

from dashboard.render import size

Resource = dict[str, Any]


class Result(NamedTuple):
    """A resource as the search shows it. `page` is relative to the console prefix."""

    name: str
    id: str
    page: str
    detail: str = ""
    addresses: tuple[str, ...] = ()


class Source(NamedTuple):
    """A searchable resource type.

    Attributes:
        page: The list page. The source is skipped if the catalog lacks a service of that page.
        path: The API path and query of the listing, in which `{project}` is the project's ID.
        collection: The key of the list in the response, or "" if the response is the list.
        name_filter: The query parameter that filters the listing by name, if the API has one.
    """

    label: str
    page: str
    path: str
    collection: str
    to_result: Callable[[Resource], Result]
    name_filter: str = "name"


def _linked(page: str, resource: Resource, detail: str = "", *addresses: str) -> Result:
    link = f"{page}/{quote(resource['id'], safe='')}"
    return Result(resource.get("name") or resource["id"], resource["id"], link, detail, addresses)


def _status(status: str) -> str:
    return status.replace("_", " ").replace("-", " ").capitalize()


def _server(server: Resource) -> Result:
    addresses = (entry["addr"] for entries in server["addresses"].values() for entry in entries)
    return _linked("server", server, _status(server["status"]), *addresses)


def _volume(volume: Resource) -> Result:
    return _linked("volume", volume, f"{volume['size']} GB, {_status(volume['status']).lower()}")


def _snapshot(snapshot: Resource) -> Result:
    page = f"volume/{quote(snapshot['volume_id'], safe='')}"
    return _volume(snapshot)._replace(page=page)


def _image(image: Resource) -> Result:
    return _linked("image", image, _status(image["visibility"]))


def _network(network: Resource) -> Result:
    detail = "External" if network["router:external"] else "Shared" if network["shared"] else ""
    return _linked("network", network, detail)


def _router(router: Resource) -> Result:
    fixed_ips = (router["external_gateway_info"] or {}).get("external_fixed_ips", ())
    return _linked("router", router, "", *(entry["ip_address"] for entry in fixed_ips))


def _floating_ip(floating_ip: Resource) -> Result:
    fixed_ip = floating_ip["fixed_ip_address"]
    detail, addresses = ("Associated", (fixed_ip,)) if fixed_ip else ("Not associated", ())
    name = floating_ip["floating_ip_address"]
    return Result(name, floating_ip["id"], "addresses", detail, addresses)


def _security_group(group: Resource) -> Result:
    return _linked("security-group", group)


def _key_pair(entry: Resource) -> Result:
    return Result(entry["keypair"]["name"], entry["keypair"]["fingerprint"], "key-pairs")


def _bucket(bucket: Resource) -> Result:
    page = f"bucket/{quote(bucket['name'], safe='')}"
    return Result(bucket["name"], "", page, size(bucket["bytes"]))


def _stack(stack: Resource) -> Result:
    return _linked("stack", {**stack, "name": stack["stack_name"]}, _status(stack["stack_status"]))


def _alarm(alarm: Resource) -> Result:
    detail = {"alarm": "Firing", "ok": "OK"}.get(alarm["state"], "Insufficient data")
    return _linked("alarm", {**alarm, "id": alarm["alarm_id"]}, detail)


def _balancer(balancer: Resource) -> Result:
    status = _status(balancer["operating_status"])
    return _linked("load-balancer", balancer, status, balancer["vip_address"])


def _user(user: Resource) -> Result:
    return _linked("user", user, "" if user["enabled"] else "Disabled")


def _project(project: Resource) -> Result:
    return _linked("project", project, "" if project["enabled"] else "Disabled")


COMPUTE, NETWORK, VOLUME = "/compute/v2.1", "/network/v2.0", "/volume/v3/{project}"
# Neutron lists the resources of all projects to an administrator.
IN_PROJECT = "project_id={project}"
BUCKETS = Source("Buckets", "buckets", "", "", _bucket, "prefix")
SERVERS = Source("Servers", "servers", f"{COMPUTE}/servers/detail", "servers", _server)
SOURCES = {
    "servers": SERVERS,
    "buckets": BUCKETS,
    "volumes": Source("Volumes", "volumes", f"{VOLUME}/volumes/detail", "volumes", _volume),
    "snapshots": Source(
        "Volume snapshots", "volumes", f"{VOLUME}/snapshots/detail", "snapshots", _snapshot
    ),
    "images": Source("Images", "images", "/image/v2/images", "images", _image),
    "networks": Source("Networks", "networks", f"{NETWORK}/networks", "networks", _network),
    "routers": Source("Routers", "networks", f"{NETWORK}/routers?{IN_PROJECT}", "routers", _router),
    "floating-ips": Source(
        "Floating IPs",
        "addresses",
        f"{NETWORK}/floatingips?{IN_PROJECT}",
        "floatingips",
        _floating_ip,
        "",
    ),
    "security-groups": Source(
        "Security groups",
        "security-groups",
        f"{NETWORK}/security-groups?{IN_PROJECT}&fields=id&fields=name",
        "security_groups",
        _security_group,
    ),
    "load-balancers": Source(
        "Load balancers",
        "load-balancers",
        f"/load-balancer/v2/lbaas/loadbalancers?{IN_PROJECT}",
        "loadbalancers",
        _balancer,
    ),
    "key-pairs": Source(
        "Key pairs", "key-pairs", f"{COMPUTE}/os-keypairs", "keypairs", _key_pair, ""
    ),
    "stacks": Source("Stacks", "stacks", "/orchestration/v1/{project}/stacks", "stacks", _stack),
    "alarms": Source("Alarms", "alarms", "/alarming/v2/alarms", "", _alarm, ""),
    "users": Source("Users", "users", "/users", "users", _user, "name__icontains"),
    "projects": Source(
        "Projects", "projects", "/projects", "projects", _project, "name__icontains"
    ),
}
# The paths of these sources are relative to the Identity API. Most users may not list them.
IDENTITY_SOURCES = (SOURCES["users"], SOURCES["projects"])
