"""Tests that a preview predicts the update, including for random templates."""

from __future__ import annotations

import json
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.services.compute_harness import IMAGE, NETWORK
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)

NAMES = "abcdefg"
UPDATES = 8
VOLUME, TEST_RESOURCE, SOFTWARE_CONFIG = (
    "OS::Cinder::Volume",
    "OS::Heat::TestResource",
    "OS::Heat::SoftwareConfig",
)


def random_template(random: Random) -> dict[str, Any]:
    """Return a random template whose resources may reference earlier ones."""
    resources: dict[str, Any] = {}
    for name in NAMES:
        if random.random() < 0.3:
            continue
        kind = random.choice((VOLUME, TEST_RESOURCE, SOFTWARE_CONFIG))
        properties: dict[str, Any] = {}
        if kind == VOLUME:
            properties = {"size": 1, "description": random.choice("xy")}
        elif kind == SOFTWARE_CONFIG:
            properties = {"config": random.choice("xy")}
        elif resources and random.random() < 0.6:
            properties = {"value": {"get_resource": random.choice(sorted(resources))}}
        else:
            properties = {"value": random.choice("xy"), "update_replace": random.random() < 0.3}
        resources[name] = {"type": kind, "properties": properties}
    resources["always"] = {"type": TEST_RESOURCE}
    return {"heat_template_version": "2018-08-31", "resources": resources}


def resource_states(harness: OrchestrationHarness) -> dict[str, tuple[str, Any]]:
    """Return each resource's physical ID and `output` attribute."""
    resource_rows = harness.resources()
    return {
        name: (row["physical_resource_id"], row["attributes"].get("output"))
        for name, row in resource_rows.items()
    }


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.long)])
def test_update_matches_its_preview(tmp_path: Path, seed: int) -> None:
    random, harness = Random(seed), OrchestrationHarness(tmp_path)
    stack = harness.create(random_template(random))["id"]
    for _ in range(UPDATES):
        body, before = {"template": random_template(random)}, resource_states(harness)
        changes = harness.stack("PUT", f"/stacks/one/{stack}/preview", body).body[
            "resource_changes"
        ]
        predicted = {
            change_type: {change["resource_name"] for change in entries}
            for change_type, entries in changes.items()
        }
        harness.stack("PUT", f"/stacks/one/{stack}", body)
        assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
        after = resource_states(harness)
        surviving = {
            name for name in before.keys() & after.keys() if before[name][0] == after[name][0]
        }
        assert predicted["added"] == after.keys() - before.keys()
        assert predicted["deleted"] == before.keys() - after.keys()
        assert predicted["replaced"] == (before.keys() & after.keys()) - surviving
        assert predicted["unchanged"] | predicted["updated"] == surviving
        assert all(before[name] == after[name] for name in predicted["unchanged"])
    harness.close()


@pytest.mark.parametrize(
    ("kind", "fields", "name", "attribute"),
    [
        ("OS::Heat::Value", {}, "value", "value"),
        (TEST_RESOURCE, {}, "value", "output"),
        (VOLUME, {"size": 1}, "name", "display_name"),
    ],
)
def test_in_place_update_may_replace_a_dependent_resource(
    harness: OrchestrationHarness, kind: str, fields: dict[str, Any], name: str, attribute: str
) -> None:
    """A resource that reads the changed attribute is replaced; one that reads the ID is not."""

    def body(value: str) -> dict[str, Any]:
        return template_of(
            first=resource(kind, **fields, **{name: value}),
            told=resource(SOFTWARE_CONFIG, config={"get_attr": ["first", attribute]}),
            named=resource(SOFTWARE_CONFIG, config={"get_resource": "first"}),
        )

    harness.create(body("a"))
    before = resource_states(harness)
    preview = harness.stack("PUT", f"{harness.path()}/preview", {"template": body("b")}).body
    harness.change(body("b"))
    replaced = [
        resource_name
        for resource_name, now in resource_states(harness).items()
        if now[0] != before[resource_name][0]
    ]
    assert [
        change["resource_name"] for change in preview["resource_changes"]["replaced"]
    ] == replaced
    assert replaced == ["told"]


def preview_and_update(
    harness: OrchestrationHarness, new_template: dict[str, Any], **more: Any
) -> dict[str, str]:
    """Preview and run an update, and return the predicted change per resource.

    It asserts that exactly the predicted resources were replaced.
    """
    body, before = {"template": new_template, **more}, resource_states(harness)
    reply = harness.stack("PUT", f"{harness.path()}/preview", body)
    assert reply.status == 200, reply
    changes = reply.body["resource_changes"]
    predicted = {
        change["resource_name"]: change_type
        for change_type, entries in changes.items()
        for change in entries
    }
    stack = harness.change(new_template, **more)
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    after = resource_states(harness)
    replaced = {
        name
        for name, (physical_id, _) in before.items()
        if physical_id and after[name][0] != physical_id
    }
    assert replaced == {
        name for name, change_type in predicted.items() if change_type == "replaced"
    }
    return predicted


def nested_template(**outputs: Any) -> str:
    return json.dumps(template_of(outputs, inner=heat_test_resource(value="x")))


SERVER = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
STACK, GROUP = "OS::Heat::Stack", "OS::Heat::ResourceGroup"


@pytest.mark.parametrize(
    ("before", "after", "path"),
    [
        (*(resource(GROUP, resource_def=heat_test_resource(), count=n) for n in (1, 2)), ["refs"]),
        (
            *(resource(STACK, template=nested_template(word=word)) for word in "ab"),
            ["outputs", "word"],
        ),
        (
            resource("OS::Nova::Server", **SERVER),
            resource("OS::Nova::Server", **SERVER | {"networks": [{"network": NETWORK}] * 2}),
            ["addresses"],
        ),
    ],
    ids=["group", "stack", "server"],
)
def test_attribute_known_only_after_update_may_cause_replacement(
    harness: OrchestrationHarness, before: Any, after: Any, path: list[str]
) -> None:
    attribute_user = resource(SOFTWARE_CONFIG, options={"all": {"get_attr": ["first", *path]}})
    reference_user = resource(SOFTWARE_CONFIG, config={"get_resource": "first"})
    harness.create(template_of(first=before, told=attribute_user, named=reference_user))
    predicted = preview_and_update(
        harness, template_of(first=after, told=attribute_user, named=reference_user)
    )
    assert predicted == {"first": "updated", "told": "replaced", "named": "unchanged"}


def test_users_of_unchanged_nested_values_stay_unchanged(harness: OrchestrationHarness) -> None:
    """Any file change updates all nested stacks, but their values may stay the same."""
    outputs = {"OS::stack_id": {"get_resource": "inner"}, "word": {"get_attr": ["inner", "output"]}}
    references = {
        "named": {"get_resource": "first"},
        "word": {"get_attr": ["first", "word"]},
        "member": {"get_attr": ["first", "resource.inner.output"]},
        "refs": {"get_attr": ["group", "refs"]},
        "words": {"get_attr": ["group", "word"]},
    }
    users = {
        name: resource(SOFTWARE_CONFIG, options={"all": reference})
        for name, reference in references.items()
    }
    group = resource(GROUP, resource_def=resource("a.yaml"), count=2)
    stack_template = template_of(first=resource("a.yaml"), group=group, **users)
    harness.create(stack_template, files={"a.yaml": nested_template(**outputs)})
    predicted = preview_and_update(
        harness, stack_template, files={"a.yaml": nested_template(**outputs), "other": "text"}
    )
    assert {predicted[name] for name in references} == {"unchanged"}
    other = template_of(outputs, inner=heat_test_resource(value="y", update_replace=True))
    predicted = preview_and_update(harness, stack_template, files={"a.yaml": json.dumps(other)})
    assert {predicted[name] for name in references} == {"replaced"}


def test_new_nested_output_can_be_used_in_the_same_update(harness: OrchestrationHarness) -> None:
    harness.create(template_of(first=resource("a.yaml")), files={"a.yaml": nested_template()})
    user = resource("OS::Heat::Value", value={"get_attr": ["first", "word"]})
    stack_template = template_of(first=resource("a.yaml"), user=user)
    assert (
        preview_and_update(harness, stack_template, files={"a.yaml": nested_template(word="a")})[
            "user"
        ]
        == "added"
    )


def test_nested_resource_can_be_referenced_by_a_later_update(harness: OrchestrationHarness) -> None:
    files = {"a.yaml": nested_template()}
    harness.create(template_of(first=resource("a.yaml")), files=files)
    user = resource("OS::Heat::Value", value={"get_attr": ["first", "resource.inner.output"]})
    preview_and_update(harness, template_of(first=resource("a.yaml"), user=user), files=files)
    assert harness.resources()["user"]["attributes"]["value"] == "x"


def test_reference_to_resource_with_failed_update_stays_unchanged(
    harness: OrchestrationHarness,
) -> None:
    reference_user = resource(SOFTWARE_CONFIG, config={"get_resource": "first"})
    harness.create(template_of(first=heat_test_resource(), named=reference_user))
    harness.change(template_of(first=heat_test_resource(fail=True), named=reference_user))
    predicted = preview_and_update(
        harness, template_of(first=heat_test_resource(), named=reference_user)
    )
    assert predicted == {"first": "updated", "named": "unchanged"}


def test_changing_type_to_a_server_is_a_replacement(harness: OrchestrationHarness) -> None:
    harness.create(template_of(first=resource("OS::Heat::None")))
    stack_template = template_of(first=resource("OS::Nova::Server", **SERVER))
    assert preview_and_update(harness, stack_template) == {"first": "replaced"}


def test_resource_paused_by_hook_is_previewed_as_added(harness: OrchestrationHarness) -> None:
    stack_template = template_of(
        first=resource("OS::Nova::Server", **SERVER), second=heat_test_resource()
    )
    hooks = {"resource_registry": {"resources": {"*": {"hooks": "pre-create"}}}}
    harness.stack(
        "POST", "/stacks", {"stack_name": "one", "template": stack_template, "environment": hooks}
    )
    harness.reconcile()
    assert preview_and_update(harness, stack_template) == {"first": "added", "second": "added"}


def test_update_does_not_charge_the_function_budget_twice(harness: OrchestrationHarness) -> None:
    """An update resolves its template more than once."""
    large = resource("OS::Heat::None", text={"list_join": ["", [{"get_param": "text"}] * 12]})
    stack_template = template_of(first=large) | {"parameters": {"text": {"type": "string"}}}
    values = {"text": "x" * 100_000}
    assert harness.create(stack_template, parameters=values)["stack_status"] == "CREATE_COMPLETE"
    assert preview_and_update(harness, stack_template, parameters=values) == {"first": "unchanged"}


def test_converge_preview_detects_external_changes(harness: OrchestrationHarness) -> None:
    """It covers nested stacks, changes nothing and matches the later update."""
    net = resource("OS::Neutron::Net", name="n")
    stack_template = template_of(
        renamed=net,
        gone=net,
        same=net,
        named=resource(SOFTWARE_CONFIG, config={"get_resource": "gone"}),
        group=resource(GROUP, count=2, resource_def=net),
    )

    def resources_by_name() -> dict[str, dict[str, Any]]:
        listed = harness.stack("GET", f"{harness.path()}/resources?nested_depth=1").body[
            "resources"
        ]
        return {row["resource_name"]: row for row in listed}

    def preview_changes(**more: Any) -> dict[str, tuple[str, Any]]:
        path = f"{harness.path()}/preview?show_nested=1"
        changes = harness.stack("PUT", path, {"template": stack_template, **more}).body[
            "resource_changes"
        ]
        return {
            change["resource_name"]: (change_type, change["because"])
            for change_type, entries in changes.items()
            for change in entries
            if change_type != "unchanged"
        }

    harness.create(stack_template)
    before = resources_by_name()
    for name, method in (("renamed", "PUT"), ("0", "PUT"), ("gone", "DELETE"), ("1", "DELETE")):
        path = f"/networks/{before[name]['physical_resource_id']}"
        body = {"network": {"name": "x"}} if method == "PUT" else None
        assert harness.call(method, path, body, prefix="/network/v2.0").status < 300
    assert preview_changes() == {}
    predicted = preview_changes(converge=True)
    assert predicted.pop("group")[0] == "updated"
    assert predicted == {
        **dict.fromkeys(("renamed", "0"), ("updated", ["name"])),
        **dict.fromkeys(("gone", "1"), ("replaced", [])),
        "named": ("replaced", ["config"]),
    }
    assert resources_by_name() == before
    assert harness.change(stack_template, converge=True)["stack_status"] == "UPDATE_COMPLETE"
    outcomes = {
        name: "replaced" if row["physical_resource_id"] != before[name]["physical_resource_id"]
        else row["resource_status"]
        for name, row in resources_by_name().items()
    }  # fmt: skip
    assert outcomes == {
        **dict.fromkeys(("renamed", "0", "group"), "UPDATE_COMPLETE"),
        **dict.fromkeys(("gone", "1", "named"), "replaced"),
        "same": "CREATE_COMPLETE",
    }
    assert preview_changes(converge=True).keys() == {"group"}
