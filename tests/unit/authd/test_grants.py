"""Groups and role grants: the roles that a login gets, and their revocation."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.services.identity_harness import IdentityHarness

PASSWORD = "a-password"


def role_id(harness: IdentityHarness, name: str) -> str:
    """Return the ID of a global role."""
    matches = harness.admin("GET", f"/v3/roles?name={name}").body["roles"]
    return str(matches[0]["id"])


def roles_on(harness: IdentityHarness, user: str, project_id: str) -> list[str] | None:
    """Return the role names of a login to a project, or None if it is rejected."""
    reply = harness.login(user, PASSWORD, {"project": {"id": project_id}})
    if reply.status == 401:
        return None
    return [role["name"] for role in reply.body["token"]["roles"]]


class GrantSubjects:
    """A user, a group, and a project with a child, all named after the test."""

    def __init__(self, harness: IdentityHarness, name: str) -> None:
        self.name = name
        self.user: dict[str, Any] = harness.create("user", name=name, password=PASSWORD)
        self.group: dict[str, Any] = harness.create("group", name=name)
        self.project: dict[str, Any] = harness.create("project", name=name)
        self.child: dict[str, Any] = harness.create(
            "project", name=f"{name}-child", parent_id=self.project["id"]
        )


@pytest.fixture
def cast(harness: IdentityHarness, request: pytest.FixtureRequest) -> GrantSubjects:
    """Provide a new user, group and projects for each test."""
    return GrantSubjects(harness, request.node.name[5:60])


def test_grant_is_created_checked_and_revoked(
    harness: IdentityHarness, cast: GrantSubjects
) -> None:
    """Revoking the grant also invalidates tokens that carried the role."""
    path = f"/v3/projects/{cast.project['id']}/users/{cast.user['id']}/roles"
    member = role_id(harness, "member")
    assert harness.admin("PUT", f"{path}/{member}").status == 204
    assert harness.admin("PUT", f"{path}/{member}").status == 204
    assert harness.admin("HEAD", f"{path}/{member}").status == 204
    assert [role["name"] for role in harness.admin("GET", path).body["roles"]] == ["member"]
    scope = {"project": {"id": cast.project["id"]}}
    token = harness.login(cast.name, PASSWORD, scope).headers["x-subject-token"]
    project_path = f"/v3/projects/{cast.project['id']}"
    assert harness.call("GET", project_path, token=token).status == 200
    assert harness.admin("DELETE", f"{path}/{member}").status == 204
    assert harness.admin("DELETE", f"{path}/{member}").status == 404
    assert harness.call("GET", project_path, token=token).status == 401
    assert roles_on(harness, cast.name, cast.project["id"]) is None


def test_group_members_get_the_groups_roles(harness: IdentityHarness, cast: GrantSubjects) -> None:
    """They lose the roles when they leave the group."""
    grant = f"/v3/projects/{cast.project['id']}/groups/{cast.group['id']}/roles"
    assert harness.admin("PUT", f"{grant}/{role_id(harness, 'reader')}").status == 204
    assert roles_on(harness, cast.name, cast.project["id"]) is None
    membership = f"/v3/groups/{cast.group['id']}/users/{cast.user['id']}"
    assert harness.admin("HEAD", membership).status == 404
    assert harness.admin("PUT", membership).status == 204
    assert harness.admin("HEAD", membership).status == 204
    assert roles_on(harness, cast.name, cast.project["id"]) == ["reader"]
    listed = harness.admin("GET", f"/v3/users/{cast.user['id']}/groups").body["groups"]
    assert [group["name"] for group in listed] == [cast.name]
    users = harness.admin("GET", f"/v3/groups/{cast.group['id']}/users").body["users"]
    assert [user["id"] for user in users] == [cast.user["id"]]
    assert harness.admin("DELETE", membership).status == 204
    assert roles_on(harness, cast.name, cast.project["id"]) is None


def test_inherited_grant_applies_to_descendants_only(
    harness: IdentityHarness, cast: GrantSubjects
) -> None:
    """It applies to a project's subprojects, or to all projects of a domain."""
    member = role_id(harness, "member")
    top = f"/v3/OS-INHERIT/projects/{cast.project['id']}/users/{cast.user['id']}/roles"
    inherited_grant = f"{top}/{member}/inherited_to_projects"
    assert harness.admin("PUT", inherited_grant).status == 204
    assert harness.admin("HEAD", inherited_grant).status == 204
    listed = harness.admin("GET", f"{top}/inherited_to_projects").body["roles"]
    assert [role["name"] for role in listed] == ["member"]
    assert roles_on(harness, cast.name, cast.project["id"]) is None
    assert roles_on(harness, cast.name, cast.child["id"]) == ["member", "reader"]
    assert harness.admin("DELETE", inherited_grant).status == 204
    assert roles_on(harness, cast.name, cast.child["id"]) is None
    domain_grant = (
        f"/v3/OS-INHERIT/domains/default/users/{cast.user['id']}/roles/{member}"
        "/inherited_to_projects"
    )
    assert harness.admin("PUT", domain_grant).status == 204
    assert roles_on(harness, cast.name, cast.project["id"]) == ["member", "reader"]
    assert roles_on(harness, cast.name, cast.child["id"]) == ["member", "reader"]


def test_system_grant_allows_system_scope(harness: IdentityHarness, cast: GrantSubjects) -> None:
    """A domain-specific role cannot be granted on the system."""
    path = f"/v3/system/users/{cast.user['id']}/roles"
    scope = {"system": {"all": True}}
    assert harness.login(cast.name, PASSWORD, scope).status == 401
    assert harness.admin("PUT", f"{path}/{role_id(harness, 'reader')}").status == 204
    reply = harness.login(cast.name, PASSWORD, scope)
    assert [role["name"] for role in reply.body["token"]["roles"]] == ["reader"]
    token = reply.headers["x-subject-token"]
    assert harness.call("GET", "/v3/users", token=token).status == 200
    assert harness.call("POST", "/v3/users", {"user": {"name": "x"}}, token=token).status == 403
    domain = harness.create("domain", name=cast.name)
    local = harness.create("role", name=cast.name, domain_id=domain["id"])
    assert harness.admin("PUT", f"{path}/{local['id']}").status == 400


def test_domain_role_applies_only_through_its_implied_roles(
    harness: IdentityHarness, cast: GrantSubjects
) -> None:
    """It never appears in a token and can be granted only in its own domain."""
    local = harness.create("role", name=f"{cast.name}-local", domain_id="default")
    path = f"/v3/projects/{cast.project['id']}/users/{cast.user['id']}/roles/{local['id']}"
    assert harness.admin("PUT", path).status == 204
    assert roles_on(harness, cast.name, cast.project["id"]) is None
    assert harness.admin("GET", f"/v3/users/{cast.user['id']}/projects").body["projects"] == []
    implies = f"/v3/roles/{local['id']}/implies/{role_id(harness, 'reader')}"
    assert harness.admin("PUT", implies).status == 201
    assert roles_on(harness, cast.name, cast.project["id"]) == ["reader"]
    user_projects = harness.admin("GET", f"/v3/users/{cast.user['id']}/projects").body["projects"]
    assert [project["id"] for project in user_projects] == [cast.project["id"]]
    domain = harness.create("domain", name=cast.name)
    foreign = harness.create("role", name=cast.name, domain_id=domain["id"])
    other = f"/v3/projects/{cast.project['id']}/users/{cast.user['id']}/roles/{foreign['id']}"
    assert harness.admin("PUT", other).status == 403


def test_implied_roles_cannot_form_cycles_or_imply_admin(harness: IdentityHarness) -> None:
    """Direct or indirect cycles, implying admin, and global-to-domain rules return 403."""
    first, second = harness.create("role", name="first"), harness.create("role", name="second")
    third = harness.create("role", name="third")
    local = harness.create("role", name="local", domain_id="default")

    def imply(prior: str, implied: str) -> int:
        return harness.admin("PUT", f"/v3/roles/{prior}/implies/{implied}").status

    assert imply(first["id"], second["id"]) == 201
    assert imply(second["id"], third["id"]) == 201
    assert imply(third["id"], first["id"]) == 403
    assert imply(first["id"], first["id"]) == 403
    assert imply(first["id"], role_id(harness, "admin")) == 403
    assert imply(first["id"], local["id"]) == 403
    assert imply(first["id"], "none") == 404
    inference_path = f"/v3/roles/{first['id']}/implies/{second['id']}"
    assert harness.admin("HEAD", inference_path).status == 204
    assert (
        harness.admin("GET", inference_path).body["role_inference"]["implies"]["name"] == "second"
    )
    assert harness.admin("DELETE", inference_path).status == 204
    assert harness.admin("HEAD", inference_path).status == 404
    inferences = harness.admin("GET", "/v3/role_inferences").body["role_inferences"]
    priors = {rule["prior_role"]["name"]: rule["implies"] for rule in inferences}
    assert [role["name"] for role in priors["second"]] == ["third"]
    assert [role["name"] for role in priors["admin"]] == ["manager"]


@pytest.mark.parametrize("place", ["projects/none", "domains/none"])
def test_grant_on_a_missing_target_returns_404(
    harness: IdentityHarness, cast: GrantSubjects, place: str
) -> None:
    """A missing user, group or role also returns 404."""
    member = role_id(harness, "member")
    assert harness.admin("PUT", f"/v3/{place}/users/{cast.user['id']}/roles/{member}").status == 404
    base = f"/v3/projects/{cast.project['id']}"
    assert harness.admin("PUT", f"{base}/users/none/roles/{member}").status == 404
    assert harness.admin("PUT", f"{base}/groups/none/roles/{member}").status == 404
    assert harness.admin("PUT", f"{base}/users/{cast.user['id']}/roles/none").status == 404


def test_domain_manager_grants_roles_within_the_domain(harness: IdentityHarness) -> None:
    """The manager cannot grant admin, or grant roles to users outside the domain."""
    domain = harness.create("domain", name="managed")
    manager = harness.create("user", name="boss", password=PASSWORD, domain_id=domain["id"])
    worker = harness.create("user", name="worker", domain_id=domain["id"])
    project = harness.create("project", name="work", domain_id=domain["id"])
    grant_path = (
        f"/v3/domains/{domain['id']}/users/{manager['id']}/roles/{role_id(harness, 'manager')}"
    )
    assert harness.admin("PUT", grant_path).status == 204
    reply = harness.login("boss", PASSWORD, {"domain": {"id": domain["id"]}}, domain=domain["id"])
    token = reply.headers["x-subject-token"]
    base = f"/v3/projects/{project['id']}/users/{worker['id']}/roles"
    assert harness.call("PUT", f"{base}/{role_id(harness, 'member')}", token=token).status == 204
    assert harness.call("PUT", f"{base}/{role_id(harness, 'admin')}", token=token).status == 403
    demo = harness.admin("GET", "/v3/users?name=demo").body["users"][0]["id"]
    foreign_grant = f"/v3/projects/{project['id']}/users/{demo}/roles/{role_id(harness, 'member')}"
    assert harness.call("PUT", foreign_grant, token=token).status == 403
