"""VPCs, routing, addresses and security groups, through the EC2 API and through stacks."""

from __future__ import annotations

import json
from typing import Any

import pytest
import sqlalchemy as sa

from ringstack.services.ec2 import tables
from ringstack.services.ec2.mapping import ids
from ringstack.services.orchestration.db import stacks
from tests.support.services.ec2_client import error_code
from tests.support.services.orchestration_harness import OrchestrationHarness

NEUTRON = "/network/v2.0"
DEFAULT_ROUTE = {"DestinationCidrBlock": "0.0.0.0/0"}


@pytest.fixture(autouse=True)
def external_network(harness: OrchestrationHarness) -> None:
    body = {"network": {"name": "outer", "router:external": True}}
    network = harness.admin("POST", "/networks", body, prefix=NEUTRON).body["network"]
    subnet = {"network_id": network["id"], "cidr": "203.0.113.0/24", "ip_version": 4}
    harness.admin("POST", "/subnets", {"subnet": subnet}, prefix=NEUTRON)


def where(name: str, value: str) -> list[dict[str, Any]]:
    return [{"Name": name, "Values": [value]}]


def new_vpc(ec2: Any) -> tuple[str, str, str]:
    """Return the IDs of a new VPC, its subnet and its attached internet gateway."""
    vpc = ec2.create_vpc(CidrBlock="10.70.0.0/16")["Vpc"]["VpcId"]
    subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.70.1.0/24")["Subnet"]["SubnetId"]
    gateway = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
    ec2.attach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
    return vpc, subnet, gateway


def test_vpc_is_deleted_only_after_its_dependents(harness: OrchestrationHarness, ec2: Any) -> None:
    routers = harness.call("GET", "/routers", prefix=NEUTRON).body
    vpc, subnet, gateway = new_vpc(ec2)
    in_vpc = where("vpc-id", vpc)
    for cidr, code in (("10.71.0.0/24", "Range"), ("10.70.1.128/25", "Conflict")):
        assert error_code(ec2.create_subnet, VpcId=vpc, CidrBlock=cidr) == f"InvalidSubnet.{code}"
    (group,) = ec2.describe_security_groups(Filters=in_vpc)["SecurityGroups"]
    assert group["GroupName"] == "default"
    assert len(ec2.describe_route_tables(Filters=in_vpc)["RouteTables"]) == 1
    assert len(ec2.describe_network_acls(Filters=in_vpc)["NetworkAcls"]) == 1
    ec2.modify_subnet_attribute(SubnetId=subnet, MapPublicIpOnLaunch={"Value": True})
    assert ec2.describe_subnets(SubnetIds=[subnet])["Subnets"][0]["MapPublicIpOnLaunch"]
    assert error_code(ec2.delete_vpc, VpcId=vpc) == "DependencyViolation"
    ec2.detach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
    ec2.delete_internet_gateway(InternetGatewayId=gateway)
    ec2.delete_subnet(SubnetId=subnet)
    ec2.delete_vpc(VpcId=vpc)
    assert error_code(ec2.describe_vpcs, VpcIds=[vpc]) == "InvalidVpcID.NotFound"
    assert harness.call("GET", "/routers", prefix=NEUTRON).body == routers


def test_private_subnets_and_conflicting_routes(ec2: Any) -> None:
    vpc, subnet, gateway = new_vpc(ec2)
    port = ec2.create_network_interface(SubnetId=subnet)["NetworkInterface"]["NetworkInterfaceId"]
    associated, free = (ec2.allocate_address()["AllocationId"] for _ in range(2))
    nat = ec2.create_nat_gateway(SubnetId=subnet, AllocationId=associated)["NatGateway"][
        "NatGatewayId"
    ]
    private, other = (
        ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"] for _ in range(2)
    )
    ec2.create_route(RouteTableId=private, NatGatewayId=nat, **DEFAULT_ROUTE)
    conflicting = {"RouteTableId": other, "NetworkInterfaceId": port, **DEFAULT_ROUTE}
    assert error_code(ec2.create_route, **conflicting) == "UnsupportedOperation"
    ec2.create_route(RouteTableId=other, GatewayId=gateway, **DEFAULT_ROUTE)

    public = {"AllocationId": free, "NetworkInterfaceId": port}
    routed = {"RouteTableId": private, "SubnetId": subnet}
    association = ec2.associate_address(**public)["AssociationId"]
    listed = ec2.describe_network_interfaces(NetworkInterfaceIds=[port])["NetworkInterfaces"]
    assert listed[0]["Association"]["AssociationId"] == association
    assert error_code(ec2.associate_route_table, **routed) == "InvalidParameterCombination"
    ec2.disassociate_address(AssociationId=association)
    ec2.associate_route_table(**routed)
    assert error_code(ec2.associate_address, **public) == "InvalidParameterCombination"
    assert error_code(ec2.release_address, AllocationId=associated) == "InvalidIPAddress.InUse"
    ec2.delete_nat_gateway(NatGatewayId=nat)
    (table,) = ec2.describe_route_tables(RouteTableIds=[private])["RouteTables"]
    assert [route["State"] for route in table["Routes"]] == ["active", "blackhole"]


def test_security_group_rules_round_trip(ec2: Any) -> None:
    vpc = ec2.create_vpc(CidrBlock="10.70.0.0/16")["Vpc"]["VpcId"]
    group = ec2.create_security_group(GroupName="web", Description="web", VpcId=vpc)["GroupId"]
    ranges = [{"CidrIp": "10.0.0.0/8", "Description": "office"}]
    permissions = [
        {"IpProtocol": protocol, "FromPort": low, "ToPort": high, "IpRanges": ranges}
        for protocol, low, high in (("icmp", 8, -1), ("tcp", 0, 65535), ("udp", 0, 53))
    ]
    request = {"GroupId": group, "IpPermissions": permissions}
    rules = ec2.authorize_security_group_ingress(**request)["SecurityGroupRules"]
    duplicate = error_code(ec2.authorize_security_group_ingress, **request)
    assert duplicate == "InvalidPermission.Duplicate"
    (description,) = ec2.describe_security_groups(GroupIds=[group])["SecurityGroups"]
    actual = [{key: each[key] for key in permissions[0]} for each in description["IpPermissions"]]
    assert sorted(actual, key=str) == permissions
    assert description["VpcId"] == vpc
    (egress,) = description["IpPermissionsEgress"]
    assert (egress["IpRanges"], egress["Ipv6Ranges"]) == ([{"CidrIp": "0.0.0.0/0"}], [])

    rule = rules[0]["SecurityGroupRuleId"]
    ssh = {"IpProtocol": "tcp", "FromPort": 22, "ToPort": 22, "ReferencedGroupId": group}
    change = {"SecurityGroupRuleId": rule, "SecurityGroupRule": ssh}
    ec2.modify_security_group_rules(GroupId=group, SecurityGroupRules=[change])
    (changed,) = ec2.describe_security_group_rules(SecurityGroupRuleIds=[rule])[
        "SecurityGroupRules"
    ]
    assert (changed["SecurityGroupRuleId"], changed["FromPort"]) == (rule, 22)
    assert error_code(ec2.revoke_security_group_ingress, **request) == "InvalidPermission.NotFound"
    ec2.revoke_security_group_ingress(GroupId=group, IpPermissions=permissions[1:])
    ec2.delete_security_group(GroupId=group)


def test_openstack_network_is_a_vpc(harness: OrchestrationHarness, ec2: Any) -> None:
    network = harness.call("POST", "/networks", {"network": {"name": "lab"}}, prefix=NEUTRON).body
    fields = {"network_id": network["network"]["id"], "cidr": "10.72.0.0/24", "ip_version": 4}
    harness.call("POST", "/subnets", {"subnet": fields}, prefix=NEUTRON)
    (vpc,) = ec2.describe_vpcs(Filters=where("tag:Name", "lab"))["Vpcs"]
    assert vpc["CidrBlock"] == "10.72.0.0/24"
    gateway = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
    ec2.attach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc["VpcId"])
    (table,) = ec2.describe_route_tables(Filters=where("vpc-id", vpc["VpcId"]))["RouteTables"]
    assert [route["GatewayId"] for route in table["Routes"]] == ["local", gateway]


def template(team: str) -> str:
    tags = [{"Key": "team", "Value": team}]
    vpc, table = {"VpcId": {"Ref": "VPC"}}, {"RouteTableId": {"Ref": "RouteTable"}}
    properties = {
        "VPC": {"CidrBlock": "10.73.0.0/16", "Tags": tags},
        "Subnet": {**vpc, "CidrBlock": "10.73.1.0/24", "Tags": tags},
        "InternetGateway": {"Tags": tags},
        "VPCGatewayAttachment": {**vpc, "InternetGatewayId": {"Ref": "InternetGateway"}},
        "RouteTable": {**vpc, "Tags": tags},
        "Route": {**table, **DEFAULT_ROUTE, "GatewayId": {"Ref": "InternetGateway"}},
        "SubnetRouteTableAssociation": {**table, "SubnetId": {"Ref": "Subnet"}},
    }
    resources = {
        name: {"Type": f"AWS::EC2::{name}", "Properties": values}
        for name, values in properties.items()
    }
    return json.dumps({"Resources": resources})


async def remove_records(harness: OrchestrationHarness) -> None:
    """Give the stack the state that the previous release stored."""
    async with harness.database.write() as db:
        record = tables.record.c
        vpc = (await db.execute(sa.select(record.data).where(record.kind == "vpc"))).scalar_one()
        await db.execute(sa.update(stacks.RESOURCES).values(data={"router": vpc["router"]}))
        await db.execute(sa.delete(tables.record))


@pytest.mark.parametrize("is_from_previous_release", [False, True])
def test_stack_resources_appear_in_the_api(
    harness: OrchestrationHarness, ec2: Any, *, is_from_previous_release: bool
) -> None:
    harness.aws("CreateStack", StackName="net", TemplateBody=template("web"))
    harness.finish()
    if is_from_previous_release:
        harness.run(remove_records(harness))
    harness.aws("UpdateStack", StackName="net", TemplateBody=template("mail"))
    harness.finish()
    tagged = where("tag:team", "mail")
    (vpc,) = ec2.describe_vpcs(Filters=tagged)["Vpcs"]
    assert vpc["VpcId"] == ids.VPC.ec2_id(harness.resources("net")["VPC"]["physical_resource_id"])
    assert vpc["CidrBlock"] == "10.73.0.0/16"
    (gateway,) = ec2.describe_internet_gateways(Filters=tagged)["InternetGateways"]
    assert gateway["Attachments"][0]["VpcId"] == vpc["VpcId"]
    (table,) = ec2.describe_route_tables(Filters=tagged)["RouteTables"]
    assert table["Routes"][1]["GatewayId"] == gateway["InternetGatewayId"]
    assert len(table["Associations"]) == 1
    harness.aws("DeleteStack", StackName="net")
    harness.finish()
    assert harness.aws("DescribeStacks")["Stacks"] == []
    assert ec2.describe_tags(Filters=where("key", "team"))["Tags"] == []


def test_stack_adds_a_nat_gateway_to_a_vpc_of_the_api(
    harness: OrchestrationHarness, ec2: Any
) -> None:
    vpc, subnet, _ = new_vpc(ec2)
    nat = {"SubnetId": subnet, "AllocationId": {"Fn::GetAtt": ["Ip", "AllocationId"]}}
    resources = {
        "Ip": {"Type": "AWS::EC2::EIP"},
        "Nat": {"Type": "AWS::EC2::NatGateway", "Properties": nat},
    }
    harness.aws("CreateStack", StackName="nat", TemplateBody=json.dumps({"Resources": resources}))
    harness.finish()
    (gateway,) = ec2.describe_nat_gateways(Filter=where("vpc-id", vpc))["NatGateways"]
    assert gateway["State"] == "available"
    harness.aws("DeleteStack", StackName="nat")
    harness.finish()
    assert ec2.describe_addresses()["Addresses"] == []
