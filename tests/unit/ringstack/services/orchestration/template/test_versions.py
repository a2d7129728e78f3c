"""Tests that requests use the microversion that each feature requires."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.services.compute_harness import IMAGE, NETWORK
from tests.support.services.orchestration_harness import OrchestrationHarness, resource, template_of

MULTIATTACH_TYPE = resource(
    "OS::Cinder::VolumeType", name="shared", metadata={"multiattach": "<is> True"}
)
DISK = {"get_resource": "disk"}
NOVA_PROPERTIES: Any = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
EC2_PROPERTIES: Any = {"ImageId": IMAGE, "InstanceType": "f1"}


def server_with_shared_volume(way: str, name: str) -> dict[str, Any]:
    """Return a server that attaches the shared volume by the method `way`."""
    if way == "mapping":
        disks = [{"volume_id": DISK, "boot_index": -1}]
        return {
            name: resource("OS::Nova::Server", block_device_mapping_v2=disks, **NOVA_PROPERTIES)
        }
    if way == "instance":
        disks = [{"VolumeId": DISK, "Device": "/dev/vdb"}]
        return {name: resource("AWS::EC2::Instance", Volumes=disks, **EC2_PROPERTIES)}
    server = {"get_resource": name}
    attachment = resource("OS::Cinder::VolumeAttachment", instance_uuid=server, volume_id=DISK)
    return {name: resource("OS::Nova::Server", **NOVA_PROPERTIES), f"{name}_plug": attachment}


@pytest.mark.parametrize("way", ["attachment", "mapping", "instance"])
def test_two_servers_share_a_volume(harness: OrchestrationHarness, way: str) -> None:
    disk = resource("OS::Cinder::Volume", size=1, volume_type={"get_resource": "kind"})
    template = template_of(
        kind=MULTIATTACH_TYPE,
        disk=disk,
        **server_with_shared_volume(way, "a"),
        **server_with_shared_volume(way, "b"),
    )
    stack = harness.create(template, who="demo:admin")
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    physical_ids = {name: row["physical_resource_id"] for name, row in harness.resources().items()}
    volume = harness.call("GET", f"/volumes/{physical_ids['disk']}", prefix="/volume/v3").body[
        "volume"
    ]
    assert {attachment["server_id"] for attachment in volume["attachments"]} == {
        physical_ids["a"],
        physical_ids["b"],
    }


def test_instance_volume_has_its_volume_type(harness: OrchestrationHarness) -> None:
    disks = [{"DeviceName": "/dev/vdb", "Ebs": {"VolumeSize": 1, "VolumeType": "shared"}}]
    instance = resource("AWS::EC2::Instance", "kind", BlockDeviceMappings=disks, **EC2_PROPERTIES)
    stack = harness.create(template_of(kind=MULTIATTACH_TYPE, instance=instance), who="demo:admin")
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    (volume,) = harness.call("GET", "/volumes/detail", prefix="/volume/v3").body["volumes"]
    assert volume["volume_type"] == "shared"
