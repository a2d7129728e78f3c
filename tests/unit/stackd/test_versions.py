"""What other services heed only from some version on is asked for in that version."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.compute_harness import IMAGE, NETWORK
from tests.support.orchestration_harness import OrchestrationHarness, resource, template_of

SHARED = resource("OS::Cinder::VolumeType", name="shared", metadata={"multiattach": "<is> True"})
DISK = {"get_resource": "disk"}
NOVA: Any = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
AMAZON: Any = {"ImageId": IMAGE, "InstanceType": "f1"}


def having(way: str, name: str) -> dict[str, Any]:
    """A server that has the volume."""
    if way == "mapping":
        disks = [{"volume_id": DISK, "boot_index": -1}]
        return {name: resource("OS::Nova::Server", block_device_mapping_v2=disks, **NOVA)}
    if way == "instance":
        disks = [{"VolumeId": DISK, "Device": "/dev/vdb"}]
        return {name: resource("AWS::EC2::Instance", Volumes=disks, **AMAZON)}
    server = {"get_resource": name}
    plug = resource("OS::Cinder::VolumeAttachment", instance_uuid=server, volume_id=DISK)
    return {name: resource("OS::Nova::Server", **NOVA), f"{name}_plug": plug}


@pytest.mark.parametrize("way", ["attachment", "mapping", "instance"])
def test_two_servers_share_a_volume(site: OrchestrationHarness, way: str) -> None:
    disk = resource("OS::Cinder::Volume", size=1, volume_type={"get_resource": "kind"})
    template = template_of(kind=SHARED, disk=disk, **having(way, "a"), **having(way, "b"))
    made = site.make(template, who="demo:admin")
    assert made["stack_status"] == "CREATE_COMPLETE", made["stack_status_reason"]
    held = {name: one["physical_resource_id"] for name, one in site.resources().items()}
    seen = site.call("GET", f"/volumes/{held['disk']}", prefix="/volume/v3").body["volume"]
    assert {one["server_id"] for one in seen["attachments"]} == {held["a"], held["b"]}


def test_a_volume_of_an_instance_has_its_type(site: OrchestrationHarness) -> None:
    disks = [{"DeviceName": "/dev/vdb", "Ebs": {"VolumeSize": 1, "VolumeType": "shared"}}]
    instance = resource("AWS::EC2::Instance", "kind", BlockDeviceMappings=disks, **AMAZON)
    made = site.make(template_of(kind=SHARED, instance=instance), who="demo:admin")
    assert made["stack_status"] == "CREATE_COMPLETE", made["stack_status_reason"]
    (seen,) = site.call("GET", "/volumes/detail", prefix="/volume/v3").body["volumes"]
    assert seen["volume_type"] == "shared"
