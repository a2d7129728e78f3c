"""Elastic IPs and automatic public addresses, which are both floating IPs.

An automatic address belongs to an instance. Its record has the UUID of the instance's port as
`automatic_port`. It becomes an Elastic IP if the Networking API moves it to another port.
"""

from __future__ import annotations

from collections.abc import Mapping

from core.errors import Conflict, NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import gateways, ids, records, route_tables, vpcs
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.tags import set_tags

ADDRESS = ids.ADDRESS
ASSOCIATION = ids.Kind("association", "eipassoc", "InvalidAssociationID")


def association_id(address: JsonObject, holder_id: str) -> str:
    """Return the EC2 ID of an address's association with a port or a NAT gateway."""
    return ASSOCIATION.ec2_id(vpcs.derived_uuid(address["id"], holder_id))


def is_automatic(address: JsonObject, record: JsonObject) -> bool:
    """Return True if a floating IP is the automatic address of its current port."""
    return bool(address["port_id"]) and record.get("automatic_port") == address["port_id"]


async def by_public_ip(cloud: Cloud, public_ip: str) -> JsonObject:
    """Return the floating IP with this address. Raises NotFound."""
    for address in await vpcs.find(cloud, "floatingips"):
        if address["floating_ip_address"] == public_ip:
            return address
    raise NotFound("InvalidAddress.NotFound", f"Address '{public_ip[:80]}' not found.")


async def allocate(cloud: Cloud, tags: Mapping[str, str]) -> JsonObject:
    """Allocate a floating IP. Raises Refused if the quota or the external network is exhausted."""
    fields = {"floating_network_id": await vpcs.external_network(cloud)}
    try:
        address: JsonObject = await cloud.create(ADDRESS.collection, ADDRESS.key, fields)
    except Conflict as error:
        raise Refused("AddressLimitExceeded", error.message) from None
    await set_tags(cloud, ADDRESS, address, tags)
    return address


async def release(cloud: Cloud, address: JsonObject) -> None:
    """Release a floating IP. Raises Conflict if a NAT gateway holds it."""
    if address["id"] in await gateways.nat_gateways_by_address(cloud):
        text = f"Address {address['floating_ip_address']} is in use by a NAT gateway."
        raise Conflict("InvalidIPAddress.InUse", text)
    await cloud.request("DELETE", f"{ADDRESS.collection}/{address['id']}")
    await records.delete(cloud, address["id"])


async def associate(
    cloud: Cloud, address: JsonObject, port: JsonObject, private_ip: str | None = None
) -> None:
    """Associate a floating IP with a port's primary address, or with `private_ip`.

    A previous Elastic IP of that address is disassociated, and an automatic one is released.

    Raises:
        Refused: A NAT gateway holds the floating IP, the VPC has no internet gateway, or the subnet
            is private.
    """
    if address["id"] in await gateways.nat_gateways_by_address(cloud):
        text = f"resource {ADDRESS.ec2_id(address['id'])} is already associated with a NAT gateway"
        raise Refused("Resource.AlreadyAssociated", text)
    fixed_ips = vpcs.ipv4_addresses(port)
    fixed = next((each for each in fixed_ips if private_ip in {None, each["ip_address"]}), None)
    if fixed is None:
        text = f"The interface {ids.INTERFACE.ec2_id(port['id'])} does not have that address."
        raise Refused("InvalidParameterValue", text)
    await route_tables.check_public(cloud, port["network_id"], fixed["subnet_id"])
    for other in await vpcs.find(cloud, "floatingips", port_id=port["id"]):
        if other["id"] != address["id"] and other["fixed_ip_address"] == fixed["ip_address"]:
            record = await records.get(cloud, ADDRESS, other["id"])
            await (release if is_automatic(other, record) else disassociate)(cloud, other)
    fields = {"port_id": port["id"], "fixed_ip_address": fixed["ip_address"]}
    try:
        await cloud.request("PUT", f"{ADDRESS.collection}/{address['id']}", {ADDRESS.key: fields})
    except NotFound:  # No router connects the subnet to the external network.
        vpc_id = ids.VPC.ec2_id(port["network_id"])
        text = f"Network {vpc_id} is not attached to any internet gateway"
        raise Refused("Gateway.NotAttached", text) from None
    await records.update(cloud, ADDRESS, address["id"], automatic_port=None)


async def disassociate(cloud: Cloud, address: JsonObject) -> None:
    """Disassociate a floating IP from its port."""
    path = f"{ADDRESS.collection}/{address['id']}"
    await cloud.request("PUT", path, {ADDRESS.key: {"port_id": None}})


async def assign_automatic(cloud: Cloud, port: JsonObject, requested: bool | None) -> str | None:  # noqa: FBT001
    """Give a new port a public address if it needs one, and return the floating IP's UUID.

    If `requested` is None, the subnet's `MapPublicIpOnLaunch` decides. Raises as `associate` does.
    """
    if requested is None:
        subnet = await records.get(cloud, ids.SUBNET, port["fixed_ips"][0]["subnet_id"])
        requested = subnet.get("map_public_ip", False)
    if not requested:
        return None
    address = await allocate(cloud, {})
    await associate(cloud, address, port)
    await records.update(cloud, ADDRESS, address["id"], automatic_port=port["id"])
    return str(address["id"])


async def release_automatic(cloud: Cloud, port_id: str) -> None:
    """Release a port's automatic public address, if it has one."""
    for address in await vpcs.find(cloud, "floatingips", port_id=port_id):
        if is_automatic(address, await records.get(cloud, ADDRESS, address["id"])):
            await release(cloud, address)
