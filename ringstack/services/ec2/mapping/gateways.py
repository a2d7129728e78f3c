"""Internet gateways and NAT gateways.

An attached internet gateway is the external gateway of the VPC's router. A router whose gateway was
set through the Networking API implies an internet gateway, which has no record until it is changed.

The router also translates the addresses of all subnets. A NAT gateway therefore only reserves an
Elastic IP and marks the subnets that route to it as private.
"""

from __future__ import annotations

from collections.abc import Mapping

from core.errors import Conflict, NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import ids, records, resources, vpcs
from ringstack.services.ec2.mapping.cloud import NETWORK, Cloud
from ringstack.services.ec2.mapping.tags import set_tags

IGW, NAT = ids.INTERNET_GATEWAY, ids.NAT_GATEWAY
DELETED_VISIBLE_US = 3600 * 1_000_000


async def of_vpc(cloud: Cloud, network_id: str) -> str | None:
    """Return the UUID of the internet gateway that is attached to a VPC, or None."""
    router = await vpcs.router_of(cloud, network_id)
    if router is None or not router["external_gateway_info"]:
        return None
    recorded = await records.by_uuid(cloud, IGW)
    for gateway_id, record in recorded.items():
        if record.get("vpc") == network_id:
            return gateway_id
    implied = vpcs.derived_uuid(IGW.name, network_id)
    while implied in recorded:  # An earlier implied gateway was detached and still exists.
        implied = vpcs.derived_uuid(implied)
    return implied


async def list_gateways(cloud: Cloud) -> list[JsonObject]:
    """Return the internet gateways. `vpc` is the attached network's UUID, or None."""
    by_id = {each["id"]: each | {"vpc": None} for each in await resources.fetch_all(cloud, IGW)}
    for network in await vpcs.list_vpcs(cloud):
        if gateway_id := await of_vpc(cloud, network["id"]):
            by_id.setdefault(gateway_id, {"id": gateway_id})["vpc"] = network["id"]
    return list(by_id.values())


async def fetch(cloud: Cloud, gateway_id: str) -> JsonObject:
    """Return an internet gateway in the form of `list_gateways`. Raises NotFound."""
    ec2_id = IGW.normalize(gateway_id)
    for gateway in await list_gateways(cloud):
        if IGW.ec2_id(gateway["id"]) == ec2_id:
            return gateway
    raise IGW.not_found(gateway_id)


async def create(cloud: Cloud, tags: Mapping[str, str]) -> str:
    """Create a detached internet gateway, and return its UUID."""
    gateway_id = await records.create(cloud, IGW)
    await set_tags(cloud, IGW, {"id": gateway_id}, tags)
    return gateway_id


async def delete(cloud: Cloud, gateway: JsonObject) -> None:
    """Delete an internet gateway. Raises Conflict if it is attached."""
    if gateway["vpc"]:
        raise vpcs.dependency_violation(IGW, gateway["id"])
    await records.delete(cloud, gateway["id"])


async def attach(cloud: Cloud, gateway: JsonObject, network: JsonObject) -> None:
    """Connect a VPC's router to the external network. Raises Refused if either is attached."""
    if gateway["vpc"]:
        text = (
            f"resource {IGW.ec2_id(gateway['id'])} is already attached to network "
            f"{ids.VPC.ec2_id(gateway['vpc'])}"
        )
        raise Refused("Resource.AlreadyAssociated", text)
    if await of_vpc(cloud, network["id"]):
        text = f"Network {ids.VPC.ec2_id(network['id'])} already has an internet gateway attached"
        raise Refused("InvalidParameterValue", text)
    router = await vpcs.connect_router(cloud, network)
    info = {"external_gateway_info": {"network_id": await vpcs.external_network(cloud)}}
    await cloud.request("PUT", f"{NETWORK}/routers/{router['id']}", {"router": info})
    await record_attachment(cloud, gateway["id"], network["id"])


async def record_attachment(cloud: Cloud, gateway_id: str, network_id: str) -> None:
    """Record that the external gateway of a VPC's router is this internet gateway, and no other."""
    for other_id, record in (await records.by_uuid(cloud, IGW)).items():
        if record.get("vpc") == network_id:
            await records.update(cloud, IGW, other_id, vpc=None)
    await records.update(cloud, IGW, gateway_id, vpc=network_id)


async def detach(cloud: Cloud, gateway: JsonObject, network_id: str) -> None:
    """Disconnect a VPC's router from the external network.

    Raises:
        NotFound: The gateway is not attached to this VPC.
        Conflict: An interface in the VPC has a public address.
    """
    vpc_id, router = ids.VPC.ec2_id(network_id), await vpcs.router_of(cloud, network_id)
    if gateway["vpc"] != network_id or router is None:
        text = f"resource {IGW.ec2_id(gateway['id'])} is not attached to network {vpc_id}"
        raise NotFound("Gateway.NotAttached", text)
    body: JsonObject = {"router": {"external_gateway_info": {}}}
    try:
        await cloud.request("PUT", f"{NETWORK}/routers/{router['id']}", body)
    except Conflict:
        text = (
            f"Network {vpc_id} has some mapped public address(es). Please unmap those public "
            "address(es) before detaching the gateway."
        )
        raise Conflict("DependencyViolation", text) from None
    await records.update(cloud, IGW, gateway["id"], vpc=None)


async def list_nat_gateways(cloud: Cloud) -> list[JsonObject]:
    """Return the NAT gateways, including those that were deleted within the last hour."""
    now_us = cloud.service.now_us()
    return [
        gateway
        for gateway in await resources.fetch_all(cloud, NAT)
        if now_us - gateway.get("deleted_us", now_us) < DELETED_VISIBLE_US
    ]


async def active_nat_gateways(cloud: Cloud) -> list[JsonObject]:
    """Return the NAT gateways that are not deleted."""
    return [each for each in await resources.fetch_all(cloud, NAT) if "deleted_us" not in each]


async def is_nat_gateway(cloud: Cloud, gateway_id: str) -> bool:
    """Return True if an EC2 ID or a UUID names a NAT gateway."""
    if ids.UUID.fullmatch(gateway_id):
        return await records.get_row(cloud, NAT, gateway_id) is not None
    return gateway_id.startswith(f"{NAT.prefix}-")


async def fetch_nat_gateway(cloud: Cloud, gateway_id: str) -> JsonObject:
    """Return a NAT gateway, which may be deleted. Raises NotFound."""
    try:
        return await resources.fetch(cloud, NAT, gateway_id)
    except NotFound:
        text = f"The Nat Gateway {gateway_id[:80]} was not found"
        raise NotFound("NatGatewayNotFound", text) from None


async def nat_gateways_by_address(cloud: Cloud) -> dict[str, str]:
    """Return the UUID of each active NAT gateway, by the UUID of its Elastic IP."""
    return {gateway["address"]: gateway["id"] for gateway in await active_nat_gateways(cloud)}


async def create_nat_gateway(
    cloud: Cloud, subnet: JsonObject, address: JsonObject, tags: Mapping[str, str]
) -> str:
    """Create a NAT gateway and return its UUID. Raises Refused if the Elastic IP is in use."""
    if address["port_id"] or address["id"] in await nat_gateways_by_address(cloud):
        text = f"Elastic IP address [{ids.ADDRESS.ec2_id(address['id'])}] is already associated"
        raise Refused("Resource.AlreadyAssociated", text)
    visible = {gateway["id"] for gateway in await list_nat_gateways(cloud)}
    for expired_id in (await records.by_uuid(cloud, NAT)).keys() - visible:
        await records.delete(cloud, expired_id)
    gateway_id = await records.create(
        cloud, NAT, vpc=subnet["network_id"], subnet=subnet["id"], address=address["id"]
    )
    await set_tags(cloud, NAT, {"id": gateway_id}, tags)
    return gateway_id


async def delete_nat_gateway(cloud: Cloud, gateway: JsonObject) -> None:
    """Mark a NAT gateway as deleted, which frees its Elastic IP."""
    if "deleted_us" not in gateway:
        await records.update(cloud, NAT, gateway["id"], deleted_us=cloud.service.now_us())
