"""Tests that UUIDs from stacks and EC2 IDs are interchangeable in both APIs."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from ringstack.services.ec2.mapping import ids
from ringstack.services.orchestration.template.hot import load_document
from tests.support.services.compute_harness import IMAGE
from tests.support.services.ec2_client import ec2_client, error_code
from tests.support.services.orchestration_harness import OrchestrationHarness

KEY = Ed25519PrivateKey.generate().public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)
RESOURCES = f"""
Vpc: [VPC, {{CidrBlock: 10.6.0.0/16}}]
Gateway: [InternetGateway, {{}}]
Attached: [VPCGatewayAttachment, {{VpcId: !Ref Vpc, InternetGatewayId: !Ref Gateway}}]
Subnet: [Subnet, {{VpcId: !Ref Vpc, CidrBlock: 10.6.1.0/24}}, Attached]
Private: [Subnet, {{VpcId: !Ref Vpc, CidrBlock: 10.6.2.0/24}}]
NatAddress: [EIP, {{}}]
Nat: [NatGateway, {{SubnetId: !Ref Subnet, AllocationId: !GetAtt NatAddress.AllocationId}}]
Table: [RouteTable, {{VpcId: !Ref Vpc}}]
Out: [Route, {{RouteTableId: !Ref Table, DestinationCidrBlock: 0.0.0.0/0, GatewayId: !Ref Nat}}]
Routed: [SubnetRouteTableAssociation, {{SubnetId: !Ref Private, RouteTableId: !Ref Table}}]
Group: [SecurityGroup, {{GroupDescription: web, VpcId: !Ref Vpc}}]
Rule: [SecurityGroupIngress, {{GroupId: !Ref Group, SourceSecurityGroupId: !Ref Group}}]
Port: [NetworkInterface, {{SubnetId: !Ref Subnet, GroupSet: [!Ref Group]}}]
Key: [KeyPair, {{KeyName: key, PublicKeyMaterial: {KEY.decode()}}}]
Web:
  - Instance
  - {{ImageId: {IMAGE}, InstanceType: f1, SubnetId: !Ref Subnet, SecurityGroups: [!Ref Group]}}
Address: [EIP, {{}}]
Bound: [EIPAssociation, {{AllocationId: !GetAtt Address.AllocationId, InstanceId: !Ref Web}}]
Disk: [Volume, {{Size: 1}}]
Plug: [VolumeAttachment, {{InstanceId: !Ref Web, VolumeId: !Ref Disk}}]
Launch: [LaunchTemplate, {{LaunchTemplateData: {{ImageId: {IMAGE}, InstanceType: f1}}}}]
"""
ATTRIBUTES = {"Address": "AllocationId", "Key": "KeyPairId"}
# For each output: its type, its Describe action, that action's ID parameter, and its ID filter.
DESCRIBED = {
    "Vpc": (ids.VPC, "vpcs", "VpcIds", "vpc-id"),
    "Gateway": (
        ids.INTERNET_GATEWAY,
        "internet_gateways",
        "InternetGatewayIds",
        "internet-gateway-id",
    ),
    "Subnet": (ids.SUBNET, "subnets", "SubnetIds", "subnet-id"),
    "Nat": (ids.NAT_GATEWAY, "nat_gateways", "NatGatewayIds", "nat-gateway-id"),
    "Table": (ids.ROUTE_TABLE, "route_tables", "RouteTableIds", "route-table-id"),
    "Group": (ids.SECURITY_GROUP, "security_groups", "GroupIds", "group-id"),
    "Rule": (
        ids.SECURITY_GROUP_RULE,
        "security_group_rules",
        "SecurityGroupRuleIds",
        "security-group-rule-id",
    ),
    "Port": (ids.INTERFACE, "network_interfaces", "NetworkInterfaceIds", "network-interface-id"),
    "Key": (ids.KEY_PAIR, "key_pairs", "KeyPairIds", "key-pair-id"),
    "Web": (ids.INSTANCE, "instances", "InstanceIds", "instance-id"),
    "Address": (ids.ADDRESS, "addresses", "AllocationIds", "allocation-id"),
    "Disk": (ids.EBS_VOLUME, "volumes", "VolumeIds", "volume-id"),
    "Launch": (ids.LAUNCH_TEMPLATE, "launch_templates", "LaunchTemplateIds", ""),
}


def stack_template() -> dict[str, Any]:
    resources = {
        name: {"Type": f"AWS::EC2::{kind}", "Properties": properties, "DependsOn": depends_on}
        for name, (kind, properties, *depends_on) in load_document(RESOURCES).items()
    }
    launch = {"LaunchTemplateId": {"Ref": "Launch"}, "Version": "1"}
    pool = {"MinSize": 1, "MaxSize": 1, "LaunchTemplate": launch}
    resources["Pool"] = {
        "Type": "AWS::AutoScaling::AutoScalingGroup",
        "Properties": pool | {"VPCZoneIdentifier": [{"Ref": "Private"}]},
    }
    outputs = {name: {"Value": {"Ref": name}} for name in resources}
    outputs |= {name: {"Value": {"Fn::GetAtt": [name, key]}} for name, key in ATTRIBUTES.items()}
    return {"Resources": resources, "Outputs": outputs}


def deploy(harness: OrchestrationHarness, action: str, name: str, template: Any) -> dict[str, str]:
    """Create or update a stack, and return its outputs."""
    assert "Error" not in harness.aws(action, StackName=name, TemplateBody=json.dumps(template))
    harness.finish()
    (stack,) = harness.aws("DescribeStacks", StackName=name)["Stacks"]
    assert stack["StackStatus"] in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}, stack[
        "StackStatusReason"
    ]
    return {output["OutputKey"]: output["OutputValue"] for output in stack.get("Outputs", ())}


class Shop:
    """A stack with one resource of each type."""

    def __init__(self, harness: OrchestrationHarness) -> None:
        external = {"network": {"name": "outer", "router:external": True}}
        network = harness.admin("POST", "/networks", external, prefix="/network/v2.0").body[
            "network"
        ]
        subnet = {"network_id": network["id"], "cidr": "203.0.113.0/24", "ip_version": 4}
        harness.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
        self.harness, self.ec2 = harness, ec2_client(harness)
        self.outputs = deploy(harness, "CreateStack", "shop", stack_template())

    def describe(self, noun: str, where: Any = None, **parameters: Any) -> list[Any]:
        if where:
            parameters["Filters"] = [{"Name": name, "Values": [where[name]]} for name in where]
        response = getattr(self.ec2, f"describe_{noun}")(**parameters)
        return next(value for value in response.values() if isinstance(value, list))


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    harness = OrchestrationHarness(tmp_path_factory.mktemp("shop"))
    yield Shop(harness)
    harness.close()


@pytest.mark.parametrize("name", DESCRIBED)
def test_an_output_works_as_parameter_filter_and_tagged_resource(shop: Shop, name: str) -> None:
    kind, noun, parameter, id_filter = DESCRIBED[name]
    output = shop.outputs[name]
    shop.ec2.create_tags(Resources=[output], Tags=[{"Key": "name", "Value": name}])
    expected = shop.describe(noun, **{parameter: [kind.normalize(output)]})
    assert len(expected) == 1
    assert shop.describe(noun, **{parameter: [output]}) == expected
    assert not id_filter or shop.describe(noun, {id_filter: output}) == expected
    (tag,) = shop.describe("tags", {"resource-id": output, "key": "name"})
    assert (tag["ResourceId"], tag["Value"]) == (kind.normalize(output), name)
    if name not in {"Key", "Rule"}:
        stack_tags = {"stack-name": "shop", "logical-id": name, "stack-id": "arn:*:stack/shop/*"}
        where = {f"tag:aws:cloudformation:{key}": value for key, value in stack_tags.items()}
        assert shop.describe(noun, where) == expected


@pytest.mark.parametrize(
    ("noun", "id_filter", "name", "count"),
    [
        ("subnets", "vpc-id", "Vpc", 2),
        ("subnets", "vpc-id", "Subnet", 0),
        ("instances", "subnet-id", "Subnet", 1),
        ("instances", "instance.group-id", "Group", 1),
        ("instances", "block-device-mapping.volume-id", "Disk", 1),
        ("instances", "tag:aws:autoscaling:groupName", "Pool", 1),
        ("volumes", "attachment.instance-id", "Web", 1),
        ("addresses", "association-id", "Bound", 1),
        ("internet_gateways", "attachment.vpc-id", "Vpc", 1),
        ("route_tables", "route.nat-gateway-id", "Nat", 1),
        ("route_tables", "association.route-table-association-id", "Routed", 1),
        ("security_groups", "ip-permission.group-id", "Group", 1),
    ],
)
def test_an_output_finds_related_resources(
    shop: Shop, noun: str, id_filter: str, name: str, count: int
) -> None:
    assert len(shop.describe(noun, {id_filter: shop.outputs[name]})) == count


def test_a_group_member_has_the_tags_of_its_group(shop: Shop) -> None:
    tags = {
        "tag:aws:cloudformation:stack-name": "shop",
        "tag:aws:cloudformation:logical-id": "Pool",
    }
    assert len(shop.describe("instances", tags)) == 1


def test_another_project_cannot_tag_by_uuid(shop: Shop) -> None:
    other, tags = ec2_client(shop.harness, "other"), [{"Key": "a", "Value": "b"}]
    assert error_code(other.create_tags, Resources=[shop.outputs["Web"]], Tags=tags) == "InvalidID"


def test_an_ec2_id_finds_its_stack(shop: Shop) -> None:
    instance_id = ids.INSTANCE.ec2_id(shop.outputs["Web"])
    matches = shop.harness.aws("DescribeStackResources", PhysicalResourceId=instance_id)
    assert {resource["StackName"] for resource in matches["StackResources"]} == {"shop"}


def test_changing_the_form_of_an_id_replaces_nothing(
    harness: OrchestrationHarness, ec2: Any
) -> None:
    outer = {"Type": "AWS::EC2::VPC", "Properties": {"CidrBlock": "10.7.0.0/16"}}
    disk = {"Type": "AWS::EC2::Volume", "Properties": {"Size": 1}}
    outputs = {name: {"Value": {"Ref": name}} for name in ("Vpc", "Disk")}
    base = {"Resources": {"Vpc": outer, "Disk": disk}, "Outputs": outputs}
    uuids = deploy(harness, "CreateStack", "base", base)

    def template(vpc: str, volume: str, image: str) -> dict[str, Any]:
        properties = {
            "Subnet": {"VpcId": vpc, "CidrBlock": "10.7.0.0/24"},
            "Instance": {"ImageId": image, "InstanceType": "f1", "SubnetId": {"Ref": "Subnet"}},
            "VolumeAttachment": {"InstanceId": {"Ref": "Instance"}, "VolumeId": volume},
        }
        resources = {
            name: {"Type": f"AWS::EC2::{name}", "Properties": properties[name]}
            for name in properties
        }
        return {"Resources": resources, "Outputs": {"Id": {"Value": {"Ref": "Instance"}}}}

    created = deploy(harness, "CreateStack", "app", template(uuids["Vpc"], uuids["Disk"], IMAGE))
    ec2_ids = ids.VPC.ec2_id(uuids["Vpc"]), ids.EBS_VOLUME.ec2_id(uuids["Disk"])
    changed = template(*ec2_ids, ids.AMI.ec2_id(IMAGE))
    assert deploy(harness, "UpdateStack", "app", changed) == created
    del changed["Resources"]["VolumeAttachment"]
    assert deploy(harness, "UpdateStack", "app", changed) == created
    assert ec2.describe_volumes(VolumeIds=[uuids["Disk"]])["Volumes"][0]["State"] == "available"
