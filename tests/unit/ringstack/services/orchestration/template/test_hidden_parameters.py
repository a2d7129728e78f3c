"""Tests that hidden parameters do not leak to members or readers.

Members may preview and update an administrator's stack.
"""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)

SECRET = "s3cr3t-of-the-admin"
HIDDEN_PARAMETER = {"type": "string", "hidden": True}
VISIBLE_PARAMETER = {"type": "string", "default": "somebody"}
URL_PARAMETER = {"type": "string", "constraints": [{"allowed_pattern": "[^ ]*"}]}
INNER = template_of(it=heat_test_resource(value={"get_param": "url"})) | {
    "parameters": {"url": URL_PARAMETER}
}


def create_admin_stack(
    harness: OrchestrationHarness, definition: Any, hidden: Any = SECRET, kind: str = "string"
) -> None:
    """Create an administrator's stack with one resource and a hidden parameter."""
    declared = {
        "parameters": {"user": VISIBLE_PARAMETER, "secret": HIDDEN_PARAMETER | {"type": kind}}
    }
    request = {"files": {"in.yaml": json.dumps(INNER)}, "parameters": {"secret": hidden}}
    stack = harness.create(template_of(it=definition) | declared, "one", "demo:admin", **request)
    assert stack["stack_status"] == "CREATE_COMPLETE"


def test_nested_stack_error_does_not_quote_hidden_value(harness: OrchestrationHarness) -> None:
    url = {"list_join": [":", [{"get_param": "user"}, {"get_param": "secret"}]]}
    create_admin_stack(harness, resource("in.yaml", url=url))
    body = {"parameters": {"user": "a b"}}
    rejected = harness.stack("PATCH", f"{harness.path()}/preview", body)
    assert (rejected.status, SECRET.encode() in rejected.raw) == (400, False)
    assert b"pattern" in harness.stack("PATCH", f"{harness.path()}/preview", body, "demo:admin").raw
    rejected = harness.stack("PATCH", harness.path(), body)
    assert (rejected.status, SECRET.encode() in rejected.raw) == (400, False)
    later = resource("in.yaml", url={"get_attr": ["url", "value"]})
    template = template_of(url=resource("OS::Heat::Value", value=url), it=later)
    declared = {"parameters": {"user": VISIBLE_PARAMETER, "secret": HIDDEN_PARAMETER}}
    harness.change(template | declared, who="demo:admin", existing=True)
    assert harness.stack("PATCH", harness.path(), body).status == 202
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_FAILED"
    assert SECRET not in str(
        [harness.show_stack(), harness.resources()["it"]["resource_status_reason"]]
    )


def test_generated_value_of_a_nested_hidden_parameter_is_not_quoted(
    harness: OrchestrationHarness,
) -> None:
    """The parent has no hidden parameter, so it cannot mask the value."""
    inner = INNER | {"parameters": {"url": URL_PARAMETER | {"hidden": True}}}
    template = template_of(
        source=heat_test_resource(value=f"{SECRET} "),
        it=resource("in.yaml", url={"get_attr": ["source", "output"]}),
    )
    reason = harness.create(template, files={"in.yaml": json.dumps(inner)})["stack_status_reason"]
    assert ("does not match pattern" in reason, SECRET in reason) == (True, False)


@pytest.mark.parametrize("end", ["", "/preview"])
def test_rejected_update_does_not_quote_hidden_value(
    harness: OrchestrationHarness, end: str
) -> None:
    length = {"if": [{"equals": [{"get_param": "user"}, "x"]}, {"get_param": "secret"}, 5]}
    create_admin_stack(harness, resource("OS::Heat::RandomString", length=length))
    rejected = harness.stack("PATCH", harness.path() + end, {"parameters": {"user": "x"}})
    assert (rejected.status, SECRET.encode() in rejected.raw) == (400, False)


@pytest.mark.parametrize(
    ("kind", "value", "part"),
    [
        ("json", {"password": SECRET}, "password"),
        ("json", json.dumps({"password": SECRET}), "password"),
        ("comma_delimited_list", f"a,{SECRET}", 1),
    ],
)
def test_parts_of_a_hidden_value_are_hidden_too(
    harness: OrchestrationHarness, kind: str, value: Any, part: Any
) -> None:
    create_admin_stack(
        harness, resource("in.yaml", url={"get_param": ["secret", part]}), value, kind
    )
    inner = harness.resources()["it"]["physical_resource_id"]
    for response in (
        harness.stack("PATCH", f"{harness.path()}/preview?show_nested=1", {}),
        harness.stack("GET", f"/stacks/{inner}/{inner}"),
    ):
        assert (response.status, SECRET.encode() in response.raw) == (200, False)


def test_masking_does_not_alter_preview_structure(harness: OrchestrationHarness) -> None:
    create_admin_stack(harness, resource("in.yaml", url={"get_param": "user"}), "date")
    body = {"parameters": {"user": "another"}}
    preview = harness.stack("PATCH", f"{harness.path()}/preview?show_nested=1", body).body
    assert [change["resource_name"] for change in preview["resource_changes"]["updated"]] == [
        "it",
        "it",
    ]


def test_deleted_stack_has_no_preview(harness: OrchestrationHarness) -> None:
    create_admin_stack(harness, heat_test_resource())
    harness.delete()
    assert harness.stack("PATCH", f"{harness.path()}/preview", {}).status == 404


def read_all_endpoints(
    harness: OrchestrationHarness, caller: str, *, configs: bool = True
) -> dict[str, str]:
    """Send every read request for all stacks as `caller`, and return the responses by request."""
    paths, responses = ["/stacks?show_nested=1"], {}
    for stack in harness.stack("GET", paths[0]).body["stacks"]:
        stack_path, by_name = (
            f"/stacks/{stack['stack_name']}/{stack['id']}",
            {"StackName": stack["id"]},
        )
        parts = "template", "environment", "files", "export", "events?nested_depth=5"
        paths += [stack_path, f"{stack_path}/resources?with_detail=1&nested_depth=5"]
        paths += [f"{stack_path}/{part}" for part in parts]
        snapshots = harness.stack("GET", f"{stack_path}/snapshots").body["snapshots"]
        paths += [f"{stack_path}/snapshots/{snapshot['id']}" for snapshot in snapshots]
        paths += [
            f"{stack_path}/outputs/{output['output_key']}"
            for output in list_items(harness, stack_path, "outputs")
        ]
        for action in ("DescribeStacks", "GetTemplate", "DescribeStackEvents"):
            responses[f"{action} {stack_path}"] = str(harness.aws(action, caller, **by_name))
        for name in (row["resource_name"] for row in list_items(harness, stack_path, "resources")):
            paths += [f"{stack_path}/resources/{name}", f"{stack_path}/resources/{name}/metadata"]
            response = harness.aws(
                "DescribeStackResource", caller, LogicalResourceId=name, **by_name
            )
            responses[f"DescribeStackResource {name}"] = str(response)
    for part in ("software_configs", "software_deployments") if configs else ():
        paths += [f"/{part}", *(f"/{part}/{item['id']}" for item in list_items(harness, "", part))]
        paths.append("/software_deployments/metadata/a-server")
    for path in paths:
        reply = harness.stack("GET", path, who=caller)
        assert reply.status in {200, 403}, reply
        responses[path] = reply.raw.decode()
    return responses


def list_items(harness: OrchestrationHarness, stack_path: str, part: str) -> list[Any]:
    return list(harness.stack("GET", f"{stack_path}/{part}").body[part])


def leaking_requests(
    harness: OrchestrationHarness, caller: str, *secrets: str, configs: bool = True
) -> list[str]:
    responses = read_all_endpoints(harness, caller, configs=configs)
    return [request for request, text in responses.items() if any(word in text for word in secrets)]


def resources_using(value: Any) -> dict[str, Any]:
    """Return resources of several types that expose the given value."""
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
        "group": resource("OS::Heat::ResourceGroup", resource_def=heat_test_resource(value=value)),
    }


@pytest.mark.parametrize(
    ("kind", "fields", "value", "word"),
    [
        ("string", SECRET, {"get_param": "secret"}, SECRET),
        ("string", "me:s3same", {"str_split": [":", {"get_param": "secret"}, 1]}, "s3same"),
        ("number", 7391828465, {"get_param": "secret"}, "7391828465"),
        ("string", "q!z", {"get_param": "secret"}, "q!z"),
    ],
)
@pytest.mark.parametrize("maker", ["demo", "demo:admin"])
def test_values_derived_from_hidden_parameter_do_not_leak(
    harness: OrchestrationHarness, maker: str, kind: str, fields: Any, value: Any, word: str
) -> None:
    """They reach neither a reader nor, in an administrator's stack, a member."""
    template = template_of(**resources_using(value)) | {
        "parameters": {"secret": HIDDEN_PARAMETER | {"type": kind}}
    }
    options = {"files": {"in.yaml": json.dumps(INNER)}, "parameters": {"secret": fields}}
    assert harness.create(template, "one", maker, **options)["stack_status"] == "CREATE_COMPLETE"
    assert leaking_requests(harness, "demo:reader", word) == []
    if maker != "demo":
        assert leaking_requests(harness, "demo", word, configs=False) == []
    assert word in str(harness.stack("GET", f"{harness.path()}/resources/value", who=maker).body)


def test_hidden_defaults_and_nested_hidden_values_do_not_leak(
    harness: OrchestrationHarness,
) -> None:
    declared = {"own": HIDDEN_PARAMETER | {"default": "in-the-file"}, "lent": HIDDEN_PARAMETER}
    both = {"list_join": ["", [{"get_param": "own"}, {"get_param": "lent"}]]}
    inner = template_of(it=heat_test_resource(value=both)) | {"parameters": declared}
    exposing = resource("OS::Heat::Value", value={"get_attr": ["it", "resource.it.output"]})
    options: Any = {"environment": {"parameter_defaults": {"lent": SECRET}}}
    files = {"in.yaml": json.dumps(inner)}
    harness.create(template_of(it=resource("in.yaml"), told=exposing), files=files, **options)
    harness.create(template_of() | {"parameters": {"own": declared["own"]}}, "two")
    assert SECRET in harness.resources()["told"]["attributes"]["value"]
    assert leaking_requests(harness, "demo:reader", SECRET, "in-the-file") == []


def test_hidden_value_dropped_by_an_update_does_not_leak(harness: OrchestrationHarness) -> None:
    create_admin_stack(harness, heat_test_resource(value={"get_param": "secret"}))
    for _ in range(2):
        failed = harness.change(
            template_of(bad=heat_test_resource(fail=True), it=heat_test_resource("bad"))
        )
        assert failed["stack_status"] == "UPDATE_FAILED"
    assert leaking_requests(harness, "demo:reader", SECRET) == []


def test_hidden_value_in_a_guest_signal_does_not_leak(harness: OrchestrationHarness) -> None:
    handle = resource("OS::Heat::WaitConditionHandle")
    wait = resource("OS::Heat::WaitCondition", handle={"get_resource": "handle"}, timeout=600)
    template = template_of(handle=handle, wait=wait) | {"parameters": {"secret": HIDDEN_PARAMETER}}
    body = {"stack_name": "one", "template": template, "parameters": {"secret": SECRET}}
    harness.stack("POST", "/stacks", body)
    harness.reconcile()
    signal = {"status": "FAILURE", "reason": f"no log-in with {SECRET}"}
    assert harness.stack("POST", f"{harness.path()}/resources/handle/signal", signal).status == 200
    assert "no log-in with ******" in harness.wait_for_stack()["stack_status_reason"]
    assert leaking_requests(harness, "demo:reader", SECRET) == []


def test_reader_sees_outputs_and_stacks_without_hidden_values(
    harness: OrchestrationHarness,
) -> None:
    """A nested stack's outputs are only for its parent stack."""
    inner = json.dumps(INNER | {"outputs": {"url": {"value": {"get_param": "url"}}}})
    definition = resource("in.yaml", url={"get_param": "secret"})
    template = template_of({"asked": {"get_attr": ["it", "url"]}}, it=definition)
    options: Any = {"parameters": {"secret": SECRET}, "files": {"in.yaml": inner}}
    harness.create(template | {"parameters": {"secret": HIDDEN_PARAMETER}}, **options)
    stack_path = harness.path()
    expected = {stack_path, f"{stack_path}/outputs/asked", f"DescribeStacks {stack_path}"}
    assert set(leaking_requests(harness, "demo:reader", SECRET)) == expected
    harness.create(template_of(it=heat_test_resource(value="open")), "two")
    response = harness.stack("GET", f"{harness.path('two')}/resources/it", who="demo:reader").body
    assert response["resource"]["attributes"] == {"output": "open"}


def test_preview_reveals_no_part_of_hidden_value_to_member(harness: OrchestrationHarness) -> None:
    create_admin_stack(
        harness,
        resource("in.yaml", url={"str_split": [":", {"get_param": "secret"}, 1]}),
        "a:s3same",
    )
    path, body = f"{harness.path()}/preview?show_nested=1", {"converge": True}
    response = harness.stack("PATCH", path, body)
    assert (response.status, b"s3same" in response.raw) == (200, False)
    assert b"s3same" in harness.stack("PATCH", path, body, "demo:admin").raw


def test_nested_stack_leaks_nothing_via_change_set_or_summary(
    harness: OrchestrationHarness,
) -> None:
    text = json.dumps(template_of() | {"parameters": {"url": VISIBLE_PARAMETER}})
    inner_template = {
        "str_replace": {"template": text, "params": {"somebody": {"get_param": "secret"}}}
    }
    create_admin_stack(harness, resource("OS::Heat::Stack", template=inner_template))
    by_name = {"StackName": harness.resources()["it"]["physical_resource_id"]}
    response = harness.aws(
        "CreateChangeSet", ChangeSetName="c", UsePreviousTemplate=True, **by_name
    )
    assert "is a nested stack" in response["Error"]["Message"]
    assert harness.aws("GetTemplateSummary", **by_name)["Error"]["Code"] == "AccessDenied"
    assert SECRET in str(harness.aws("GetTemplateSummary", "demo:admin", **by_name))


def test_member_cannot_read_default_hidden_only_in_nested_stack(
    harness: OrchestrationHarness,
) -> None:
    definition = heat_test_resource() | {"metadata": {"word": {"get_param": "lent"}}}
    files = {
        "in.yaml": json.dumps(
            template_of(it=definition) | {"parameters": {"lent": HIDDEN_PARAMETER}}
        )
    }
    options: Any = {"files": files, "environment": {"parameter_defaults": {"lent": SECRET}}}
    harness.create(template_of(it=resource("in.yaml")), "one", "demo:admin", **options)
    harness.stack("POST", f"{harness.path()}/snapshots", {})
    harness.finish()
    assert leaking_requests(harness, "demo", SECRET) == []
    revealing = template_of({"told": {"get_param": "lent"}}) | {
        "parameters": {"lent": VISIBLE_PARAMETER}
    }
    harness.change(revealing, existing=True)
    assert harness.outputs() == {"told": "somebody"}


def test_retained_nested_stack_keeps_its_values_hidden(harness: OrchestrationHarness) -> None:
    definition = resource("in.yaml", url={"get_param": "secret"}) | {"deletion_policy": "Retain"}
    create_admin_stack(harness, definition, "q!z")
    harness.delete(who="demo:admin")
    assert leaking_requests(harness, "demo:reader", "q!z") == []


@pytest.mark.parametrize(
    ("method", "end", "body", "who"),
    [("POST", "resources/it/signal", {}, "demo"), ("GET", "resources", None, "demo:reader")],
)
def test_masking_runs_off_the_event_loop(
    harness: OrchestrationHarness, method: str, end: str, body: Any, who: str
) -> None:
    """Masking can take seconds, which would block all other requests."""
    create_admin_stack(harness, resource("OS::Heat::WaitConditionHandle"))
    path = f"{harness.path()}/{end}"
    harness.env.meanwhile.append(asyncio.sleep(0))
    assert harness.stack(method, path, body, who).status == 200
    assert not harness.env.meanwhile
