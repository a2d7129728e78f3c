"""Stacks that wait before something is done with a resource, until its user says that it may go on."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.orchestration_harness import OrchestrationHarness, for_test, template_of


def clear(site: OrchestrationHarness, path: str, hook: str) -> int:
    """Say that a resource may go on; the answer's status."""
    return site.stack("POST", f"{path}/resources/a/signal", {"unset_hook": hook}).status


def test_each_hook_is_waited_for(site: OrchestrationHarness) -> None:
    """Before a resource is made, changed and removed; the others go on."""
    hooks = ["pre-create", "pre-update", "pre-delete"]
    more: dict[str, Any] = {
        "environment": {"resource_registry": {"resources": {"a": {"hooks": hooks}}}}
    }
    body = {"stack_name": "one", "template": template_of(a=for_test(), b=for_test()), **more}
    assert site.stack("POST", "/stacks", body).status == 201
    site.look()
    assert site.resources()["b"]["resource_status"] == "CREATE_COMPLETE"
    assert site.resources()["a"]["resource_status"] == "INIT_COMPLETE"
    told = site.stack("GET", f"{site.path()}/resources/a/events").body["events"]
    assert told[-1]["resource_status_reason"] == "CREATE paused until Hook pre-create is cleared"
    assert clear(site, site.path(), "pre-update") == 400
    assert clear(site, site.path(), "pre-create") == 200
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    changed = template_of(a=for_test(value="new"), b=for_test())
    site.stack("PUT", site.path(), {"template": changed, **more})
    site.look()
    assert site.resources()["a"]["attributes"]["output"] == "test_string"
    assert clear(site, site.path(), "pre-update") == 200
    assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    assert site.resources()["a"]["attributes"]["output"] == "new"
    site.stack("DELETE", site.path())
    site.look()
    assert site.resources().keys() == {"a"}
    assert clear(site, site.path(), "pre-delete") == 200
    assert site.made()["stack_status"] == "DELETE_COMPLETE"


def test_hooks_and_types_below_a_name_are_of_the_stack_within(site: OrchestrationHarness) -> None:
    """Not of its namesakes elsewhere."""
    inner = json.dumps(template_of(a=for_test()))
    below = {"inner": {"a": {"hooks": "pre-create"}}}
    more = {"environment": {"resource_registry": {"resources": below}}, "files": {"i.yaml": inner}}
    template = template_of(a=for_test(), inner={"type": "i.yaml"})
    site.stack("POST", "/stacks", {"stack_name": "one", "template": template, **more})
    site.look()
    held = site.resources()
    assert held["a"]["resource_status"] == "CREATE_COMPLETE"
    within = held["inner"]["physical_resource_id"]
    assert clear(site, f"/stacks/{within}/{within}", "pre-create") == 200
    assert site.made()["stack_status"] == "CREATE_COMPLETE"


def test_hooks_that_are_none_are_refused_by_name(site: OrchestrationHarness) -> None:
    for odd in ({"hooks": "post-check"}, {"restricted_actions": "delete"}, {"x": {"hooks": "y"}}):
        environment = {"resource_registry": {"resources": {"a": odd}}}
        body = {"stack_name": "one", "template": template_of(a=for_test())}
        assert site.stack("POST", "/stacks", {**body, "environment": environment}).status == 400


def said(**words: Any) -> dict[str, Any]:
    """An environment that says something of the resource `a`."""
    return {"resource_registry": {"resources": {"a": words}}}


def test_what_comes_after_a_resource_waits_for_its_hooks(site: OrchestrationHarness) -> None:
    """When it has been made, changed and removed; not when nothing was done with it."""

    def body(value: str) -> dict[str, Any]:
        template = template_of(z=for_test(), a=for_test("z", value=value), b=for_test("a"))
        hooks = ["post-create", "post-update", "post-delete"]
        return {"template": template, "environment": said(hooks=hooks)}

    site.stack("POST", "/stacks", {"stack_name": "one", **body("old")})
    site.look()
    assert site.resources().keys() == {"z", "a"}
    assert site.resources()["a"]["resource_status"] == "CREATE_COMPLETE"
    assert clear(site, site.path(), "post-create") == 200
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    assert site.change(**body("old"))["stack_status"] == "UPDATE_COMPLETE"
    site.stack("PUT", site.path(), body("new"))
    site.look()
    assert site.resources()["a"]["attributes"]["output"] == "new"
    assert site.seen_stack()["stack_status"] == "UPDATE_IN_PROGRESS"
    assert clear(site, site.path(), "post-update") == 200
    assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    site.stack("DELETE", site.path())
    site.look()
    assert site.resources().keys() == {"z", "a"}
    assert clear(site, site.path(), "post-delete") == 200
    assert site.made()["stack_status"] == "DELETE_COMPLETE"


@pytest.mark.parametrize(("action", "other"), [("update", "replace"), ("replace", "update")])
def test_a_restricted_action_is_not_done(
    site: OrchestrationHarness, action: str, other: str
) -> None:
    """As the preview says; the other one is."""
    site.make(template_of(a=for_test()), environment=said(restricted_actions=action))
    template = template_of(a=for_test(value="new", update_replace=action == "replace"))
    body = {"template": template, "environment": said(restricted_actions=action)}
    changes = site.stack("PUT", f"{site.path()}/preview", body).body["resource_changes"]
    assert changes[f"{action}d"][0]["restricted"] == action
    assert f"{action} is restricted" in site.change(**body)["stack_status_reason"]
    assert site.resources()["a"]["attributes"]["output"] == "test_string"
    stack = site.change(template, environment=said(restricted_actions=[other]))
    assert stack["stack_status"] == "UPDATE_COMPLETE"


def test_a_hook_holds_a_removal_no_longer_than_its_stack_may_take(
    site: OrchestrationHarness,
) -> None:
    site.make(template_of(a=for_test()), environment=said(hooks="pre-delete"), timeout_mins=1)
    try:
        assert site.delete() == "DELETE_FAILED"
        assert "pre-delete" in site.row()["reason"]
    finally:
        site.stack("DELETE", site.path())
        site.look()
        clear(site, site.path(), "pre-delete")
    assert site.made()["stack_status"] == "DELETE_COMPLETE"
