"""Tests that a stack can be deleted in any state, and that the last request wins."""

from __future__ import annotations

import pytest

from core.sql import rows
from ringstack.services.orchestration.db.stacks import RESOURCES
from ringstack.services.orchestration.engine.converge import ConvergePass
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)


def start_create(harness: OrchestrationHarness, template: object, **body: object) -> None:
    """Request a stack and run its first reconcile pass."""
    request = {"stack_name": "one", "template": template, **body}
    assert harness.stack("POST", "/stacks", request).status == 201
    harness.reconcile()


@pytest.mark.parametrize("after", [{"template": template_of(b=heat_test_resource())}, None])
def test_stale_reconcile_pass_changes_nothing(harness: OrchestrationHarness, after: object) -> None:
    """It neither rolls back a stack being deleted nor continues a cancelled update."""
    start_create(harness, template_of(a=slow_resource(5, fail=True)), disable_rollback=False)
    if after is not None:
        harness.finish()
        harness.change(template_of(a=heat_test_resource()))
        harness.stack("PUT", harness.path(), after)
    harness.env.advance(10)
    old = harness.row()
    if after is None:
        harness.stack("DELETE", harness.path())
    else:
        harness.stack("POST", f"{harness.path()}/actions", {"cancel_update": None})
    expected = harness.row()
    assert harness.run(ConvergePass(harness.stackd, old).run_once())
    assert harness.row() == expected
    status = "DELETE_COMPLETE" if after is None else "ROLLBACK_COMPLETE"
    assert harness.wait_for_stack()["stack_status"] == status


def test_resources_with_cyclic_dependencies_across_updates_are_deleted(
    harness: OrchestrationHarness,
) -> None:
    harness.create(template_of(a=heat_test_resource("b"), b=heat_test_resource()))
    failing = template_of(
        a=heat_test_resource(update_replace=True, value="n"),
        b=heat_test_resource("a", fail=True, value="n"),
    )
    assert harness.change(failing)["stack_status"] == "UPDATE_FAILED"
    assert harness.delete() == "DELETE_COMPLETE"


def test_invalid_wait_handle_does_not_block_deletion(harness: OrchestrationHarness) -> None:
    condition = resource("OS::Heat::WaitCondition", handle="a/b", timeout=5)
    assert harness.create(template_of(w=condition))["stack_status"] == "CREATE_FAILED"
    assert harness.delete() == "DELETE_COMPLETE"


def test_failure_does_not_wait_for_slow_resources(harness: OrchestrationHarness) -> None:
    """The stack and its nested stacks fail promptly."""
    wait = slow_resource(3000)
    group = resource("OS::Heat::ResourceGroup", resource_def=wait)
    started_us = harness.env.wall_us()
    stack = harness.create(template_of(bad=heat_test_resource(fail=True), wait=wait, group=group))
    assert stack["stack_status"] == "CREATE_FAILED"
    assert "resources.bad" in stack["stack_status_reason"]
    assert harness.env.wall_us() - started_us < 60_000_000
    all_stacks = harness.stack("GET", "/stacks?show_nested=1").body["stacks"]
    assert {entry["stack_status"] for entry in all_stacks} == {"CREATE_FAILED"}


def test_timed_out_deletion_fails_and_can_be_retried(
    harness: OrchestrationHarness,
) -> None:
    """The stack's timeout is one minute."""
    member = slow_resource(300, action="delete")
    group = resource("OS::Heat::ResourceGroup", count=1, resource_def=member)
    harness.create(template_of(group=group), timeout_mins=1)
    assert harness.delete() == "DELETE_FAILED"
    assert "resources.group" in harness.show_stack()["stack_status_reason"]
    harness.env.advance(300)
    assert harness.delete() == "DELETE_COMPLETE"


def test_group_deletion_timeout_starts_at_deletion(harness: OrchestrationHarness) -> None:
    """The age of the group does not matter."""
    member = slow_resource(30, action="delete")
    harness.create(
        template_of(group=resource("OS::Heat::ResourceGroup", count=1, resource_def=member))
    )
    harness.env.advance(100_000)
    assert harness.delete() == "DELETE_COMPLETE"


def test_deletion_waits_for_a_volume_being_created(harness: OrchestrationHarness) -> None:
    """Cinder rejects the deletion until the volume exists, which is not a failure."""
    start_create(harness, template_of(disk=resource("OS::Cinder::Volume", size=1)))
    harness.stack("DELETE", harness.path())
    harness.reconcile()
    assert harness.row()["status"] == "IN_PROGRESS"
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"


def test_deletion_error_includes_the_nested_path(harness: OrchestrationHarness) -> None:
    """A volume with a snapshot blocks the deletion until the snapshot is deleted."""
    volumes = "/volume/v3"
    disk = resource("OS::Cinder::Volume", size=1)
    harness.create(
        template_of(group=resource("OS::Heat::ResourceGroup", count=1, resource_def=disk))
    )
    (volume,) = harness.call("GET", "/volumes", prefix=volumes).body["volumes"]
    body = {"snapshot": {"volume_id": volume["id"]}}
    snapshot = harness.call("POST", "/snapshots", body, prefix=volumes).body["snapshot"]
    harness.run_until_idle()
    assert harness.delete() == "DELETE_FAILED"
    reason = harness.show_stack()["stack_status_reason"]
    assert "resources.group: Resource DELETE failed: resources.0: " in reason
    harness.call("DELETE", f"/snapshots/{snapshot['id']}", prefix=volumes)
    harness.run_until_idle()
    assert harness.delete() == "DELETE_COMPLETE"


def test_resource_limit_is_enforced_on_update(harness: OrchestrationHarness) -> None:
    """Resources of all nested stacks count towards the limit."""
    template = template_of(a=resource("OS::Heat::ResourceGroup", resource_def=heat_test_resource()))
    harness.create(template)

    async def fill() -> None:
        async with harness.database.write() as db:
            first, *_ = await rows.fetch_all(db, RESOURCES.select())
            copies = [{**first, "id": str(number), "replaced": True} for number in range(1998)]
            await rows.insert_all(db, RESOURCES, copies)

    async def empty() -> None:
        async with harness.database.write() as db:
            await rows.delete(db, RESOURCES, RESOURCES.c.replaced)

    harness.run(fill())
    template["resources"]["b"] = heat_test_resource()
    harness.stack("PUT", harness.path(), {"template": template})
    harness.reconcile()
    harness.run(empty())
    assert "Maximum resources per stack exceeded" in harness.wait_for_stack()["stack_status_reason"]
