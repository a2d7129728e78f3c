"""Tests that large stacks reconcile in few passes and can be updated at the limit."""

from __future__ import annotations

from typing import Any

import pytest

from ringstack.services.orchestration.engine import converge
from tests.support.services.orchestration_harness import (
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


def count_passes(harness: OrchestrationHarness) -> int:
    """Return the number of reconcile passes until the stack is complete."""
    root, count = harness.row()["id"], 0
    while harness.run(converge.reconcile_stack_tree(harness.stackd, root)):
        count += 1
    assert harness.row()["status"] == "COMPLETE"
    return count


def test_dependency_chain_does_not_need_one_pass_per_link(
    harness: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    # On a slow machine, the time slice would end a pass early.
    monkeypatch.setattr(
        "ringstack.services.orchestration.engine.reconcile_pass.TIME_SLICE_US", 3600 * 10**6
    )
    harness.stack("POST", "/stacks", {"stack_name": "one", "template": dependency_chain("a")})
    assert count_passes(harness) <= 2
    for method, path, body in (
        ("PUT", "", {"template": dependency_chain("b")}),
        ("POST", "/actions", {"suspend": None}),
        ("POST", "/actions", {"resume": None}),
        ("DELETE", "", None),
    ):
        assert harness.stack(method, harness.path() + path, body).status < 300
        assert count_passes(harness) <= 2


def test_chain_stops_after_another_resource_fails(harness: OrchestrationHarness) -> None:
    template = dependency_chain("a")
    template["resources"]["bad"] = heat_test_resource("r0", fail=True)
    assert harness.create(template)["stack_status"] == "CREATE_FAILED"
    assert harness.resources()["r1"]["physical_resource_id"]
    assert not harness.resources().get("r2", {}).get("physical_resource_id")


def test_oversized_group_creates_nothing(harness: OrchestrationHarness) -> None:
    """The group resource counts towards the limit too."""
    stack = harness.create(
        template_of(group=resource(GROUP, resource_def=heat_test_resource(), count=1000))
    )
    assert "Maximum resources per stack exceeded" in stack["stack_status_reason"]
    listed = harness.stack("GET", f"{harness.path()}/resources?nested_depth=1").body["resources"]
    assert len(listed) == 1


def test_stack_at_resource_limit_can_be_updated(harness: OrchestrationHarness) -> None:
    """A replaced resource briefly coexists with its replacement."""

    def build(value: str) -> dict[str, Any]:
        group = resource(GROUP, resource_def=resource("OS::Heat::None"), count=998)
        return template_of(group=group, one=heat_test_resource(value=value, update_replace=True))

    assert harness.create(build("a"))["stack_status"] == "CREATE_COMPLETE"
    assert harness.change(build("b"))["stack_status"] == "UPDATE_COMPLETE"
