"""Templates of disks, servers and instance groups."""

from __future__ import annotations

from typing import Any

from tests.support.services.compute_harness import IMAGE, NETWORK
from tests.support.services.orchestration_harness import OrchestrationHarness, resource, template_of
from tests.unit.ringstack.services.orchestration.snapshots import DISK
from tests.unit.ringstack.services.orchestration.stack_operations import nested_stack

SOURCES: tuple[dict[str, Any], ...] = ({}, {"image": IMAGE}, {"availability_zone": "nova"})
NEUTRON_PREFIX = "/network/v2.0"


def ref(name: str) -> dict[str, str]:
    return {"get_resource": name}


def instance_group(user_data: str, size: int, *, rolling: bool = False) -> dict[str, Any]:
    launch = {"ImageId": IMAGE, "InstanceType": "f1", "UserData": user_data}
    group = resource(
        "OS::Heat::InstanceGroup",
        AvailabilityZones=["nova"],
        Size=size,
        LaunchConfigurationName=ref("launch"),
    )
    if rolling:
        group["update_policy"] = {"RollingUpdate": {"MaxBatchSize": 2}}
    configuration = resource("AWS::AutoScaling::LaunchConfiguration", **launch)
    return template_of(launch=configuration, group=group)


def member_ids(harness: OrchestrationHarness, type_name: str) -> set[str]:
    reply = harness.stack("GET", f"{harness.path()}/resources?nested_depth=3&type={type_name}")
    return {row["physical_resource_id"] for row in reply.body["resources"]}


def disk_template(number: int, is_within: bool, **more: Any) -> dict[str, Any]:
    """Return a template whose volume must be replaced for each different `number`."""
    definitions = {"disk": resource(DISK["type"], size=1, **SOURCES[number]), **more}
    return template_of(it=nested_stack(**definitions)) if is_within else template_of(**definitions)


def server(**more: Any) -> dict[str, Any]:
    """Return the definition of a small server."""
    properties = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}], **more}
    return resource("OS::Nova::Server", **properties)
