"""Containers and buckets of stacks, in the real front of the object store."""

from __future__ import annotations

import json
from typing import Any

import pytest

from core.api.client import Reply
from tests.support.compute_harness import PROJECTS
from tests.support.orchestration_harness import OrchestrationHarness, resource, template_of

DEMO = PROJECTS["demo"]
KIND = "OS::Swift::Container"


def held(
    site: OrchestrationHarness, path: str, method: str = "GET", **headers: str
) -> tuple[int, dict[str, str]]:
    reply = site.run(site.objects.ask(DEMO, method, path, **headers))
    return reply.status, reply.headers


def test_a_container_is_made_changed_and_removed(site: OrchestrationHarness) -> None:
    given = {"X-Container-Read": ".r:*", "X-Container-Meta": {"Colour": "blå", "Size": 1}}
    root = {"get_attr": ["box", "RootURL"]}
    made = site.make(template_of({"url": root}, box=resource(KIND, name="box", **given)))
    assert made["stack_status"] == "CREATE_COMPLETE", made
    assert site.told() == {"url": f"http://cloud.test:8080/v1/AUTH_{DEMO}/box"}
    status, headers = held(site, "/box", "HEAD")
    assert (status, headers["x-container-read"]) == (204, ".r:*")
    assert headers["x-container-meta-size"] == "1"

    less = template_of(box=resource(KIND, name="box", **{"X-Container-Meta": {"Size": 2}}))
    assert site.change(less)["stack_status"] == "UPDATE_COMPLETE"
    _, headers = held(site, "/box", "HEAD")
    assert headers["x-container-meta-size"] == "2"
    assert {"x-container-read", "x-container-meta-colour"}.isdisjoint(headers)

    assert site.delete() == "DELETE_COMPLETE"
    assert held(site, "/box")[0] == 404


def test_what_was_there_before_is_neither_taken_nor_removed(site: OrchestrationHarness) -> None:
    held(site, "/mine", "PUT", X_Container_Meta_Of="me")
    made = site.make(template_of(box=resource(KIND, name="mine", PurgeOnDelete=True)))
    assert made["stack_status"] == "CREATE_FAILED"
    assert "there is a container mine already" in made["stack_status_reason"]
    assert site.delete() == "DELETE_COMPLETE"
    assert held(site, "/mine", "HEAD")[1]["x-container-meta-of"] == "me"
    assert held(site, "/mine", "DELETE")[0] == 204


def test_who_is_faster_keeps_what_he_made(
    site: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Somebody makes the container after a stack has looked for it: nothing of it changes."""
    ask = site.objects.call

    async def interleaved(method: str, path: str, body: Any = None, **more: Any) -> Reply:
        if method == "PUT":
            monkeypatch.undo()
            assert (
                await site.objects.ask(DEMO, "PUT", "/fast", X_Container_Read="a:b")
            ).status == 201
        return await ask(method, path, body, **more)

    monkeypatch.setattr(site.objects, "call", interleaved)
    given = {"name": "fast", "X-Container-Read": ".r:*", "X-Container-Meta": {"Of": "stack"}}
    assert site.make(template_of(box=resource(KIND, **given)))["stack_status"] == "CREATE_FAILED"
    _, headers = held(site, "/fast", "HEAD")
    assert headers["x-container-read"] == "a:b"
    assert not [name for name in headers if name.startswith("x-container-meta-")]
    assert site.delete() == "DELETE_COMPLETE"
    assert held(site, "/fast", "DELETE")[0] == 204


@pytest.mark.parametrize("purge", [False, True])
def test_objects_go_only_when_the_template_says_so(site: OrchestrationHarness, purge: bool) -> None:
    site.make(template_of(box=resource(KIND, name="full", PurgeOnDelete=purge)))
    assert held(site, "/full/a%0Ab%20%25", "PUT")[0] == 201
    assert site.delete() == ("DELETE_COMPLETE" if purge else "DELETE_FAILED")
    if not purge:
        assert "holds objects" in site.resources()["box"]["resource_status_reason"]
        assert held(site, "/full/a%0Ab%20%25", "DELETE")[0] == 204
        assert site.delete() == "DELETE_COMPLETE"
    assert held(site, "/full")[0] == 404


def test_a_container_that_somebody_removed_is_not_well(site: OrchestrationHarness) -> None:
    for kind in (KIND, "AWS::S3::Bucket"):
        site.make(template_of({"name": {"get_resource": "box"}}, box=resource(kind)))
        held(site, f"/{site.told()['name']}", "DELETE")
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
def test_what_no_header_holds_is_refused(
    site: OrchestrationHarness, properties: dict[str, object]
) -> None:
    body = {"stack_name": "one", "template": template_of(box=resource(KIND, **properties))}
    assert site.stack("POST", "/stacks", body).status == 400


def test_a_bucket_is_a_container_with_a_name_for_s3(site: OrchestrationHarness) -> None:
    closed = {"PublicAccessBlockConfiguration": {"BlockPublicAcls": True}}
    arn = {"get_attr": ["Logs_1", "Arn"]}
    bucket = resource("AWS::S3::Bucket", **closed)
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
        {"PublicAccessBlockConfiguration": {"BlockPublicAcls": False}},
        {"Tags": []},
    ],
)
def test_what_a_bucket_cannot_be_is_refused(
    site: OrchestrationHarness, properties: dict[str, object]
) -> None:
    body = {
        "stack_name": "one",
        "template": template_of(box=resource("AWS::S3::Bucket", **properties)),
    }
    assert site.stack("POST", "/stacks", body).status == 400


def test_a_container_goes_with_its_mark_to_another_stack(site: OrchestrationHarness) -> None:
    """Without it nobody can tell that a stack had made it: it is not taken, and stays."""
    site.make(template_of(box=resource(KIND, name="moved")))
    told = site.stack("DELETE", f"{site.path()}/abandon").body
    unmarked = {**told, "resources": {"box": {**told["resources"]["box"], "resource_data": {}}}}
    for data, status in ((unmarked, "ADOPT_FAILED"), (told, "ADOPT_COMPLETE")):
        body = {"stack_name": "two", "adopt_stack_data": json.dumps(data)}
        assert site.stack("POST", "/stacks", body).status == 201
        assert site.made("two")["stack_status"] == status
        assert held(site, "/moved", "HEAD")[0] == 204
        assert site.delete("two") == "DELETE_COMPLETE"
    assert held(site, "/moved", "HEAD")[0] == 404
