"""Lookup of VPCs, their subnets and their routers.

A VPC is an internal network, and all of its subnets share one router. A VPC that EC2 or a stack
created has a record with `cidr`, `router` and `default_group`. Any other network takes its address
ranges from its subnets, and its router from their interfaces.
"""

from __future__ import annotations

import uuid
from ipaddress import IPv4Network
from operator import itemgetter
from urllib.parse import urlencode

from core.errors import Conflict, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import ids, records, resources
from ringstack.services.ec2.mapping.cloud import NETWORK, Cloud

ROUTER_INTERFACE = "network:router_interface"


async def find(cloud: Cloud, collection: str, **filters: str) -> list[JsonObject]:
    """Return the matching items of a Networking collection, such as `ports`, oldest first."""
    query = f"?{urlencode(filters)}" if filters else ""
    items = await cloud.list(f"{NETWORK}/{collection.replace('_', '-')}{query}", collection)
    return sorted(items, key=itemgetter("created_at", "id"))


def derived_uuid(*parts: str) -> str:
    """Return a stable UUID for a resource that other resources imply."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, " ".join(parts)))


def parse_cidr(text: str, parameter: str = "cidrBlock") -> IPv4Network:
    """Return an IPv4 CIDR block without its host bits. Raises Refused if it is malformed."""
    message = (
        f"Value ({text[:80]}) for parameter {parameter} is invalid. This is not a valid CIDR block."
    )
    if not text.partition("/")[2].isdecimal():
        raise Refused("InvalidParameterValue", message)
    try:
        return IPv4Network(text, strict=False)
    except ValueError:
        raise Refused("InvalidParameterValue", message) from None


def dependency_violation(kind: ids.Kind, resource_id: str) -> Conflict:
    """Return EC2's error for the deletion of a resource that is in use."""
    text = f"The {kind.name} '{kind.ec2_id(resource_id)}' has dependencies and cannot be deleted."
    return Conflict("DependencyViolation", text)


async def list_vpcs(cloud: Cloud) -> list[JsonObject]:
    """Return the internal networks that the project owns or that are shared, oldest first."""
    return [each for each in await find(cloud, "networks") if not each["router:external"]]


async def fetch(cloud: Cloud, vpc_id: str) -> JsonObject:
    """Return a VPC's network. Raises NotFound, also for an external network."""
    network = await resources.fetch(cloud, ids.VPC, vpc_id)
    if network["router:external"]:
        raise ids.VPC.not_found(vpc_id)
    return network


async def subnets_of(cloud: Cloud, network_id: str) -> list[JsonObject]:
    """Return a VPC's IPv4 subnets, oldest first."""
    subnets = await find(cloud, "subnets", network_id=network_id)
    return [subnet for subnet in subnets if subnet["ip_version"] == 4]


async def cidr_blocks(cloud: Cloud, network_id: str) -> list[str]:
    """Return a VPC's address ranges, starting with the primary one."""
    if cidr := (await records.get(cloud, ids.VPC, network_id)).get("cidr"):
        return [cidr]
    return [subnet["cidr"] for subnet in await subnets_of(cloud, network_id)]


async def default_vpc(cloud: Cloud) -> str | None:
    """Return the UUID of the default VPC, or None.

    This is the oldest network that has a subnet and was not created as a VPC. The project's own
    networks take precedence over shared ones.
    """
    recorded = await records.by_uuid(cloud, ids.VPC)
    candidates = [
        network
        for network in await list_vpcs(cloud)
        if network["subnets"] and "cidr" not in recorded.get(network["id"], {})
    ]
    candidates.sort(key=lambda network: network["project_id"] != cloud.project_id)
    return str(candidates[0]["id"]) if candidates else None


async def default_subnet(cloud: Cloud) -> JsonObject:
    """Return the oldest subnet of the default VPC. Raises Refused if there is none."""
    network_id = await default_vpc(cloud)
    subnets = await subnets_of(cloud, network_id) if network_id else []
    if not subnets:
        raise Refused("VPCIdNotSpecified", "No default VPC for this user")
    return subnets[0]


async def external_network(cloud: Cloud) -> str:
    """Return the UUID of the default external network, or else of the first, or raise Refused."""
    networks = await cloud.get(f"{NETWORK}/networks?router:external=true", "networks")
    if not networks:
        raise Refused("UnsupportedOperation", "the cloud has no external network")
    return str(max(networks, key=lambda network: bool(network.get("is_default")))["id"])


async def router_of(cloud: Cloud, network_id: str) -> JsonObject | None:
    """Return a VPC's router, or None if the caller can see none."""
    recorded = (await records.get(cloud, ids.VPC, network_id)).get("router")
    ports = await find(cloud, "ports", network_id=network_id, device_owner=ROUTER_INTERFACE)
    for router_id in filter(None, [recorded, *(port["device_id"] for port in ports)]):
        if routers := await find(cloud, "routers", id=router_id):
            return routers[0]
    return None


async def connect_router(cloud: Cloud, network: JsonObject) -> JsonObject:
    """Return a VPC's router, after creating it if needed and connecting all unrouted subnets."""
    network_id = network["id"]
    router = await router_of(cloud, network_id)
    if router is None:
        router = dict(await cloud.create(f"{NETWORK}/routers", "router", {"name": network["name"]}))
        await records.update(cloud, ids.VPC, network_id, router=router["id"])
    ports = await find(cloud, "ports", network_id=network_id, device_owner=ROUTER_INTERFACE)
    routed = {address["subnet_id"] for port in ports for address in port["fixed_ips"]}
    for subnet in await subnets_of(cloud, network_id):
        if subnet["id"] not in routed and subnet["gateway_ip"]:
            path = f"{NETWORK}/routers/{router['id']}/add_router_interface"
            await cloud.request("PUT", path, {"subnet_id": subnet["id"]})
    return router


def ipv4_addresses(port: JsonObject) -> list[JsonObject]:
    """Return a port's IPv4 entries of `fixed_ips`, starting with the primary one."""
    return [address for address in port["fixed_ips"] if ":" not in address["ip_address"]]


def server_of(port: JsonObject) -> str | None:
    """Return the UUID of the server to which a port is attached, or None."""
    return port["device_id"] or None if port["device_owner"].startswith("compute:") else None
