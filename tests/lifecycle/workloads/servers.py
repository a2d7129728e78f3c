"""Workloads of the Compute and EC2 APIs, with real guests."""

from __future__ import annotations

import base64
import json

from tests.lifecycle.clients import AccessKey
from tests.lifecycle.tenant import State, Tenant, new_secret
from tests.lifecycle.workloads.access import create_role
from tests.lifecycle.workloads.networking import create_floating_ip

COMPUTE = "/compute/v2.1"
SERVERS = f"{COMPUTE}/servers"
METADATA = "http://169.254.169.254"
WEB_SERVER = b"#!/bin/sh\nmkdir -p /www && hostname >/www/index.html && busybox httpd -h /www\n"


def extend_journal(tenant: Tenant, address: str, path: str, journal: list[str]) -> None:
    """Append a line to a guest's file and to `journal`, and compare the file on disk with it."""
    entry = new_secret()
    script = f"echo {entry} >>{path}; sync; echo 3 >/proc/sys/vm/drop_caches; cat {path}"
    lines = tenant.ssh(address, script).split()
    journal.append(entry)
    assert lines == journal


def create_server(tenant: Tenant) -> State:
    """Boot a web server with automatic evacuation, and write a file to its root disk."""
    api, port_id = tenant.api, tenant.state_of("network")["port"]
    api.create(f"{COMPUTE}/os-keypairs", "keypair", name="web", public_key=tenant.public_key)
    server_id = tenant.create(
        SERVERS,
        "server",
        name="web",
        description="The shop's web server",
        tags=["shop"],
        imageRef=api.id_of("/image/v2/images", "guest"),
        flavorRef=api.id_of(f"{COMPUTE}/flavors", "tiny"),
        networks=[{"port": port_id}],
        key_name="web",
        metadata={"HA_Enabled": "True"},
        user_data=base64.b64encode(WEB_SERVER).decode(),
    )
    state: State = {"id": server_id, "path": f"{SERVERS}/{server_id}", "journal": []}
    api.wait_for(state["path"], "ACTIVE")
    state["address"] = create_floating_ip(tenant, port_id)
    extend_journal(tenant, state["address"], "/root/journal", state["journal"])
    return state


def verify_server(tenant: Tenant, state: State) -> None:
    """Extend the file, and use the metadata service and the console log."""
    extend_journal(tenant, state["address"], "/root/journal", state["journal"])
    line = f"round {len(state['journal'])}"
    script = f"echo {line} >/dev/console; curl {METADATA}/openstack/latest/meta_data.json"
    assert json.loads(tenant.ssh(state["address"], script))["uuid"] == state["id"]
    tenant.api.wait_for(state["path"], "ACTIVE")
    assert line in tenant.api.create(f"{state['path']}/action", "os-getConsoleOutput")["output"]


def _create_vpc(tenant: Tenant) -> tuple[str, str]:
    """Create a VPC, and return the IDs of its public subnet and of a security group for SSH."""
    ec2 = tenant.aws("ec2")
    vpc = {"VpcId": ec2.create_vpc(CidrBlock="10.40.0.0/16")["Vpc"]["VpcId"]}
    subnet_id = ec2.create_subnet(**vpc, CidrBlock="10.40.1.0/24")["Subnet"]["SubnetId"]
    gateway_id = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
    ec2.attach_internet_gateway(**vpc, InternetGatewayId=gateway_id)
    table = {"RouteTableId": ec2.create_route_table(**vpc)["RouteTable"]["RouteTableId"]}
    ec2.create_route(**table, DestinationCidrBlock="0.0.0.0/0", GatewayId=gateway_id)
    ec2.associate_route_table(**table, SubnetId=subnet_id)
    group_id = ec2.create_security_group(**vpc, GroupName="login", Description="SSH")["GroupId"]
    ec2.authorize_security_group_ingress(
        GroupId=group_id, IpProtocol="tcp", FromPort=22, ToPort=22, CidrIp="0.0.0.0/0"
    )
    return subnet_id, group_id


def create_instance(tenant: Tenant) -> State:
    """Run an instance in a new VPC, with an Elastic IP and a role that can access a bucket."""
    ec2, iam, bucket = tenant.aws("ec2"), tenant.aws("iam"), f"{tenant.name}-assets"
    tenant.aws("s3").create_bucket(Bucket=bucket)
    create_role(tenant, "worker", {"Service": "ec2.amazonaws.com"}, bucket)
    iam.create_instance_profile(InstanceProfileName="worker")
    iam.add_role_to_instance_profile(InstanceProfileName="worker", RoleName="worker")
    ec2.import_key_pair(KeyName="worker", PublicKeyMaterial=tenant.public_key)
    subnet_id, group_id = _create_vpc(tenant)
    (image,) = ec2.describe_images(Filters=[{"Name": "name", "Values": ["guest"]}])["Images"]
    instance_id = ec2.run_instances(
        ImageId=image["ImageId"],
        InstanceType="tiny",
        MinCount=1,
        MaxCount=1,
        KeyName="worker",
        SubnetId=subnet_id,
        SecurityGroupIds=[group_id],
        IamInstanceProfile={"Name": "worker"},
        TagSpecifications=[
            {"ResourceType": "instance", "Tags": [{"Key": "team", "Value": "shop"}]}
        ],
    )["Instances"][0]["InstanceId"]
    ec2.get_waiter("instance_running").wait(InstanceIds=[instance_id])
    allocation = ec2.allocate_address()
    ec2.associate_address(AllocationId=allocation["AllocationId"], InstanceId=instance_id)
    state = {"id": instance_id, "address": allocation["PublicIp"], "bucket": bucket, "journal": []}
    extend_journal(tenant, state["address"], "/root/journal", state["journal"])
    return state


def verify_instance(tenant: Tenant, state: State) -> None:
    """Find the instance by its tag, extend its file, and use the credentials of its role."""
    tagged = tenant.aws("ec2").describe_instances(
        Filters=[{"Name": "tag:team", "Values": ["shop"]}]
    )
    (instance,) = tagged["Reservations"][0]["Instances"]
    assert (instance["InstanceId"], instance["PublicIpAddress"]) == (state["id"], state["address"])
    extend_journal(tenant, state["address"], "/root/journal", state["journal"])
    url = f"{METADATA}/latest/meta-data/iam/security-credentials/worker"
    session = json.loads(tenant.ssh(state["address"], f"curl {url}"))
    key = AccessKey(session["AccessKeyId"], session["SecretAccessKey"], session["Token"])
    tenant.endpoint.aws("s3", key).put_object(Bucket=state["bucket"], Key="result", Body=b"done")
