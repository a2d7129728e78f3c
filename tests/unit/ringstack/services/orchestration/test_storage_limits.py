"""Tests that one project's templates cannot fill the disk shared by all services."""

from __future__ import annotations

import json

import pytest

from ringstack.services.orchestration import quota
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)


def test_template_storage_is_limited_per_project(
    harness: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Stacks, updates, snapshots and change sets all count, and deletion frees space."""
    monkeypatch.setattr(quota, "QUOTA_BYTES", 20_000)
    template, files = template_of(one=heat_test_resource()), {"long": "x" * 6000}
    body = {"template": template, "files": files}
    harness.create(template, files=files)
    rejected = harness.stack(
        "POST", "/stacks", {"stack_name": "two", **body, "files": {"a": "x" * 9000}}
    )
    assert (rejected.status, rejected.body["error"]["type"]) == (403, "RequestLimitExceeded")
    longer = {"template": template, "files": {"long": "x" * 15_000}}
    assert harness.stack("PUT", harness.path(), longer).status == 403
    snapshots = f"{harness.path()}/snapshots"
    assert harness.stack("POST", snapshots, {}).status == 200
    harness.finish()
    assert harness.stack("POST", snapshots, {}).status == 403
    change_set = {"StackName": "two", "ChangeSetName": "set", "ChangeSetType": "CREATE"}
    text = json.dumps({"Resources": {"One": {"Type": "OS::Heat::None"}}, "Description": "x" * 1000})
    assert "Error" in harness.aws("CreateChangeSet", **change_set, TemplateBody=text)
    assert harness.delete() == "DELETE_COMPLETE"
    assert "Error" not in harness.aws("CreateChangeSet", **change_set, TemplateBody=text)
    assert harness.stack("POST", "/stacks", {"stack_name": "three", **body}).status == 201


@pytest.mark.parametrize("is_later", [False, True])
def test_inherited_environment_counts_for_each_nested_stack(
    harness: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch, *, is_later: bool
) -> None:
    monkeypatch.setattr(quota, "QUOTA_BYTES", 200_000)
    group = resource("OS::Heat::ResourceGroup", count=10, resource_def=resource("in.yaml"))
    template, files = template_of(group=group), {"in.yaml": json.dumps(template_of())}
    if is_later:
        harness.create(template, files=files)
    submit = harness.change if is_later else harness.create
    stack = submit(template, files=files, environment={"parameter_defaults": {"a": "x" * 20_000}})
    assert "in total: delete some" in stack["stack_status_reason"]
