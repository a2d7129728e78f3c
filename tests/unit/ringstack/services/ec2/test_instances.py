"""Tests for instances, volumes, snapshots, images, key pairs and the descriptions of the cloud."""

from __future__ import annotations

import base64
import hashlib
import json
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization

from tests.support.services.compute_harness import IMAGE
from tests.support.services.ec2_client import ec2_client, error_code
from tests.support.services.orchestration_harness import OrchestrationHarness, call_service
from tests.unit.ringstack.services.ec2.ec2_resources import AMI, LAUNCH, launch, show


def filters(values: dict[str, str]) -> list[dict[str, Any]]:
    return [{"Name": name, "Values": [value]} for name, value in values.items()]


def test_instance_lifecycle(harness: OrchestrationHarness, ec2: Any) -> None:
    instance = launch(harness, ec2, UserData="first", DisableApiTermination=True)
    target, listed = {"InstanceId": instance}, {"InstanceIds": [instance]}
    described = show(ec2, instance)
    assert (described["State"]["Name"], described["InstanceType"]) == ("running", "t3.nano")
    assert (described["ImageId"], described["Tags"]) == (AMI, [])
    assert ec2.describe_instance_status()["InstanceStatuses"][0]["InstanceStatus"]["Status"] == "ok"
    assert "Output" in ec2.get_console_output(**target)
    assert (
        error_code(ec2_client(harness, "other").stop_instances, **listed)
        == "InvalidInstanceID.NotFound"
    )
    larger = {"InstanceType": {"Value": "t3.micro"}}
    assert error_code(ec2.modify_instance_attribute, **target, **larger) == "IncorrectInstanceState"

    assert (
        ec2.stop_instances(**listed)["StoppingInstances"][0]["CurrentState"]["Name"] == "stopping"
    )
    harness.run_until_idle()
    ec2.modify_instance_attribute(**target, **larger)
    ec2.modify_instance_attribute(**target, UserData={"Value": b"second"})
    user_data = ec2.describe_instance_attribute(**target, Attribute="userData")["UserData"]["Value"]
    assert base64.b64decode(user_data) == b"second"
    assert (
        ec2.start_instances(**listed)["StartingInstances"][0]["CurrentState"]["Name"] == "pending"
    )
    harness.run_until_idle()
    (server,) = call_service(harness, "GET", "/compute/v2.1/servers/detail")["servers"]
    assert (server["status"], server["flavor"]["id"]) == ("ACTIVE", "2")
    assert show(ec2, instance)["InstanceType"] == "t3.micro"
    ec2.reboot_instances(**listed)
    (status,) = ec2.describe_instance_status()["InstanceStatuses"]
    assert status["InstanceStatus"]["Status"] == "initializing"
    assert error_code(ec2.stop_instances, **listed) == "IncorrectInstanceState"

    assert error_code(ec2.terminate_instances, **listed) == "OperationNotPermitted"
    ec2.modify_instance_attribute(**target, Attribute="disableApiTermination", Value="false")
    ec2.terminate_instances(**listed)
    harness.run_until_idle()
    assert show(ec2, instance)["State"]["Name"] == "terminated"
    assert (
        ec2.describe_network_interfaces(Filters=filters({"status": "available"}))[
            "NetworkInterfaces"
        ]
        == []
    )
    harness.advance_clock(3601)
    assert ec2.describe_instances()["Reservations"] == []


def test_launch_in_a_vpc_with_public_addresses(harness: OrchestrationHarness, ec2: Any) -> None:
    external = {"name": "outer", "router:external": True}
    network = harness.admin("POST", "/networks", {"network": external}, prefix="/network/v2.0").body
    fields = {"network_id": network["network"]["id"], "cidr": "203.0.113.0/24", "ip_version": 4}
    harness.admin("POST", "/subnets", {"subnet": fields}, prefix="/network/v2.0")
    vpc = ec2.create_vpc(CidrBlock="10.9.0.0/16")["Vpc"]["VpcId"]
    ec2.create_subnet(VpcId=vpc, CidrBlock="10.9.0.0/24")
    subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.9.1.0/24")["Subnet"]["SubnetId"]
    ec2.modify_subnet_attribute(SubnetId=subnet, MapPublicIpOnLaunch={"Value": True})
    gateway = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
    ec2.attach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
    group = ec2.create_security_group(GroupName="web", Description="web", VpcId=vpc)["GroupId"]
    tags = [{"ResourceType": "instance", "Tags": [{"Key": "team", "Value": "shop"}]}]
    launch(
        harness, ec2, SubnetId=subnet, SecurityGroupIds=[group], MaxCount=2, TagSpecifications=tags
    )
    selected = {"tag:team": "shop", "instance.group-name": "web", "private-ip-address": "10.9.1.*"}
    (reservation,) = ec2.describe_instances(Filters=filters(selected))["Reservations"]
    launched = reservation["Instances"]
    assert [instance["AmiLaunchIndex"] for instance in launched] == [0, 1]
    assert len({instance["PublicIpAddress"] for instance in launched}) == 2
    assert ec2.describe_addresses()["Addresses"] == []
    ec2.terminate_instances(InstanceIds=[instance["InstanceId"] for instance in launched])
    harness.run_until_idle()
    assert call_service(harness, "GET", "/network/v2.0/floatingips")["floatingips"] == []
    ec2.delete_subnet(SubnetId=subnet)


def test_instance_names_its_launch_template(ec2: Any) -> None:
    data = {"ImageId": AMI, "InstanceType": "f1"}
    ec2.create_launch_template(LaunchTemplateName="web", LaunchTemplateData=data)
    template = {"LaunchTemplateName": "web"}
    (instance,) = ec2.run_instances(LaunchTemplate=template, MinCount=1, MaxCount=1)["Instances"]
    ec2.create_tags(Resources=[instance["InstanceId"]], Tags=[{"Key": "Name", "Value": "early"}])
    selected = filters({"tag:aws:ec2launchtemplate:version": "1", "tag:Name": "early"})
    assert len(ec2.describe_instances(Filters=selected)["Reservations"]) == 1


def test_failed_launch_creates_nothing(harness: OrchestrationHarness, ec2: Any) -> None:
    ports = call_service(harness, "GET", "/network/v2.0/ports")
    for parameters, code in (
        ({"DryRun": True}, "DryRunOperation"),
        ({"KeyName": "missing"}, "InvalidKeyPair.NotFound"),
        ({"ImageId": "ami-00000000"}, "InvalidAMIID.NotFound"),
        ({"InstanceType": "m5.24xlarge"}, "InvalidParameterValue"),
        ({"MinCount": 2}, "InvalidParameterValue"),
        ({"MinCount": 50, "MaxCount": 50}, "InstanceLimitExceeded"),
        ({"SecurityGroups": ["missing"]}, "InvalidGroup.NotFound"),
        ({"Placement": {"Tenancy": "host"}}, "UnsupportedOperation"),
    ):
        assert error_code(ec2.run_instances, **LAUNCH | parameters) == code
    assert ec2.describe_instances()["Reservations"] == []
    assert call_service(harness, "GET", "/network/v2.0/ports") == ports


def test_volumes_keep_their_device_names(harness: OrchestrationHarness, ec2: Any) -> None:
    instance = launch(harness, ec2)
    created = ec2.create_volume(Size=1, AvailabilityZone="nova", VolumeType="gp3", Iops=3000)
    assert (created["Iops"], created["Throughput"]) == (3000, 125)
    volume = created["VolumeId"]
    harness.run_until_idle()
    attachment = {"VolumeId": volume, "InstanceId": instance, "Device": "/dev/sdf"}
    assert ec2.attach_volume(**attachment)["State"] == "attaching"
    assert error_code(ec2.attach_volume, **attachment) == "VolumeInUse"
    assert ec2.describe_volumes()["Volumes"][0]["State"] == "available"  # A snapshot would fail.
    harness.run_until_idle()
    selected = filters({"attachment.device": "/dev/sdf", "attachment.status": "attached"})
    (described,) = ec2.describe_volumes(Filters=selected)["Volumes"]
    assert (described["State"], described["VolumeType"], described["Tags"]) == ("in-use", "gp3", [])
    mapping = {"DeviceName": "/dev/sdf", "Ebs": {"DeleteOnTermination": True}}
    ec2.modify_instance_attribute(InstanceId=instance, BlockDeviceMappings=[mapping])
    assert show(ec2, instance)["BlockDeviceMappings"][0]["Ebs"]["DeleteOnTermination"]
    assert error_code(ec2.modify_volume, VolumeId=volume, Iops=4000) == "UnsupportedOperation"
    ec2.modify_volume(VolumeId=volume, Size=2, VolumeType="io2", Iops=0)
    harness.run_until_idle()
    (modification,) = ec2.describe_volumes_modifications()["VolumesModifications"]
    assert modification["ModificationState"] == "completed"
    snapshot = ec2.create_snapshot(VolumeId=volume)["SnapshotId"]
    assert ec2.detach_volume(VolumeId=volume)["State"] == "detaching"
    harness.run_until_idle()
    assert ec2.describe_snapshots()["Snapshots"][0]["State"] == "completed"
    shared = ec2.describe_snapshot_attribute(
        SnapshotId=snapshot, Attribute="createVolumePermission"
    )
    assert shared["CreateVolumePermissions"] == []
    assert error_code(ec2.delete_volume, VolumeId=volume) == "VolumeInUse"
    ec2.delete_snapshot(SnapshotId=snapshot)
    ec2.delete_volume(VolumeId=volume)
    harness.run_until_idle()
    assert error_code(ec2.describe_volumes, VolumeIds=[volume]) == "InvalidVolume.NotFound"


def test_image_of_an_instance_with_volumes(harness: OrchestrationHarness, ec2: Any) -> None:
    disks = [{"DeviceName": name, "Ebs": {"VolumeSize": 1}} for name in ("/dev/xvda", "/dev/sdf")]
    instance = launch(harness, ec2, BlockDeviceMappings=disks)
    assert show(ec2, instance)["ImageId"] == AMI
    image = ec2.create_image(InstanceId=instance, Name="copy")["ImageId"]
    harness.run_until_idle()
    (described,) = ec2.describe_images(Owners=["self"], Filters=filters({"name": "co*"}))["Images"]
    assert (described["State"], described["RootDeviceName"]) == ("available", "/dev/xvda")
    assert (
        ec2.describe_image_attribute(ImageId=image, Attribute="productCodes")["ProductCodes"] == []
    )
    snapshot = described["BlockDeviceMappings"][1]["Ebs"]["SnapshotId"]
    assert error_code(ec2.delete_snapshot, SnapshotId=snapshot) == "InvalidSnapshot.InUse"
    larger = [{"DeviceName": "/dev/xvda", "Ebs": {"VolumeSize": 2}}]
    copy = launch(harness, ec2, ImageId=image, BlockDeviceMappings=larger)
    volumes = ec2.describe_volumes(Filters=filters({"attachment.instance-id": copy}))["Volumes"]
    sizes = {volume["Attachments"][0]["Device"]: volume["Size"] for volume in volumes}
    assert sizes == {"/dev/xvda": 2, "/dev/sdf": 1}
    ec2.deregister_image(ImageId=image)
    volume = ec2.create_volume(Size=1, AvailabilityZone="nova")["VolumeId"]
    harness.run_until_idle()
    ec2.attach_volume(VolumeId=volume, InstanceId=instance, Device="/dev/sdg")
    assert error_code(ec2.create_image, InstanceId=instance, Name="early").startswith("Incorrect")


@pytest.mark.parametrize("key_type", ["rsa", "ed25519"])
def test_key_pair_fingerprints(ec2: Any, key_type: str) -> None:
    created = ec2.create_key_pair(KeyName="a", KeyType=key_type)
    assert (
        error_code(ec2.create_key_pair, KeyName="a", KeyType="ed25519")
        == "InvalidKeyPair.Duplicate"
    )
    ec2.create_tags(Resources=[created["KeyPairId"]], Tags=[{"Key": "k", "Value": "v"}])
    (listed,) = ec2.describe_key_pairs(IncludePublicKey=True, Filters=filters({"tag:k": "v"}))[
        "KeyPairs"
    ]
    imported = ec2.import_key_pair(KeyName="b", PublicKeyMaterial=listed["PublicKey"])
    assert (listed["KeyType"], listed["KeyFingerprint"]) == (key_type, created["KeyFingerprint"])
    if key_type == "rsa":
        key = serialization.load_pem_private_key(created["KeyMaterial"].encode(), None)
        der = key.public_key().public_bytes(
            serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        assert imported["KeyFingerprint"] == hashlib.md5(der, usedforsecurity=False).digest().hex(
            ":"
        )
    else:
        assert imported["KeyFingerprint"] == created["KeyFingerprint"]
    assert (
        error_code(ec2.import_key_pair, KeyName="c", PublicKeyMaterial="x") == "InvalidKey.Format"
    )
    ec2.delete_key_pair(KeyPairId=created["KeyPairId"])
    assert error_code(ec2.describe_key_pairs, KeyNames=["a"]) == "InvalidKeyPair.NotFound"


def test_descriptions_of_the_cloud(ec2: Any) -> None:
    assert ec2.describe_regions()["Regions"][0]["RegionName"] == "RegionOne"
    assert ec2.describe_availability_zones()["AvailabilityZones"][0]["ZoneName"] == "nova"
    (micro,) = ec2.describe_instance_types(InstanceTypes=["t2.micro"])["InstanceTypes"]
    assert micro["MemoryInfo"]["SizeInMiB"] == 1024
    assert error_code(ec2.describe_instance_types, InstanceTypes=["x"]) == "InvalidInstanceType"
    assert len(ec2.describe_instance_type_offerings()["InstanceTypeOfferings"]) >= 2
    (attribute,) = ec2.describe_account_attributes(AttributeNames=["default-vpc"])[
        "AccountAttributes"
    ]
    assert attribute["AttributeValues"][0]["AttributeValue"].startswith("vpc-")
    permissions = ec2.describe_image_attribute(ImageId=AMI, Attribute="launchPermission")
    assert permissions["LaunchPermissions"] == [{"Group": "all"}]


def test_stack_types_accept_ec2_ids(harness: OrchestrationHarness, ec2: Any) -> None:
    volume = ec2.create_volume(Size=1, AvailabilityZone="nova")["VolumeId"]
    subnet = ec2.describe_subnets(Filters=filters({"default-for-az": "true"}))["Subnets"][0][
        "SubnetId"
    ]
    harness.run_until_idle()
    server = {"ImageId": AMI, "InstanceType": "t3.nano", "SubnetId": subnet}
    attachment = {"InstanceId": {"Ref": "Server"}, "VolumeId": volume, "Device": "/dev/sdh"}
    resources = {
        "Server": {"Type": "AWS::EC2::Instance", "Properties": server},
        "Disk": {"Type": "AWS::EC2::VolumeAttachment", "Properties": attachment},
    }
    harness.aws("CreateStack", StackName="ids", TemplateBody=json.dumps({"Resources": resources}))
    harness.finish()
    selected = filters({"instance-type": "t3.nano", "block-device-mapping.device-name": "/dev/sdh"})
    assert len(ec2.describe_instances(Filters=selected)["Reservations"]) == 1
    harness.aws("DeleteStack", StackName="ids")
    harness.finish()
    assert ec2.describe_volumes()["Volumes"][0]["State"] == "available"


def test_internal_compute_options_are_not_public(harness: OrchestrationHarness, ec2: Any) -> None:
    launch(harness, ec2, UserData="secret")
    (server,) = call_service(harness, "GET", "/compute/v2.1/servers")["servers"]
    path = f"/servers/{server['id']}"
    assert "user_data" not in harness.call("GET", f"{path}?user_data=true").body["server"]
    resize = {"resize": {"flavorRef": "2", "start": True}}
    assert harness.call("POST", f"{path}/action", resize).status == 400
    networks = [{"port": server["id"], "delete_on_termination": True}]
    fields = {"name": "a", "imageRef": IMAGE, "flavorRef": "1", "networks": networks}
    assert b"delete_on_termination" in harness.call("POST", "/servers", {"server": fields}).raw


def test_aws_zone_names_are_aliases(harness: OrchestrationHarness, ec2: Any) -> None:
    """Terraform replaces a resource whose zone differs from the requested name."""
    region = ec2.describe_regions()["Regions"][0]["RegionName"]
    zone, unknown = f"{region}b", "eu-west-1a"
    vpc = ec2.create_vpc(CidrBlock="10.9.0.0/16")["Vpc"]["VpcId"]
    block = {"VpcId": vpc, "CidrBlock": "10.9.0.0/24"}
    assert error_code(ec2.create_subnet, **block, AvailabilityZone=unknown).startswith("Invalid")
    subnet = ec2.create_subnet(**block, AvailabilityZone=zone)["Subnet"]
    instance = show(ec2, launch(harness, ec2, SubnetId=subnet["SubnetId"]))
    (status,) = ec2.describe_instance_status()["InstanceStatuses"]
    volume = ec2.create_volume(Size=1, AvailabilityZone=zone)
    for item in (subnet, instance["Placement"], status, volume):
        assert item["AvailabilityZone"] == zone
    assert instance["PrivateDnsName"].startswith("ip-10-9-0-")
    (server,) = call_service(harness, "GET", "/compute/v2.1/servers/detail")["servers"]
    assert server["OS-EXT-AZ:availability_zone"] == "nova"
    (listed,) = ec2.describe_availability_zones(ZoneNames=[zone])["AvailabilityZones"]
    assert listed["ZoneName"] == zone
    assert error_code(ec2.describe_availability_zones, ZoneNames=[unknown]).startswith("Invalid")
    today = f"{instance['LaunchTime']:%Y-%m-%d}T*"
    assert ec2.describe_instances(Filters=filters({"launch-time": today}))["Reservations"]
    assert ec2.describe_volumes(Filters=filters({"create-time": today}))["Volumes"]


def test_placement_must_be_in_the_zone_of_the_subnet(ec2: Any) -> None:
    region = ec2.describe_regions()["Regions"][0]["RegionName"]
    vpc = ec2.create_vpc(CidrBlock="10.9.0.0/16")["Vpc"]["VpcId"]
    subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.9.0.0/24", AvailabilityZone=f"{region}b")
    request = LAUNCH | {"SubnetId": subnet["Subnet"]["SubnetId"]}
    other = {"AvailabilityZone": f"{region}a"}
    assert error_code(ec2.run_instances, **request, Placement=other) == "InvalidParameterValue"
    assert ec2.describe_network_interfaces()["NetworkInterfaces"] == []
    for zone in f"{region}b", "nova":
        ec2.run_instances(**request, Placement={"AvailabilityZone": zone})
