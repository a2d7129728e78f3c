"""Stacks within stacks: groups, and templates by their files' names."""

from __future__ import annotations

import json
from typing import Any

import pytest

from stackd.db import stacks
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    slow,
    template_of,
)


def test_who_is_within_is_changed_by_who_is_around_it(site: OrchestrationHarness) -> None:
    site.make(template_of(group=resource("OS::Heat::ResourceGroup", resource_def=for_test())))
    (link,) = [one for one in site.resources()["group"]["links"] if one["rel"] == "nested"]
    inner = link["href"].partition("/stacks/")[2]
    shown = site.stack("GET", f"/stacks/{inner}").body["stack"]
    assert (shown["parent"], f"{shown['stack_name']}/{shown['id']}") == (site.row()["id"], inner)
    assert site.stack("DELETE", f"/stacks/{inner}").status == 409
    assert site.stack("GET", f"/stacks/{inner}").body["stack"]["stack_status"] == "CREATE_COMPLETE"


def test_members_of_a_group_tell_by_their_numbers(site: OrchestrationHarness) -> None:
    """In both forms that templates have for it."""
    member = for_test(value="v%index%")
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def=member)
    outputs = {
        "one": {"get_attr": ["group", "resource.1.output"]},
        "two": {"get_attr": ["group", "resource.1", "output"]},
        "all": {"get_attr": ["group", "output"]},
    }
    site.make(template_of(outputs, group=group))
    assert site.told() == {"one": "v1", "two": "v1", "all": ["v0", "v1"]}


def test_a_resource_within_a_template_tells_who_is_around_it(site: OrchestrationHarness) -> None:
    """Although its template has no output for that."""
    inner = template_of(thing=for_test(attributes={"a": ["b"]}), more=for_test())
    outputs = {
        "id": {"get_attr": ["inner", "resource.thing"]},
        "part": {"get_attr": ["inner", "resource.thing", "a", 0]},
        "same": {"get_attr": ["inner", "resource.thing.a"]},
    }
    files = {"inner.yaml": json.dumps(inner)}
    site.make(template_of(outputs, inner={"type": "inner.yaml"}), files=files)
    told = site.told()
    assert told.pop("id").startswith("one-inner-")
    assert told == {"part": "b", "same": ["b"]}


def test_files_are_kept_once(site: OrchestrationHarness) -> None:
    """However many stacks within read them."""
    text = "x" * 10_000
    inner = template_of({"text": {"get_attr": ["one", "output"]}}, one=for_test())
    inner["resources"]["one"]["properties"] = {"value": {"get_file": "text"}}
    group = resource("OS::Heat::ResourceGroup", count=3, resource_def={"type": "inner.yaml"})
    files = {"inner.yaml": json.dumps(inner), "text": text}
    site.make(template_of({"all": {"get_attr": ["group", "text"]}}, group=group), files=files)
    assert site.told() == {"all": [text] * 3}

    async def sizes() -> list[int]:
        async with site.database.read() as db:
            found = (await db.execute(stacks.TABLE.select())).mappings()
            return [len(json.dumps(row["wanted"])) for row in found]

    assert sum(size > len(text) for size in site.run(sizes())) == 1


def test_a_stack_within_has_as_long_as_who_is_around_it(site: OrchestrationHarness) -> None:
    """Or as it says itself."""
    inner = json.dumps(template_of(one=slow(90)))
    usual = resource("OS::Heat::Stack", template=inner)
    site.make(template_of(inner=usual), timeout_mins=300)
    (path,) = (one["href"] for one in site.resources()["inner"]["links"] if one["rel"] == "nested")
    shown = site.stack("GET", "/stacks/" + path.partition("/stacks/")[2]).body["stack"]
    assert shown["timeout_mins"] == 300
    hasty = resource("OS::Heat::Stack", template=inner, timeout=1)
    shown = site.make(template_of(inner=hasty), "two", timeout_mins=300)
    assert shown["stack_status_reason"].endswith("resources.inner: Create timed out")


def test_groups_and_templates_within(site: OrchestrationHarness) -> None:
    """A group of a template's file, whose resources say their numbers; it shrinks, and goes with its stack."""
    inner = template_of(thing=for_test(value={"get_param": "name"}))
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

    shown = site.make(template(3), files={"inner.yaml": json.dumps(inner)})
    assert shown["stack_status"] == "CREATE_COMPLETE", shown["stack_status_reason"]
    assert shown["outputs"][0]["output_value"] == ["n0", "n1", "n2"]
    path = f"/stacks/one/{shown['id']}"
    every = site.stack("GET", f"{path}/resources?nested_depth=5").body["resources"]
    assert len(every) == 1 + 3 + 3
    site.stack("PATCH", path, {"template": template(1)})
    assert site.made()["outputs"][0]["output_value"] == ["n0"]
    site.stack("DELETE", path)
    assert site.made()["stack_status"] == "DELETE_COMPLETE"
    assert site.stack("GET", "/stacks?show_nested=1").body["stacks"] == []


def test_a_stack_within_follows_its_template_s_file(site: OrchestrationHarness) -> None:
    """Although nothing of it is in the outer template."""

    def files(word: str) -> dict[str, str]:
        inner = template_of(one=for_test(value=word))
        inner["outputs"] = {"word": {"value": {"get_attr": ["one", "output"]}}}
        return {"inner.yaml": json.dumps(inner)}

    template = {
        "heat_template_version": "2018-08-31",
        "resources": {"inner": {"type": "inner.yaml"}},
        "outputs": {"word": {"value": {"get_attr": ["inner", "word"]}}},
    }
    shown = site.make(template, files=files("a"))
    assert shown["outputs"][0]["output_value"] == "a"
    body = {"template": template, "files": files("b")}
    site.stack("PUT", f"/stacks/one/{shown['id']}", body)
    assert site.made()["outputs"][0]["output_value"] == "b"


@pytest.mark.parametrize("kind", ["ResourceGroup", "AutoScalingGroup"])
def test_members_of_a_group_are_changed_a_few_at_a_time(
    site: OrchestrationHarness, kind: str
) -> None:
    """So that the others are in service meanwhile; they are made all at once."""

    def template(word: str) -> dict[str, Any]:
        member = for_test(value=word, action_wait_secs={"create": 5, "update": 5})
        policy = {"max_batch_size": 3, "min_in_service": 2}
        if kind == "AutoScalingGroup":
            sizes = {"min_size": 4, "max_size": 4, "rolling_updates": policy}
            return template_of(
                group=resource("OS::Heat::AutoScalingGroup", resource=member, **sizes)
            )
        group = resource("OS::Heat::ResourceGroup", count=4, resource_def=member)
        return template_of(group={**group, "update_policy": {"rolling_update": policy}})

    def busy() -> int:
        path = f"{site.path()}/resources?nested_depth=1&status=IN_PROGRESS"
        held = site.stack("GET", path).body["resources"]
        return sum(one["resource_type"] == "OS::Heat::TestResource" for one in held)

    site.stack("POST", "/stacks", {"stack_name": "one", "template": template("a")})
    site.look()
    assert busy() == 4
    site.finish()
    site.stack("PUT", site.path(), {"template": template("b")})
    for _ in range(2):
        site.look()
        assert busy() == 2
        site.env.advance(6)
    assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    told = site.stack("GET", f"{site.path()}/resources?nested_depth=1&with_detail=1").body
    words = [one["attributes"].get("output") for one in told["resources"]]
    assert words.count("b") == 4


def test_an_output_that_cannot_be_told_says_why(site: OrchestrationHarness) -> None:
    """Also when it is that of a stack within."""
    inner = template_of(
        {"good": {"get_attr": ["one", "output"]}, "bad": {"get_param": "foo"}},
        one=for_test(value="a"),
    )
    outputs = {name: {"get_attr": ["parent", name]} for name in ("good", "bad")}
    files = {"inner.yaml": json.dumps(inner)}
    stack = site.make(template_of(outputs, parent=resource("inner.yaml")), files=files)
    told = {one["output_key"]: one for one in stack["outputs"]}
    assert told["good"] == {
        "output_key": "good",
        "output_value": "a",
        "description": told["good"]["description"],
    }
    assert told["bad"]["output_value"] is None
    assert (
        told["bad"]["output_error"]
        == "Error in parent output bad: The Parameter (foo) was not provided."
    )


def test_a_stack_within_is_of_this_region_and_right(site: OrchestrationHarness) -> None:
    """Or the one around it is not begun."""
    inner = {"heat_template_version": "2013-05-23", "resources": {"one": for_test()}}

    def made(region: str, template: Any) -> tuple[int, str]:
        given = {"context": {"region_name": region}, "template": json.dumps(template)}
        body = {
            "stack_name": "one",
            "template": template_of(a=resource("OS::Heat::Stack", **given)),
        }
        reply = site.stack("POST", "/stacks", body)
        return reply.status, str(reply.body.get("explanation"))

    assert made("RegionOne", inner)[0] == 201
    status, text = made("ELSEWHERE", inner)
    assert (status, "orchestration service in ELSEWHERE region not found" in text) == (400, True)
    status, text = made("RegionOne", {"heat_template_version": "2013-05-23", "resource": {}})
    assert status == 400
    assert text.endswith(
        'at region "RegionOne" due to "ERROR: The template section is invalid: resource"'
    )


def test_a_stack_that_is_to_stay_is_its_users(site: OrchestrationHarness) -> None:
    """It is changed and deleted like any other, with all in it and the files that it needs."""
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def={"type": "inner.yaml"})
    files = {"inner.yaml": json.dumps(template_of(one=for_test(value={"get_file": "word"})))}
    kept = {**resource("OS::Heat::Stack", template=json.dumps(template_of(group=group)))}
    kept["deletion_policy"] = "Retain"
    site.make(template_of(kept=kept), files={**files, "word": "a"})
    name = site.resources()["kept"]["physical_resource_id"]
    assert site.delete() == "DELETE_COMPLETE"
    (left,) = site.stack("GET", "/stacks").body["stacks"]
    assert (left["id"], left["stack_status"]) == (name, "CREATE_COMPLETE")
    changed = site.change(
        template_of(group=group, more=for_test()), left["stack_name"], existing=True
    )
    assert changed["stack_status"] == "UPDATE_COMPLETE", changed
    assert site.delete(left["stack_name"]) == "DELETE_COMPLETE"
    assert site.stack("GET", "/stacks?show_nested=1").body["stacks"] == []


def test_a_preview_looks_into_the_stacks_that_are_changed(site: OrchestrationHarness) -> None:
    """Who leaves a group, who comes, and what becomes of all in those that stay; nothing hidden is told."""
    word = {"get_param": "word"}
    inner = template_of(kept=for_test(), other=for_test(value=word, update_replace=True))
    files = {"in.yaml": json.dumps(inner | {"parameters": {"word": {"type": "string"}}})}

    def asked(value: str, **more: Any) -> dict[str, Any]:
        member = resource("in.yaml", word=word)
        group = resource("OS::Heat::ResourceGroup", count=2, resource_def=member, **more)
        declared = {"parameters": {"word": {"type": "string", "hidden": True}}}
        template = template_of(group=group) | declared
        return {"template": template, "files": files, "parameters": {"word": value}}

    def held() -> dict[str, str]:
        listed = site.stack("GET", f"{site.path()}/resources?nested_depth=2").body["resources"]
        return {one["physical_resource_id"]: one["resource_name"] for one in listed}

    site.make(**asked("first"))
    before, body = held(), asked("sesame", removal_policies=[{"resource_list": ["0"]}])
    told = site.stack("PUT", f"{site.path()}/preview?show_nested=True", body).body
    assert "sesame" not in str(told)
    changes = told["resource_changes"]
    assert {
        what: [(one.get("parent_resource"), one["resource_name"]) for one in several]
        for what, several in changes.items()
    } == {
        "updated": [(None, "group"), ("group", "1")],
        "added": [("group", "2")],
        "deleted": [("group", "0")],
        "replaced": [("1", "other")],
        "unchanged": [("1", "kept")],
    }
    assert site.change(**body)["stack_status"] == "UPDATE_COMPLETE"
    stays = {one["physical_resource_id"] for one in changes["updated"] + changes["unchanged"]}
    assert before.keys() & held().keys() == stays
