"""EC2 requests for instances, networks and tags."""

from __future__ import annotations

from typing import Any

from ringstack.services.ec2.mapping import ids
from tests.support.services.compute_harness import IMAGE
from tests.support.services.orchestration_harness import OrchestrationHarness, call_service

AMI = ids.AMI.ec2_id(IMAGE)
LAUNCH = {"ImageId": AMI, "InstanceType": "t3.nano", "MinCount": 1, "MaxCount": 1}
NETWORKS = "/network/v2.0/networks"


def launch(harness: OrchestrationHarness, ec2: Any, **parameters: Any) -> str:
    instance = ec2.run_instances(**LAUNCH | parameters)["Instances"][0]
    assert instance["State"]["Name"] == "pending"
    harness.run_until_idle()
    return str(instance["InstanceId"])


def show(ec2: Any, instance_id: str) -> Any:
    return ec2.describe_instances(InstanceIds=[instance_id])["Reservations"][0]["Instances"][0]


def create_network(harness: OrchestrationHarness, name: str = "") -> tuple[str, str]:
    """Create a network through Neutron, and return its path and its EC2 ID."""
    uuid = call_service(harness, "POST", NETWORKS, {"network": {"name": name}})["network"]["id"]
    return f"{NETWORKS}/{uuid}", ids.VPC.ec2_id(uuid)


def as_tags(tags: dict[str, str]) -> list[dict[str, str]]:
    return [{"Key": key, "Value": value} for key, value in tags.items()]


def tags_of(ec2: Any, resource_id: str, **filters: str) -> dict[str, str]:
    criteria = {"resource-id": resource_id, **filters}
    response = ec2.describe_tags(Filters=[{"Name": k, "Values": [v]} for k, v in criteria.items()])
    return {tag["Key"]: tag["Value"] for tag in response["Tags"]}
