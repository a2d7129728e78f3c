"""What is said beside a resource's properties: how it goes, and how fast a group is changed."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.compute_harness import IMAGE, NETWORK
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    ask,
    for_test,
    resource,
    template_of,
)

COPIED = {"deletion_policy": "Snapshot"}


def test_a_copy_stays_of_what_goes(site: OrchestrationHarness) -> None:
    """A backup of a volume that an update drops, an image of a server whose stack is deleted."""
    given = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
    server = resource("OS::Nova::Server", **given) | COPIED
    site.make(template_of(server=server, disk=resource("AWS::EC2::Volume", Size=1) | COPIED))
    disk = site.resources()["disk"]["physical_resource_id"]
    images = {one["id"] for one in ask(site, "GET", "/image/v2/images")["images"]}
    assert site.change(template_of(server=server))["stack_status"] == "UPDATE_COMPLETE"
    assert ask(site, "GET", f"/volume/v3/volumes/{disk}") == 404
    assert site.delete() == "DELETE_COMPLETE"
    (backup,) = ask(site, "GET", "/volume/v3/backups/detail")["backups"]
    (image,) = (
        one for one in ask(site, "GET", "/image/v2/images")["images"] if one["id"] not in images
    )
    assert (backup["volume_id"], backup["status"], image["status"]) == (disk, "available", "active")
    ask(site, "DELETE", f"/volume/v3/backups/{backup['id']}")
    ask(site, "DELETE", f"/image/v2/images/{image['id']}")


def test_without_its_copy_a_volume_stays(site: OrchestrationHarness) -> None:
    """However often its stack is deleted; one that has gone by hand needs none."""
    site.make(template_of(disk=resource("OS::Cinder::Volume", size=1) | COPIED))
    path = f"/volume/v3/volumes/{site.resources()['disk']['physical_resource_id']}"
    ask(site, "POST", f"{path}/action", {"os-reset_status": {"status": "error"}})
    assert [site.delete(), site.delete()] == ["DELETE_FAILED"] * 2
    assert ask(site, "DELETE", path) is None
    site.settle()
    assert site.delete() == "DELETE_COMPLETE"


def test_what_cannot_be_copied_is_refused(site: OrchestrationHarness) -> None:
    """An image has nothing of a volume that goes with its server."""
    disks = [{"volume_size": 1, "delete_on_termination": True}]
    server = resource("OS::Nova::Server", flavor="f1", image=IMAGE, block_device_mapping_v2=disks)
    for one in (for_test(), resource("OS::Nova::Server", flavor="f1"), server):
        reply = site.stack("POST", "/validate", {"template": template_of(one=one | COPIED)})
        assert "deletion policy not supported" in reply.body["error"]["message"]


def test_a_stack_within_knows_the_resource_that_it_is(site: OrchestrationHarness) -> None:
    """Whose policy, and all of whose properties, may be a parameter."""
    names = ("metadata", "deletion_policy")
    inner = template_of({name: {"resource_facade": name} for name in names})
    inner["parameters"] = {"n": {"type": "number"}}
    one = {"type": "i.yaml", "metadata": {"a": "b"}, "properties": {"get_param": "all"}}
    one["deletion_policy"] = {"get_param": "policy"}
    template = template_of({name: {"get_attr": ["one", name]} for name in names}, one=one)
    template["parameters"] = {"policy": {"type": "string"}, "all": {"type": "json"}}
    given = {"policy": "retain", "all": {"n": 1}}
    site.make(template, files={"i.yaml": json.dumps(inner)}, parameters=given)
    assert site.told() == {"metadata": {"a": "b"}, "deletion_policy": "Retain"}
    site.stack("PATCH", site.path(), {"parameters": {"policy": "delete"}})
    site.finish()
    assert site.told()["deletion_policy"] == "Delete"


@pytest.mark.parametrize(
    "rolling",
    [{"rolling_update": {"pause_time": 60}}, {"AutoScalingRollingUpdate": {"PauseTime": "PT1M"}}],
)
def test_a_group_pauses_between_its_members(
    site: OrchestrationHarness, rolling: dict[str, Any]
) -> None:
    """When they are made and changed, and not when there are only more of them."""

    def template(value: str, count: int = 2) -> dict[str, Any]:
        group = resource("OS::Heat::ResourceGroup", count=count, resource_def=for_test(value=value))
        policy = {**rolling, "batch_create": {"pause_time": 60}}
        return template_of(group=group | {"update_policy": policy})

    def steps() -> list[list[str]]:
        found = []
        for seconds in (0, 50, 11):
            site.env.advance(seconds)
            site.look()
            held = site.stack("GET", f"{site.path()}/resources?nested_depth=1&with_detail=1").body
            members = [one for one in held["resources"] if one["resource_name"] != "group"]
            found.append(sorted(one["attributes"]["output"] for one in members))
        return found

    site.stack("POST", "/stacks", {"stack_name": "one", "template": template("a")})
    assert steps() == [["a"], ["a"], ["a", "a"]]
    site.stack("PUT", site.path(), {"template": template("b")})
    assert steps() == [["a", "b"], ["a", "b"], ["b", "b"]]
    site.env.advance(1)
    site.stack("PUT", site.path(), {"template": template("b", 4)})
    assert steps()[0] == ["b"] * 4


@pytest.mark.parametrize("policy", ["Snapshot", "Retain"])
def test_a_failed_server_is_not_removed_for_its_port(
    site: OrchestrationHarness, policy: str
) -> None:
    """Its successor waits until its user has seen to it."""

    def template(text: str) -> dict[str, Any]:
        given = {"flavor": "f1", "image": IMAGE, "networks": [{"port": {"get_resource": "port"}}]}
        server = resource("OS::Nova::Server", user_data=text, **given)
        policies = {"deletion_policy": policy if text == "a" else "Delete"}
        port = resource("OS::Neutron::Port", network=NETWORK)
        return template_of(port=port, server=server | policies)

    site.make(template("a"))
    path = f"/compute/v2.1/servers/{site.resources()['server']['physical_resource_id']}"
    ask(site, "POST", f"{path}/action", {"os-resetState": {"state": "error"}})
    assert policy in site.change(template("b"))["stack_status_reason"]
    assert ask(site, "GET", path)["server"]["status"] == "ERROR"
    ask(site, "DELETE", path)
    site.settle()
    assert site.change(template("b"))["stack_status"] == "UPDATE_COMPLETE"
