"""Requests that Heat's clients send, and fields that they read."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.services.compute_harness import PROJECTS
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.snapshots import DISK
from tests.unit.ringstack.services.orchestration.stack_operations import volume_ids

FILES = {"part.yaml": json.dumps(template_of(disk=DISK))}


def adopt(
    harness: OrchestrationHarness, template: dict[str, Any], resources: dict[str, Any]
) -> dict[str, Any]:
    data = json.dumps({"template": template, "resources": resources})
    body = {"stack_name": "one", "files": FILES, "adopt_stack_data": data}
    assert harness.stack("POST", "/stacks", body).status == 201
    return harness.wait_for_stack()


def test_nested_stack_is_adopted_from_heats_format(harness: OrchestrationHarness) -> None:
    body = {"volume": {"size": 1}}
    volume_id = harness.call("POST", "/volumes", body, prefix="/volume/v3").body["volume"]["id"]
    harness.run_until_idle()
    nested = {"name": "part", "resources": {"disk": {"resource_id": volume_id}}}
    stack = adopt(harness, template_of(part=resource("part.yaml")), {"part": nested})
    assert (stack["stack_status"], volume_ids(harness)) == ("ADOPT_COMPLETE", {volume_id})
    assert (harness.delete(), volume_ids(harness)) == ("DELETE_COMPLETE", set())


@pytest.mark.parametrize(
    ("definition", "resources"),
    [
        (DISK, {}),
        (DISK, {"it": {"resource_id": None}}),
        (DISK, {"it": {"resources": {}}}),
        (resource("part.yaml"), {"it": {"resource_id": "stack"}}),
        (resource("OS::Swift::Container"), {"it": {"resource_id": "missing"}}),
    ],
)
def test_adoption_never_creates_a_missing_resource(
    harness: OrchestrationHarness, definition: dict[str, Any], resources: dict[str, Any]
) -> None:
    stack = adopt(harness, template_of(it=definition), resources)
    assert (stack["stack_status"], volume_ids(harness)) == ("ADOPT_FAILED", set())


@pytest.mark.parametrize("body", [b"null", b""])
def test_signal_without_data_scales_a_group(harness: OrchestrationHarness, body: bytes) -> None:
    group = resource(
        "OS::Heat::AutoScalingGroup", min_size=1, max_size=3, resource=heat_test_resource()
    )
    policy = resource(
        "OS::Heat::ScalingPolicy",
        adjustment_type="change_in_capacity",
        scaling_adjustment=1,
        auto_scaling_group_id={"get_resource": "group"},
    )
    harness.create(template_of(group=group, grow=policy))
    path, prefix = (
        f"{harness.path()}/resources/grow/signal",
        f"/orchestration/v1/{PROJECTS['demo']}",
    )
    assert harness.call("POST", path, raw=body, prefix=prefix).status == 200
    harness.finish()
    assert harness.resources()["group"]["attributes"]["current_size"] == 2


def test_patch_unsets_a_parameter_that_the_template_dropped(harness: OrchestrationHarness) -> None:
    def template(*names: str) -> dict[str, Any]:
        return {**template_of(), "parameters": {name: {"type": "string"} for name in names}}

    harness.create(template("kept", "dropped"), parameters={"kept": "a", "dropped": "b"})
    explicit = {"template": template("kept"), "parameters": {"dropped": "c"}}
    assert harness.stack("PATCH", harness.path(), explicit).status == 400
    assert harness.stack("PATCH", harness.path(), {"template": template("kept")}).status == 202
    parameters = harness.wait_for_stack()["parameters"]
    assert (parameters["kept"], "dropped" in parameters) == ("a", False)


def test_administrator_addresses_another_projects_stack_by_name_and_id(
    harness: OrchestrationHarness,
) -> None:
    harness.create(template_of(a=heat_test_resource()))
    assert harness.stack("GET", harness.path(), who="other").status == 404
    assert harness.stack("GET", harness.path(), who="admin").status == 200
    body = {"template": template_of(a=heat_test_resource(value="b"))}
    assert harness.stack("PUT", harness.path(), body, who="admin").status == 202
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
    # Administrator rights do not carry over to another project's stack.
    assert not harness.row()["definition"]["admins"]


def test_restricted_resource_keeps_its_status(harness: OrchestrationHarness) -> None:
    restrictions = {"resource_registry": {"resources": {"a": {"restricted_actions": "replace"}}}}
    harness.create(template_of(a=heat_test_resource()), environment=restrictions)
    stack = harness.change(
        template_of(a=heat_test_resource(update_replace=True)), environment=restrictions
    )
    assert stack["stack_status"] == "UPDATE_FAILED"
    assert harness.resources()["a"]["resource_status"] == "CREATE_COMPLETE"


def test_nested_resources_name_their_parent(harness: OrchestrationHarness) -> None:
    request: dict[str, Any] = {
        "files": {"part.yaml": json.dumps(template_of(leaf=heat_test_resource()))},
        "environment": {"resource_registry": {"My::Old": "part.yaml", "My::New": "part.yaml"}},
    }
    harness.create(template_of(part=resource("My::Old")), **request)
    harness.change(template_of(part=resource("My::New")), **request)
    part, leaf = harness.stack("GET", f"{harness.path()}/resources?nested_depth=1").body[
        "resources"
    ]
    assert (part["resource_type"], "parent_resource" in part) == ("My::New", False)
    nested = "/stacks/{0}/{0}".format(part["physical_resource_id"])
    detail = harness.stack("GET", f"{nested}/resources/leaf").body["resource"]
    assert leaf["parent_resource"] == detail["parent_resource"] == "part"
    assert harness.stack("DELETE", nested).status == 409
