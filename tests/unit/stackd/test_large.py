"""Large stacks: what they cost does not grow with the length of their chains, and they can be changed up to the limit."""

from __future__ import annotations

from typing import Any

from stackd.engine import converge
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    template_of,
)

GROUP = "OS::Heat::ResourceGroup"


def chain(value: str, count: int = 30) -> dict[str, Any]:
    """Each one needs the one before, and is replaced with another value."""
    before = [None, *(f"r{n}" for n in range(count - 1))]
    several = [for_test(one, value=value, update_replace=True) for one in before]
    return template_of(**{f"r{n}": one for n, one in enumerate(several)})


def looks(site: OrchestrationHarness) -> int:
    """How many it takes until the stack rests."""
    root, count = site.row()["id"], 0
    while site.run(converge.reconcile_stack_tree(site.stackd, root)):
        count += 1
    assert site.row()["status"] == "COMPLETE"
    return count


def test_a_chain_is_not_read_once_for_each_link(site: OrchestrationHarness) -> None:
    site.stack("POST", "/stacks", {"stack_name": "one", "template": chain("a")})
    assert looks(site) <= 2
    for method, path, body in (
        ("PUT", "", {"template": chain("b")}),
        ("POST", "/actions", {"suspend": None}),
        ("POST", "/actions", {"resume": None}),
        ("DELETE", "", None),
    ):
        assert site.stack(method, site.path() + path, body).status < 300
        assert looks(site) <= 2


def test_no_chain_goes_on_beside_what_has_failed(site: OrchestrationHarness) -> None:
    made = chain("a")
    made["resources"]["bad"] = for_test("r0", fail=True)
    assert site.make(made)["stack_status"] == "CREATE_FAILED"
    assert site.resources()["r1"]["physical_resource_id"]
    assert not site.resources().get("r2", {}).get("physical_resource_id")


def test_a_group_that_is_too_large_makes_nothing(site: OrchestrationHarness) -> None:
    """It counts itself."""
    made = site.make(template_of(group=resource(GROUP, resource_def=for_test(), count=1000)))
    assert "Maximum resources per stack exceeded" in made["stack_status_reason"]
    listed = site.stack("GET", f"{site.path()}/resources?nested_depth=1").body["resources"]
    assert len(listed) == 1


def test_a_full_stack_can_be_changed(site: OrchestrationHarness) -> None:
    """What is replaced is there for a while beside what takes its place."""

    def made(value: str) -> dict[str, Any]:
        group = resource(GROUP, resource_def=resource("OS::Heat::None"), count=998)
        return template_of(group=group, one=for_test(value=value, update_replace=True))

    assert site.make(made("a"))["stack_status"] == "CREATE_COMPLETE"
    assert site.change(made("b"))["stack_status"] == "UPDATE_COMPLETE"
