"""EC2 instances are updated in place wherever CloudFormation or Heat does so."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest

from tests.support.services.compute_harness import IMAGE
from tests.support.services.ec2_client import ec2_client
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    call_service,
    heat_test_resource,
    resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.stack_operations import completed_ids
from tests.unit.ringstack.services.orchestration.templates import (
    NEUTRON_PREFIX,
    instance_group,
    member_ids,
    ref,
)


def instance(**properties: Any) -> dict[str, Any]:
    defaults = {"ImageId": IMAGE, "InstanceType": "f1", "SubnetId": ref("first")}
    return resource("AWS::EC2::Instance", **(defaults | properties))


def in_vpc(**resources: Any) -> dict[str, Any]:
    return template_of(
        vpc=resource("AWS::EC2::VPC", CidrBlock="10.60.0.0/16"),
        first=resource("AWS::EC2::Subnet", VpcId=ref("vpc"), CidrBlock="10.60.1.0/24"),
        second=resource("AWS::EC2::Subnet", VpcId=ref("vpc"), CidrBlock="10.60.2.0/24"),
        ssh=resource("AWS::EC2::SecurityGroup", GroupDescription="ssh", GroupName="ssh"),
        web=resource("AWS::EC2::SecurityGroup", GroupDescription="web", GroupName="web"),
        **resources,
    )


def groups_of(harness: OrchestrationHarness, server_id: str) -> list[str]:
    return [group["name"] for group in harness.show(server_id)["security_groups"]]


def addresses_of(harness: OrchestrationHarness, server_id: str) -> list[str]:
    ports = call_service(harness, "GET", f"{NEUTRON_PREFIX}/ports?device_id={server_id}")["ports"]
    return [address["ip_address"] for port in ports for address in port["fixed_ips"]]


def test_groups_user_data_tags_and_type_change_in_place(harness: OrchestrationHarness) -> None:
    created = completed_ids(
        harness, harness.create(in_vpc(vm=instance(SecurityGroupIds=[ref("ssh")])))
    )
    addresses = addresses_of(harness, created["vm"])
    changed = instance(
        SecurityGroupIds=[ref("web")],
        UserData="#!/bin/sh\n",
        Tags=[{"Key": "Name", "Value": "renamed"}],
        InstanceType="f2",
    )
    assert completed_ids(harness, harness.change(in_vpc(vm=changed))) == created
    server = harness.show(created["vm"])
    assert base64.b64decode(server["OS-EXT-SRV-ATTR:user_data"]) == b"#!/bin/sh\n"
    assert (server["name"], server["status"]) == ("renamed", "ACTIVE")
    assert groups_of(harness, created["vm"]) == ["web"]
    assert addresses_of(harness, created["vm"]) == addresses
    assert (
        call_service(harness, "GET", f"/compute/v2.1/servers/{created['vm']}")["server"]["flavor"][
            "id"
        ]
        == "2"
    )
    assert completed_ids(harness, harness.change(in_vpc(vm=instance(InstanceType="f2")))) == created
    (group_name,) = groups_of(harness, created["vm"])
    assert group_name.startswith("default-vpc-")
    reply = harness.call("PUT", f"/servers/{created['vm']}", {"server": {"user_data": "eA=="}})
    assert reply.status == 400  # Nova's public API has no such field.


def test_a_volume_is_attached_and_moved_in_place(harness: OrchestrationHarness) -> None:
    def template(owner: str, device: str = "/dev/sdf") -> dict[str, Any]:
        volumes = {owner: [{"Device": device, "VolumeId": ref("data")}]}
        instances = {name: instance(Volumes=volumes.get(name)) for name in "ab"}
        return in_vpc(data=resource("AWS::EC2::Volume", Size=1), **instances)

    created = completed_ids(harness, harness.create(template("")))
    for owner in ("b", "a"):
        assert completed_ids(harness, harness.change(template(owner))) == created
        volume = call_service(harness, "GET", f"/volume/v3/volumes/{created['data']}")["volume"]
        assert [entry["server_id"] for entry in volume["attachments"]] == [created[owner]]
    assert (
        harness.stack("PUT", harness.path(), {"template": template("a", "/dev/sdg")}).status == 400
    )


def test_aws_zone_names_are_aliases(harness: OrchestrationHarness) -> None:
    region = ec2_client(harness).describe_regions()["Regions"][0]["RegionName"]
    zone = {"AvailabilityZone": f"{region}a"}
    template = in_vpc(vm=instance(**zone), data=resource("AWS::EC2::Volume", Size=1, **zone))
    created = completed_ids(harness, harness.create(template))
    assert harness.show(created["vm"])["OS-EXT-AZ:availability_zone"] == "nova"


def test_interfaces_change_in_place(harness: OrchestrationHarness) -> None:
    created = completed_ids(harness, harness.create(in_vpc(vm=instance())))
    addresses = addresses_of(harness, created["vm"])
    interfaces = [{"SubnetId": ref("first"), "GroupSet": [ref("web")], "DeviceIndex": 0}]
    explicit = instance(SubnetId=None, NetworkInterfaces=interfaces)
    assert completed_ids(harness, harness.change(in_vpc(vm=explicit))) == created
    assert groups_of(harness, created["vm"]) == ["web"]
    assert addresses_of(harness, created["vm"]) == addresses
    assert (
        completed_ids(harness, harness.change(in_vpc(vm=instance(SubnetId=ref("second")))))
        == created
    )
    (address,) = addresses_of(harness, created["vm"])
    assert address.startswith("10.60.2.")


def test_rollback_keeps_an_instance_that_released_its_address(
    harness: OrchestrationHarness,
) -> None:
    original = in_vpc(vm=instance(PrivateIpAddress="10.60.1.9"))
    created = completed_ids(harness, harness.create(original, disable_rollback=False))
    replaced = instance(PrivateIpAddress="10.60.1.9", AvailabilityZone="nova")
    assert (
        completed_ids(
            harness, harness.change(in_vpc(vm=replaced, bad=heat_test_resource("vm", fail=True)))
        )
        == created
    )
    assert addresses_of(harness, created["vm"]) == ["10.60.1.9"]


@pytest.mark.parametrize(
    ("is_scaling", "tags", "added"),
    [
        (False, {}, ["metering.groupname"]),
        (False, {"metering.team": "a"}, []),
        (True, {"team": "a"}, ["metering.groupname", "metering.AutoScalingGroupName"]),
    ],
)
def test_member_template_gets_the_tags_and_empty_values_that_heat_passes(
    harness: OrchestrationHarness, is_scaling: bool, tags: dict[str, str], added: list[str]
) -> None:
    as_map = {"Fn::MemberListToMap": ["Key", "Value", {"Ref": "Tags"}]}
    member = {
        "HeatTemplateFormatVersion": "2012-12-12",
        "Parameters": {name: {"Type": "String"} for name in ("ImageId", "InstanceType", "UserData")}
        | {"Tags": {"Type": "CommaDelimitedList"}},
        "Outputs": {"Tags": {"Value": as_map}},
    }
    template = instance_group("", 1)
    group = template["resources"]["group"]
    group["properties"]["Tags"] = [{"Key": key, "Value": value} for key, value in tags.items()]
    if is_scaling:
        group["type"] = "AWS::AutoScaling::AutoScalingGroup"
        group["properties"] |= dict.fromkeys(
            ("MinSize", "MaxSize"), group["properties"].pop("Size")
        )
    template["outputs"] = {"tags": {"value": {"get_attr": ["group", "resource.0.Tags"]}}}
    environment = {"resource_registry": {"AWS::EC2::Instance": "member.yaml"}}
    stack = harness.create(
        template, files={"member.yaml": json.dumps(member)}, environment=environment
    )
    assert harness.outputs() == {
        "tags": tags | dict.fromkeys(added, completed_ids(harness, stack)["group"])
    }


@pytest.mark.parametrize("is_mapped", [False, True])
def test_launch_configuration_replaces_members_only_in_a_rolling_update(
    harness: OrchestrationHarness, is_mapped: bool
) -> None:
    """With a registry entry for AWS::EC2::Instance, the members are made from that template."""
    member = template_of(mark=resource("OS::Heat::RandomString", salt={"get_param": "UserData"}))
    member["parameters"] = {
        name: {"type": "string"} for name in ("ImageId", "InstanceType", "UserData")
    }
    registry = {"AWS::EC2::Instance": "member.yaml"} if is_mapped else {}
    request: dict[str, Any] = {
        "files": {"member.yaml": json.dumps(member)},
        "environment": {"resource_registry": registry},
    }
    type_name = "OS::Heat::RandomString" if is_mapped else "AWS::AutoScaling::Instance"
    completed_ids(harness, harness.create(instance_group("a", 1), **request))
    (first,) = member_ids(harness, type_name)
    completed_ids(harness, harness.change(instance_group("b", 2), **request))
    grown = member_ids(harness, type_name)
    assert (first in grown, len(grown)) == (True, 2)
    completed_ids(harness, harness.change(instance_group("c", 2, rolling=True), **request))
    assert len(member_ids(harness, type_name) - grown) == 2
