"""Tests for deletion policies and for the update policies of groups."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.compute_harness import IMAGE, NETWORK
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    call_service,
    heat_test_resource,
    resource,
    template_of,
)

SNAPSHOT_POLICY = {"deletion_policy": "Snapshot"}


def test_snapshot_policy_keeps_a_backup_or_image(site: OrchestrationHarness) -> None:
    """A dropped volume leaves a backup, and a deleted server leaves an image."""
    properties = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
    server = resource("OS::Nova::Server", **properties) | SNAPSHOT_POLICY
    site.make(
        template_of(server=server, disk=resource("AWS::EC2::Volume", Size=1) | SNAPSHOT_POLICY)
    )
    disk = site.resources()["disk"]["physical_resource_id"]
    images = {entry["id"] for entry in call_service(site, "GET", "/image/v2/images")["images"]}
    assert site.change(template_of(server=server))["stack_status"] == "UPDATE_COMPLETE"
    assert call_service(site, "GET", f"/volume/v3/volumes/{disk}") == 404
    assert site.delete() == "DELETE_COMPLETE"
    (backup,) = call_service(site, "GET", "/volume/v3/backups/detail")["backups"]
    (image,) = (
        entry
        for entry in call_service(site, "GET", "/image/v2/images")["images"]
        if entry["id"] not in images
    )
    assert (backup["volume_id"], backup["status"], image["status"]) == (disk, "available", "active")
    call_service(site, "DELETE", f"/volume/v3/backups/{backup['id']}")
    call_service(site, "DELETE", f"/image/v2/images/{image['id']}")


def test_volume_is_kept_while_its_backup_fails(site: OrchestrationHarness) -> None:
    """Repeated deletions keep failing. An externally deleted volume needs no backup."""
    site.make(template_of(disk=resource("OS::Cinder::Volume", size=1) | SNAPSHOT_POLICY))
    path = f"/volume/v3/volumes/{site.resources()['disk']['physical_resource_id']}"
    call_service(site, "POST", f"{path}/action", {"os-reset_status": {"status": "error"}})
    assert [site.delete(), site.delete()] == ["DELETE_FAILED"] * 2
    assert call_service(site, "DELETE", path) is None
    site.run_until_idle()
    assert site.delete() == "DELETE_COMPLETE"


def test_snapshot_policy_is_rejected_if_unsupported(site: OrchestrationHarness) -> None:
    """An image does not capture a volume that is deleted with its server."""
    disks = [{"volume_size": 1, "delete_on_termination": True}]
    server = resource("OS::Nova::Server", flavor="f1", image=IMAGE, block_device_mapping_v2=disks)
    for definition in (heat_test_resource(), resource("OS::Nova::Server", flavor="f1"), server):
        reply = site.stack(
            "POST", "/validate", {"template": template_of(one=definition | SNAPSHOT_POLICY)}
        )
        assert "deletion policy not supported" in reply.body["error"]["message"]


def test_resource_facade_exposes_the_parent_resource(site: OrchestrationHarness) -> None:
    """The deletion policy and the whole property map may come from parameters."""
    names = ("metadata", "deletion_policy")
    inner = template_of({name: {"resource_facade": name} for name in names})
    inner["parameters"] = {"n": {"type": "number"}}
    definition = {"type": "i.yaml", "metadata": {"a": "b"}, "properties": {"get_param": "all"}}
    definition["deletion_policy"] = {"get_param": "policy"}
    template = template_of({name: {"get_attr": ["one", name]} for name in names}, one=definition)
    template["parameters"] = {"policy": {"type": "string"}, "all": {"type": "json"}}
    values = {"policy": "retain", "all": {"n": 1}}
    site.make(template, files={"i.yaml": json.dumps(inner)}, parameters=values)
    assert site.told() == {"metadata": {"a": "b"}, "deletion_policy": "Retain"}
    site.stack("PATCH", site.path(), {"parameters": {"policy": "delete"}})
    site.finish()
    assert site.told()["deletion_policy"] == "Delete"


@pytest.mark.parametrize(
    "rolling",
    [{"rolling_update": {"pause_time": 60}}, {"AutoScalingRollingUpdate": {"PauseTime": "PT1M"}}],
)
def test_group_pauses_between_batches(site: OrchestrationHarness, rolling: dict[str, Any]) -> None:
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
            site.env.advance(seconds)
            site.look()
            body = site.stack("GET", f"{site.path()}/resources?nested_depth=1&with_detail=1").body
            members = [row for row in body["resources"] if row["resource_name"] != "group"]
            snapshots.append(sorted(member["attributes"]["output"] for member in members))
        return snapshots

    site.stack("POST", "/stacks", {"stack_name": "one", "template": template("a")})
    assert outputs_over_time() == [["a"], ["a"], ["a", "a"]]
    site.stack("PUT", site.path(), {"template": template("b")})
    assert outputs_over_time() == [["a", "b"], ["a", "b"], ["b", "b"]]
    site.env.advance(1)
    site.stack("PUT", site.path(), {"template": template("b", 4)})
    assert outputs_over_time()[0] == ["b"] * 4


@pytest.mark.parametrize("policy", ["Snapshot", "Retain"])
def test_failed_server_is_not_deleted_to_free_its_port(
    site: OrchestrationHarness, policy: str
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

    site.make(template("a"))
    path = f"/compute/v2.1/servers/{site.resources()['server']['physical_resource_id']}"
    call_service(site, "POST", f"{path}/action", {"os-resetState": {"state": "error"}})
    assert policy in site.change(template("b"))["stack_status_reason"]
    assert call_service(site, "GET", path)["server"]["status"] == "ERROR"
    call_service(site, "DELETE", path)
    site.run_until_idle()
    assert site.change(template("b"))["stack_status"] == "UPDATE_COMPLETE"
