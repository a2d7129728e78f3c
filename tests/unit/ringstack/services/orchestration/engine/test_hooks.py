"""Tests for hooks, which pause a resource operation until a user clears them."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    template_of,
)


def clear_hook(harness: OrchestrationHarness, path: str, hook: str) -> int:
    """Clear a hook on resource `a` and return the response status."""
    return harness.stack("POST", f"{path}/resources/a/signal", {"unset_hook": hook}).status


def test_pre_hooks_pause_the_resource(harness: OrchestrationHarness) -> None:
    """The hooks pause create, update and delete, while other resources proceed."""
    hooks = ["pre-create", "pre-update", "pre-delete"]
    options: dict[str, Any] = {
        "environment": {"resource_registry": {"resources": {"a": {"hooks": hooks}}}}
    }
    body = {
        "stack_name": "one",
        "template": template_of(a=heat_test_resource(), b=heat_test_resource()),
        **options,
    }
    assert harness.stack("POST", "/stacks", body).status == 201
    harness.reconcile()
    assert harness.resources()["b"]["resource_status"] == "CREATE_COMPLETE"
    assert harness.resources()["a"]["resource_status"] == "INIT_COMPLETE"
    events = harness.stack("GET", f"{harness.path()}/resources/a/events").body["events"]
    assert events[-1]["resource_status_reason"] == "CREATE paused until Hook pre-create is cleared"
    assert clear_hook(harness, harness.path(), "pre-update") == 400
    assert clear_hook(harness, harness.path(), "pre-create") == 200
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"
    changed = template_of(a=heat_test_resource(value="new"), b=heat_test_resource())
    harness.stack("PUT", harness.path(), {"template": changed, **options})
    harness.reconcile()
    assert harness.resources()["a"]["attributes"]["output"] == "test_string"
    assert clear_hook(harness, harness.path(), "pre-update") == 200
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
    assert harness.resources()["a"]["attributes"]["output"] == "new"
    harness.stack("DELETE", harness.path())
    harness.reconcile()
    assert harness.resources().keys() == {"a"}
    assert clear_hook(harness, harness.path(), "pre-delete") == 200
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"


def test_nested_registry_entries_apply_only_to_the_nested_stack(
    harness: OrchestrationHarness,
) -> None:
    """A resource with the same name in the parent stack is not affected."""
    inner = json.dumps(template_of(a=heat_test_resource()))
    nested_entries = {"inner": {"a": {"hooks": "pre-create"}}}
    options = {
        "environment": {"resource_registry": {"resources": nested_entries}},
        "files": {"i.yaml": inner},
    }
    template = template_of(a=heat_test_resource(), inner={"type": "i.yaml"})
    harness.stack("POST", "/stacks", {"stack_name": "one", "template": template, **options})
    harness.reconcile()
    resource_rows = harness.resources()
    assert resource_rows["a"]["resource_status"] == "CREATE_COMPLETE"
    nested_id = resource_rows["inner"]["physical_resource_id"]
    assert clear_hook(harness, f"/stacks/{nested_id}/{nested_id}", "pre-create") == 200
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"


def test_unknown_hooks_and_restricted_actions_are_rejected(harness: OrchestrationHarness) -> None:
    for settings in (
        {"hooks": "post-check"},
        {"restricted_actions": "delete"},
        {"x": {"hooks": "y"}},
    ):
        environment = {"resource_registry": {"resources": {"a": settings}}}
        body = {"stack_name": "one", "template": template_of(a=heat_test_resource())}
        assert harness.stack("POST", "/stacks", {**body, "environment": environment}).status == 400


def environment_for_a(**settings: Any) -> dict[str, Any]:
    """Return an environment with registry settings for the resource `a`."""
    return {"resource_registry": {"resources": {"a": settings}}}


def test_post_hooks_pause_dependent_resources(harness: OrchestrationHarness) -> None:
    """The hooks apply after create, update and delete, but not after a no-op update."""

    def body(value: str) -> dict[str, Any]:
        template = template_of(
            z=heat_test_resource(),
            a=heat_test_resource("z", value=value),
            b=heat_test_resource("a"),
        )
        hooks = ["post-create", "post-update", "post-delete"]
        return {"template": template, "environment": environment_for_a(hooks=hooks)}

    harness.stack("POST", "/stacks", {"stack_name": "one", **body("old")})
    harness.reconcile()
    assert harness.resources().keys() == {"z", "a"}
    assert harness.resources()["a"]["resource_status"] == "CREATE_COMPLETE"
    assert clear_hook(harness, harness.path(), "post-create") == 200
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"
    assert harness.change(**body("old"))["stack_status"] == "UPDATE_COMPLETE"
    harness.stack("PUT", harness.path(), body("new"))
    harness.reconcile()
    assert harness.resources()["a"]["attributes"]["output"] == "new"
    assert harness.show_stack()["stack_status"] == "UPDATE_IN_PROGRESS"
    assert clear_hook(harness, harness.path(), "post-update") == 200
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
    harness.stack("DELETE", harness.path())
    harness.reconcile()
    assert harness.resources().keys() == {"z", "a"}
    assert clear_hook(harness, harness.path(), "post-delete") == 200
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"


@pytest.mark.parametrize(("action", "other"), [("update", "replace"), ("replace", "update")])
def test_restricted_action_is_not_performed(
    harness: OrchestrationHarness, action: str, other: str
) -> None:
    """The preview reports the restriction. Restricting the other action has no effect."""
    harness.create(
        template_of(a=heat_test_resource()),
        environment=environment_for_a(restricted_actions=action),
    )
    template = template_of(a=heat_test_resource(value="new", update_replace=action == "replace"))
    body = {"template": template, "environment": environment_for_a(restricted_actions=action)}
    changes = harness.stack("PUT", f"{harness.path()}/preview", body).body["resource_changes"]
    assert changes[f"{action}d"][0]["restricted"] == action
    assert f"{action} is restricted" in harness.change(**body)["stack_status_reason"]
    assert harness.resources()["a"]["attributes"]["output"] == "test_string"
    stack = harness.change(template, environment=environment_for_a(restricted_actions=[other]))
    assert stack["stack_status"] == "UPDATE_COMPLETE"


def test_hook_blocks_deletion_only_until_the_stack_timeout(
    harness: OrchestrationHarness,
) -> None:
    harness.create(
        template_of(a=heat_test_resource()),
        environment=environment_for_a(hooks="pre-delete"),
        timeout_mins=1,
    )
    try:
        assert harness.delete() == "DELETE_FAILED"
        assert "pre-delete" in harness.row()["reason"]
    finally:
        harness.stack("DELETE", harness.path())
        harness.reconcile()
        clear_hook(harness, harness.path(), "pre-delete")
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"
