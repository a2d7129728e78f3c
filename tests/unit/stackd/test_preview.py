"""A preview is what an update does: random templates, each changed into the next, against what each resource became."""

from __future__ import annotations

import json
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.compute_harness import IMAGE, NETWORK
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    template_of,
)

NAMES = "abcdefg"
UPDATES = 8
VOLUME, TEST, TEXT = "OS::Cinder::Volume", "OS::Heat::TestResource", "OS::Heat::SoftwareConfig"


def template(random: Random) -> dict[str, Any]:
    """Some resources of several types, each of which may name earlier ones."""
    resources: dict[str, Any] = {}
    for name in NAMES:
        if random.random() < 0.3:
            continue
        kind = random.choice((VOLUME, TEST, TEXT))
        properties: dict[str, Any] = {}
        if kind == VOLUME:
            properties = {"size": 1, "description": random.choice("xy")}
        elif kind == TEXT:
            properties = {"config": random.choice("xy")}
        elif resources and random.random() < 0.6:
            properties = {"value": {"get_resource": random.choice(sorted(resources))}}
        else:
            properties = {"value": random.choice("xy"), "update_replace": random.random() < 0.3}
        resources[name] = {"type": kind, "properties": properties}
    resources["always"] = {"type": TEST}
    return {"heat_template_version": "2018-08-31", "resources": resources}


def seen(site: OrchestrationHarness) -> dict[str, tuple[str, Any]]:
    """What stands for each resource, and what it tells."""
    held = site.resources()
    return {
        name: (one["physical_resource_id"], one["attributes"].get("output"))
        for name, one in held.items()
    }


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.long)])
def test_an_update_does_what_was_said(tmp_path: Path, seed: int) -> None:
    random, site = Random(seed), OrchestrationHarness(tmp_path)
    stack = site.make(template(random))["id"]
    for _ in range(UPDATES):
        body, before = {"template": template(random)}, seen(site)
        told = site.stack("PUT", f"/stacks/one/{stack}/preview", body).body["resource_changes"]
        said = {how: {one["resource_name"] for one in some} for how, some in told.items()}
        site.stack("PUT", f"/stacks/one/{stack}", body)
        assert site.made()["stack_status"] == "UPDATE_COMPLETE"
        after = seen(site)
        kept = {name for name in before.keys() & after.keys() if before[name][0] == after[name][0]}
        assert said["added"] == after.keys() - before.keys()
        assert said["deleted"] == before.keys() - after.keys()
        assert said["replaced"] == (before.keys() & after.keys()) - kept
        assert said["unchanged"] | said["updated"] == kept
        assert all(before[name] == after[name] for name in said["unchanged"])
    site.close()


@pytest.mark.parametrize(
    ("kind", "given", "name", "attribute"),
    [
        ("OS::Heat::Value", {}, "value", "value"),
        (TEST, {}, "value", "output"),
        (VOLUME, {"size": 1}, "name", "display_name"),
    ],
)
def test_what_is_changed_in_place_may_replace_another(
    site: OrchestrationHarness, kind: str, given: dict[str, Any], name: str, attribute: str
) -> None:
    """By what it tells afterwards; who only names it stays."""

    def body(value: str) -> dict[str, Any]:
        return template_of(
            first=resource(kind, **given, **{name: value}),
            told=resource(TEXT, config={"get_attr": ["first", attribute]}),
            named=resource(TEXT, config={"get_resource": "first"}),
        )

    site.make(body("a"))
    before = seen(site)
    told = site.stack("PUT", f"{site.path()}/preview", {"template": body("b")}).body
    site.change(body("b"))
    replaced = [one for one, now in seen(site).items() if now[0] != before[one][0]]
    assert [one["resource_name"] for one in told["resource_changes"]["replaced"]] == replaced
    assert replaced == ["told"]


def foretold(site: OrchestrationHarness, made: dict[str, Any], **more: Any) -> dict[str, str]:
    """What a preview says of each resource, once the update has shown that it replaces just those."""
    body, before = {"template": made, **more}, seen(site)
    reply = site.stack("PUT", f"{site.path()}/preview", body)
    assert reply.status == 200, reply
    told = reply.body["resource_changes"]
    said = {one["resource_name"]: how for how, some in told.items() for one in some}
    shown = site.change(made, **more)
    assert shown["stack_status"] == "UPDATE_COMPLETE", shown["stack_status_reason"]
    after = seen(site)
    others = {name for name, (one, _) in before.items() if one and after[name][0] != one}
    assert others == {name for name, how in said.items() if how == "replaced"}
    return said


def within(**outputs: Any) -> str:
    return json.dumps(template_of(outputs, inner=for_test(value="x")))


SERVER = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
STACK, GROUP = "OS::Heat::Stack", "OS::Heat::ResourceGroup"


@pytest.mark.parametrize(
    ("before", "after", "path"),
    [
        (*(resource(GROUP, resource_def=for_test(), count=n) for n in (1, 2)), ["refs"]),
        (*(resource(STACK, template=within(word=one)) for one in "ab"), ["outputs", "word"]),
        (
            resource("OS::Nova::Server", **SERVER),
            resource("OS::Nova::Server", **SERVER | {"networks": [{"network": NETWORK}] * 2}),
            ["addresses"],
        ),
    ],
    ids=["group", "stack", "server"],
)
def test_what_is_told_only_after_a_change_may_replace_another(
    site: OrchestrationHarness, before: Any, after: Any, path: list[str]
) -> None:
    told = resource(TEXT, options={"all": {"get_attr": ["first", *path]}})
    named = resource(TEXT, config={"get_resource": "first"})
    site.make(template_of(first=before, told=told, named=named))
    said = foretold(site, template_of(first=after, told=told, named=named))
    assert said == {"first": "updated", "told": "replaced", "named": "unchanged"}


def test_who_asks_for_what_stays_within_stays(site: OrchestrationHarness) -> None:
    """Although all stacks within are changed when any file is."""
    told = {"OS::stack_id": {"get_resource": "inner"}, "word": {"get_attr": ["inner", "output"]}}
    asked = {
        "named": {"get_resource": "first"},
        "word": {"get_attr": ["first", "word"]},
        "member": {"get_attr": ["first", "resource.inner.output"]},
        "refs": {"get_attr": ["group", "refs"]},
        "words": {"get_attr": ["group", "word"]},
    }
    users = {name: resource(TEXT, options={"all": one}) for name, one in asked.items()}
    group = resource(GROUP, resource_def=resource("a.yaml"), count=2)
    made = template_of(first=resource("a.yaml"), group=group, **users)
    site.make(made, files={"a.yaml": within(**told)})
    said = foretold(site, made, files={"a.yaml": within(**told), "other": "text"})
    assert {said[name] for name in asked} == {"unchanged"}
    other = template_of(told, inner=for_test(value="y", update_replace=True))
    said = foretold(site, made, files={"a.yaml": json.dumps(other)})
    assert {said[name] for name in asked} == {"replaced"}


def test_an_output_that_is_new_within_may_be_needed_at_once(site: OrchestrationHarness) -> None:
    site.make(template_of(first=resource("a.yaml")), files={"a.yaml": within()})
    user = resource("OS::Heat::Value", value={"get_attr": ["first", "word"]})
    made = template_of(first=resource("a.yaml"), user=user)
    assert foretold(site, made, files={"a.yaml": within(word="a")})["user"] == "added"


def test_a_resource_within_may_be_asked_for_later(site: OrchestrationHarness) -> None:
    files = {"a.yaml": within()}
    site.make(template_of(first=resource("a.yaml")), files=files)
    user = resource("OS::Heat::Value", value={"get_attr": ["first", "resource.inner.output"]})
    foretold(site, template_of(first=resource("a.yaml"), user=user), files=files)
    assert site.resources()["user"]["attributes"]["value"] == "x"


def test_who_names_what_has_failed_of_a_change_stays(site: OrchestrationHarness) -> None:
    named = resource(TEXT, config={"get_resource": "first"})
    site.make(template_of(first=for_test(), named=named))
    site.change(template_of(first=for_test(fail=True), named=named))
    said = foretold(site, template_of(first=for_test(), named=named))
    assert said == {"first": "updated", "named": "unchanged"}


def test_a_server_takes_the_place_of_another_type(site: OrchestrationHarness) -> None:
    site.make(template_of(first=resource("OS::Heat::None")))
    made = template_of(first=resource("OS::Nova::Server", **SERVER))
    assert foretold(site, made) == {"first": "replaced"}


def test_what_a_hook_holds_is_still_to_be_added(site: OrchestrationHarness) -> None:
    made = template_of(first=resource("OS::Nova::Server", **SERVER), second=for_test())
    hooks = {"resource_registry": {"resources": {"*": {"hooks": "pre-create"}}}}
    site.stack("POST", "/stacks", {"stack_name": "one", "template": made, "environment": hooks})
    site.look()
    assert foretold(site, made) == {"first": "added", "second": "added"}


def test_functions_that_were_not_too_much_are_not_in_an_update(site: OrchestrationHarness) -> None:
    """Its template is worked out more than once."""
    large = resource("OS::Heat::None", text={"list_join": ["", [{"get_param": "text"}] * 12]})
    made = template_of(first=large) | {"parameters": {"text": {"type": "string"}}}
    given = {"text": "x" * 100_000}
    assert site.make(made, parameters=given)["stack_status"] == "CREATE_COMPLETE"
    assert foretold(site, made, parameters=given) == {"first": "unchanged"}


def test_a_preview_that_converges_sees_what_was_done_by_hand(site: OrchestrationHarness) -> None:
    """Also within. It changes nothing, and the update then does what it said."""
    net = resource("OS::Neutron::Net", name="n")
    made = template_of(
        renamed=net,
        gone=net,
        same=net,
        named=resource(TEXT, config={"get_resource": "gone"}),
        group=resource(GROUP, count=2, resource_def=net),
    )

    def held() -> dict[str, dict[str, Any]]:
        listed = site.stack("GET", f"{site.path()}/resources?nested_depth=1").body["resources"]
        return {one["resource_name"]: one for one in listed}

    def said(**more: Any) -> dict[str, tuple[str, Any]]:
        path = f"{site.path()}/preview?show_nested=1"
        told = site.stack("PUT", path, {"template": made, **more}).body["resource_changes"]
        return {
            one["resource_name"]: (how, one["because"])
            for how, some in told.items()
            for one in some
            if how != "unchanged"
        }

    site.make(made)
    before = held()
    for name, method in (("renamed", "PUT"), ("0", "PUT"), ("gone", "DELETE"), ("1", "DELETE")):
        path = f"/networks/{before[name]['physical_resource_id']}"
        body = {"network": {"name": "x"}} if method == "PUT" else None
        assert site.call(method, path, body, prefix="/network/v2.0").status < 300
    assert said() == {}
    told = said(converge=True)
    assert told.pop("group")[0] == "updated"
    assert told == {
        **dict.fromkeys(("renamed", "0"), ("updated", ["name"])),
        **dict.fromkeys(("gone", "1"), ("replaced", [])),
        "named": ("replaced", ["config"]),
    }
    assert held() == before
    assert site.change(made, converge=True)["stack_status"] == "UPDATE_COMPLETE"
    done = {
        name: "replaced" if one["physical_resource_id"] != before[name]["physical_resource_id"]
        else one["resource_status"]
        for name, one in held().items()
    }  # fmt: skip
    assert done == {
        **dict.fromkeys(("renamed", "0", "group"), "UPDATE_COMPLETE"),
        **dict.fromkeys(("gone", "1", "named"), "replaced"),
        "same": "CREATE_COMPLETE",
    }
    assert said(converge=True).keys() == {"group"}
