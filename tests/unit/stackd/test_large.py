"""Tests that large stacks reconcile in few passes and can be updated at the limit."""

from __future__ import annotations

from typing import Any

from stackd.engine import converge
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)

GROUP = "OS::Heat::ResourceGroup"


def dependency_chain(value: str, count: int = 30) -> dict[str, Any]:
    """Return a dependency chain whose resources are replaced when `value` changes."""
    before = [None, *(f"r{n}" for n in range(count - 1))]
    definitions = [
        heat_test_resource(previous, value=value, update_replace=True) for previous in before
    ]
    return template_of(**{f"r{n}": definition for n, definition in enumerate(definitions)})


def count_passes(site: OrchestrationHarness) -> int:
    """Return the number of reconcile passes until the stack is complete."""
    root, count = site.row()["id"], 0
    while site.run(converge.reconcile_stack_tree(site.stackd, root)):
        count += 1
    assert site.row()["status"] == "COMPLETE"
    return count


def test_dependency_chain_does_not_need_one_pass_per_link(site: OrchestrationHarness) -> None:
    site.stack("POST", "/stacks", {"stack_name": "one", "template": dependency_chain("a")})
    assert count_passes(site) <= 2
    for method, path, body in (
        ("PUT", "", {"template": dependency_chain("b")}),
        ("POST", "/actions", {"suspend": None}),
        ("POST", "/actions", {"resume": None}),
        ("DELETE", "", None),
    ):
        assert site.stack(method, site.path() + path, body).status < 300
        assert count_passes(site) <= 2


def test_chain_stops_after_another_resource_fails(site: OrchestrationHarness) -> None:
    template = dependency_chain("a")
    template["resources"]["bad"] = heat_test_resource("r0", fail=True)
    assert site.make(template)["stack_status"] == "CREATE_FAILED"
    assert site.resources()["r1"]["physical_resource_id"]
    assert not site.resources().get("r2", {}).get("physical_resource_id")


def test_oversized_group_creates_nothing(site: OrchestrationHarness) -> None:
    """The group resource counts towards the limit too."""
    stack = site.make(
        template_of(group=resource(GROUP, resource_def=heat_test_resource(), count=1000))
    )
    assert "Maximum resources per stack exceeded" in stack["stack_status_reason"]
    listed = site.stack("GET", f"{site.path()}/resources?nested_depth=1").body["resources"]
    assert len(listed) == 1


def test_stack_at_resource_limit_can_be_updated(site: OrchestrationHarness) -> None:
    """A replaced resource briefly coexists with its replacement."""

    def build(value: str) -> dict[str, Any]:
        group = resource(GROUP, resource_def=resource("OS::Heat::None"), count=998)
        return template_of(group=group, one=heat_test_resource(value=value, update_replace=True))

    assert site.make(build("a"))["stack_status"] == "CREATE_COMPLETE"
    assert site.change(build("b"))["stack_status"] == "UPDATE_COMPLETE"
