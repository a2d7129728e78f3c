"""Tests that any stack operation can be cancelled and followed by any other."""

from __future__ import annotations

import json
from typing import Any

import pytest

from ringstack.services.orchestration.engine.converge import ConvergePass
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.deployments import (
    deployment_template,
    start_deployment,
)
from tests.unit.ringstack.services.orchestration.snapshots import (
    DISK,
    SERVER,
    disk_ids,
    read_volumes,
    take_snapshot,
    write_volumes,
)
from tests.unit.ringstack.services.orchestration.stack_operations import (
    cancel,
    nested_stack,
    root_and_nested,
    run_action,
    server_state,
    start_update,
    volume_ids,
)
from tests.unit.ringstack.services.orchestration.templates import disk_template

CANCEL_ACTIONS = ("cancel_update", "cancel_without_rollback")
OTHER_TEMPLATE: dict[str, Any] = {"Resources": {"a": {"Type": "OS::Heat::None"}}}


def start_action(harness: OrchestrationHarness, action: str) -> None:
    """Start an action without waiting for it to finish."""
    if action == "delete":
        reply = harness.stack("DELETE", harness.path())
    elif action == "snapshot":
        reply = harness.stack("POST", f"{harness.path()}/snapshots", {})
    else:
        reply = harness.stack("POST", f"{harness.path()}/actions", {action: None})
    assert reply.status < 300, reply


def cancel_action(
    harness: OrchestrationHarness, action: str, cancellation: str = CANCEL_ACTIONS[0]
) -> None:
    """Cancel an action, and assert that it failed with no nested stack in progress."""
    harness.reconcile()
    start_action(harness, cancellation)
    assert harness.show_stack()["stack_status"] == f"{action.upper()}_FAILED"
    assert harness.stack("GET", "/stacks?show_nested=1&status=IN_PROGRESS").body["stacks"] == []


def field_by_resource(harness: OrchestrationHarness, column: str) -> dict[str, str]:
    """Return one field of every resource, including nested ones, by name."""
    resource_rows = harness.stack("GET", f"{harness.path()}/resources?nested_depth=2").body[
        "resources"
    ]
    return {row["resource_name"]: row[column] for row in resource_rows}


@pytest.mark.parametrize("action", ["check", "suspend", "resume", "snapshot"])
@pytest.mark.parametrize("then", ["check", "suspend", "resume", "update", "delete"])
def test_cancelled_action_leaves_resources_healthy(
    harness: OrchestrationHarness, action: str, then: str
) -> None:
    slow = slow_resource(5, action=action)
    template = template_of(
        outer=slow, it=nested_stack(inner=slow, after=heat_test_resource("inner"))
    )
    harness.create(template)
    before = field_by_resource(harness, "physical_resource_id")
    start_action(harness, action)
    cancel_action(harness, action, CANCEL_ACTIONS[len(then) % 2])
    if then == "update":
        harness.change(template)
    else:
        start_action(harness, then)
    assert harness.wait_for_stack()["stack_status"] == f"{then.upper()}_COMPLETE"
    if then != "delete":
        assert field_by_resource(harness, "physical_resource_id") == before
    if then not in {"update", "delete"}:
        assert set(field_by_resource(harness, "resource_status").values()) == {
            f"{then.upper()}_COMPLETE"
        }


def test_unhealthy_mark_cleared_by_check_does_not_return(harness: OrchestrationHarness) -> None:
    template = template_of(it=nested_stack(disk=DISK, waits=slow_resource(5, action="check")))
    harness.create(template)
    contents = write_volumes(harness, "used")
    harness.stack("PATCH", f"{harness.path()}/resources/it", {"mark_unhealthy": True})
    assert run_action(harness, "check") == "CHECK_COMPLETE"
    start_action(harness, "check")
    cancel_action(harness, "check")
    assert (harness.change(template)["stack_status"], read_volumes(harness)) == (
        "UPDATE_COMPLETE",
        contents,
    )


@pytest.mark.parametrize("action", ["suspend", "snapshot"])
def test_next_action_waits_for_operation_still_running_in_service(
    harness: OrchestrationHarness, action: str
) -> None:
    harness.create(template_of(server=SERVER, disk=DISK))
    start_action(harness, action)
    cancel_action(harness, action)
    next_action = "resume" if action == "suspend" else action
    start_action(harness, next_action)
    assert harness.wait_for_stack()["stack_status"] == f"{next_action.upper()}_COMPLETE"
    harness.run_until_idle()
    assert harness.status(server_state(harness)[0]) == "ACTIVE"


@pytest.mark.parametrize("then", ["resume", "update"])
def test_cancelled_wait_for_guest_does_not_fail_the_deployment(
    harness: OrchestrationHarness, then: str
) -> None:
    template = deployment_template(actions=["CREATE", "SUSPEND"])
    start_deployment(harness, template).answer(result="a")
    harness.finish()
    start_action(harness, "suspend")
    cancel_action(harness, "suspend")
    status = (
        harness.change(template)["stack_status"] if then == "update" else run_action(harness, then)
    )
    assert status == f"{then.upper()}_COMPLETE"


@pytest.mark.parametrize("then", ["update", "delete"])
def test_cancelled_delete_keeps_remaining_resources(
    harness: OrchestrationHarness, then: str
) -> None:
    slow = heat_test_resource("disk", action_wait_secs={"delete": 5})
    template = template_of(
        it=nested_stack(disk=DISK, waits=slow), other=resource("OS::Neutron::Net")
    )
    harness.create(template)
    contents = write_volumes(harness, "used")
    start_action(harness, "delete")
    cancel_action(harness, "delete")
    harness.advance_clock(10)
    harness.finish()
    if then == "update":
        assert "Error" in harness.aws(
            "UpdateStack", StackName="one", TemplateBody=json.dumps(OTHER_TEMPLATE)
        )
        assert (harness.change(template)["stack_status"], read_volumes(harness)) == (
            "UPDATE_COMPLETE",
            contents,
        )
    assert (harness.delete(), volume_ids(harness)) == ("DELETE_COMPLETE", set())


@root_and_nested
def test_update_completes_a_cancelled_rollback(
    harness: OrchestrationHarness, is_within: bool
) -> None:
    template = disk_template(0, is_within, waits=slow_resource(5, action="update", value="a"))
    harness.create(template)
    contents, disks = write_volumes(harness, "used"), disk_ids(harness)
    start_update(
        harness, disk_template(1, is_within, waits=slow_resource(5, action="update", value="b"))
    )
    assert "Error" not in harness.aws("CancelUpdateStack", StackName="one")
    # AWS also rejects a second cancellation.
    assert "Error" in harness.aws("CancelUpdateStack", StackName="one")
    cancel_action(harness, "rollback")
    assert harness.change(template)["stack_status"] == "UPDATE_COMPLETE"
    assert (read_volumes(harness), volume_ids(harness)) == (contents, disks)


@root_and_nested
def test_update_completes_a_cancelled_adoption(
    harness: OrchestrationHarness, is_within: bool
) -> None:
    """Resources not yet adopted cannot be snapshotted and are adopted later."""
    template = disk_template(0, is_within)
    harness.create(template)
    contents, disks = write_volumes(harness, "used"), disk_ids(harness)
    abandon_data = json.dumps(harness.stack("DELETE", f"{harness.path()}/abandon").body)
    harness.advance_clock(1)
    harness.stack("POST", "/stacks", {"stack_name": "one", "adopt_stack_data": abandon_data})
    assert cancel(harness, "cancel_update") == "ADOPT_FAILED"
    assert run_action(harness, "check") == "CHECK_FAILED"
    take_snapshot(harness, "first", "FAILED")
    assert harness.change(template)["stack_status"] == "UPDATE_COMPLETE"
    assert (read_volumes(harness), volume_ids(harness)) == (contents, disks)


def test_just_deleted_nested_stack_is_recreated(harness: OrchestrationHarness) -> None:
    """The parent stack has not yet observed the deletion."""
    template = template_of(it=nested_stack(waits=slow_resource(5, action="delete")))
    harness.create(template)
    inner = harness.stack("GET", f"/stacks?owner_id={harness.row()['id']}").body["stacks"][0]
    start_action(harness, "delete")
    harness.reconcile()
    harness.advance_clock(10)
    while (row := harness.row(inner["stack_name"]))["status"] == "IN_PROGRESS":
        harness.run(ConvergePass(harness.stackd, row).run_once())
    assert cancel(harness, "cancel_update") == "DELETE_FAILED"
    assert harness.change(template)["stack_status"] == "UPDATE_COMPLETE"


@root_and_nested
def test_volume_whose_deletion_was_rejected_is_kept(
    harness: OrchestrationHarness, is_within: bool
) -> None:
    harness.create(disk_template(0, is_within))
    contents, (disk,) = write_volumes(harness, "used"), disk_ids(harness)
    response = harness.call(
        "POST", "/snapshots", {"snapshot": {"volume_id": disk}}, prefix="/volume/v3"
    )
    harness.run_until_idle()
    assert harness.delete() == "DELETE_FAILED"
    harness.call("DELETE", f"/snapshots/{response.body['snapshot']['id']}", prefix="/volume/v3")
    harness.run_until_idle()
    status = harness.change(disk_template(0, is_within))["stack_status"]
    assert (status, read_volumes(harness)) == ("UPDATE_COMPLETE", contents)


@pytest.mark.parametrize("action", ["suspend", "resume"])
def test_action_fails_if_it_skips_a_failed_resource(
    harness: OrchestrationHarness, action: str
) -> None:
    harness.create(template_of(it=nested_stack(server=SERVER)))
    harness.change(template_of(it=nested_stack(server=SERVER, bad=heat_test_resource(fail=True))))
    assert run_action(harness, action) == f"{action.upper()}_FAILED"


def test_resource_deleted_after_failed_update_is_recreated(harness: OrchestrationHarness) -> None:
    harness.create(template_of(disk=DISK))
    (disk,) = disk_ids(harness)
    too_large = template_of(disk=resource(DISK["type"], size=100_000))
    assert harness.change(too_large)["stack_status"] == "UPDATE_FAILED"
    assert harness.call("DELETE", f"/volumes/{disk}", prefix="/volume/v3").status == 202
    harness.run_until_idle()
    assert harness.change(template_of(disk=DISK))["stack_status"] == "UPDATE_COMPLETE"
    assert disk_ids(harness) - {disk}
