"""Tests for container and bucket resources against the real object store API."""

from __future__ import annotations

import json
from typing import Any

import pytest

from core.http.client import Reply
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.orchestration_harness import OrchestrationHarness, resource, template_of

DEMO = PROJECTS["demo"]
CONTAINER_TYPE = "OS::Swift::Container"


def object_request(
    harness: OrchestrationHarness, path: str, method: str = "GET", **headers: str
) -> tuple[int, dict[str, str]]:
    reply = harness.run(harness.objects.call_as_member(DEMO, method, path, **headers))
    return reply.status, reply.headers


def test_container_is_created_updated_and_deleted(harness: OrchestrationHarness) -> None:
    properties = {"X-Container-Read": ".r:*", "X-Container-Meta": {"Colour": "blå", "Size": 1}}
    root = {"get_attr": ["box", "RootURL"]}
    stack = harness.create(
        template_of({"url": root}, box=resource(CONTAINER_TYPE, name="box", **properties))
    )
    assert stack["stack_status"] == "CREATE_COMPLETE", stack
    assert harness.outputs() == {"url": f"http://cloud.test:8080/v1/AUTH_{DEMO}/box"}
    status, headers = object_request(harness, "/box", "HEAD")
    assert (status, headers["x-container-read"]) == (204, ".r:*")
    assert headers["x-container-meta-size"] == "1"

    reduced = template_of(
        box=resource(CONTAINER_TYPE, name="box", **{"X-Container-Meta": {"Size": 2}})
    )
    assert harness.change(reduced)["stack_status"] == "UPDATE_COMPLETE"
    _, headers = object_request(harness, "/box", "HEAD")
    assert headers["x-container-meta-size"] == "2"
    assert {"x-container-read", "x-container-meta-colour"}.isdisjoint(headers)

    assert harness.delete() == "DELETE_COMPLETE"
    assert object_request(harness, "/box")[0] == 404


def test_existing_container_is_neither_adopted_nor_deleted(harness: OrchestrationHarness) -> None:
    object_request(harness, "/mine", "PUT", X_Container_Meta_Of="me")
    stack = harness.create(
        template_of(box=resource(CONTAINER_TYPE, name="mine", PurgeOnDelete=True))
    )
    assert stack["stack_status"] == "CREATE_FAILED"
    assert "container mine already exists" in stack["stack_status_reason"]
    assert harness.delete() == "DELETE_COMPLETE"
    assert object_request(harness, "/mine", "HEAD")[1]["x-container-meta-of"] == "me"
    assert object_request(harness, "/mine", "DELETE")[0] == 204


def test_concurrently_created_container_is_left_unchanged(
    harness: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client creates the container just after the stack has checked for it."""
    real_call = harness.objects.call

    async def interleaved(method: str, path: str, body: Any = None, **more: Any) -> Reply:
        if method == "PUT":
            monkeypatch.undo()
            assert (
                await harness.objects.call_as_member(DEMO, "PUT", "/fast", X_Container_Read="a:b")
            ).status == 201
        return await real_call(method, path, body, **more)

    monkeypatch.setattr(harness.objects, "call", interleaved)
    properties = {"name": "fast", "X-Container-Read": ".r:*", "X-Container-Meta": {"Of": "stack"}}
    assert (
        harness.create(template_of(box=resource(CONTAINER_TYPE, **properties)))["stack_status"]
        == "CREATE_FAILED"
    )
    _, headers = object_request(harness, "/fast", "HEAD")
    assert headers["x-container-read"] == "a:b"
    assert not [name for name in headers if name.startswith("x-container-meta-")]
    assert harness.delete() == "DELETE_COMPLETE"
    assert object_request(harness, "/fast", "DELETE")[0] == 204


@pytest.mark.parametrize("purge", [False, True])
def test_objects_are_deleted_only_with_purge_on_delete(
    harness: OrchestrationHarness, purge: bool
) -> None:
    harness.create(template_of(box=resource(CONTAINER_TYPE, name="full", PurgeOnDelete=purge)))
    assert object_request(harness, "/full/a%0Ab%20%25", "PUT")[0] == 201
    assert harness.delete() == ("DELETE_COMPLETE" if purge else "DELETE_FAILED")
    if not purge:
        assert "is not empty" in harness.resources()["box"]["resource_status_reason"]
        assert object_request(harness, "/full/a%0Ab%20%25", "DELETE")[0] == 204
        assert harness.delete() == "DELETE_COMPLETE"
    assert object_request(harness, "/full")[0] == 404


def test_check_fails_for_externally_deleted_container(harness: OrchestrationHarness) -> None:
    for type_name in (CONTAINER_TYPE, "AWS::S3::Bucket"):
        harness.create(template_of({"name": {"get_resource": "box"}}, box=resource(type_name)))
        object_request(harness, f"/{harness.outputs()['name']}", "DELETE")
        assert harness.stack("POST", f"{harness.path()}/actions", {"check": None}).status < 300
        assert harness.wait_for_stack()["stack_status"] == "CHECK_FAILED"
        harness.clear()


@pytest.mark.parametrize(
    "properties",
    [
        {"name": "a/b"},
        {"name": "x" * 257},
        {"X-Container-Read": "a\r\nX-Container-Write: b"},
        {"X-Container-Meta": {"a: b": "c"}},
        {"X-Container-Meta": {"a": "b\nc"}},
        {"X-Container-Meta": {"stack-resource": "another"}},
    ],
)
def test_values_invalid_in_headers_are_rejected(
    harness: OrchestrationHarness, properties: dict[str, object]
) -> None:
    body = {
        "stack_name": "one",
        "template": template_of(box=resource(CONTAINER_TYPE, **properties)),
    }
    assert harness.stack("POST", "/stacks", body).status == 400


def test_bucket_is_a_container_with_an_s3_compatible_name(harness: OrchestrationHarness) -> None:
    arn = {"get_attr": ["Logs_1", "Arn"]}
    bucket = resource("AWS::S3::Bucket")
    harness.create(template_of({"arn": arn}, Logs_1=bucket), "Web_Site")
    (name,) = harness.run(harness.objects.names(DEMO))
    assert name.startswith("web-site-logs-1-")
    assert len(name) <= 63
    assert harness.outputs("Web_Site") == {"arn": f"arn:aws:s3:::{name}"}
    assert harness.delete("Web_Site") == "DELETE_COMPLETE"


@pytest.mark.parametrize(
    "properties",
    [
        {"BucketName": "Upper"},
        {"AccessControl": "PublicRead"},
        {"VersioningConfiguration": {"Status": "Enabled"}},
        {"PublicAccessBlockConfiguration": {"BlockPublicAcl": True}},
        {"Tags": []},
    ],
)
def test_unsupported_bucket_properties_are_rejected(
    harness: OrchestrationHarness, properties: dict[str, object]
) -> None:
    body = {
        "stack_name": "one",
        "template": template_of(box=resource("AWS::S3::Bucket", **properties)),
    }
    assert harness.stack("POST", "/stacks", body).status == 400


def test_adopting_a_container_requires_its_ownership_mark(harness: OrchestrationHarness) -> None:
    """Without the mark, nothing shows that a stack created it, so it is left alone."""
    harness.create(template_of(box=resource(CONTAINER_TYPE, name="moved")))
    abandon_data = harness.stack("DELETE", f"{harness.path()}/abandon").body
    unmarked = {
        **abandon_data,
        "resources": {"box": {**abandon_data["resources"]["box"], "resource_data": {}}},
    }
    for data, status in ((unmarked, "ADOPT_FAILED"), (abandon_data, "ADOPT_COMPLETE")):
        body = {"stack_name": "two", "adopt_stack_data": json.dumps(data)}
        assert harness.stack("POST", "/stacks", body).status == 201
        assert harness.wait_for_stack("two")["stack_status"] == status
        assert object_request(harness, "/moved", "HEAD")[0] == 204
        assert harness.delete("two") == "DELETE_COMPLETE"
    assert object_request(harness, "/moved", "HEAD")[0] == 404
