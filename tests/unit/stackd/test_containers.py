"""Tests for container and bucket resources against the real object store API."""

from __future__ import annotations

import json
from typing import Any

import pytest

from core.http.client import Reply
from tests.support.compute_harness import PROJECTS
from tests.support.orchestration_harness import OrchestrationHarness, resource, template_of

DEMO = PROJECTS["demo"]
CONTAINER_TYPE = "OS::Swift::Container"


def object_request(
    site: OrchestrationHarness, path: str, method: str = "GET", **headers: str
) -> tuple[int, dict[str, str]]:
    reply = site.run(site.objects.call_as_member(DEMO, method, path, **headers))
    return reply.status, reply.headers


def test_container_is_created_updated_and_deleted(site: OrchestrationHarness) -> None:
    properties = {"X-Container-Read": ".r:*", "X-Container-Meta": {"Colour": "blå", "Size": 1}}
    root = {"get_attr": ["box", "RootURL"]}
    stack = site.make(
        template_of({"url": root}, box=resource(CONTAINER_TYPE, name="box", **properties))
    )
    assert stack["stack_status"] == "CREATE_COMPLETE", stack
    assert site.told() == {"url": f"http://cloud.test:8080/v1/AUTH_{DEMO}/box"}
    status, headers = object_request(site, "/box", "HEAD")
    assert (status, headers["x-container-read"]) == (204, ".r:*")
    assert headers["x-container-meta-size"] == "1"

    reduced = template_of(
        box=resource(CONTAINER_TYPE, name="box", **{"X-Container-Meta": {"Size": 2}})
    )
    assert site.change(reduced)["stack_status"] == "UPDATE_COMPLETE"
    _, headers = object_request(site, "/box", "HEAD")
    assert headers["x-container-meta-size"] == "2"
    assert {"x-container-read", "x-container-meta-colour"}.isdisjoint(headers)

    assert site.delete() == "DELETE_COMPLETE"
    assert object_request(site, "/box")[0] == 404


def test_existing_container_is_neither_adopted_nor_deleted(site: OrchestrationHarness) -> None:
    object_request(site, "/mine", "PUT", X_Container_Meta_Of="me")
    stack = site.make(template_of(box=resource(CONTAINER_TYPE, name="mine", PurgeOnDelete=True)))
    assert stack["stack_status"] == "CREATE_FAILED"
    assert "container mine already exists" in stack["stack_status_reason"]
    assert site.delete() == "DELETE_COMPLETE"
    assert object_request(site, "/mine", "HEAD")[1]["x-container-meta-of"] == "me"
    assert object_request(site, "/mine", "DELETE")[0] == 204


def test_concurrently_created_container_is_left_unchanged(
    site: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client creates the container just after the stack has checked for it."""
    real_call = site.objects.call

    async def interleaved(method: str, path: str, body: Any = None, **more: Any) -> Reply:
        if method == "PUT":
            monkeypatch.undo()
            assert (
                await site.objects.call_as_member(DEMO, "PUT", "/fast", X_Container_Read="a:b")
            ).status == 201
        return await real_call(method, path, body, **more)

    monkeypatch.setattr(site.objects, "call", interleaved)
    properties = {"name": "fast", "X-Container-Read": ".r:*", "X-Container-Meta": {"Of": "stack"}}
    assert (
        site.make(template_of(box=resource(CONTAINER_TYPE, **properties)))["stack_status"]
        == "CREATE_FAILED"
    )
    _, headers = object_request(site, "/fast", "HEAD")
    assert headers["x-container-read"] == "a:b"
    assert not [name for name in headers if name.startswith("x-container-meta-")]
    assert site.delete() == "DELETE_COMPLETE"
    assert object_request(site, "/fast", "DELETE")[0] == 204


@pytest.mark.parametrize("purge", [False, True])
def test_objects_are_deleted_only_with_purge_on_delete(
    site: OrchestrationHarness, purge: bool
) -> None:
    site.make(template_of(box=resource(CONTAINER_TYPE, name="full", PurgeOnDelete=purge)))
    assert object_request(site, "/full/a%0Ab%20%25", "PUT")[0] == 201
    assert site.delete() == ("DELETE_COMPLETE" if purge else "DELETE_FAILED")
    if not purge:
        assert "is not empty" in site.resources()["box"]["resource_status_reason"]
        assert object_request(site, "/full/a%0Ab%20%25", "DELETE")[0] == 204
        assert site.delete() == "DELETE_COMPLETE"
    assert object_request(site, "/full")[0] == 404


def test_check_fails_for_externally_deleted_container(site: OrchestrationHarness) -> None:
    for type_name in (CONTAINER_TYPE, "AWS::S3::Bucket"):
        site.make(template_of({"name": {"get_resource": "box"}}, box=resource(type_name)))
        object_request(site, f"/{site.told()['name']}", "DELETE")
        assert site.stack("POST", f"{site.path()}/actions", {"check": None}).status < 300
        assert site.made()["stack_status"] == "CHECK_FAILED"
        site.clear()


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
    site: OrchestrationHarness, properties: dict[str, object]
) -> None:
    body = {
        "stack_name": "one",
        "template": template_of(box=resource(CONTAINER_TYPE, **properties)),
    }
    assert site.stack("POST", "/stacks", body).status == 400


def test_bucket_is_a_container_with_an_s3_compatible_name(site: OrchestrationHarness) -> None:
    arn = {"get_attr": ["Logs_1", "Arn"]}
    bucket = resource("AWS::S3::Bucket")
    site.make(template_of({"arn": arn}, Logs_1=bucket), "Web_Site")
    (name,) = site.run(site.objects.names(DEMO))
    assert name.startswith("web-site-logs-1-")
    assert len(name) <= 63
    assert site.told("Web_Site") == {"arn": f"arn:aws:s3:::{name}"}
    assert site.delete("Web_Site") == "DELETE_COMPLETE"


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
    site: OrchestrationHarness, properties: dict[str, object]
) -> None:
    body = {
        "stack_name": "one",
        "template": template_of(box=resource("AWS::S3::Bucket", **properties)),
    }
    assert site.stack("POST", "/stacks", body).status == 400


def test_adopting_a_container_requires_its_ownership_mark(site: OrchestrationHarness) -> None:
    """Without the mark, nothing shows that a stack created it, so it is left alone."""
    site.make(template_of(box=resource(CONTAINER_TYPE, name="moved")))
    abandon_data = site.stack("DELETE", f"{site.path()}/abandon").body
    unmarked = {
        **abandon_data,
        "resources": {"box": {**abandon_data["resources"]["box"], "resource_data": {}}},
    }
    for data, status in ((unmarked, "ADOPT_FAILED"), (abandon_data, "ADOPT_COMPLETE")):
        body = {"stack_name": "two", "adopt_stack_data": json.dumps(data)}
        assert site.stack("POST", "/stacks", body).status == 201
        assert site.made("two")["stack_status"] == status
        assert object_request(site, "/moved", "HEAD")[0] == 204
        assert site.delete("two") == "DELETE_COMPLETE"
    assert object_request(site, "/moved", "HEAD")[0] == 404
