"""Groups whose size policies change."""

from __future__ import annotations

import json
from typing import Any

from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    slow,
    template_of,
)


def group_of(**more: Any) -> dict[str, Any]:
    """A group, and a policy by which it grows by one."""
    sizes = {"min_size": 1, "max_size": 3, "desired_capacity": 1}
    group = resource("OS::Heat::AutoScalingGroup", **sizes, resource=for_test(**more))
    policy = {"adjustment_type": "change_in_capacity", "scaling_adjustment": 1}
    policy["auto_scaling_group_id"] = {"get_resource": "group"}
    return template_of(
        {"size": {"get_attr": ["group", "current_size"]}},
        group=group,
        more=resource("OS::Heat::ScalingPolicy", **policy),
    )


def signal(site: OrchestrationHarness, path: str) -> int:
    """Ask a policy for more; the answer's status."""
    return site.stack("POST", f"{path}/resources/more/signal", {}).status


def test_a_size_that_cannot_be_reached_is_given_up(site: OrchestrationHarness) -> None:
    """Nothing else in the stack suffers; the next alarm begins where the group is."""
    template = group_of(fail="%index%")
    template["resources"]["keep"] = for_test()
    site.make(template, disable_rollback=False)
    kept = site.resources()["keep"]["physical_resource_id"]
    for _ in range(2):
        assert signal(site, site.path()) == 200
        assert site.made()["stack_status"] == "ROLLBACK_COMPLETE"
        assert site.told() == {"size": 1}
    assert site.resources()["keep"]["physical_resource_id"] == kept


def test_an_alarm_brings_nothing_back(site: OrchestrationHarness) -> None:
    """Neither while the stack around it goes, nor after that has failed."""
    inner = json.dumps(group_of())
    last = slow(120, action="delete", depends_on="inner")
    site.make(
        template_of(inner={"type": "inner.yaml"}, last=last),
        files={"inner.yaml": inner},
        timeout_mins=1,
    )
    path = site.stack("GET", "/stacks?show_nested=1").body["stacks"]
    names = {one["id"]: one["stack_name"] for one in path}
    within = site.resources()["inner"]["physical_resource_id"]
    site.stack("DELETE", site.path())
    site.look()
    assert signal(site, f"/stacks/{names[within]}/{within}") == 400
    assert site.made()["stack_status"] == "DELETE_FAILED"
    assert signal(site, f"/stacks/{names[within]}/{within}") == 400
    site.env.advance(120)
    assert site.delete() == "DELETE_COMPLETE"


def test_a_group_grows_and_shrinks_by_its_policies(site: OrchestrationHarness) -> None:
    """Within its bounds; an update of the template leaves its size."""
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

    def told(shown: dict[str, Any]) -> dict[str, Any]:
        return {one["output_key"]: one["output_value"] for one in shown["outputs"]}

    first = told(site.make(template))
    assert first["size"] == 1
    for which, size in (("up", 3), ("up", 3), ("down", 2)):
        path = first[which].removeprefix("http://169.254.169.254")
        assert site.call("POST", path, {}, who=None, prefix="/orchestration").status == 200
        assert told(site.made())["size"] == size
    template["resources"]["more"] = {"type": "OS::Heat::TestResource"}
    path = f"/stacks/one/{site.seen_stack()['id']}"
    assert site.stack("PATCH", path, {"template": template}).status == 202
    shown = site.made()
    assert (shown["stack_status"], told(shown)["size"]) == ("UPDATE_COMPLETE", 2)
