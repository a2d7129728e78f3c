"""Tests for nested stacks: resource groups and template files used as types."""

from __future__ import annotations

import json
from typing import Any

import pytest

from core.sql import rows
from ringstack.services.orchestration.db import stacks
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)


def test_nested_stack_can_only_be_changed_through_its_parent(harness: OrchestrationHarness) -> None:
    harness.create(
        template_of(group=resource("OS::Heat::ResourceGroup", resource_def=heat_test_resource()))
    )
    (link,) = [entry for entry in harness.resources()["group"]["links"] if entry["rel"] == "nested"]
    inner = link["href"].partition("/stacks/")[2]
    stack = harness.stack("GET", f"/stacks/{inner}").body["stack"]
    assert (stack["parent"], f"{stack['stack_name']}/{stack['id']}") == (harness.row()["id"], inner)
    assert harness.stack("DELETE", f"/stacks/{inner}").status == 409
    assert (
        harness.stack("GET", f"/stacks/{inner}").body["stack"]["stack_status"] == "CREATE_COMPLETE"
    )


def test_group_member_attributes_are_accessible_by_index(harness: OrchestrationHarness) -> None:
    """Both `get_attr` syntaxes are covered."""
    member = heat_test_resource(value="v%index%")
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def=member)
    outputs = {
        "one": {"get_attr": ["group", "resource.1.output"]},
        "two": {"get_attr": ["group", "resource.1", "output"]},
        "all": {"get_attr": ["group", "output"]},
    }
    harness.create(template_of(outputs, group=group))
    assert harness.outputs() == {"one": "v1", "two": "v1", "all": ["v0", "v1"]}


def test_parent_can_read_attributes_of_nested_resources(harness: OrchestrationHarness) -> None:
    """The nested template needs no output for this."""
    inner = template_of(
        thing=heat_test_resource(attributes={"a": ["b"]}), more=heat_test_resource()
    )
    outputs = {
        "id": {"get_attr": ["inner", "resource.thing"]},
        "part": {"get_attr": ["inner", "resource.thing", "a", 0]},
        "same": {"get_attr": ["inner", "resource.thing.a"]},
    }
    files = {"inner.yaml": json.dumps(inner)}
    harness.create(template_of(outputs, inner={"type": "inner.yaml"}), files=files)
    values = harness.outputs()
    assert values.pop("id").startswith("one-inner-")
    assert values == {"part": "b", "same": ["b"]}


def test_files_are_stored_once(harness: OrchestrationHarness) -> None:
    """The number of nested stacks that read them does not matter."""
    text = "x" * 10_000
    inner = template_of({"text": {"get_attr": ["one", "output"]}}, one=heat_test_resource())
    inner["resources"]["one"]["properties"] = {"value": {"get_file": "text"}}
    group = resource("OS::Heat::ResourceGroup", count=3, resource_def={"type": "inner.yaml"})
    files = {"inner.yaml": json.dumps(inner), "text": text}
    harness.create(template_of({"all": {"get_attr": ["group", "text"]}}, group=group), files=files)
    assert harness.outputs() == {"all": [text] * 3}

    async def sizes() -> list[int]:
        async with harness.database.read() as db:
            stack_rows = await rows.filter_by(db, stacks.TABLE)
            return [len(json.dumps(row["definition"])) for row in stack_rows]

    assert sum(size > len(text) for size in harness.run(sizes())) == 1


def test_nested_stack_inherits_the_parent_timeout(harness: OrchestrationHarness) -> None:
    """Its own `timeout` property takes precedence."""
    inner = json.dumps(template_of(one=slow_resource(90)))
    without_timeout = resource("OS::Heat::Stack", template=inner)
    harness.create(template_of(inner=without_timeout), timeout_mins=300)
    (path,) = (
        entry["href"] for entry in harness.resources()["inner"]["links"] if entry["rel"] == "nested"
    )
    stack = harness.stack("GET", "/stacks/" + path.partition("/stacks/")[2]).body["stack"]
    assert stack["timeout_mins"] == 300
    with_timeout = resource("OS::Heat::Stack", template=inner, timeout=1)
    stack = harness.create(template_of(inner=with_timeout), "two", timeout_mins=300)
    assert stack["stack_status_reason"].endswith("resources.inner: Create timed out")


def test_group_of_template_files_is_created_shrunk_and_deleted(
    harness: OrchestrationHarness,
) -> None:
    """Each member receives its index as a parameter."""
    inner = template_of(thing=heat_test_resource(value={"get_param": "name"}))
    inner["parameters"] = {"name": {"type": "string"}}
    inner["outputs"] = {"told": {"value": {"get_attr": ["thing", "output"]}}}

    def template(count: int) -> dict[str, Any]:
        definition = {"type": "inner.yaml", "properties": {"name": "n%index%"}}
        return {
            "heat_template_version": "2018-08-31",
            "resources": {
                "group": {
                    "type": "OS::Heat::ResourceGroup",
                    "properties": {"count": count, "resource_def": definition},
                }
            },
            "outputs": {"all": {"value": {"get_attr": ["group", "told"]}}},
        }

    stack = harness.create(template(3), files={"inner.yaml": json.dumps(inner)})
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    assert stack["outputs"][0]["output_value"] == ["n0", "n1", "n2"]
    path = f"/stacks/one/{stack['id']}"
    all_resources = harness.stack("GET", f"{path}/resources?nested_depth=5").body["resources"]
    assert len(all_resources) == 1 + 3 + 3
    harness.stack("PATCH", path, {"template": template(1)})
    assert harness.wait_for_stack()["outputs"][0]["output_value"] == ["n0"]
    harness.stack("DELETE", path)
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"
    assert harness.stack("GET", "/stacks?show_nested=1").body["stacks"] == []


def test_nested_stack_is_updated_when_its_file_changes(harness: OrchestrationHarness) -> None:
    """The outer template itself is unchanged."""

    def files(word: str) -> dict[str, str]:
        inner = template_of(one=heat_test_resource(value=word))
        inner["outputs"] = {"word": {"value": {"get_attr": ["one", "output"]}}}
        return {"inner.yaml": json.dumps(inner)}

    template = {
        "heat_template_version": "2018-08-31",
        "resources": {"inner": {"type": "inner.yaml"}},
        "outputs": {"word": {"value": {"get_attr": ["inner", "word"]}}},
    }
    stack = harness.create(template, files=files("a"))
    assert stack["outputs"][0]["output_value"] == "a"
    body = {"template": template, "files": files("b")}
    harness.stack("PUT", f"/stacks/one/{stack['id']}", body)
    assert harness.wait_for_stack()["outputs"][0]["output_value"] == "b"


@pytest.mark.parametrize("kind", ["ResourceGroup", "AutoScalingGroup"])
def test_rolling_update_changes_members_in_batches(
    harness: OrchestrationHarness, kind: str
) -> None:
    """The other members stay in service. Creation is not batched."""

    def template(word: str) -> dict[str, Any]:
        member = heat_test_resource(value=word, action_wait_secs={"create": 5, "update": 5})
        policy = {"max_batch_size": 3, "min_in_service": 2}
        if kind == "AutoScalingGroup":
            sizes = {"min_size": 4, "max_size": 4, "rolling_updates": policy}
            return template_of(
                group=resource("OS::Heat::AutoScalingGroup", resource=member, **sizes)
            )
        group = resource("OS::Heat::ResourceGroup", count=4, resource_def=member)
        return template_of(group={**group, "update_policy": {"rolling_update": policy}})

    def count_in_progress() -> int:
        path = f"{harness.path()}/resources?nested_depth=1&status=IN_PROGRESS"
        resource_rows = harness.stack("GET", path).body["resources"]
        return sum(row["resource_type"] == "OS::Heat::TestResource" for row in resource_rows)

    harness.stack("POST", "/stacks", {"stack_name": "one", "template": template("a")})
    harness.reconcile()
    assert count_in_progress() == 4
    harness.finish()
    harness.stack("PUT", harness.path(), {"template": template("b")})
    for _ in range(2):
        harness.reconcile()
        assert count_in_progress() == 2
        harness.env.advance(6)
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
    body = harness.stack("GET", f"{harness.path()}/resources?nested_depth=1&with_detail=1").body
    words = [row["attributes"].get("output") for row in body["resources"]]
    assert words.count("b") == 4


def test_failed_output_reports_its_error(harness: OrchestrationHarness) -> None:
    """The error also propagates from a nested stack's output."""
    inner = template_of(
        {"good": {"get_attr": ["one", "output"]}, "bad": {"get_param": "foo"}},
        one=heat_test_resource(value="a"),
    )
    outputs = {name: {"get_attr": ["parent", name]} for name in ("good", "bad")}
    files = {"inner.yaml": json.dumps(inner)}
    stack = harness.create(template_of(outputs, parent=resource("inner.yaml")), files=files)
    by_key = {output["output_key"]: output for output in stack["outputs"]}
    assert by_key["good"] == {
        "output_key": "good",
        "output_value": "a",
        "description": by_key["good"]["description"],
    }
    assert by_key["bad"]["output_value"] is None
    assert (
        by_key["bad"]["output_error"]
        == "Error in parent output bad: The Parameter (foo) was not provided."
    )


def test_nested_stack_needs_local_region_and_valid_template(harness: OrchestrationHarness) -> None:
    """Otherwise the parent stack is rejected."""
    inner = {"heat_template_version": "2013-05-23", "resources": {"one": heat_test_resource()}}

    def try_create(region: str, template: Any) -> tuple[int, str]:
        properties = {"context": {"region_name": region}, "template": json.dumps(template)}
        body = {
            "stack_name": "one",
            "template": template_of(a=resource("OS::Heat::Stack", **properties)),
        }
        reply = harness.stack("POST", "/stacks", body)
        return reply.status, str(reply.body.get("explanation"))

    assert try_create("RegionOne", inner)[0] == 201
    status, text = try_create("ELSEWHERE", inner)
    assert (status, "orchestration service in ELSEWHERE region not found" in text) == (400, True)
    status, text = try_create("RegionOne", {"heat_template_version": "2013-05-23", "resource": {}})
    assert status == 400
    assert text.endswith(
        'at region "RegionOne" due to "ERROR: The template section is invalid: resource"'
    )


def test_retained_nested_stack_becomes_independent(harness: OrchestrationHarness) -> None:
    """It keeps its resources and files, and can be updated and deleted normally."""
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def={"type": "inner.yaml"})
    files = {
        "inner.yaml": json.dumps(template_of(one=heat_test_resource(value={"get_file": "word"})))
    }
    retained = {**resource("OS::Heat::Stack", template=json.dumps(template_of(group=group)))}
    retained["deletion_policy"] = "Retain"
    harness.create(template_of(kept=retained), files={**files, "word": "a"})
    name = harness.resources()["kept"]["physical_resource_id"]
    assert harness.delete() == "DELETE_COMPLETE"
    (remaining,) = harness.stack("GET", "/stacks").body["stacks"]
    assert (remaining["id"], remaining["stack_status"]) == (name, "CREATE_COMPLETE")
    changed = harness.change(
        template_of(group=group, more=heat_test_resource()), remaining["stack_name"], existing=True
    )
    assert changed["stack_status"] == "UPDATE_COMPLETE", changed
    assert harness.delete(remaining["stack_name"]) == "DELETE_COMPLETE"
    assert harness.stack("GET", "/stacks?show_nested=1").body["stacks"] == []


def test_preview_includes_updated_nested_stacks(harness: OrchestrationHarness) -> None:
    """It shows added, removed and changed members without revealing hidden values."""
    word = {"get_param": "word"}
    inner = template_of(
        kept=heat_test_resource(), other=heat_test_resource(value=word, update_replace=True)
    )
    files = {"in.yaml": json.dumps(inner | {"parameters": {"word": {"type": "string"}}})}

    def request_body(value: str, **more: Any) -> dict[str, Any]:
        member = resource("in.yaml", word=word)
        group = resource("OS::Heat::ResourceGroup", count=2, resource_def=member, **more)
        declared = {"parameters": {"word": {"type": "string", "hidden": True}}}
        template = template_of(group=group) | declared
        return {"template": template, "files": files, "parameters": {"word": value}}

    def names_by_id() -> dict[str, str]:
        listed = harness.stack("GET", f"{harness.path()}/resources?nested_depth=2").body[
            "resources"
        ]
        return {row["physical_resource_id"]: row["resource_name"] for row in listed}

    harness.create(**request_body("first"))
    before, body = (
        names_by_id(),
        request_body("sesame", removal_policies=[{"resource_list": ["0"]}]),
    )
    preview = harness.stack("PUT", f"{harness.path()}/preview?show_nested=True", body).body
    assert "sesame" not in str(preview)
    changes = preview["resource_changes"]
    assert {
        kind: [(change.get("parent_resource"), change["resource_name"]) for change in entries]
        for kind, entries in changes.items()
    } == {
        "updated": [(None, "group"), ("group", "1")],
        "added": [("group", "2")],
        "deleted": [("group", "0")],
        "replaced": [("1", "other")],
        "unchanged": [("1", "kept")],
    }
    assert harness.change(**body)["stack_status"] == "UPDATE_COMPLETE"
    surviving_ids = {
        change["physical_resource_id"] for change in changes["updated"] + changes["unchanged"]
    }
    assert before.keys() & names_by_id().keys() == surviving_ids
