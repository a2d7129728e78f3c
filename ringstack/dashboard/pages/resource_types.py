"""The resource types of every service, from which the search and the overview's issues derive.

A test compares `SOURCES_BY_SERVICE` with the cloud's list of services.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple
from urllib.parse import quote

from ringstack.dashboard.pages import failures, listings
from ringstack.dashboard.pages.failures import Diagnosis
from ringstack.dashboard.pages.listings import Listing, Resource, rest
from ringstack.dashboard.render import size


class Result(NamedTuple):
    """A resource as the search shows it. `page` is relative to the console prefix."""

    name: str
    id: str
    page: str
    detail: str = ""
    addresses: tuple[str, ...] = ()


class Source(NamedTuple):
    """A resource type.

    Attributes:
        page: The list page. The source is skipped if the catalog lacks a service of that page.
        diagnosis: The way to find failed resources, or None if the type has no failed state.
        name_filter: The query parameter that filters the listing by name, if the API has one.
    """

    label: str
    page: str
    listing: Listing
    to_result: Callable[[Resource], Result]
    diagnosis: Diagnosis | None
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


def _backup(backup: Resource) -> Result:
    return _volume(backup)._replace(page="backups")


def _certificate(certificate: Resource) -> Result:
    secret_id = certificate["ref"].rpartition("/")[2]
    return Result(certificate.get("name") or secret_id, secret_id, "certificates")


def _queue(queue: Resource) -> Result:
    return Result(queue["name"], "", f"queue/{quote(queue['name'], safe='')}")


def _topic(topic: Resource) -> Result:
    return Result(topic["name"], "", "topics")


def _database(instance: Resource) -> Result:
    return _linked("database", instance, _status(instance["status"]), *instance.get("ip", ()))


def _database_backup(backup: Resource) -> Result:
    return _linked("", backup, _status(backup["status"]))._replace(page="databases/backups")


def _job_run(run: Resource) -> Result:
    return _linked(f"spark-job/{run['applicationId']}", run, _status(run["state"]))


def _machine(node: Resource) -> Result:
    return _linked("machine", {**node, "id": node["uuid"]}, _status(node["provision_state"]))


def _owned(path: str, collection: str, fields: str = "") -> Listing:
    """Return a listing of the current project. Administrators otherwise get all projects."""
    return rest(f"{path}?project_id={{project}}{fields}", collection)


COMPUTE, NETWORK, VOLUME = "/compute/v2.1", "/network/v2.0", "/volume/v3/{project}"
DATABASE = "/database/v1.0/{project}"
# The keys are the service types of the catalog.
# fmt: off
SOURCES_BY_SERVICE: dict[str, dict[str, Source]] = {
    "compute": {
        "servers": Source(
            "Servers", "servers", rest(f"{COMPUTE}/servers/detail", "servers"), _server,
            failures.SERVERS,
        ),
        "key-pairs": Source(
            "Key pairs", "key-pairs", rest(f"{COMPUTE}/os-keypairs", "keypairs"), _key_pair, None,
            "",
        ),
    },
    "object-store": {
        "buckets": Source("Buckets", "buckets", listings.buckets, _bucket, None, "prefix"),
    },
    "block-storage": {
        "volumes": Source(
            "Volumes", "volumes", rest(f"{VOLUME}/volumes/detail", "volumes"), _volume,
            failures.block_storage("Volume"),
        ),
        "snapshots": Source(
            "Volume snapshots", "volumes", rest(f"{VOLUME}/snapshots/detail", "snapshots"),
            _snapshot, failures.block_storage("Snapshot"),
        ),
        "backups": Source(
            "Volume backups", "backups", rest(f"{VOLUME}/backups/detail", "backups"), _backup,
            failures.block_storage("Volume backup"),
        ),
    },
    "image": {
        "images": Source(
            "Images", "images", rest("/image/v2/images", "images"), _image, failures.IMAGES,
        ),
    },
    "network": {
        "networks": Source(
            "Networks", "networks", rest(f"{NETWORK}/networks", "networks"), _network, None,
        ),
        "routers": Source(
            "Routers", "networks", _owned(f"{NETWORK}/routers", "routers"), _router, None,
        ),
        "floating-ips": Source(
            "Floating IPs", "addresses", _owned(f"{NETWORK}/floatingips", "floatingips"),
            _floating_ip, None, "",
        ),
        "security-groups": Source(
            "Security groups", "security-groups",
            _owned(f"{NETWORK}/security-groups", "security_groups", "&fields=id&fields=name"),
            _security_group, None,
        ),
    },
    "load-balancer": {
        "load-balancers": Source(
            "Load balancers", "load-balancers",
            _owned("/load-balancer/v2/lbaas/loadbalancers", "loadbalancers"), _balancer,
            failures.LOAD_BALANCERS,
        ),
    },
    "key-manager": {
        "certificates": Source(
            "Certificates", "certificates", listings.certificates, _certificate, None, "",
        ),
    },
    "messaging": {
        "queues": Source("Queues", "queues", listings.queues, _queue, None, "QueueNamePrefix"),
        "topics": Source("Topics", "topics", listings.topics, _topic, None, ""),
    },
    "database": {
        "databases": Source(
            "Databases", "databases", rest(f"{DATABASE}/instances/detail", "instances"), _database,
            failures.DATABASES, "",
        ),
        "database-backups": Source(
            "Database backups", "databases/backups", rest(f"{DATABASE}/backups", "backups"),
            _database_backup, failures.DATABASE_BACKUPS, "",
        ),
    },
    "data-processing": {
        "spark-jobs": Source(
            "Spark jobs", "spark-jobs", listings.job_runs, _job_run, failures.JOB_RUNS, "",
        ),
    },
    "baremetal": {
        "machines": Source(
            "Bare-metal nodes", "machines", listings.machines, _machine,
            failures.MACHINES, "",
        ),
    },
    "orchestration": {
        "stacks": Source(
            "Stacks", "stacks", rest("/orchestration/v1/{project}/stacks", "stacks"), _stack,
            failures.STACKS,
        ),
    },
    "alarming": {
        "alarms": Source(
            "Alarms", "alarms", rest("/alarming/v2/alarms", ""), _alarm, failures.ALARMS, "",
        ),
    },
    "identity": {
        "users": Source(
            "Users", "users", listings.identity("users"), _user, None, "name__icontains",
        ),
        "projects": Source(
            "Projects", "projects", listings.identity("projects"), _project, None,
            "name__icontains",
        ),
    },
}
# fmt: on
SOURCES = {kind: source for group in SOURCES_BY_SERVICE.values() for kind, source in group.items()}
