"""Tests of the EC2 API with the AWS CLI, boto3, Terraform and Ansible, and real guests."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringstack.image_builder import image as guest_image
from ringstack.machine import compute_prerequisites
from tests.api.client_programs import ANSIBLE_OPENSTACK_VENV, PROGRAMS, TOOLS_DIR
from tests.api.sdk_clients import client
from tests.support import tool_install
from tests.support.doc_page import run_page
from tests.support.running_cloud import RunningCloud
from tests.system.guests import GUEST_TIMEOUT_S, host_is_up, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.long]
ANSIBLE_VENV = ANSIBLE_OPENSTACK_VENV.with_name("ansible-aws")
ANSIBLE_PACKAGES = ("ansible==11.13.0", "boto3==1.44.5")
LISTINGS = (
    *("server", "volume", "volume snapshot", "image", "keypair", "network", "subnet", "router"),
    *("port", "floating ip", "security group"),
)


@pytest.fixture(scope="module")
def running_cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """Provide a cloud that runs guests."""
    with tool_install.install_lock():
        compute_prerequisites.install()
        guest_image.install_tools()
    running = RunningCloud(tmp_path_factory.mktemp("ec2") / "data")
    running.up(guests=True)
    try:
        wait_until(lambda: host_is_up(running))
        yield running
    finally:
        running.end()


@pytest.fixture
def cloud(running_cloud: RunningCloud, tmp_path: Path) -> Iterator[RunningCloud]:
    """Provide the cloud and an SSH key, and assert that the test leaves no resource behind."""

    def inventory() -> dict[str, list[str]]:
        return {
            kind: sorted(
                row.get("ID") or row["Name"] for row in openstack(running_cloud, f"{kind} list")
            )
            for kind in LISTINGS
        }

    running_cloud.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", tmp_path / "key")
    before = inventory()
    yield running_cloud
    assert inventory() == before


def openstack(cloud: RunningCloud, command: str) -> Any:
    """Run an `openstack` command and return its decoded output."""
    return json.loads(cloud.run("openstack", *command.split(), "-f", "json").stdout)


def ssh(cloud: RunningCloud, key: Path, address: str, command: str) -> str:
    """Run a command in a guest until it succeeds, and return its output."""
    options = ("StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "BatchMode=yes")
    words = ("ssh", "-i", str(key), "-oConnectTimeout=10", *(f"-o{option}" for option in options))
    outputs = []

    def succeeds() -> bool:
        result = cloud.run(*words, f"root@{address}", command, check=False)
        outputs.append(result.stdout)
        return result.returncode == 0

    wait_until(succeeds, GUEST_TIMEOUT_S)
    return outputs[-1].strip()


def wait(ec2: Any, waiter: str, **parameters: Any) -> None:
    """Run one of boto3's waiters with a short delay."""
    ec2.get_waiter(waiter).wait(**parameters, WaiterConfig={"Delay": 1, "MaxAttempts": 240})


def test_guide_commands_succeed(cloud: RunningCloud, tmp_path: Path) -> None:
    """The guide uses `aws ec2` for a VPC and an instance with a volume and an address."""
    run_page("guides/ec2.md", cloud, tmp_path, more_blocks_than=4)


def test_boto3_instance_lifecycle(cloud: RunningCloud, tmp_path: Path) -> None:
    """Data survives a snapshot, an image and a change of the instance type."""
    ec2, key = client(cloud, "ec2"), tmp_path / "key"
    vpc = ec2.create_vpc(CidrBlock="10.41.0.0/16")["Vpc"]["VpcId"]
    wait(ec2, "vpc_available", VpcIds=[vpc])
    subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.41.1.0/24")["Subnet"]["SubnetId"]
    wait(ec2, "subnet_available", SubnetIds=[subnet])
    gateway = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
    ec2.attach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
    group = ec2.create_security_group(GroupName="ssh", Description="SSH", VpcId=vpc)["GroupId"]
    ec2.authorize_security_group_ingress(
        GroupId=group, IpProtocol="tcp", FromPort=22, ToPort=22, CidrIp="0.0.0.0/0"
    )
    key.write_text(ec2.create_key_pair(KeyName="boto", KeyType="ed25519")["KeyMaterial"])
    key.with_suffix(".pub").unlink()
    wait(ec2, "key_pair_exists", KeyNames=["boto"])

    def launch(image: str, **parameters: Any) -> tuple[str, str]:
        interface = {"DeviceIndex": 0, "SubnetId": subnet, "Groups": [group]}
        (instance,) = ec2.run_instances(
            ImageId=image,
            InstanceType="tiny",
            MinCount=1,
            MaxCount=1,
            KeyName="boto",
            NetworkInterfaces=[interface | {"AssociatePublicIpAddress": True}],
            **parameters,
        )["Instances"]
        wait(ec2, "instance_status_ok", InstanceIds=[instance["InstanceId"]])
        (reservation,) = ec2.describe_instances(InstanceIds=[instance["InstanceId"]])[
            "Reservations"
        ]
        return instance["InstanceId"], reservation["Instances"][0]["PublicIpAddress"]

    (guest,) = ec2.describe_images(Filters=[{"Name": "name", "Values": ["guest"]}])["Images"]
    first, address = launch(guest["ImageId"], UserData="#!/bin/sh\necho hello > /run/greeting\n")
    assert ssh(cloud, key, address, "cat /run/greeting") == "hello"
    assert "eth0 has 10.41.1." in ec2.get_console_output(InstanceId=first)["Output"]

    volume = ec2.create_volume(Size=1, AvailabilityZone="nova")["VolumeId"]
    wait(ec2, "volume_available", VolumeIds=[volume])
    ec2.attach_volume(VolumeId=volume, InstanceId=first, Device="/dev/sdf")
    wait(ec2, "volume_in_use", VolumeIds=[volume])
    ssh(
        cloud,
        key,
        address,
        "test -b /dev/vdb && echo volume > /dev/vdb && echo root > /root/data && sync",
    )
    snapshot = ec2.create_snapshot(VolumeId=volume)["SnapshotId"]
    wait(ec2, "snapshot_completed", SnapshotIds=[snapshot])
    ec2.detach_volume(VolumeId=volume)
    wait(ec2, "volume_available", VolumeIds=[volume])
    image = ec2.create_image(InstanceId=first, Name="copy", NoReboot=True)["ImageId"]
    wait(ec2, "image_available", ImageIds=[image])

    allocation = ec2.allocate_address()
    ec2.associate_address(AllocationId=allocation["AllocationId"], InstanceId=first)
    ec2.stop_instances(InstanceIds=[first])
    wait(ec2, "instance_stopped", InstanceIds=[first])
    ec2.modify_instance_attribute(InstanceId=first, InstanceType={"Value": "t3.nano"})
    ec2.start_instances(InstanceIds=[first])
    wait(ec2, "instance_running", InstanceIds=[first])
    memory_kib = ssh(cloud, key, allocation["PublicIp"], "grep MemTotal /proc/meminfo").split()[1]
    assert int(memory_kib) > 400_000
    (server,) = openstack(cloud, "server list")
    assert (server["Status"], server["Flavor"]) == ("ACTIVE", "small")
    assert first == "i-" + server["ID"].replace("-", "")[:17]

    disk = {"DeviceName": "/dev/sdf", "Ebs": {"SnapshotId": snapshot}}
    second, address = launch(image, BlockDeviceMappings=[disk])
    assert ssh(cloud, key, address, "cat /root/data && head -n 1 /dev/vdb") == "root\nvolume"

    ec2.terminate_instances(InstanceIds=[first, second])
    wait(ec2, "instance_terminated", InstanceIds=[first, second])
    ec2.release_address(AllocationId=allocation["AllocationId"])
    ec2.deregister_image(ImageId=image)
    ec2.delete_snapshot(SnapshotId=snapshot)
    ec2.delete_volume(VolumeId=volume)
    wait(ec2, "volume_deleted", VolumeIds=[volume])
    ec2.delete_key_pair(KeyName="boto")
    ec2.delete_security_group(GroupId=group)
    ec2.detach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
    ec2.delete_internet_gateway(InternetGatewayId=gateway)
    ec2.delete_subnet(SubnetId=subnet)
    ec2.delete_vpc(VpcId=vpc)


def test_openstack_resources_are_usable_through_ec2(cloud: RunningCloud, tmp_path: Path) -> None:
    ec2 = client(cloud, "ec2")
    openstack(cloud, f"keypair create --public-key {tmp_path / 'key.pub'} native")
    openstack(cloud, "volume create --size 1 native")
    options = "--image guest --flavor tiny --network private --key-name native --property a=b"
    openstack(cloud, f"server create {options} --wait native")
    address = openstack(cloud, "floating ip create public")["floating_ip_address"]

    (reservation,) = ec2.describe_instances(Filters=[{"Name": "tag:a", "Values": ["b"]}])[
        "Reservations"
    ]
    (instance,) = reservation["Instances"]
    assert (instance["InstanceType"], instance["KeyName"]) == ("tiny", "native")
    (subnet,) = ec2.describe_subnets(SubnetIds=[instance["SubnetId"]])["Subnets"]
    assert (subnet["CidrBlock"], subnet["VpcId"]) == ("10.10.0.0/24", instance["VpcId"])
    (allocation,) = ec2.describe_addresses(PublicIps=[address])["Addresses"]
    (volume,) = ec2.describe_volumes()["Volumes"]
    instance_id, volume_id = instance["InstanceId"], volume["VolumeId"]
    ec2.associate_address(AllocationId=allocation["AllocationId"], InstanceId=instance_id)
    ec2.attach_volume(VolumeId=volume_id, InstanceId=instance_id, Device="/dev/sdf")
    ssh(cloud, tmp_path / "key", address, "test -b /dev/vdb")
    ec2.create_tags(Resources=[instance_id], Tags=[{"Key": "c", "Value": "d"}])
    assert openstack(cloud, "server show native")["properties"] == {"a": "b", "c": "d"}

    ec2.terminate_instances(InstanceIds=[instance_id])
    wait(ec2, "instance_terminated", InstanceIds=[instance_id])
    ec2.release_address(AllocationId=allocation["AllocationId"])
    ec2.delete_volume(VolumeId=volume_id)
    wait(ec2, "volume_deleted", VolumeIds=[volume_id])
    ec2.delete_key_pair(KeyName="native")


def test_terraform_has_no_drift(cloud: RunningCloud, tmp_path: Path) -> None:
    """A second plan is empty, a volume grows in place, and destroy leaves nothing."""
    prefix = tool_install.conda(
        TOOLS_DIR / "terraform-aws-6", "terraform", "terraform-provider-aws=6"
    )
    shutil.copy(PROGRAMS / "ec2.tf", tmp_path)

    def terraform(*words: str) -> str:
        return cloud.run(prefix / "bin" / "terraform", *words, cwd=tmp_path).stdout

    terraform("init", f"-plugin-dir={prefix / 'plugins'}")
    outputs = set()
    for size in (1, 2):
        options = ("-no-color", "-input=false", f"-var=size={size}")
        terraform("apply", "-auto-approve", *options)
        terraform("plan", "-detailed-exitcode", *options)
        outputs.add(terraform("output"))
        address = terraform("output", "-raw", "address")
        command = f"grep -qx {size << 21} /sys/block/vdb/size && cat /run/greeting"
        assert ssh(cloud, tmp_path / "key", address, command) == "terraformed"
    assert len(outputs) == 1, "the second apply replaced a resource"
    assert [server["Name"] for server in openstack(cloud, "server list")] == ["web"]
    terraform("destroy", "-auto-approve", *options)


def test_ansible_second_run_changes_nothing(cloud: RunningCloud, tmp_path: Path) -> None:
    commands = tool_install.environment(ANSIBLE_VENV, *ANSIBLE_PACKAGES)
    shutil.copy(PROGRAMS / "ec2.yml", tmp_path)

    def changes(*options: str) -> int:
        local = (
            "-i",
            "localhost,",
            "-c",
            "local",
            "-e",
            f"ansible_python_interpreter={commands}/python",
        )
        output = cloud.run(
            commands / "ansible-playbook", *local, *options, "ec2.yml", cwd=tmp_path
        ).stdout
        return int(re.findall(r"changed=(\d+)", output)[-1])

    assert changes() > 0
    assert changes() == 0
    ssh(cloud, tmp_path / "key", (tmp_path / "address").read_text(), "test -b /dev/vdb")
    changes("-e", "remove=true")
