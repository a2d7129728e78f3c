"""Bugs are reported as internal errors, and malformed templates as template errors."""

from __future__ import annotations

from typing import Any

import pytest

from ringstack.services.orchestration.resources import heat
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)

BUGS = pytest.mark.parametrize("bug", [AttributeError, IndexError, KeyError, TypeError])


def break_method(monkeypatch: pytest.MonkeyPatch, method: str, error: Exception) -> None:
    def broken_method(*_: Any) -> None:
        raise error

    monkeypatch.setattr(heat.TestResource, method, broken_method)


@BUGS
def test_a_bug_in_a_request_returns_500(
    harness: OrchestrationHarness,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    bug: type[Exception],
) -> None:
    break_method(monkeypatch, "validate_properties", bug())
    body = {"stack_name": "one", "template": template_of(one=heat_test_resource())}
    assert harness.stack("POST", "/stacks", body).status == 500
    assert "broken_method" in caplog.text


@BUGS
@pytest.mark.parametrize("method", ["create", "check_create_complete"])
def test_a_bug_in_the_engine_fails_the_resource_with_an_internal_error(
    harness: OrchestrationHarness,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    bug: type[Exception],
    method: str,
) -> None:
    """The exception's message may contain a hidden parameter, so it appears nowhere."""
    break_method(monkeypatch, method, bug("secret"))
    stack = harness.create(template_of(one=heat_test_resource()))
    assert stack["stack_status"] == "CREATE_FAILED"
    assert f"resources.one: Internal error ({bug.__name__})" in stack["stack_status_reason"]
    assert "broken_method" in caplog.text
    assert "secret" not in caplog.text + stack["stack_status_reason"]


def instance(**properties: Any) -> dict[str, Any]:
    return resource("AWS::EC2::Instance", ImageId="image", **properties)


@pytest.mark.parametrize(
    "definition",
    [
        heat_test_resource(value={"contains": ["a", 5]}),
        heat_test_resource(value={"make_url": {"query": "text"}}),
        heat_test_resource(value={"map_replace": [{"a": 1}, {"keys": {"a": []}}]}),
        heat_test_resource(value={"repeat": {"for_each": {"k": [[]]}, "template": {"k": 1}}}),
        heat_test_resource(value={"str_split": [",", "a", "first"]}),
        instance(BlockDeviceMappings=[{"Ebs": {"VolumeSize": "large"}}]),
        instance(NetworkInterfaces=[{"DeviceIndex": 0}]),
        instance(NovaSchedulerHints=[{"Key": "group"}]),
        instance(Volumes=[{"Device": "/dev/vdb"}]),
        resource("OS::Heat::SoftwareComponent", configs=[{"actions": 5, "tool": "script"}]),
        resource("OS::Keystone::Group", roles=["admin"]),
    ],
)
def test_a_malformed_resource_is_rejected_with_its_location(
    harness: OrchestrationHarness, definition: dict[str, Any]
) -> None:
    body = {"stack_name": "one", "template": template_of(one=definition)}
    reply = harness.stack("POST", "/stacks", body)
    assert reply.status == 400
    assert reply.body["error"]["message"].startswith("resources.one.properties")


@pytest.mark.parametrize(
    "fields",
    [
        {"template": 5},
        {"template": "heat_template_version: rocky\ndescription: {on: 1}"},
        {"files": ["a"]},
        {"parameters": "a=b"},
        {"environment_files": [{}]},
        {"environment": {"encrypted_param_names": 5}},
        {"environment": {"resource_registry": {"resources": {"one": "text"}}}},
        {"environment": {"resource_registry": {"resources": {"one": {"hooks": 5}}}}},
    ],
)
def test_a_malformed_request_returns_400(
    harness: OrchestrationHarness, fields: dict[str, Any]
) -> None:
    body = {"stack_name": "one", "template": template_of(one=heat_test_resource()), **fields}
    for path in ("/stacks", "/stacks/preview", "/validate"):
        assert harness.stack("POST", path, body).status == 400
