"""One project's templates cannot fill the disk that all services write to."""

from __future__ import annotations

import json

import pytest

from stackd import quota
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    template_of,
)


def test_templates_have_so_much_room_and_no_more(
    site: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """However they are kept: in stacks, changes, snapshots, change sets. What goes makes room."""
    monkeypatch.setattr(quota, "ROOM_BYTES", 20_000)
    template, files = template_of(one=for_test()), {"long": "x" * 6000}
    body = {"template": template, "files": files}
    site.make(template, files=files)
    refused = site.stack(
        "POST", "/stacks", {"stack_name": "two", **body, "files": {"a": "x" * 9000}}
    )
    assert (refused.status, refused.body["error"]["type"]) == (403, "RequestLimitExceeded")
    longer = {"template": template, "files": {"long": "x" * 15_000}}
    assert site.stack("PUT", site.path(), longer).status == 403
    snapshots = f"{site.path()}/snapshots"
    assert site.stack("POST", snapshots, {}).status == 200
    site.finish()
    assert site.stack("POST", snapshots, {}).status == 403
    asked = {"StackName": "two", "ChangeSetName": "set", "ChangeSetType": "CREATE"}
    text = json.dumps({"Resources": {"One": {"Type": "OS::Heat::None"}}, "Description": "x" * 1000})
    assert "Error" in site.aws("CreateChangeSet", **asked, TemplateBody=text)
    assert site.delete() == "DELETE_COMPLETE"
    assert "Error" not in site.aws("CreateChangeSet", **asked, TemplateBody=text)
    assert site.stack("POST", "/stacks", {"stack_name": "three", **body}).status == 201


@pytest.mark.parametrize("is_later", [False, True])
def test_stacks_within_take_room_for_what_each_gets_from_around_it(
    site: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch, *, is_later: bool
) -> None:
    monkeypatch.setattr(quota, "ROOM_BYTES", 200_000)
    group = resource("OS::Heat::ResourceGroup", count=10, resource_def=resource("in.yaml"))
    template, files = template_of(group=group), {"in.yaml": json.dumps(template_of())}
    if is_later:
        site.make(template, files=files)
    ask = site.change if is_later else site.make
    made = ask(template, files=files, environment={"parameter_defaults": {"a": "x" * 20_000}})
    assert "at most: delete some" in made["stack_status_reason"]
