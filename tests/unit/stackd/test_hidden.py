"""What an administrator's stack hides, against a member who may preview and update it, and against who reads it."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.stack_site import StackSite, for_test, resource, template_of

SECRET = "s3cr3t-of-the-admin"
HIDDEN = {"type": "string", "hidden": True}
OPEN = {"type": "string", "default": "somebody"}
URL = {"type": "string", "constraints": [{"allowed_pattern": "[^ ]*"}]}
INNER = template_of(it=for_test(value={"get_param": "url"})) | {"parameters": {"url": URL}}


def make(site: StackSite, it: Any, hidden: Any = SECRET, kind: str = "string") -> None:
    """An administrator's stack of one resource."""
    declared = {"parameters": {"user": OPEN, "secret": HIDDEN | {"type": kind}}}
    given = {"files": {"in.yaml": json.dumps(INNER)}, "parameters": {"secret": hidden}}
    made = site.make(template_of(it=it) | declared, "one", "demo:admin", **given)
    assert made["stack_status"] == "CREATE_COMPLETE"


def test_a_stack_within_does_not_quote_it_when_it_refuses(site: StackSite) -> None:
    url = {"list_join": [":", [{"get_param": "user"}, {"get_param": "secret"}]]}
    make(site, resource("in.yaml", url=url))
    asked = {"parameters": {"user": "a b"}}
    refused = site.stack("PATCH", f"{site.path()}/preview", asked)
    assert (refused.status, SECRET.encode() in refused.raw) == (400, False)
    assert b"pattern" in site.stack("PATCH", f"{site.path()}/preview", asked, "demo:admin").raw
    assert site.stack("PATCH", site.path(), asked).status == 202
    assert site.made()["stack_status"] == "UPDATE_FAILED"
    assert SECRET not in str([site.seen_stack(), site.resources()["it"]["resource_status_reason"]])


@pytest.mark.parametrize("end", ["", "/preview"])
def test_a_refused_change_does_not_quote_it(site: StackSite, end: str) -> None:
    length = {"if": [{"equals": [{"get_param": "user"}, "x"]}, {"get_param": "secret"}, 5]}
    make(site, resource("OS::Heat::RandomString", length=length))
    refused = site.stack("PATCH", site.path() + end, {"parameters": {"user": "x"}})
    assert (refused.status, SECRET.encode() in refused.raw) == (400, False)


@pytest.mark.parametrize(
    ("kind", "value", "part"),
    [
        ("json", {"password": SECRET}, "password"),
        ("json", json.dumps({"password": SECRET}), "password"),
        ("comma_delimited_list", f"a,{SECRET}", 1),
    ],
)
def test_its_parts_are_hidden_as_well(site: StackSite, kind: str, value: Any, part: Any) -> None:
    make(site, resource("in.yaml", url={"get_param": ["secret", part]}), value, kind)
    inner = site.resources()["it"]["physical_resource_id"]
    for seen in (
        site.stack("PATCH", f"{site.path()}/preview?show_nested=1", {}),
        site.stack("GET", f"/stacks/{inner}/{inner}"),
    ):
        assert (seen.status, SECRET.encode() in seen.raw) == (200, False)


def test_a_preview_keeps_its_form_whatever_is_hidden(site: StackSite) -> None:
    make(site, resource("in.yaml", url={"get_param": "user"}), "date")
    asked = {"parameters": {"user": "another"}}
    told = site.stack("PATCH", f"{site.path()}/preview?show_nested=1", asked).body
    assert [one["resource_name"] for one in told["resource_changes"]["updated"]] == ["it", "it"]


def test_a_stack_that_has_gone_has_no_preview(site: StackSite) -> None:
    make(site, for_test())
    site.delete()
    assert site.stack("PATCH", f"{site.path()}/preview", {}).status == 404
