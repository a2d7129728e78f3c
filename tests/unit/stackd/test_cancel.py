"""Tests that any stack operation can be cancelled and followed by any other."""

from __future__ import annotations

import json
from typing import Any

import pytest

from stackd.engine.converge import ConvergePass
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)
from tests.unit.stackd.deployments import deployment_template, start_deployment
from tests.unit.stackd.snapshots import (
    DISK,
    SERVER,
    disk_ids,
    read_volumes,
    take_snapshot,
    write_volumes,
)
from tests.unit.stackd.stack_operations import (
    cancel,
    nested_stack,
    root_and_nested,
    run_action,
    server_state,
    start_update,
    volume_ids,
)
from tests.unit.stackd.templates import disk_template

CANCEL_ACTIONS = ("cancel_update", "cancel_without_rollback")
OTHER_TEMPLATE: dict[str, Any] = {"Resources": {"a": {"Type": "OS::Heat::None"}}}


def start_action(site: OrchestrationHarness, action: str) -> None:
    """Start an action without waiting for it to finish."""
    if action == "delete":
        reply = site.stack("DELETE", site.path())
    elif action == "snapshot":
        reply = site.stack("POST", f"{site.path()}/snapshots", {})
    else:
        reply = site.stack("POST", f"{site.path()}/actions", {action: None})
    assert reply.status < 300, reply


def cancel_action(
    site: OrchestrationHarness, action: str, cancellation: str = CANCEL_ACTIONS[0]
) -> None:
    """Cancel an action, and assert that it failed with no nested stack in progress."""
    site.look()
    start_action(site, cancellation)
    assert site.show_stack()["stack_status"] == f"{action.upper()}_FAILED"
    assert site.stack("GET", "/stacks?show_nested=1&status=IN_PROGRESS").body["stacks"] == []


def field_by_resource(site: OrchestrationHarness, column: str) -> dict[str, str]:
    """Return one field of every resource, including nested ones, by name."""
    resource_rows = site.stack("GET", f"{site.path()}/resources?nested_depth=2").body["resources"]
    return {row["resource_name"]: row[column] for row in resource_rows}


@pytest.mark.parametrize("action", ["check", "suspend", "resume", "snapshot"])
@pytest.mark.parametrize("then", ["check", "suspend", "resume", "update", "delete"])
def test_cancelled_action_leaves_resources_healthy(
    site: OrchestrationHarness, action: str, then: str
) -> None:
    slow = slow_resource(5, action=action)
    template = template_of(
        outer=slow, it=nested_stack(inner=slow, after=heat_test_resource("inner"))
    )
    site.make(template)
    before = field_by_resource(site, "physical_resource_id")
    start_action(site, action)
    cancel_action(site, action, CANCEL_ACTIONS[len(then) % 2])
    if then == "update":
        site.change(template)
    else:
        start_action(site, then)
    assert site.made()["stack_status"] == f"{then.upper()}_COMPLETE"
    if then != "delete":
        assert field_by_resource(site, "physical_resource_id") == before
    if then not in {"update", "delete"}:
        assert set(field_by_resource(site, "resource_status").values()) == {
            f"{then.upper()}_COMPLETE"
        }


def test_unhealthy_mark_cleared_by_check_does_not_return(site: OrchestrationHarness) -> None:
    template = template_of(it=nested_stack(disk=DISK, waits=slow_resource(5, action="check")))
    site.make(template)
    contents = write_volumes(site, "used")
    site.stack("PATCH", f"{site.path()}/resources/it", {"mark_unhealthy": True})
    assert run_action(site, "check") == "CHECK_COMPLETE"
    start_action(site, "check")
    cancel_action(site, "check")
    assert (site.change(template)["stack_status"], read_volumes(site)) == (
        "UPDATE_COMPLETE",
        contents,
    )


@pytest.mark.parametrize("action", ["suspend", "snapshot"])
def test_next_action_waits_for_operation_still_running_in_service(
    site: OrchestrationHarness, action: str
) -> None:
    site.make(template_of(server=SERVER, disk=DISK))
    start_action(site, action)
    cancel_action(site, action)
    next_action = "resume" if action == "suspend" else action
    start_action(site, next_action)
    assert site.made()["stack_status"] == f"{next_action.upper()}_COMPLETE"
    site.run_until_idle()
    assert site.status(server_state(site)[0]) == "ACTIVE"


@pytest.mark.parametrize("then", ["resume", "update"])
def test_cancelled_wait_for_guest_does_not_fail_the_deployment(
    site: OrchestrationHarness, then: str
) -> None:
    template = deployment_template(actions=["CREATE", "SUSPEND"])
    start_deployment(site, template).answer(result="a")
    site.finish()
    start_action(site, "suspend")
    cancel_action(site, "suspend")
    status = site.change(template)["stack_status"] if then == "update" else run_action(site, then)
    assert status == f"{then.upper()}_COMPLETE"


@pytest.mark.parametrize("then", ["update", "delete"])
def test_cancelled_delete_keeps_remaining_resources(site: OrchestrationHarness, then: str) -> None:
    slow = heat_test_resource("disk", action_wait_secs={"delete": 5})
    template = template_of(
        it=nested_stack(disk=DISK, waits=slow), other=resource("OS::Neutron::Net")
    )
    site.make(template)
    contents = write_volumes(site, "used")
    start_action(site, "delete")
    cancel_action(site, "delete")
    site.advance_clock(10)
    site.finish()
    if then == "update":
        assert "Error" in site.aws(
            "UpdateStack", StackName="one", TemplateBody=json.dumps(OTHER_TEMPLATE)
        )
        assert (site.change(template)["stack_status"], read_volumes(site)) == (
            "UPDATE_COMPLETE",
            contents,
        )
    assert (site.delete(), volume_ids(site)) == ("DELETE_COMPLETE", set())


@root_and_nested
def test_update_completes_a_cancelled_rollback(site: OrchestrationHarness, is_within: bool) -> None:
    template = disk_template(0, is_within, waits=slow_resource(5, action="update", value="a"))
    site.make(template)
    contents, disks = write_volumes(site, "used"), disk_ids(site)
    start_update(
        site, disk_template(1, is_within, waits=slow_resource(5, action="update", value="b"))
    )
    assert "Error" not in site.aws("CancelUpdateStack", StackName="one")
    # AWS also rejects a second cancellation.
    assert "Error" in site.aws("CancelUpdateStack", StackName="one")
    cancel_action(site, "rollback")
    assert site.change(template)["stack_status"] == "UPDATE_COMPLETE"
    assert (read_volumes(site), volume_ids(site)) == (contents, disks)


@root_and_nested
def test_update_completes_a_cancelled_adoption(site: OrchestrationHarness, is_within: bool) -> None:
    """Resources not yet adopted cannot be snapshotted and are adopted later."""
    template = disk_template(0, is_within)
    site.make(template)
    contents, disks = write_volumes(site, "used"), disk_ids(site)
    abandon_data = json.dumps(site.stack("DELETE", f"{site.path()}/abandon").body)
    site.advance_clock(1)
    site.stack("POST", "/stacks", {"stack_name": "one", "adopt_stack_data": abandon_data})
    assert cancel(site, "cancel_update") == "ADOPT_FAILED"
    assert run_action(site, "check") == "CHECK_FAILED"
    take_snapshot(site, "first", "FAILED")
    assert site.change(template)["stack_status"] == "UPDATE_COMPLETE"
    assert (read_volumes(site), volume_ids(site)) == (contents, disks)


def test_just_deleted_nested_stack_is_recreated(site: OrchestrationHarness) -> None:
    """The parent stack has not yet observed the deletion."""
    template = template_of(it=nested_stack(waits=slow_resource(5, action="delete")))
    site.make(template)
    inner = site.stack("GET", f"/stacks?owner_id={site.row()['id']}").body["stacks"][0]
    start_action(site, "delete")
    site.look()
    site.advance_clock(10)
    while (row := site.row(inner["stack_name"]))["status"] == "IN_PROGRESS":
        site.run(ConvergePass(site.stackd, row).run_once())
    assert cancel(site, "cancel_update") == "DELETE_FAILED"
    assert site.change(template)["stack_status"] == "UPDATE_COMPLETE"


@root_and_nested
def test_volume_whose_deletion_was_rejected_is_kept(
    site: OrchestrationHarness, is_within: bool
) -> None:
    site.make(disk_template(0, is_within))
    contents, (disk,) = write_volumes(site, "used"), disk_ids(site)
    response = site.call(
        "POST", "/snapshots", {"snapshot": {"volume_id": disk}}, prefix="/volume/v3"
    )
    site.run_until_idle()
    assert site.delete() == "DELETE_FAILED"
    site.call("DELETE", f"/snapshots/{response.body['snapshot']['id']}", prefix="/volume/v3")
    site.run_until_idle()
    status = site.change(disk_template(0, is_within))["stack_status"]
    assert (status, read_volumes(site)) == ("UPDATE_COMPLETE", contents)


@pytest.mark.parametrize("action", ["suspend", "resume"])
def test_action_fails_if_it_skips_a_failed_resource(
    site: OrchestrationHarness, action: str
) -> None:
    site.make(template_of(it=nested_stack(server=SERVER)))
    site.change(template_of(it=nested_stack(server=SERVER, bad=heat_test_resource(fail=True))))
    assert run_action(site, action) == f"{action.upper()}_FAILED"


def test_resource_deleted_after_failed_update_is_recreated(site: OrchestrationHarness) -> None:
    site.make(template_of(disk=DISK))
    (disk,) = disk_ids(site)
    too_large = template_of(disk=resource(DISK["type"], size=100_000))
    assert site.change(too_large)["stack_status"] == "UPDATE_FAILED"
    assert site.call("DELETE", f"/volumes/{disk}", prefix="/volume/v3").status == 202
    site.run_until_idle()
    assert site.change(template_of(disk=DISK))["stack_status"] == "UPDATE_COMPLETE"
    assert disk_ids(site) - {disk}
