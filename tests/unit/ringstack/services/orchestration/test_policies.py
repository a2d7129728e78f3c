"""Tests for deletion policies and for the update policies of groups."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.services.compute_harness import IMAGE, NETWORK
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    call_service,
    heat_test_resource,
    resource,
    template_of,
)

SNAPSHOT_POLICY = {"deletion_policy": "Snapshot"}


def test_snapshot_policy_keeps_a_backup_or_image(harness: OrchestrationHarness) -> None:
    """A dropped volume leaves a backup, and a deleted server leaves an image."""
    properties = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
    server = resource("OS::Nova::Server", **properties) | SNAPSHOT_POLICY
    harness.create(
        template_of(server=server, disk=resource("AWS::EC2::Volume", Size=1) | SNAPSHOT_POLICY)
    )
    disk = harness.resources()["disk"]["physical_resource_id"]
    images = {entry["id"] for entry in call_service(harness, "GET", "/image/v2/images")["images"]}
    assert harness.change(template_of(server=server))["stack_status"] == "UPDATE_COMPLETE"
    assert call_service(harness, "GET", f"/volume/v3/volumes/{disk}") == 404
    assert harness.delete() == "DELETE_COMPLETE"
    (backup,) = call_service(harness, "GET", "/volume/v3/backups/detail")["backups"]
    (image,) = (
        entry
        for entry in call_service(harness, "GET", "/image/v2/images")["images"]
        if entry["id"] not in images
    )
    assert (backup["volume_id"], backup["status"], image["status"]) == (disk, "available", "active")
    call_service(harness, "DELETE", f"/volume/v3/backups/{backup['id']}")
    call_service(harness, "DELETE", f"/image/v2/images/{image['id']}")


def test_volume_is_kept_while_its_backup_fails(harness: OrchestrationHarness) -> None:
    """Repeated deletions keep failing. An externally deleted volume needs no backup."""
    harness.create(template_of(disk=resource("OS::Cinder::Volume", size=1) | SNAPSHOT_POLICY))
    path = f"/volume/v3/volumes/{harness.resources()['disk']['physical_resource_id']}"
    call_service(harness, "POST", f"{path}/action", {"os-reset_status": {"status": "error"}})
    assert [harness.delete(), harness.delete()] == ["DELETE_FAILED"] * 2
    assert call_service(harness, "DELETE", path) is None
    harness.run_until_idle()
    assert harness.delete() == "DELETE_COMPLETE"


def test_snapshot_policy_is_rejected_if_unsupported(harness: OrchestrationHarness) -> None:
    """An image does not capture a volume that is deleted with its server."""
    disks = [{"volume_size": 1, "delete_on_termination": True}]
    server = resource("OS::Nova::Server", flavor="f1", image=IMAGE, block_device_mapping_v2=disks)
    for definition in (heat_test_resource(), resource("OS::Nova::Server", flavor="f1"), server):
        reply = harness.stack(
            "POST", "/validate", {"template": template_of(one=definition | SNAPSHOT_POLICY)}
        )
        assert "deletion policy not supported" in reply.body["error"]["message"]


def test_resource_facade_exposes_the_parent_resource(harness: OrchestrationHarness) -> None:
    """The deletion policy and the whole property map may come from parameters."""
    names = ("metadata", "deletion_policy")
    inner = template_of({name: {"resource_facade": name} for name in names})
    inner["parameters"] = {"n": {"type": "number"}}
    definition = {"type": "i.yaml", "metadata": {"a": "b"}, "properties": {"get_param": "all"}}
    definition["deletion_policy"] = {"get_param": "policy"}
    template = template_of({name: {"get_attr": ["one", name]} for name in names}, one=definition)
    template["parameters"] = {"policy": {"type": "string"}, "all": {"type": "json"}}
    values = {"policy": "retain", "all": {"n": 1}}
    harness.create(template, files={"i.yaml": json.dumps(inner)}, parameters=values)
    assert harness.outputs() == {"metadata": {"a": "b"}, "deletion_policy": "Retain"}
    harness.stack("PATCH", harness.path(), {"parameters": {"policy": "delete"}})
    harness.finish()
    assert harness.outputs()["deletion_policy"] == "Delete"


@pytest.mark.parametrize(
    "rolling",
    [{"rolling_update": {"pause_time": 60}}, {"AutoScalingRollingUpdate": {"PauseTime": "PT1M"}}],
)
def test_group_pauses_between_batches(
    harness: OrchestrationHarness, rolling: dict[str, Any]
) -> None:
    """The pause applies on create and update, but not when the group only grows."""

    def template(value: str, count: int = 2) -> dict[str, Any]:
        group = resource(
            "OS::Heat::ResourceGroup", count=count, resource_def=heat_test_resource(value=value)
        )
        policy = {**rolling, "batch_create": {"pause_time": 60}}
        return template_of(group=group | {"update_policy": policy})

    def outputs_over_time() -> list[list[str]]:
        snapshots = []
        for seconds in (0, 50, 11):
            harness.env.advance(seconds)
            harness.reconcile()
            body = harness.stack(
                "GET", f"{harness.path()}/resources?nested_depth=1&with_detail=1"
            ).body
            members = [row for row in body["resources"] if row["resource_name"] != "group"]
            snapshots.append(sorted(member["attributes"]["output"] for member in members))
        return snapshots

    harness.stack("POST", "/stacks", {"stack_name": "one", "template": template("a")})
    assert outputs_over_time() == [["a"], ["a"], ["a", "a"]]
    harness.stack("PUT", harness.path(), {"template": template("b")})
    assert outputs_over_time() == [["a", "b"], ["a", "b"], ["b", "b"]]
    harness.env.advance(1)
    harness.stack("PUT", harness.path(), {"template": template("b", 4)})
    assert outputs_over_time()[0] == ["b"] * 4


@pytest.mark.parametrize("policy", ["Snapshot", "Retain"])
def test_failed_server_is_not_deleted_to_free_its_port(
    harness: OrchestrationHarness, policy: str
) -> None:
    """The replacement fails until the user has dealt with the failed server."""

    def template(text: str) -> dict[str, Any]:
        properties = {
            "flavor": "f1",
            "image": IMAGE,
            "networks": [{"port": {"get_resource": "port"}}],
        }
        server = resource("OS::Nova::Server", user_data=text, **properties)
        policies = {"deletion_policy": policy if text == "a" else "Delete"}
        port = resource("OS::Neutron::Port", network=NETWORK)
        return template_of(port=port, server=server | policies)

    harness.create(template("a"))
    path = f"/compute/v2.1/servers/{harness.resources()['server']['physical_resource_id']}"
    call_service(harness, "POST", f"{path}/action", {"os-resetState": {"state": "error"}})
    assert policy in harness.change(template("b"))["stack_status_reason"]
    assert call_service(harness, "GET", path)["server"]["status"] == "ERROR"
    call_service(harness, "DELETE", path)
    harness.run_until_idle()
    assert harness.change(template("b"))["stack_status"] == "UPDATE_COMPLETE"
