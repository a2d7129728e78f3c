"""What an administrator's stack hides, against a member who may preview and update it, and against who reads it."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    template_of,
)

SECRET = "s3cr3t-of-the-admin"
HIDDEN = {"type": "string", "hidden": True}
OPEN = {"type": "string", "default": "somebody"}
URL = {"type": "string", "constraints": [{"allowed_pattern": "[^ ]*"}]}
INNER = template_of(it=for_test(value={"get_param": "url"})) | {"parameters": {"url": URL}}


def make(site: OrchestrationHarness, it: Any, hidden: Any = SECRET, kind: str = "string") -> None:
    """An administrator's stack of one resource."""
    declared = {"parameters": {"user": OPEN, "secret": HIDDEN | {"type": kind}}}
    given = {"files": {"in.yaml": json.dumps(INNER)}, "parameters": {"secret": hidden}}
    made = site.make(template_of(it=it) | declared, "one", "demo:admin", **given)
    assert made["stack_status"] == "CREATE_COMPLETE"


def test_a_stack_within_does_not_quote_it_when_it_refuses(site: OrchestrationHarness) -> None:
    url = {"list_join": [":", [{"get_param": "user"}, {"get_param": "secret"}]]}
    make(site, resource("in.yaml", url=url))
    asked = {"parameters": {"user": "a b"}}
    refused = site.stack("PATCH", f"{site.path()}/preview", asked)
    assert (refused.status, SECRET.encode() in refused.raw) == (400, False)
    assert b"pattern" in site.stack("PATCH", f"{site.path()}/preview", asked, "demo:admin").raw
    refused = site.stack("PATCH", site.path(), asked)
    assert (refused.status, SECRET.encode() in refused.raw) == (400, False)
    later = resource("in.yaml", url={"get_attr": ["url", "value"]})
    template = template_of(url=resource("OS::Heat::Value", value=url), it=later)
    declared = {"parameters": {"user": OPEN, "secret": HIDDEN}}
    site.change(template | declared, who="demo:admin", existing=True)
    assert site.stack("PATCH", site.path(), asked).status == 202
    assert site.made()["stack_status"] == "UPDATE_FAILED"
    assert SECRET not in str([site.seen_stack(), site.resources()["it"]["resource_status_reason"]])


@pytest.mark.parametrize("end", ["", "/preview"])
def test_a_refused_change_does_not_quote_it(site: OrchestrationHarness, end: str) -> None:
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
def test_its_parts_are_hidden_as_well(
    site: OrchestrationHarness, kind: str, value: Any, part: Any
) -> None:
    make(site, resource("in.yaml", url={"get_param": ["secret", part]}), value, kind)
    inner = site.resources()["it"]["physical_resource_id"]
    for seen in (
        site.stack("PATCH", f"{site.path()}/preview?show_nested=1", {}),
        site.stack("GET", f"/stacks/{inner}/{inner}"),
    ):
        assert (seen.status, SECRET.encode() in seen.raw) == (200, False)


def test_a_preview_keeps_its_form_whatever_is_hidden(site: OrchestrationHarness) -> None:
    make(site, resource("in.yaml", url={"get_param": "user"}), "date")
    asked = {"parameters": {"user": "another"}}
    told = site.stack("PATCH", f"{site.path()}/preview?show_nested=1", asked).body
    assert [one["resource_name"] for one in told["resource_changes"]["updated"]] == ["it", "it"]


def test_a_stack_that_has_gone_has_no_preview(site: OrchestrationHarness) -> None:
    make(site, for_test())
    site.delete()
    assert site.stack("PATCH", f"{site.path()}/preview", {}).status == 404


def all_that_is_read(
    site: OrchestrationHarness, who: str, *, configs: bool = True
) -> dict[str, str]:
    """Every answer about the project's stacks, by its question."""
    paths, found = ["/stacks?show_nested=1"], {}
    for stack in site.stack("GET", paths[0]).body["stacks"]:
        top, named = f"/stacks/{stack['stack_name']}/{stack['id']}", {"StackName": stack["id"]}
        parts = "template", "environment", "files", "export", "events?nested_depth=5"
        paths += [top, f"{top}/resources?with_detail=1&nested_depth=5"]
        paths += [f"{top}/{part}" for part in parts]
        snapshots = site.stack("GET", f"{top}/snapshots").body["snapshots"]
        paths += [f"{top}/snapshots/{one['id']}" for one in snapshots]
        paths += [f"{top}/outputs/{one['output_key']}" for one in seen(site, top, "outputs")]
        for action in ("DescribeStacks", "GetTemplate", "DescribeStackEvents"):
            found[f"{action} {top}"] = str(site.aws(action, who, **named))
        for name in (one["resource_name"] for one in seen(site, top, "resources")):
            paths += [f"{top}/resources/{name}", f"{top}/resources/{name}/metadata"]
            told = site.aws("DescribeStackResource", who, LogicalResourceId=name, **named)
            found[f"DescribeStackResource {name}"] = str(told)
    for part in ("software_configs", "software_deployments") if configs else ():
        paths += [f"/{part}", *(f"/{part}/{one['id']}" for one in seen(site, "", part))]
        paths.append("/software_deployments/metadata/a-server")
    for path in paths:
        reply = site.stack("GET", path, who=who)
        assert reply.status in {200, 403}, reply
        found[path] = reply.raw.decode()
    return found


def seen(site: OrchestrationHarness, top: str, part: str) -> list[Any]:
    return list(site.stack("GET", f"{top}/{part}").body[part])


def leaks(site: OrchestrationHarness, who: str, *words: str, configs: bool = True) -> list[str]:
    told = all_that_is_read(site, who, configs=configs)
    return [asked for asked, text in told.items() if any(one in text for one in words)]


def made_of(value: Any) -> dict[str, Any]:
    """Resources of all kinds that tell what they are given."""
    deployment: Any = {"server": "a-server", "signal_transport": "NO_SIGNAL"}
    deployment |= {"config": {"get_resource": "config"}, "input_values": {"word": value}}
    inputs = [{"name": "other", "default": value}]
    return {
        "value": resource("OS::Heat::Value", value=value) | {"metadata": {"word": value}},
        "config": resource(
            "OS::Heat::SoftwareConfig", config=value, inputs=inputs, options={"a": value}
        ),
        "mime": resource("OS::Heat::MultipartMime", parts=[{"config": {"get_resource": "config"}}]),
        "deployed": resource("OS::Heat::SoftwareDeployment", **deployment),
        "file": resource("in.yaml", url=value),
        "group": resource("OS::Heat::ResourceGroup", resource_def=for_test(value=value)),
    }


@pytest.mark.parametrize(
    ("kind", "given", "value", "word"),
    [
        ("string", SECRET, {"get_param": "secret"}, SECRET),
        ("string", "me:s3same", {"str_split": [":", {"get_param": "secret"}, 1]}, "s3same"),
        ("number", 7391828465, {"get_param": "secret"}, "7391828465"),
        ("string", "q!z", {"get_param": "secret"}, "q!z"),
    ],
)
@pytest.mark.parametrize("maker", ["demo", "demo:admin"])
def test_nothing_that_is_made_of_it_is_read(
    site: OrchestrationHarness, maker: str, kind: str, given: Any, value: Any, word: str
) -> None:
    """By a reader; nor by a member in an administrator's stack."""
    template = template_of(**made_of(value)) | {"parameters": {"secret": HIDDEN | {"type": kind}}}
    more = {"files": {"in.yaml": json.dumps(INNER)}, "parameters": {"secret": given}}
    assert site.make(template, "one", maker, **more)["stack_status"] == "CREATE_COMPLETE"
    assert leaks(site, "demo:reader", word) == []
    if maker != "demo":
        assert leaks(site, "demo", word, configs=False) == []
    assert word in str(site.stack("GET", f"{site.path()}/resources/value", who=maker).body)


def test_defaults_and_what_only_a_stack_within_hides_are_not_read(
    site: OrchestrationHarness,
) -> None:
    declared = {"own": HIDDEN | {"default": "in-the-file"}, "lent": HIDDEN}
    both = {"list_join": ["", [{"get_param": "own"}, {"get_param": "lent"}]]}
    inner = template_of(it=for_test(value=both)) | {"parameters": declared}
    told = resource("OS::Heat::Value", value={"get_attr": ["it", "resource.it.output"]})
    more: Any = {"environment": {"parameter_defaults": {"lent": SECRET}}}
    files = {"in.yaml": json.dumps(inner)}
    site.make(template_of(it=resource("in.yaml"), told=told), files=files, **more)
    site.make(template_of() | {"parameters": {"own": declared["own"]}}, "two")
    assert SECRET in site.resources()["told"]["attributes"]["value"]
    assert leaks(site, "demo:reader", SECRET, "in-the-file") == []


def test_what_was_hidden_is_not_read_when_an_update_has_left_it(site: OrchestrationHarness) -> None:
    make(site, for_test(value={"get_param": "secret"}))
    for _ in range(2):
        failed = site.change(template_of(bad=for_test(fail=True), it=for_test("bad")))
        assert failed["stack_status"] == "UPDATE_FAILED"
    assert leaks(site, "demo:reader", SECRET) == []


def test_what_a_guest_says_of_it_is_not_read(site: OrchestrationHarness) -> None:
    handle = resource("OS::Heat::WaitConditionHandle")
    wait = resource("OS::Heat::WaitCondition", handle={"get_resource": "handle"}, timeout=600)
    template = template_of(handle=handle, wait=wait) | {"parameters": {"secret": HIDDEN}}
    body = {"stack_name": "one", "template": template, "parameters": {"secret": SECRET}}
    site.stack("POST", "/stacks", body)
    site.look()
    said = {"status": "FAILURE", "reason": f"no log-in with {SECRET}"}
    assert site.stack("POST", f"{site.path()}/resources/handle/signal", said).status == 200
    assert "no log-in with ******" in site.made()["stack_status_reason"]
    assert leaks(site, "demo:reader", SECRET) == []


def test_a_reader_has_outputs_and_all_of_a_stack_that_hides_nothing(
    site: OrchestrationHarness,
) -> None:
    """What a template within tells is for the one around it."""
    inner = json.dumps(INNER | {"outputs": {"url": {"value": {"get_param": "url"}}}})
    it = resource("in.yaml", url={"get_param": "secret"})
    template = template_of({"asked": {"get_attr": ["it", "url"]}}, it=it)
    more: Any = {"parameters": {"secret": SECRET}, "files": {"in.yaml": inner}}
    site.make(template | {"parameters": {"secret": HIDDEN}}, **more)
    top = site.path()
    expected = {top, f"{top}/outputs/asked", f"DescribeStacks {top}"}
    assert set(leaks(site, "demo:reader", SECRET)) == expected
    site.make(template_of(it=for_test(value="open")), "two")
    told = site.stack("GET", f"{site.path('two')}/resources/it", who="demo:reader").body
    assert told["resource"]["attributes"] == {"output": "open"}


def test_a_preview_tells_a_member_no_part_of_it(site: OrchestrationHarness) -> None:
    make(
        site, resource("in.yaml", url={"str_split": [":", {"get_param": "secret"}, 1]}), "a:s3same"
    )
    path, asked = f"{site.path()}/preview?show_nested=1", {"converge": True}
    told = site.stack("PATCH", path, asked)
    assert (told.status, b"s3same" in told.raw) == (200, False)
    assert b"s3same" in site.stack("PATCH", path, asked, "demo:admin").raw


def test_a_stack_within_lends_it_to_no_change_set_and_no_summary(
    site: OrchestrationHarness,
) -> None:
    text = json.dumps(template_of() | {"parameters": {"url": OPEN}})
    own = {"str_replace": {"template": text, "params": {"somebody": {"get_param": "secret"}}}}
    make(site, resource("OS::Heat::Stack", template=own))
    named = {"StackName": site.resources()["it"]["physical_resource_id"]}
    asked = site.aws("CreateChangeSet", ChangeSetName="c", UsePreviousTemplate=True, **named)
    assert "is within a stack" in asked["Error"]["Message"]
    assert site.aws("GetTemplateSummary", **named)["Error"]["Code"] == "AccessDenied"
    assert SECRET in str(site.aws("GetTemplateSummary", "demo:admin", **named))


def test_a_member_gets_no_default_that_only_a_stack_within_hides(
    site: OrchestrationHarness,
) -> None:
    it = for_test() | {"metadata": {"word": {"get_param": "lent"}}}
    files = {"in.yaml": json.dumps(template_of(it=it) | {"parameters": {"lent": HIDDEN}})}
    more: Any = {"files": files, "environment": {"parameter_defaults": {"lent": SECRET}}}
    site.make(template_of(it=resource("in.yaml")), "one", "demo:admin", **more)
    site.stack("POST", f"{site.path()}/snapshots", {})
    site.finish()
    assert leaks(site, "demo", SECRET) == []
    telling = template_of({"told": {"get_param": "lent"}}) | {"parameters": {"lent": OPEN}}
    site.change(telling, existing=True)
    assert site.told() == {"told": "somebody"}


def test_a_stack_that_was_let_go_withholds_what_it_did(site: OrchestrationHarness) -> None:
    it = resource("in.yaml", url={"get_param": "secret"}) | {"deletion_policy": "Retain"}
    make(site, it, "q!z")
    site.delete(who="demo:admin")
    assert leaks(site, "demo:reader", "q!z") == []


@pytest.mark.parametrize(
    ("method", "end", "body", "who"),
    [("POST", "resources/it/signal", {}, "demo"), ("GET", "resources", None, "demo:reader")],
)
def test_it_is_looked_for_beside_the_thread_that_answers(
    site: OrchestrationHarness, method: str, end: str, body: Any, who: str
) -> None:
    """That takes seconds for some, in which nobody else would be answered."""
    make(site, resource("OS::Heat::WaitConditionHandle"))
    path = f"{site.path()}/{end}"
    site.env.meanwhile.append(asyncio.sleep(0))
    assert site.stack(method, path, body, who).status == 200
    assert not site.env.meanwhile
