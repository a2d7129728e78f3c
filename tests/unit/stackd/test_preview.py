"""A preview is what an update does: random templates, each changed into the next, against what each resource became."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.stack_site import StackSite, resource, template_of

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


def seen(site: StackSite) -> dict[str, tuple[str, Any]]:
    """What stands for each resource, and what it tells."""
    held = site.resources()
    return {
        name: (one["physical_resource_id"], one["attributes"].get("output"))
        for name, one in held.items()
    }


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.long)])
def test_an_update_does_what_was_said(tmp_path: Path, seed: int) -> None:
    random, site = Random(seed), StackSite(tmp_path)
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
    site: StackSite, kind: str, given: dict[str, Any], name: str, attribute: str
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
