"""Default resources for a new cloud that runs guests.

These are flavors, a public and a private network with a router, and a small image.

Each resource is created through the cloud's APIs only if its name is missing, so seeding is
idempotent.
"""

from __future__ import annotations

import asyncio
import io
import ipaddress
import json
import subprocess
from pathlib import Path

from rich.console import Console

from core.errors import RingstackError, Unavailable
from core.installation import Installation
from ringstack.apid.operate.processes import processes
from ringstack.apid.services import COMPUTE
from ringstack.cli.api_client import Body, OpenStack, poll_until
from ringstack.cli.services.image import ImageClient
from ringstack.image_builder import image as guest_image

FLAVORS = (  # Name, vCPUs, memory in MB and disk in GB.
    ("tiny", 1, 192, 1),
    ("small", 1, 512, 5),
    ("medium", 2, 2048, 20),
)
IMAGE = "guest"
PUBLIC, PRIVATE, ROUTER = "public", "private", "router"
PHYSICAL_NETWORK = "public"
PRIVATE_CIDR = "10.10.0.0/24"
# The default subnet pool, used for automatically allocated networks.
POOL, POOL_CIDR = "default", "10.128.0.0/12"
PUBLIC_CIDR_POOL = ipaddress.IPv4Network("172.24.0.0/16")
FIRST_SUBNET_INDEX = 4
SSH_PORT = 22
HOST_TIMEOUT_S = 20.0


async def seed(installation: Installation) -> list[str]:
    """Create the missing default resources and return descriptions of them.

    Raises:
        RingstackError: An API call failed.
    """
    cloud = OpenStack(installation)
    await cloud.log_in()
    return [
        *await ensure_networks(cloud, used_networks()),
        *await ensure_security_rules(cloud),
        *await ensure_image(installation, cloud),
        *await ensure_flavors(
            cloud
        ),  # Flavors must come last, because `is_seeded` checks for them.
    ]


async def is_seeded(installation: Installation) -> bool:
    """Return True if any flavor exists, created either by `seed` or by an operator."""
    cloud = OpenStack(installation)
    await cloud.log_in()
    return bool((await cloud.call("GET", "/compute/v2.1/flavors"))["flavors"])


async def ensure_flavors(cloud: OpenStack) -> list[str]:
    """Create the missing default flavors."""
    existing_names = {
        row["name"] for row in (await cloud.call("GET", "/compute/v2.1/flavors"))["flavors"]
    }
    created = []
    for name, vcpus, memory_mb, disk_gb in FLAVORS:
        if name not in existing_names:
            flavor = {"name": name, "vcpus": vcpus, "ram": memory_mb, "disk": disk_gb}
            await cloud.call("POST", "/compute/v2.1/flavors", {"flavor": flavor})
            created.append(name)
    return [f"flavors {', '.join(created)}"] if created else []


async def ensure_networks(cloud: OpenStack, used: list[ipaddress.IPv4Network] | None) -> list[str]:
    """Create the public and private networks, their router and the subnet pool.

    The public network is reachable from this machine, so it avoids the `used` networks. For
    simulated hosts, `used` is None, and the public network gets the whole pool.
    """
    base = "/network/v2.0"
    # Any project can use the name, but only an administrator can make a network external.
    external = f"{base}/networks?router:external=true"
    if await cloud.find_by_name(external, "networks", PUBLIC) is not None:
        return []
    public_body = {
        "name": PUBLIC,
        "router:external": True,
        "is_default": True,
        "provider:network_type": "flat",
        "provider:physical_network": PHYSICAL_NETWORK,
    }
    public = (await cloud.call("POST", f"{base}/networks", {"network": public_body}))["network"]
    cidr = PUBLIC_CIDR_POOL if used is None else free_network(used)
    subnet: Body = {
        "name": f"{PUBLIC}-subnet",
        "network_id": public["id"],
        "ip_version": 4,
        "cidr": str(cidr),
        "gateway_ip": str(cidr[1]),
        "enable_dhcp": False,
        "allocation_pools": [{"start": str(cidr[10]), "end": str(cidr[-6])}],
    }
    await cloud.call("POST", f"{base}/subnets", {"subnet": subnet})
    private_network = (
        await cloud.call("POST", f"{base}/networks", {"network": {"name": PRIVATE}})
    )["network"]
    subnet = {
        "name": f"{PRIVATE}-subnet",
        "network_id": private_network["id"],
        "ip_version": 4,
        "cidr": PRIVATE_CIDR,
    }
    private = (await cloud.call("POST", f"{base}/subnets", {"subnet": subnet}))["subnet"]
    gateway = {"network_id": public["id"]}
    router_body = {"router": {"name": ROUTER, "external_gateway_info": gateway}}
    router = (await cloud.call("POST", f"{base}/routers", router_body))["router"]
    interface = {"subnet_id": private["id"]}
    await cloud.call("PUT", f"{base}/routers/{router['id']}/add_router_interface", interface)
    pool = {
        "name": POOL,
        "prefixes": [POOL_CIDR],
        "default_prefixlen": 24,
        "shared": True,
        "is_default": True,
    }
    await cloud.call("POST", f"{base}/subnetpools", {"subnetpool": pool})
    return [f"networks {PUBLIC} ({cidr}) and {PRIVATE} ({PRIVATE_CIDR})"]


async def ensure_security_rules(cloud: OpenStack) -> list[str]:
    """Allow ping and SSH in the project's default security group."""
    base = "/network/v2.0"
    path = f"{base}/security-groups?project_id={cloud.project_id}"
    group = await cloud.find_by_name(path, "security_groups", "default")
    if group is None:
        raise Unavailable("NoGroup", "the project has no default security group")
    allowed = {
        (rule["protocol"], rule["port_range_min"])
        for rule in group["security_group_rules"]
        if rule["direction"] == "ingress" and rule["remote_ip_prefix"]
    }
    created = []
    for protocol, port in (("icmp", None), ("tcp", SSH_PORT)):
        if (protocol, port) not in allowed:
            rule = {
                "security_group_id": group["id"],
                "direction": "ingress",
                "ethertype": "IPv4",
                "protocol": protocol,
                "port_range_min": port,
                "port_range_max": port,
                "remote_ip_prefix": "0.0.0.0/0",
            }
            await cloud.call("POST", f"{base}/security-group-rules", {"security_group_rule": rule})
            created.append(protocol)
    return ["security group rules for ping and SSH"] if created else []


async def ensure_image(installation: Installation, cloud: OpenStack) -> list[str]:
    """Build a small guest image on this machine and upload it, unless it exists."""
    if await cloud.find_default("/image/v2/images", "images", IMAGE) is not None:
        return []
    guest_image.install_tools()
    try:
        path = await asyncio.to_thread(guest_image.ensure_image)
    except guest_image.NoDebianPackages as error:  # A retry cannot succeed, so seeding continues.
        return [f"no image {IMAGE} ({error.message})"]
    attributes = {
        "name": IMAGE,
        "disk_format": "raw",
        "container_format": "bare",
        "visibility": "public",
    }
    await ImageClient(installation).create_image(
        attributes, Path(path), Console(file=io.StringIO())
    )
    return [f"image {IMAGE}"]


def used_networks() -> list[ipaddress.IPv4Network]:
    """Return the IPv4 networks that are configured on this machine."""
    process = subprocess.run(
        ["ip", "-j", "-4", "address", "show"], capture_output=True, text=True, check=False
    )
    rows = json.loads(process.stdout or "[]")
    return [
        ipaddress.IPv4Interface(f"{address['local']}/{address['prefixlen']}").network
        for row in rows
        for address in row.get("addr_info", [])
    ]


def free_network(used: list[ipaddress.IPv4Network]) -> ipaddress.IPv4Network:
    """Return a /24 for the public network that overlaps none of `used`.

    Raises:
        Unavailable: Every candidate network is in use.
    """
    for network in list(PUBLIC_CIDR_POOL.subnets(new_prefix=24))[FIRST_SUBNET_INDEX:]:
        if not any(network.overlaps(used_network) for used_network in used):
            return network
    raise Unavailable("NoNetwork", f"all of {PUBLIC_CIDR_POOL} is in use on this machine")


def wait_for_host(installation: Installation) -> None:
    """Wait until this machine can run servers, or raise RingstackError."""

    async def wait() -> None:
        cloud, name = OpenStack(installation), installation.config().node
        await cloud.log_in()

        async def is_up() -> bool | None:
            # After a restart, the API lists the host as up before its agent has reported.
            is_listed = await cloud.host_is_up(name)
            agents = [row for row in processes(installation) if row["name"] == COMPUTE]
            return is_listed if agents and all(agent["ready"] for agent in agents) else None

        await poll_until(is_up, "compute host startup", HOST_TIMEOUT_S)

    asyncio.run(wait())


def seed_quietly(installation: Installation) -> str:
    """Run `seed` and return a one-line summary of the result or the error."""
    try:
        created = asyncio.run(seed(installation))
    except RingstackError as error:
        return f"not created: {error.message}"
    return "; ".join(created) if created else "already present"
