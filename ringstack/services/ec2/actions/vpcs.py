"""The actions on VPCs and subnets, and the description of their network ACLs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from ipaddress import IPv4Address

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import LISTING, Action, Ec2Request
from ringstack.services.ec2.mapping import ids, records, tags, vpc_lifecycle, vpcs, zones
from ringstack.services.ec2.mapping.ids import SUBNET, VPC

ACL = ids.Kind("network-acl", "acl", "InvalidNetworkAclID")
ACL_ASSOCIATION = ids.Kind("association", "aclassoc", "InvalidAssociationID")
CIDR_ASSOCIATION = ids.Kind("association", "vpc-cidr-assoc", "InvalidVpcCidrBlockAssociationID")
COMMON_FILTERS = {"vpc-id": "VpcId", "owner-id": "OwnerId", "state": "State"}
CIDR_FILTERS = dict.fromkeys(("cidr", "cidr-block", "cidrBlock"), "CidrBlock")
VPC_FILTERS = {
    **COMMON_FILTERS,
    **CIDR_FILTERS,
    "cidr-block-association.association-id": "CidrBlockAssociationSet.AssociationId",
    "cidr-block-association.cidr-block": "CidrBlockAssociationSet.CidrBlock",
    "cidr-block-association.state": "CidrBlockAssociationSet.CidrBlockState.State",
    "dhcp-options-id": "DhcpOptionsId",
    **dict.fromkeys(("is-default", "isDefault"), "IsDefault"),
}
SUBNET_FILTERS = {
    **COMMON_FILTERS,
    **CIDR_FILTERS,
    **dict.fromkeys(("availability-zone", "availabilityZone"), "AvailabilityZone"),
    **dict.fromkeys(("default-for-az", "defaultForAz"), "DefaultForAz"),
    "availability-zone-id": "AvailabilityZoneId",
    "available-ip-address-count": "AvailableIpAddressCount",
    "map-public-ip-on-launch": "MapPublicIpOnLaunch",
    "subnet-arn": "SubnetArn",
    "subnet-id": "SubnetId",
}
ACL_FILTERS = {
    "association.association-id": "Associations.NetworkAclAssociationId",
    "association.network-acl-id": "Associations.NetworkAclId",
    "association.subnet-id": "Associations.SubnetId",
    "default": "IsDefault",
    "network-acl-id": "NetworkAclId",
    "owner-id": "OwnerId",
    "vpc-id": "VpcId",
}
ACL_ENTRIES = [
    {"RuleNumber": number, "RuleAction": action, "Egress": is_egress}
    | {"Protocol": "-1", "CidrBlock": "0.0.0.0/0"}
    for is_egress in (True, False)
    for number, action in ((100, "allow"), (32767, "deny"))
]


def select_listed(
    request: Ec2Request, kind: ids.Kind, parameter: str, items: Sequence[JsonObject]
) -> list[JsonObject]:
    """Return the items whose IDs are in a list parameter, or all if it is absent.

    Raises:
        NotFound: No item has one of the IDs.
    """
    by_id = {kind.ec2_id(item["id"]): item for item in items}
    requested_ids = dict.fromkeys(map(kind.normalize, request.parameters.get(parameter) or by_id))
    for missing in requested_ids.keys() - by_id.keys():
        raise kind.not_found(missing)
    return [by_id[each] for each in requested_ids]


def arn(request: Ec2Request, kind: ids.Kind, ec2_id: str) -> str:
    """Return the ARN of one of the project's resources."""
    return f"arn:aws:ec2:{request.cloud.region}:{request.account_number}:{kind.name}/{ec2_id}"


async def _vpc_views(request: Ec2Request, networks: Sequence[JsonObject]) -> list[JsonObject]:
    cloud, views = request.cloud, []
    default, recorded = await vpcs.default_vpc(cloud), await records.by_uuid(cloud, VPC)
    for network in networks:
        blocks = await vpcs.cidr_blocks(cloud, network["id"])
        associations = [
            {
                "AssociationId": CIDR_ASSOCIATION.ec2_id(vpcs.derived_uuid(network["id"], block)),
                "CidrBlock": block,
                "CidrBlockState": {"State": "associated"},
            }
            for block in blocks
        ]
        views.append(
            {
                "VpcId": VPC.ec2_id(network["id"]),
                "OwnerId": request.account_number,
                "State": "available",
                "CidrBlock": blocks[0] if blocks else None,
                "CidrBlockAssociationSet": associations,
                "DhcpOptionsId": "default",
                "InstanceTenancy": "default",
                "IsDefault": network["id"] == default,
                "Tags": tags.tag_list(VPC, network, recorded.get(network["id"], {})),
            }
        )
    return views


async def create_vpc(request: Ec2Request) -> JsonObject:
    """Create a VPC."""
    cidr = request.required("CidrBlock")
    network = await vpc_lifecycle.create_vpc(request.cloud, cidr, request.tags_for(VPC))
    return {"Vpc": (await _vpc_views(request, [network]))[0]}


async def describe_vpcs(request: Ec2Request) -> JsonObject:
    """List the VPCs."""
    networks = select_listed(request, VPC, "VpcIds", await vpcs.list_vpcs(request.cloud))
    return request.describe("Vpcs", await _vpc_views(request, networks), "VpcId", VPC_FILTERS)


async def delete_vpc(request: Ec2Request) -> None:
    """Delete a VPC."""
    network = await vpcs.fetch(request.cloud, request.required("VpcId"))
    await vpc_lifecycle.delete_vpc(request.cloud, network)


async def describe_vpc_attribute(request: Ec2Request) -> JsonObject:
    """Return one attribute of a VPC."""
    network = await vpcs.fetch(request.cloud, request.required("VpcId"))
    record = await records.get(request.cloud, VPC, network["id"])
    values = {
        "enableDnsSupport": True,
        "enableDnsHostnames": record.get("dns_hostnames", False),
        "enableNetworkAddressUsageMetrics": False,
    }
    name = request.required("Attribute")
    if name not in values:
        text = f"Value ({name[:80]}) for parameter attribute is invalid. Unknown attribute."
        raise Refused("InvalidParameterValue", text)
    return {"VpcId": VPC.ec2_id(network["id"]), f"E{name[1:]}": {"Value": values[name]}}


async def modify_vpc_attribute(request: Ec2Request) -> None:
    """Store `EnableDnsHostnames`. The other attributes accept only their fixed values."""
    network = await vpcs.fetch(request.cloud, request.required("VpcId"))
    if setting := request.parameters.get("EnableDnsHostnames"):
        await records.update(request.cloud, VPC, network["id"], dns_hostnames=setting["Value"])


async def _all_subnets(request: Ec2Request) -> list[JsonObject]:
    networks = {network["id"] for network in await vpcs.list_vpcs(request.cloud)}
    return [
        subnet
        for subnet in await vpcs.find(request.cloud, "subnets")
        if subnet["ip_version"] == 4 and subnet["network_id"] in networks
    ]


async def _subnet_views(request: Ec2Request, subnets: Sequence[JsonObject]) -> list[JsonObject]:
    cloud, views = request.cloud, []
    recorded, default_vpc = await records.by_uuid(cloud, SUBNET), await vpcs.default_vpc(cloud)
    defaults = (await vpcs.subnets_of(cloud, default_vpc))[:1] if default_vpc else []
    first_zone = next(iter(await zones.zone_names(cloud)), None)
    used = Counter(
        address["subnet_id"]
        for port in await vpcs.find(cloud, "ports")
        for address in port["fixed_ips"]
        if port["device_owner"] != vpcs.ROUTER_INTERFACE
    )
    for subnet in subnets:
        record, subnet_id = recorded.get(subnet["id"], {}), SUBNET.ec2_id(subnet["id"])
        size = sum(
            int(IPv4Address(pool["end"])) - int(IPv4Address(pool["start"])) + 1
            for pool in subnet["allocation_pools"]
        )
        views.append(
            {
                "SubnetId": subnet_id,
                "SubnetArn": arn(request, SUBNET, subnet_id),
                "VpcId": VPC.ec2_id(subnet["network_id"]),
                "OwnerId": request.account_number,
                "State": "available",
                "CidrBlock": subnet["cidr"],
                "AvailabilityZone": record.get("zone", first_zone),
                "AvailabilityZoneId": record.get("zone", first_zone),
                "AvailableIpAddressCount": max(size - used[subnet["id"]], 0),
                "DefaultForAz": any(each["id"] == subnet["id"] for each in defaults),
                "MapPublicIpOnLaunch": record.get("map_public_ip", False),
                "AssignIpv6AddressOnCreation": False,
                "EnableDns64": False,
                "Ipv6Native": False,
                "Ipv6CidrBlockAssociationSet": [],
                "Tags": tags.tag_list(SUBNET, subnet, record),
            }
        )
    return views


async def create_subnet(request: Ec2Request) -> JsonObject:
    """Create a subnet."""
    cloud, values = request.cloud, request.parameters
    network = await vpcs.fetch(cloud, request.required("VpcId"))
    zone = values.get("AvailabilityZone") or values.get("AvailabilityZoneId")
    if zone and not await zones.exists(cloud, zone):
        known = await zones.zone_names(cloud)
        text = (
            f"Value ({zone[:80]}) for parameter availabilityZone is invalid. Subnets can currently "
            f"only be created in the following availability zones: {', '.join(known)}."
        )
        raise Refused("InvalidParameterValue", text)
    cidr = request.required("CidrBlock")
    subnet = await vpc_lifecycle.create_subnet(cloud, network, cidr, request.tags_for(SUBNET))
    await records.update(cloud, SUBNET, subnet["id"], zone=zone or None)
    return {"Subnet": (await _subnet_views(request, [subnet]))[0]}


async def describe_subnets(request: Ec2Request) -> JsonObject:
    """List the IPv4 subnets of all VPCs."""
    subnets = select_listed(request, SUBNET, "SubnetIds", await _all_subnets(request))
    views = await _subnet_views(request, subnets)
    return request.describe("Subnets", views, "SubnetId", SUBNET_FILTERS)


async def modify_subnet_attribute(request: Ec2Request) -> None:
    """Set whether new instances in a subnet get a public address."""
    subnet = await request.fetch(SUBNET, "SubnetId")
    if setting := request.parameters.get("MapPublicIpOnLaunch"):
        await records.update(request.cloud, SUBNET, subnet["id"], map_public_ip=setting["Value"])


async def delete_subnet(request: Ec2Request) -> None:
    """Delete a subnet."""
    await vpc_lifecycle.delete_subnet(request.cloud, await request.fetch(SUBNET, "SubnetId"))


async def describe_network_acls(request: Ec2Request) -> JsonObject:
    """List each VPC's default network ACL, which allows all traffic and cannot be changed."""
    networks = select_listed(request, ACL, "NetworkAclIds", await vpcs.list_vpcs(request.cloud))
    subnets = await _all_subnets(request)
    views = [
        {
            "NetworkAclId": ACL.ec2_id(network["id"]),
            "VpcId": VPC.ec2_id(network["id"]),
            "OwnerId": request.account_number,
            "IsDefault": True,
            "Entries": ACL_ENTRIES,
            "Associations": [
                {
                    "NetworkAclAssociationId": ACL_ASSOCIATION.ec2_id(subnet["id"]),
                    "NetworkAclId": ACL.ec2_id(network["id"]),
                    "SubnetId": SUBNET.ec2_id(subnet["id"]),
                }
                for subnet in subnets
                if subnet["network_id"] == network["id"]
            ],
            "Tags": [],
        }
        for network in networks
    ]
    return request.describe("NetworkAcls", views, "NetworkAclId", ACL_FILTERS)


ACTIONS = {
    "CreateVpc": Action(
        create_vpc,
        "CidrBlock TagSpecifications InstanceTenancy=default AmazonProvidedIpv6CidrBlock=false",
    ),
    "DescribeVpcs": Action(describe_vpcs, f"VpcIds {LISTING}"),
    "DeleteVpc": Action(delete_vpc, "VpcId"),
    "DescribeVpcAttribute": Action(describe_vpc_attribute, "VpcId Attribute"),
    "ModifyVpcAttribute": Action(
        modify_vpc_attribute,
        "VpcId EnableDnsHostnames EnableDnsSupport=true EnableNetworkAddressUsageMetrics=false",
    ),
    "CreateSubnet": Action(
        create_subnet,
        "VpcId CidrBlock AvailabilityZone AvailabilityZoneId TagSpecifications Ipv6Native=false",
    ),
    "DescribeSubnets": Action(describe_subnets, f"SubnetIds {LISTING}"),
    "ModifySubnetAttribute": Action(
        modify_subnet_attribute,
        "SubnetId MapPublicIpOnLaunch AssignIpv6AddressOnCreation=false EnableDns64=false",
    ),
    "DeleteSubnet": Action(delete_subnet, "SubnetId"),
    "DescribeNetworkAcls": Action(describe_network_acls, f"NetworkAclIds {LISTING}"),
}
