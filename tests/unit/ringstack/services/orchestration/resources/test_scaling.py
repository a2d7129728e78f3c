"""Tests for auto-scaling groups and scaling policies."""

from __future__ import annotations

import json
from typing import Any

from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)


def scaling_template(**more: Any) -> dict[str, Any]:
    """Return a template with a group and a policy that grows it by one."""
    sizes = {"min_size": 1, "max_size": 3, "desired_capacity": 1}
    group = resource("OS::Heat::AutoScalingGroup", **sizes, resource=heat_test_resource(**more))
    policy = {"adjustment_type": "change_in_capacity", "scaling_adjustment": 1}
    policy["auto_scaling_group_id"] = {"get_resource": "group"}
    return template_of(
        {"size": {"get_attr": ["group", "current_size"]}},
        group=group,
        more=resource("OS::Heat::ScalingPolicy", **policy),
    )


def send_signal(harness: OrchestrationHarness, path: str) -> int:
    """Signal the scaling policy and return the response status."""
    return harness.stack("POST", f"{path}/resources/more/signal", {}).status


def test_failed_scaling_reverts_to_the_previous_size(harness: OrchestrationHarness) -> None:
    """Other resources are unaffected, and the next signal starts from that size."""
    template = scaling_template(fail="%index%")
    template["resources"]["keep"] = heat_test_resource()
    harness.create(template, disable_rollback=False)
    original_id = harness.resources()["keep"]["physical_resource_id"]
    for _ in range(2):
        assert send_signal(harness, harness.path()) == 200
        assert harness.wait_for_stack()["stack_status"] == "ROLLBACK_COMPLETE"
        assert harness.outputs() == {"size": 1}
    assert harness.resources()["keep"]["physical_resource_id"] == original_id


def test_signal_does_not_revive_a_stack_being_deleted(harness: OrchestrationHarness) -> None:
    """This holds during the parent's deletion and after that has failed."""
    inner = json.dumps(scaling_template())
    last = slow_resource(120, action="delete", depends_on="inner")
    harness.create(
        template_of(inner={"type": "inner.yaml"}, last=last),
        files={"inner.yaml": inner},
        timeout_mins=1,
    )
    path = harness.stack("GET", "/stacks?show_nested=1").body["stacks"]
    names = {stack["id"]: stack["stack_name"] for stack in path}
    nested_id = harness.resources()["inner"]["physical_resource_id"]
    harness.stack("DELETE", harness.path())
    harness.reconcile()
    assert send_signal(harness, f"/stacks/{names[nested_id]}/{nested_id}") == 400
    assert harness.wait_for_stack()["stack_status"] == "DELETE_FAILED"
    assert send_signal(harness, f"/stacks/{names[nested_id]}/{nested_id}") == 400
    harness.env.advance(120)
    assert harness.delete() == "DELETE_COMPLETE"


def test_a_group_grows_and_shrinks_by_its_policies(harness: OrchestrationHarness) -> None:
    """The size stays within its bounds and survives a template update."""
    policy = {
        "auto_scaling_group_id": {"get_resource": "group"},
        "adjustment_type": "change_in_capacity",
    }
    template: dict[str, Any] = {
        "heat_template_version": "2018-08-31",
        "resources": {
            "group": {
                "type": "OS::Heat::AutoScalingGroup",
                "properties": {
                    "min_size": 1,
                    "max_size": 3,
                    "resource": {"type": "OS::Heat::TestResource"},
                },
            },
            "up": {
                "type": "OS::Heat::ScalingPolicy",
                "properties": {**policy, "scaling_adjustment": 2},
            },
            "down": {
                "type": "OS::Heat::ScalingPolicy",
                "properties": {**policy, "scaling_adjustment": -1},
            },
        },
        "outputs": {
            "size": {"value": {"get_attr": ["group", "current_size"]}},
            "up": {"value": {"get_attr": ["up", "signal_url"]}},
            "down": {"value": {"get_attr": ["down", "signal_url"]}},
        },
    }

    def outputs_of(stack: dict[str, Any]) -> dict[str, Any]:
        return {output["output_key"]: output["output_value"] for output in stack["outputs"]}

    first = outputs_of(harness.create(template))
    assert first["size"] == 1
    for policy_name, size in (("up", 3), ("up", 3), ("down", 2)):
        path = first[policy_name].removeprefix("http://169.254.169.254")
        assert harness.call("POST", path, {}, who=None, prefix="/orchestration").status == 200
        assert outputs_of(harness.wait_for_stack())["size"] == size
    template["resources"]["more"] = {"type": "OS::Heat::TestResource"}
    path = f"/stacks/one/{harness.show_stack()['id']}"
    assert harness.stack("PATCH", path, {"template": template}).status == 202
    updated = harness.wait_for_stack()
    assert (updated["stack_status"], outputs_of(updated)["size"]) == ("UPDATE_COMPLETE", 2)
