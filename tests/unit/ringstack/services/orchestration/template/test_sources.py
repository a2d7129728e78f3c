"""Tests for templates referenced by an allowed URL or by the project's container."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.servers.web_server import WebServer
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    store_template,
    template_of,
)

LEAF = json.dumps(template_of({"word": "leaf"}, a=heat_test_resource())).encode()


@pytest.fixture
def web() -> Iterator[WebServer]:
    web_server = WebServer()
    yield web_server
    web_server.close()


def test_templates_are_fetched_from_their_urls_once(
    harness: OrchestrationHarness, web: WebServer
) -> None:
    """This includes URLs in nested templates, groups and the environment."""
    group = resource("OS::Heat::ResourceGroup", count=2, resource_def={"type": "My::Leaf"})
    cfn_stack = resource("AWS::CloudFormation::Stack", TemplateURL=f"{web.url}/leaf")
    middle = template_of({"words": {"get_attr": ["group", "word"]}}, group=group, amazon=cfn_stack)
    top = template_of({"words": {"get_attr": ["m", "words"]}}, m={"type": f"{web.url}/m.yaml"})
    web.files = {"/top": json.dumps(top).encode(), "/m.yaml": json.dumps(middle).encode()}
    web.files |= {"/leaf.yaml": LEAF, "/leaf": LEAF}
    environment = {"resource_registry": {"My::Leaf": f"{web.url}/leaf.yaml"}}
    stack = harness.create(None, template_url=f"{web.url}/top", environment=environment)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    assert harness.outputs() == {"words": ["leaf", "leaf"]}
    assert harness.stack("PATCH", harness.path(), {}).status == 202
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
    assert sorted(web.requests) == sorted(web.files)


@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("http://169.254.169.254/t.yaml?key=secret", "not public"),
        ("http://127.0.0.2/t.yaml", "not public"),
        ("file:///etc/passwd", "only http"),
        ("{}/inward.yaml", "not public"),
        ("{}/long.yaml", "larger than"),
        ("{}/none.yaml", "404"),
        ("http://cloud.test:8080/other-box/t.yaml", "no object"),
    ],
)
def test_forbidden_or_failing_urls_are_rejected(
    harness: OrchestrationHarness, web: WebServer, url: str, words: str
) -> None:
    web.redirects["/inward.yaml"] = "http://10.0.0.1/"
    web.files["/long.yaml"] = b"#" * (1 << 20)
    store_template(harness, "other", LEAF, "t.yaml")
    for path in ("/validate", "/stacks"):
        reply = harness.stack(
            "POST", path, {"stack_name": "one", "template_url": url.format(web.url)}
        )
        assert reply.status == 400
        assert words in reply.body["error"]["message"]
        assert "secret" not in reply.body["error"]["message"]


def test_files_are_loaded_from_a_container(harness: OrchestrationHarness) -> None:
    """Any member can write such files, so they get no administrator rights."""
    store_template(harness, "demo", LEAF, "leaf.yaml")
    request: dict[str, Any] = {"who": "demo:admin", "files_container": "demo-box"}
    size = resource("OS::Nova::Flavor", "leaf", ram=64, vcpus=1)
    stack = harness.create(template_of(leaf={"type": "leaf.yaml"}, size=size), **request)
    assert harness.resources()["leaf"]["attributes"]["word"] == "leaf"
    assert "only an administrator" in stack["stack_status_reason"]
    body = {"template": template_of(), "files_container": "nowhere"}
    assert harness.stack("POST", "/validate", body).status == 400


def test_a_container_may_have_folders_and_empty_files(harness: OrchestrationHarness) -> None:
    for name in ("folder/", "empty.txt"):
        store_template(harness, "other", b"", name)
    body = {"template": template_of({"it": {"get_file": "empty.txt"}}, a=heat_test_resource())}
    reply = harness.stack(
        "POST", "/validate", {**body, "files_container": "other-box"}, who="other"
    )
    assert reply.status == 200, reply


def test_empty_file_does_not_give_admin_rights_to_its_url(
    harness: OrchestrationHarness, web: WebServer
) -> None:
    web.files["/leaf"], url = LEAF, f"{web.url}/leaf"
    template = template_of(inner=resource("AWS::CloudFormation::Stack", TemplateURL=url))
    assert (
        harness.create(template, who="demo:admin", files={url: ""})["stack_status"]
        == "CREATE_FAILED"
    )
    assert not web.requests


def test_ca_certificates_are_not_reloaded_per_url(
    harness: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Loading them blocks the event loop for as long as twenty requests."""
    body = {"template_url": "http://127.0.0.2/t.yaml"}
    harness.stack("POST", "/validate", body)
    monkeypatch.delattr("ssl.create_default_context")
    assert "not public" in harness.stack("POST", "/validate", body).body["error"]["message"]
