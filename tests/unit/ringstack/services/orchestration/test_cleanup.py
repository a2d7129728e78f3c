"""Replaced and dropped resources survive until the root stack's update has succeeded."""

from __future__ import annotations

from typing import Any

from tests.support.services.compute_harness import IMAGE
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.snapshots import DISK, read_volumes, write_volumes
from tests.unit.ringstack.services.orchestration.stack_operations import (
    completed_ids,
    nested_stack,
    volume_ids,
)
from tests.unit.ringstack.services.orchestration.templates import disk_template, server


def test_returning_to_the_old_template_reinstates_the_volume(harness: OrchestrationHarness) -> None:
    harness.create(disk_template(0, is_within=True))
    contents, volumes = write_volumes(harness, "used"), volume_ids(harness)
    failing = disk_template(2, is_within=True)
    failing["resources"]["bad"] = heat_test_resource("it", fail=True)
    assert harness.change(failing)["stack_status"] == "UPDATE_FAILED"
    assert harness.change(disk_template(0, is_within=True))["stack_status"] == "UPDATE_COMPLETE"
    assert (read_volumes(harness), volume_ids(harness)) == (contents, volumes)


def test_rollback_restores_a_member_named_in_a_removal_policy(
    harness: OrchestrationHarness,
) -> None:
    def group(**more: Any) -> dict[str, Any]:
        return resource("OS::Heat::ResourceGroup", count=2, resource_def=DISK, **more)

    harness.create(template_of(group=group()), disable_rollback=False)
    contents, volumes = write_volumes(harness, "used"), volume_ids(harness)
    smaller = group(removal_policies=[{"resource_list": ["0"]}])
    failing = template_of(group=smaller, bad=heat_test_resource("group", fail=True))
    assert harness.change(failing)["stack_status"] == "ROLLBACK_COMPLETE"
    assert (read_volumes(harness), volume_ids(harness)) == (contents, volumes)


def test_rollback_is_rejected_once_a_volume_is_being_deleted(harness: OrchestrationHarness) -> None:
    harness.create(template_of(it=nested_stack(disk=DISK)))
    assert (
        harness.stack("PUT", harness.path(), {"template": template_of(it=nested_stack())}).status
        == 202
    )
    harness.reconcile()
    reply = harness.stack("POST", f"{harness.path()}/actions", {"cancel_update": None})
    assert (reply.status, "Cannot roll back" in str(reply.body)) == (400, True)
    assert (harness.wait_for_stack()["stack_status"], volume_ids(harness)) == (
        "UPDATE_COMPLETE",
        set(),
    )


def test_nested_attachment_is_deleted_before_the_volume_of_its_parent(
    harness: OrchestrationHarness,
) -> None:
    attachment = resource(
        "OS::Cinder::VolumeAttachment",
        instance_uuid={"get_resource": "server"},
        volume_id={"get_resource": "disk"},
    )

    def template(count: int) -> dict[str, Any]:
        member = attachment if count else heat_test_resource()
        group = resource("OS::Heat::ResourceGroup", count=count, resource_def=member)
        return template_of(**({"disk": DISK} if count else {}), server=server(), group=group)

    completed_ids(harness, harness.create(template(1)))
    completed_ids(harness, harness.change(template(0)))
    assert volume_ids(harness) == set()


def test_failed_cleanup_of_a_nested_stack_fails_the_update(harness: OrchestrationHarness) -> None:
    harness.create(template_of(it=nested_stack(disk=DISK)), disable_rollback=False)
    (volume_id,) = volume_ids(harness)
    body = {"snapshot": {"volume_id": volume_id}}
    snapshot = harness.call("POST", "/snapshots", body, prefix="/volume/v3").body["snapshot"]
    harness.run_until_idle()
    stack = harness.change(template_of(it=nested_stack()))
    harness.call("DELETE", f"/snapshots/{snapshot['id']}", prefix="/volume/v3")
    assert stack["stack_status"] == "UPDATE_FAILED"
    assert "resources.it: Resource DELETE failed: resources.disk" in stack["stack_status_reason"]
    assert harness.change(template_of(it=nested_stack()))["stack_status"] == "UPDATE_COMPLETE"
    assert volume_ids(harness) == set()


def test_volume_that_is_already_being_deleted_does_not_fail_the_stack(
    harness: OrchestrationHarness,
) -> None:
    harness.create(template_of(disk=DISK))
    (volume_id,) = volume_ids(harness)
    assert harness.call("DELETE", f"/volumes/{volume_id}", prefix="/volume/v3").status == 202
    assert harness.delete() == "DELETE_COMPLETE"


def test_delete_tolerates_attachment_and_server_already_being_deleted(
    harness: OrchestrationHarness,
) -> None:
    attachment = resource(
        "OS::Cinder::VolumeAttachment",
        instance_uuid={"get_resource": "first"},
        volume_id={"get_resource": "disk"},
    )
    instance = resource("AWS::EC2::Instance", ImageId=IMAGE, InstanceType="f1")
    template = template_of(disk=DISK, first=server(), second=instance, attachment=attachment)
    created = completed_ids(harness, harness.create(template))
    path = f"/servers/{created['first']}/os-volume_attachments/{created['disk']}"
    assert harness.call("DELETE", path).status == 202
    assert harness.call("DELETE", f"/servers/{created['second']}").status == 204
    assert harness.delete() == "DELETE_COMPLETE"


def test_attachment_moves_from_one_nested_stack_to_another(harness: OrchestrationHarness) -> None:
    attachment = resource(
        "OS::Cinder::VolumeAttachment",
        instance_uuid={"get_resource": "server"},
        volume_id={"get_resource": "disk"},
    )

    def template(first: int, second: int) -> dict[str, Any]:
        group = "OS::Heat::ResourceGroup"
        return template_of(
            server=server(),
            disk=DISK,
            first=resource(group, count=first, resource_def=attachment),
            second=resource(group, "first", count=second, resource_def=attachment),
        )

    created = completed_ids(harness, harness.create(template(1, 0)))
    assert completed_ids(harness, harness.change(template(0, 1))) == created
    path = f"/servers/{created['server']}/os-volume_attachments/{created['disk']}"
    assert harness.call("GET", path).status == 200
