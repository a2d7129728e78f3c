"""Tests for stack snapshots (server images and volume backups) and restores."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.services.compute_harness import IMAGE, NETWORK, PROJECTS
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.failing_service import FailingService
from tests.unit.ringstack.services.orchestration.snapshots import (
    DISK,
    SERVER,
    backup_ids,
    disk_ids,
    read_volumes,
    resources_of_type,
    restore_snapshot,
    take_snapshot,
    write_volumes,
)


def test_restore_returns_the_stack_to_its_snapshot(harness: OrchestrationHarness) -> None:
    """The server is rebuilt, the volume is restored, and resources added later are deleted."""
    properties = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
    server, disk = (
        resource("OS::Nova::Server", **properties),
        resource("OS::Cinder::Volume", size=1),
    )
    harness.create(template_of(server=server, disk=disk, word=heat_test_resource(value="a")))
    before = harness.resources()
    reply = harness.stack("POST", f"{harness.path()}/snapshots", {"name": "first"})
    assert reply.status == 200, reply
    path = f"{harness.path()}/snapshots/{reply.body['id']}"
    assert harness.wait_for_stack()["stack_status"] == "SNAPSHOT_COMPLETE"
    snapshot = harness.stack("GET", path).body["snapshot"]
    assert (snapshot["name"], snapshot["status"]) == ("first", "COMPLETE")
    harness.change(
        template_of(server=server, word=heat_test_resource(value="b"), more=heat_test_resource())
    )
    assert harness.stack("POST", f"{path}/restore").status == 202
    restored = harness.wait_for_stack()
    assert restored["stack_status"] == "RESTORE_COMPLETE", restored["stack_status_reason"]
    after = harness.resources()
    assert after.keys() == before.keys()
    assert after["word"]["attributes"]["output"] == "a"
    name = after["server"]["physical_resource_id"]
    assert name == before["server"]["physical_resource_id"]
    image_snapshot: Any = snapshot["data"]["resources"]["server"]["resource_data"]["snapshot"]
    assert harness.show(name)["image"]["id"] == image_snapshot["id"]
    assert harness.delete() == "DELETE_COMPLETE"
    assert harness.call("GET", "/backups", prefix="/volume/v3").body["backups"] == []
    assert harness.call("GET", f"/images/{image_snapshot['id']}", prefix="/image/v2").status == 404


def test_failed_snapshot_keeps_backups_of_the_previous_one(
    harness: OrchestrationHarness,
) -> None:
    quota = f"/os-quota-sets/{PROJECTS['demo']}"
    harness.create(template_of(disk=resource("OS::Cinder::Volume", size=1)))
    take_snapshot(harness, "first")
    before = backup_ids(harness)

    def set_quota(number: int) -> None:
        body = {"quota_set": {"backups": number}}
        assert harness.call("PUT", quota, body, who="admin", prefix="/volume/v3").status == 200

    set_quota(1)
    try:
        failed = take_snapshot(harness, "second", "FAILED")
    finally:
        set_quota(10)
    assert harness.stack("DELETE", f"{harness.path()}/snapshots/{failed}").status == 204
    harness.run_until_idle()
    assert backup_ids(harness) == before
    assert len(before) == 1


def test_snapshot_fails_if_a_volume_was_not_backed_up(harness: OrchestrationHarness) -> None:
    """A volume whose update failed still holds data but is skipped by the snapshot."""
    harness.create(template_of(disk=resource("OS::Cinder::Volume", size=1)))
    grown = harness.change(template_of(disk=resource("OS::Cinder::Volume", size=100_000)))
    assert grown["stack_status"] == "UPDATE_FAILED"
    take_snapshot(harness, "first", "FAILED")
    assert backup_ids(harness) == []


def test_snapshot_references_in_adopt_data_are_not_deleted(
    harness: OrchestrationHarness,
) -> None:
    """Adopt data is untrusted and must not cause deletions with the owner's rights."""
    path = "/compute/v2.1/os-keypairs"
    line = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHyaJHvS8GkyNLuKR0oj6b2dqTUV0pW1xWFKmFHbVn2a a@b"
    body = {"keypair": {"name": "mine", "public_key": line}}
    assert harness.call("POST", "/os-keypairs", body).status == 201
    forged = {"path": path, "id": "mine", "property": "image", "instead_of": []}
    kind = "OS::Heat::None"
    entry = {"type": kind, "resource_id": "x", "resource_data": {"snapshot": forged}}
    adopt_data = {"template": template_of(a=resource(kind)), "resources": {"a": entry}}
    request = {"stack_name": "one", "adopt_stack_data": json.dumps(adopt_data)}
    assert harness.stack("POST", "/stacks", request, who="demo:admin").status == 201
    assert harness.wait_for_stack()["stack_status"] == "ADOPT_COMPLETE"
    take_snapshot(harness, "first")
    assert harness.delete() == "DELETE_COMPLETE"
    assert harness.call("DELETE", "/os-keypairs/mine").status == 204


@pytest.mark.parametrize(
    "template",
    [
        {"Resources": {"disk": {"Type": "OS::Cinder::Volume", "Properties": {"size": 1}}}},
        template_of(disk=resource("AWS::EC2::Volume", Size=1, AvailabilityZone="nova")),
        template_of(
            server=resource(
                "OS::Nova::Server",
                flavor="f1",
                networks=[{"network": NETWORK}],
                block_device_mapping_v2=[
                    {"image": IMAGE, "volume_size": 1, "delete_on_termination": True}
                ],
            )
        ),
        template_of(
            group=resource(
                "OS::Heat::ResourceGroup",
                resource_def=resource("AWS::EC2::Volume", Size=1, AvailabilityZone="nova"),
            )
        ),
    ],
)
def test_snapshot_is_rejected_if_it_could_not_be_restored(
    harness: OrchestrationHarness, template: Any
) -> None:
    harness.create(template)
    assert harness.stack("POST", f"{harness.path()}/snapshots", {}).status == 501
    assert backup_ids(harness) == []


@pytest.mark.parametrize("has_gone", [False, True])
def test_restore_covers_nested_stacks(harness: OrchestrationHarness, has_gone: bool) -> None:
    """Each group member has its own backup, although they share a template."""
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def=resource("in.yaml"))
    local_region = {"context": {"region_name": "RegionOne"}}
    text = resource(
        "OS::Heat::Stack", template=json.dumps(template_of(server=SERVER)), **local_region
    )
    files = {"in.yaml": json.dumps(template_of(disk=DISK))}
    harness.create(template_of(group=group, text=text), files=files)
    old_data, first = write_volumes(harness, "then"), take_snapshot(harness, "first")
    backups = sorted(backup_ids(harness))
    assert len(backups) == 2
    if has_gone:
        harness.change(template_of())
    restore_snapshot(harness, first)
    assert read_volumes(harness) == old_data
    (server,) = resources_of_type(harness, SERVER)
    image = harness.show(server["physical_resource_id"])["image"]["id"]
    assert image != IMAGE
    disks = disk_ids(harness)
    assert harness.stack("PATCH", harness.path(), {"converge": True, "files": {}}).status == 202
    assert (harness.wait_for_stack()["stack_status"], disk_ids(harness)) == (
        "UPDATE_COMPLETE",
        disks,
    )
    second = take_snapshot(harness, "second")
    assert harness.stack("DELETE", f"{harness.path()}/snapshots/{second}").status == 204
    harness.run_until_idle()
    assert sorted(backup_ids(harness)) == backups
    assert harness.delete() == "DELETE_COMPLETE"
    assert backup_ids(harness) == []
    assert harness.call("GET", f"/images/{image}", prefix="/image/v2").status == 404


def test_restore_brings_back_group_membership(harness: OrchestrationHarness) -> None:
    """Later scaling is undone, and a member added after that needs no backup."""
    group = resource("OS::Heat::AutoScalingGroup", min_size=1, max_size=3, resource=DISK)
    properties: Any = {"auto_scaling_group_id": {"get_resource": "group"}}
    properties["adjustment_type"] = "change_in_capacity"
    policies = {
        name: resource("OS::Heat::ScalingPolicy", scaling_adjustment=step, **properties)
        for name, step in (("up", 1), ("down", -1))
    }

    def scale(name: str) -> None:
        assert harness.stack("POST", f"{harness.path()}/resources/{name}/signal", {}).status == 200
        assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"

    harness.create(template_of(group=group, **policies))
    scale("up")
    old_data, first = write_volumes(harness, "then"), take_snapshot(harness, "first")
    scale("down")
    restore_snapshot(harness, first)
    assert read_volumes(harness) == old_data
    assert len(disk_ids(harness)) == 2
    assert harness.stack("DELETE", f"{harness.path()}/snapshots/{first}").status == 204
    scale("down")
    remaining = disk_ids(harness)
    scale("up")
    assert remaining < disk_ids(harness)
    assert read_volumes(harness)[0] == b""


def test_interrupted_snapshot_leaves_no_backup(harness: OrchestrationHarness) -> None:
    """A nested stack must not continue the snapshot while its parent is being deleted."""
    inner = template_of(
        first=slow_resource(5, action="snapshot"), disk=DISK | {"depends_on": "first"}
    )
    last = slow_resource(60, action="delete", depends_on="inner")
    harness.create(
        template_of(inner=resource("OS::Heat::Stack", template=json.dumps(inner)), last=last)
    )
    assert harness.stack("POST", f"{harness.path()}/snapshots", {}).status == 200
    harness.reconcile()
    assert harness.delete() == "DELETE_COMPLETE"
    assert backup_ids(harness) == []


def test_nested_stack_cannot_be_snapshotted_directly(harness: OrchestrationHarness) -> None:
    harness.create(template_of(group=resource("OS::Heat::ResourceGroup", resource_def=DISK)))
    inner = harness.resources()["group"]["physical_resource_id"]
    assert harness.stack("POST", f"/stacks/{inner}/{inner}/snapshots", {}).status == 409
    assert harness.stack("GET", f"/stacks/{inner}/{inner}/snapshots").body == {"snapshots": []}


@pytest.mark.parametrize(
    "fields", [{"size": 1, "imageRef": IMAGE}, {"if": [True, {"size": 1, "image": IMAGE}, {}]}]
)
def test_restored_server_boots_from_the_restored_volume(
    harness: OrchestrationHarness, fields: Any
) -> None:
    """The way that the template specifies the volume's source does not matter."""
    disks = [{"volume_id": {"get_resource": "disk"}}]
    server = resource(
        SERVER["type"], flavor="f1", networks=[{"network": NETWORK}], block_device_mapping_v2=disks
    )
    harness.create(template_of(server=server, disk=DISK | {"properties": fields}))
    first, disks = take_snapshot(harness, "first"), disk_ids(harness)
    restore_snapshot(harness, first)
    server_detail = harness.show(harness.resources()["server"]["physical_resource_id"])
    attached = {volume["id"] for volume in server_detail["os-extended-volumes:volumes_attached"]}
    assert disks != disk_ids(harness) == attached


def test_externally_extended_volume_is_restored(harness: OrchestrationHarness) -> None:
    harness.create(template_of(disk=DISK))
    path, body = f"/volumes/{disk_ids(harness).pop()}/action", {"os-extend": {"new_size": 2}}
    assert harness.call("POST", path, body, prefix="/volume/v3").status == 202
    harness.run_until_idle()
    restore_snapshot(harness, take_snapshot(harness, "first"))
    assert harness.resources()["disk"]["attributes"]["size"] == 2


def test_snapshot_cannot_be_deleted_during_its_restore(harness: OrchestrationHarness) -> None:
    harness.create(template_of(disk=DISK))
    path = f"{harness.path()}/snapshots/{take_snapshot(harness, 'first')}"
    assert harness.stack("POST", f"{path}/restore").status == 202
    assert harness.stack("DELETE", path).status == 409
    assert harness.wait_for_stack()["stack_status"] == "RESTORE_COMPLETE"


def test_snapshot_fails_if_a_service_never_responds(
    harness: OrchestrationHarness,
) -> None:
    harness.create(template_of(disk=DISK), timeout_mins=5)
    harness.service.apps.add(FailingService("/volume", 503))  # type: ignore[arg-type]
    try:
        take_snapshot(harness, "first", "FAILED")
    finally:
        harness.service.apps.add(harness.apps["/volume"])


def test_snapshot_fails_if_the_stack_owner_has_left(harness: OrchestrationHarness) -> None:
    """Deleting the failed snapshot removes the backups that it created."""
    harness.create(template_of(disk=DISK, last=slow_resource(50, action="snapshot")))
    snapshot_id = harness.stack("POST", f"{harness.path()}/snapshots", {}).body["id"]
    harness.reconcile()
    harness.users_without_roles.add(harness.row()["user_id"])
    assert harness.wait_for_stack()["stack_status"] == "SNAPSHOT_FAILED"
    harness.users_without_roles.clear()
    assert harness.stack("DELETE", f"{harness.path()}/snapshots/{snapshot_id}").status == 204
    harness.run_until_idle()
    assert backup_ids(harness) == []
