"""Tests of registered limits, project limits and limit enforcement models."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from authd.resource import limit_models
from core.api.fault import Fault
from core.settings.identity import IdentitySettings
from tests.support.services.identity_harness import IdentityHarness, Reply


def service_id(harness: IdentityHarness) -> str:
    """Return the ID of the object store service."""
    services = harness.admin("GET", "/v3/services?type=object-store").body["services"]
    return str(services[0]["id"])


def register_limit(harness: IdentityHarness, name: str, **attributes: Any) -> Reply:
    """Request a registered limit with a default of ten."""
    defaults = {"service_id": service_id(harness), "resource_name": name, "default_limit": 10}
    body = {"registered_limits": [{**defaults, **attributes}]}
    return harness.admin("POST", "/v3/registered_limits", body)


def create_limit(harness: IdentityHarness, name: str, value: int, **owner: str) -> Reply:
    """Request a limit for a project or domain."""
    attributes = {"service_id": service_id(harness), "resource_name": name, "resource_limit": value}
    return harness.admin("POST", "/v3/limits", {"limits": [{**attributes, **owner}]})


def test_limit_requires_a_registered_limit(harness: IdentityHarness) -> None:
    """A registered limit cannot be changed or deleted while limits refer to it."""
    project = harness.create("project", name="limited")
    assert create_limit(harness, "volumes", 5, project_id=project["id"]).status == 403
    registered = register_limit(harness, "volumes").body["registered_limits"][0]
    assert register_limit(harness, "volumes").status == 409
    assert register_limit(harness, "volumes", region_id="us-east-1").status == 201
    project_limit = create_limit(harness, "volumes", 5, project_id=project["id"]).body["limits"][0]
    assert project_limit["resource_limit"] == 5
    assert create_limit(harness, "volumes", 6, project_id=project["id"]).status == 409
    path = f"/v3/registered_limits/{registered['id']}"
    assert harness.admin("DELETE", path).status == 403
    change = {"registered_limit": {"default_limit": 20}}
    assert harness.admin("PATCH", path, change).status == 403
    limit_path = f"/v3/limits/{project_limit['id']}"
    patched = harness.admin("PATCH", limit_path, {"limit": {"resource_limit": 7}})
    assert patched.body["limit"]["resource_limit"] == 7
    assert harness.admin("DELETE", limit_path).status == 204
    assert harness.admin("PATCH", path, change).body["registered_limit"]["default_limit"] == 20
    assert harness.admin("DELETE", path).status == 204
    assert harness.admin("GET", path).status == 404


def test_invalid_limits_are_rejected_atomically(harness: IdentityHarness) -> None:
    """One invalid limit in a request prevents all of them from being created."""
    for attributes in (
        {"service_id": "none"},
        {"region_id": "none"},
        {"default_limit": "10"},
        {"default_limit": -2},
        {"default_limit": True},
        {"resource_name": ""},
        {"resource_name": "x" * 256},
        {"unknown": 1},
    ):
        assert register_limit(harness, "bad", **attributes).status == 400, attributes
    good = {"service_id": service_id(harness), "resource_name": "both", "default_limit": 1}
    body = {"registered_limits": [good, {**good, "service_id": "none"}]}
    assert harness.admin("POST", "/v3/registered_limits", body).status == 400
    listed = harness.admin("GET", "/v3/registered_limits?resource_name=both").body
    assert listed["registered_limits"] == []
    assert register_limit(harness, "owned").status == 201
    assert create_limit(harness, "owned", 1).status == 400
    assert create_limit(harness, "owned", 1, project_id="none").status == 400
    assert create_limit(harness, "owned", 1, project_id="default").status == 400
    assert create_limit(harness, "owned", 1, domain_id="default", project_id="x").status == 400


def test_project_member_sees_only_own_limits(harness: IdentityHarness) -> None:
    """A member can also read the limit model, but cannot create limits."""
    register_limit(harness, "seen")
    demo_project_id = harness.admin("GET", "/v3/projects?name=demo").body["projects"][0]["id"]
    other = harness.create("project", name="not-mine")
    create_limit(harness, "seen", 3, project_id=demo_project_id)
    hidden = create_limit(harness, "seen", 4, project_id=other["id"]).body["limits"][0]
    visible = harness.demo("GET", "/v3/limits").body["limits"]
    assert [entry["project_id"] for entry in visible] == [demo_project_id]
    assert harness.demo("GET", f"/v3/limits/{visible[0]['id']}").status == 200
    assert harness.demo("GET", f"/v3/limits/{hidden['id']}").status == 403
    assert harness.demo("GET", "/v3/limits/model").body["model"]["name"] == "flat"
    assert harness.demo("POST", "/v3/limits", {"limits": []}).status in {400, 403}
    assert harness.admin("DELETE", f"/v3/projects/{other['id']}").status == 204
    assert harness.admin("GET", f"/v3/limits/{hidden['id']}").status == 404


def test_strict_model_caps_project_limits_at_domain_limit(tmp_path: Path) -> None:
    """A project's limit can never exceed its domain's, whichever of the two changes."""
    harness = IdentityHarness(tmp_path, settings=IdentitySettings(limit_model="strict_two_level"))
    assert harness.admin("GET", "/v3/limits/model").body["model"]["name"] == "strict_two_level"
    register_limit(harness, "ports")
    project = harness.create("project", name="child")
    assert create_limit(harness, "ports", 11, project_id=project["id"]).status == 403
    assert create_limit(harness, "ports", 20, domain_id="default").status == 201
    reply = create_limit(harness, "ports", 15, project_id=project["id"])
    assert reply.status == 201
    domain_limit = harness.admin("GET", "/v3/limits?domain_id=default").body["limits"][0]
    path = f"/v3/limits/{domain_limit['id']}"
    assert harness.admin("PATCH", path, {"limit": {"resource_limit": 14}}).status == 403
    assert harness.admin("PATCH", path, {"limit": {"resource_limit": 15}}).status == 200
    project_limit_path = f"/v3/limits/{reply.body['limits'][0]['id']}"
    assert (
        harness.admin("PATCH", project_limit_path, {"limit": {"resource_limit": -1}}).status == 403
    )
    harness.close()


def test_unlimited_is_greater_than_any_limit() -> None:
    """A limit of -1 covers every number, and only -1 covers -1."""
    limit_models.check_project("strict_two_level", 5, -1)
    limit_models.check_project("flat", 5, 1)
    with pytest.raises(Fault):
        limit_models.check_domain("strict_two_level", 5, [-1])


@pytest.mark.parametrize(
    "text",
    [
        "{",
        '{"unknown": 1}',
        '{"limit_model": "loose"}',
        '{"password_regex": "("}',
        '{"lockout_failure_attempts": -1}',
    ],
)
def test_invalid_settings_prevent_startup(text: str) -> None:
    with pytest.raises(msgspec.MsgspecError):
        msgspec.json.decode(text, type=IdentitySettings)
