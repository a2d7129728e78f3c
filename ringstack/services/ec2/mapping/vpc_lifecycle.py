"""Creation and deletion of VPCs and subnets."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from ipaddress import IPv4Network, ip_address

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import (
    gateways,
    ids,
    records,
    route_tables,
    security_groups,
    vpcs,
)
from ringstack.services.ec2.mapping.cloud import NETWORK, Cloud
from ringstack.services.ec2.mapping.tags import set_tags

PREFIX_LENGTHS = range(16, 29)


def _parse_block(text: str, error: str) -> IPv4Network:
    block = vpcs.parse_cidr(text)
    if block.prefixlen not in PREFIX_LENGTHS:
        raise Refused(f"{error}.Range", f"The CIDR '{text}' is invalid.")
    return block


async def create_vpc(
    cloud: Cloud, cidr: str, tags: Mapping[str, str], name: str = ""
) -> JsonObject:
    """Create a network with a router, a main route table and a default security group.

    `name` is the OpenStack name if there is no `Name` tag. Raises Refused for an invalid `cidr`.
    """
    block = _parse_block(cidr, "InvalidVpc")
    network: JsonObject = await cloud.create(ids.VPC.collection, "network", {"name": name})
    await set_tags(cloud, ids.VPC, network, tags)
    await vpcs.connect_router(cloud, network)
    group_id = await security_groups.create_default(cloud, network["id"])
    await records.update(cloud, ids.VPC, network["id"], cidr=str(block), default_group=group_id)
    await route_tables.create(cloud, network["id"], {}, is_main=True)
    return network


async def delete_vpc(cloud: Cloud, network: JsonObject) -> None:
    """Delete a VPC with the resources that `create_vpc` added.

    Raises:
        Conflict: The VPC has subnets, a gateway, or other route tables or security groups.
    """
    network_id = network["id"]
    record = await records.get(cloud, ids.VPC, network_id)
    tables = await route_tables.of_vpc(cloud, network_id)
    group_records = await records.by_uuid(cloud, ids.SECURITY_GROUP)
    groups = {
        group["id"]
        for group in await vpcs.find(cloud, "security_groups")
        if group_records.get(group["id"], {}).get("vpc") == network_id
    }
    if (
        network["subnets"]
        or len(tables) > 1
        or groups - {record.get("default_group")}
        or await gateways.of_vpc(cloud, network_id)
    ):
        raise vpcs.dependency_violation(ids.VPC, network_id)
    await cloud.request("DELETE", f"{ids.VPC.collection}/{network_id}")
    if "router" in record:
        with contextlib.suppress(NotFound):  # It was deleted through the Networking API.
            await cloud.request("DELETE", f"{NETWORK}/routers/{record['router']}")
    for group_id in groups:
        await cloud.request("DELETE", f"{ids.SECURITY_GROUP.collection}/{group_id}")
    for resource_id in (network_id, tables[0]["id"], *groups):
        await records.delete(cloud, resource_id)


async def create_subnet(
    cloud: Cloud, network: JsonObject, cidr: str, tags: Mapping[str, str], name: str = ""
) -> JsonObject:
    """Create a subnet and connect it to the VPC's router.

    Raises:
        Refused: `cidr` is invalid, is outside the VPC's range, or overlaps another subnet.
    """
    block = _parse_block(cidr, "InvalidSubnet")
    vpc_cidr = (await records.get(cloud, ids.VPC, network["id"])).get("cidr")
    if vpc_cidr and not block.subnet_of(vpcs.parse_cidr(vpc_cidr)):
        raise Refused("InvalidSubnet.Range", f"The CIDR '{cidr}' is invalid.")
    for other in await vpcs.subnets_of(cloud, network["id"]):
        if block.overlaps(IPv4Network(other["cidr"])):
            text = f"The CIDR '{cidr}' conflicts with another subnet"
            raise Refused("InvalidSubnet.Conflict", text)
    fields = {"name": name, "network_id": network["id"], "cidr": str(block), "ip_version": 4}
    subnet: JsonObject = await cloud.create(ids.SUBNET.collection, "subnet", fields)
    await set_tags(cloud, ids.SUBNET, subnet, tags)
    await vpcs.connect_router(cloud, network)
    return subnet


async def delete_subnet(cloud: Cloud, subnet: JsonObject) -> None:
    """Disconnect and delete a subnet. Raises Conflict if it has interfaces or a NAT gateway."""
    subnet_id, block = subnet["id"], vpcs.parse_cidr(subnet["cidr"])
    ports = await vpcs.find(cloud, "ports", fixed_ips=f"subnet_id={subnet_id}")
    if any(not port["device_owner"].startswith("network:") for port in ports) or any(
        gateway["subnet"] == subnet_id for gateway in await gateways.active_nat_gateways(cloud)
    ):
        raise vpcs.dependency_violation(ids.SUBNET, subnet_id)
    for port in ports:
        if port["device_owner"] == vpcs.ROUTER_INTERFACE:
            path = f"{NETWORK}/routers/{port['device_id']}"
            routes = (await cloud.get(path, "router"))["routes"]
            # The targets of these routes no longer exist.
            if stale := [route for route in routes if ip_address(route["nexthop"]) in block]:
                body = {"router": {"routes": stale}}
                await cloud.request("PUT", f"{path}/remove_extraroutes", body)
            await cloud.request("PUT", f"{path}/remove_router_interface", {"subnet_id": subnet_id})
    await cloud.request("DELETE", f"{ids.SUBNET.collection}/{subnet_id}")
    await records.delete(cloud, subnet_id)
