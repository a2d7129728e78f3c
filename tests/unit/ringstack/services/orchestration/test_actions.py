"""Tests for the stack actions check, suspend and resume."""

from __future__ import annotations

from tests.support.services.compute_harness import IMAGE, NETWORK
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.stack_operations import run_action


def test_servers_are_suspended_and_resumed(harness: OrchestrationHarness) -> None:
    """Servers in groups are included, and a suspended stack rejects updates."""
    server = resource("OS::Nova::Server", flavor="f1", image=IMAGE, networks=[{"network": NETWORK}])
    group = resource("OS::Heat::ResourceGroup", count=1, resource_def=server)
    template = template_of(group=group, after=heat_test_resource("group"))
    harness.create(template)
    assert run_action(harness, "suspend") == "SUSPEND_COMPLETE"
    (server_detail,) = harness.call("GET", "/servers/detail").body["servers"]
    assert server_detail["status"] == "SUSPENDED"
    assert harness.stack("PUT", harness.path(), {"template": template}).status == 400
    assert run_action(harness, "resume") == "RESUME_COMPLETE"
    assert harness.status(server_detail["id"]) == "ACTIVE"
    assert harness.change(template)["stack_status"] == "UPDATE_COMPLETE"
    assert [row["id"] for row in harness.call("GET", "/servers").body["servers"]] == [
        server_detail["id"]
    ]


def test_suspended_stack_cannot_be_restored(harness: OrchestrationHarness) -> None:
    """The restore would fail at the server, which could then no longer be resumed."""
    server = resource("OS::Nova::Server", flavor="f1", image=IMAGE, networks=[{"network": NETWORK}])
    harness.create(template_of(server=server))
    snapshot_id = harness.stack("POST", f"{harness.path()}/snapshots", {"name": "first"}).body["id"]
    assert harness.wait_for_stack()["stack_status"] == "SNAPSHOT_COMPLETE"
    path = f"{harness.path()}/snapshots/{snapshot_id}/restore"
    assert run_action(harness, "suspend") == "SUSPEND_COMPLETE"
    assert harness.stack("POST", path).status == 400
    assert run_action(harness, "resume") == "RESUME_COMPLETE"
    assert harness.stack("POST", path).status == 202
    assert harness.wait_for_stack()["stack_status"] == "RESTORE_COMPLETE"


def test_only_unhealthy_group_members_are_replaced(harness: OrchestrationHarness) -> None:
    """Failed or missing members are replaced. Marking the whole group replaces all."""
    group = resource(
        "OS::Heat::ResourceGroup", count=3, resource_def=heat_test_resource(fail="%index%")
    )
    template = template_of(group=group)
    assert harness.create(template)["stack_status"] == "CREATE_FAILED"

    def members() -> dict[str, str]:
        resource_rows = harness.stack("GET", f"{harness.path()}/resources?nested_depth=1").body[
            "resources"
        ]
        return {row["resource_name"]: row["physical_resource_id"] for row in resource_rows}

    before = members()
    group["properties"]["resource_def"] = heat_test_resource()
    assert harness.change(template)["stack_status"] == "UPDATE_COMPLETE"
    after = members()
    assert {name for name in before if before[name] == after[name]} == {"group", "0"}
    path = f"{harness.path()}/resources/group"
    assert harness.stack("PATCH", path, {"mark_unhealthy": True}).status == 200
    assert harness.change(template)["stack_status"] == "UPDATE_COMPLETE"
    assert not members().items() & after.items()


def test_check_finds_deleted_resource_and_update_recreates_it(
    harness: OrchestrationHarness,
) -> None:
    template = template_of(disk=resource("OS::Cinder::Volume", size=1), other=heat_test_resource())
    harness.create(template)
    assert run_action(harness, "check") == "CHECK_COMPLETE"
    before = harness.resources()
    harness.call(
        "DELETE", f"/volumes/{before['disk']['physical_resource_id']}", prefix="/volume/v3"
    )
    harness.run_until_idle()
    assert run_action(harness, "check") == "CHECK_FAILED"
    assert "resources.disk" in harness.show_stack()["stack_status_reason"]
    assert harness.change(template)["stack_status"] == "UPDATE_COMPLETE"
    after = harness.resources()
    same = [
        name
        for name in after
        if after[name]["physical_resource_id"] == before[name]["physical_resource_id"]
    ]
    assert same == ["other"]
