"""Application credentials: role limits, project scope and removal with their roles."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.services.identity_harness import IdentityHarness, Reply

PASSWORD = "a-password"


def demo_id(harness: IdentityHarness) -> str:
    """Return the ID of the demo user."""
    return str(harness.admin("GET", "/v3/users?name=demo").body["users"][0]["id"])


def create_application_credential(harness: IdentityHarness, name: str, **attributes: Any) -> Reply:
    """Request an application credential for the demo user."""
    path = f"/v3/users/{demo_id(harness)}/application_credentials"
    return harness.demo("POST", path, {"application_credential": {"name": name, **attributes}})


def login(harness: IdentityHarness, credential: dict[str, Any]) -> Reply:
    """Log in with an application credential."""
    auth_fields = {"id": credential["id"], "secret": credential["secret"]}
    identity = {"methods": ["application_credential"], "application_credential": auth_fields}
    return harness.call("POST", "/v3/auth/tokens", {"auth": {"identity": identity}})


def test_credential_is_created_and_can_log_in(harness: IdentityHarness) -> None:
    """It has all or some of its user's roles, and its secret is shown only once."""
    created = create_application_credential(harness, "all").body["application_credential"]
    token = login(harness, created).body["token"]
    assert token["project"]["name"] == "demo"
    assert [role["name"] for role in token["roles"]] == ["member", "reader"]
    path = f"/v3/users/{demo_id(harness)}/application_credentials"
    assert (
        "secret"
        not in harness.demo("GET", f"{path}/{created['id']}").body["application_credential"]
    )
    reader_only = create_application_credential(harness, "less", roles=[{"name": "reader"}]).body[
        "application_credential"
    ]
    assert [role["name"] for role in login(harness, reader_only).body["token"]["roles"]] == [
        "reader"
    ]
    matches = harness.demo("GET", f"{path}?name=less").body["application_credentials"]
    assert [match["id"] for match in matches] == [reader_only["id"]]
    assert create_application_credential(harness, "less").status == 409
    assert harness.demo("DELETE", f"{path}/{reader_only['id']}").status == 204
    assert login(harness, reader_only).status == 401


def test_excess_roles_and_invalid_requests_are_rejected(harness: IdentityHarness) -> None:
    """Ungranted roles, past expiry and malformed bodies get 400; another user's path 403."""
    for attributes in (
        {"roles": [{"name": "admin"}]},
        {"roles": [{"name": "none"}]},
        {"roles": [{}]},
        {"expires_at": "2001-01-01T00:00:00"},
        {"expires_at": "soon"},
        {"unrestricted": "true"},
        {"access_rules": [{"path": "no-slash", "method": "GET", "service": "compute"}]},
        {"access_rules": [{"path": "/x", "method": "FETCH", "service": "compute"}]},
        {"access_rules": [{"path": "/x"}]},
        {"unknown": 1},
    ):
        assert create_application_credential(harness, "bad", **attributes).status == 400, attributes
    assert create_application_credential(harness, "x" * 256).status == 400
    admin = harness.admin("GET", "/v3/users?name=admin").body["users"][0]["id"]
    other = f"/v3/users/{admin}/application_credentials"
    body = {"application_credential": {"name": "theirs"}}
    assert harness.demo("POST", other, body).status == 403
    assert harness.demo("GET", other).status == 403
    assert (
        harness.admin("POST", f"/v3/users/{demo_id(harness)}/application_credentials", body).status
        == 403
    )


def test_restricted_credential_cannot_create_others(harness: IdentityHarness) -> None:
    """An unrestricted credential can, but with no more roles than its own."""
    path = f"/v3/users/{demo_id(harness)}/application_credentials"
    body = {"application_credential": {"name": "child"}}
    restricted = create_application_credential(harness, "restricted").body["application_credential"]
    token = login(harness, restricted).headers["x-subject-token"]
    assert harness.call("POST", path, body, token=token).status == 403
    assert harness.call("DELETE", f"{path}/{restricted['id']}", token=token).status == 403
    unrestricted = create_application_credential(
        harness, "free", unrestricted=True, roles=[{"name": "reader"}]
    )
    token = login(harness, unrestricted.body["application_credential"]).headers["x-subject-token"]
    child = harness.call("POST", path, body, token=token)
    assert child.status == 201, child
    assert [role["name"] for role in child.body["application_credential"]["roles"]] == ["reader"]
    more = {"application_credential": {"name": "more", "roles": [{"name": "member"}]}}
    assert harness.call("POST", path, more, token=token).status == 400
    assert harness.call("GET", "/v3/credentials", token=token).status == 403


def test_other_users_credential_is_not_readable_via_own_path(harness: IdentityHarness) -> None:
    """Authorization depends on the credential's owner, not on the user in the path."""
    created = create_application_credential(harness, "private").body["application_credential"]
    harness.create("user", name="thief", password=PASSWORD)
    thief = harness.login("thief", PASSWORD)
    token, user_id = thief.headers["x-subject-token"], thief.body["token"]["user"]["id"]
    path = f"/v3/users/{user_id}/application_credentials/{created['id']}"
    assert harness.call("GET", path, token=token).status == 403
    assert harness.call("DELETE", path, token=token).status == 403


def test_access_rules_are_shared_and_outlive_their_credential(harness: IdentityHarness) -> None:
    """Identical rules are stored once, and can be deleted only when no credential uses them."""
    rule = {"path": "/v2.1/servers/*/ips", "method": "GET", "service": "compute"}
    first = create_application_credential(harness, "ruled", access_rules=[rule]).body[
        "application_credential"
    ]
    second = create_application_credential(harness, "ruled2", access_rules=[rule]).body[
        "application_credential"
    ]
    assert first["access_rules"] == second["access_rules"]
    rule_id = first["access_rules"][0]["id"]
    third = create_application_credential(harness, "ruled3", access_rules=[{"id": rule_id}]).body[
        "application_credential"
    ]
    assert third["access_rules"] == first["access_rules"]
    assert (
        create_application_credential(harness, "ruled4", access_rules=[{"id": "none"}]).status
        == 404
    )
    base = f"/v3/users/{demo_id(harness)}"
    assert harness.demo("GET", f"{base}/access_rules?method=GET").body["access_rules"]
    rule_path = f"{base}/access_rules/{rule_id}"
    assert harness.demo("DELETE", rule_path).status == 403
    for credential in (first, second, third):
        assert (
            harness.demo("DELETE", f"{base}/application_credentials/{credential['id']}").status
            == 204
        )
    assert harness.demo("GET", rule_path).status == 200
    assert harness.demo("DELETE", rule_path).status == 204
    assert harness.demo("GET", rule_path).status == 404


def test_access_rules_are_listed_in_a_stable_order(harness: IdentityHarness) -> None:
    """They are sorted by service, path and method, because clients compare lists."""
    rules = [
        {"service": service, "path": f"/{path}", "method": method}
        for service in ("compute", "network")
        for path in ("a", "b")
        for method in ("GET", "PUT")
    ]
    create_application_credential(harness, "many", access_rules=rules[::-1])
    listed = harness.demo("GET", f"/v3/users/{demo_id(harness)}/access_rules").body["access_rules"]
    assert [{name: rule[name] for name in rules[0]} for rule in listed] == rules


@pytest.mark.parametrize("how", ["grant", "membership", "group"])
def test_credential_is_deleted_when_its_role_is_revoked(harness: IdentityHarness, how: str) -> None:
    """This holds however the role is lost, and granting it again does not restore it."""
    user = harness.create("user", name=f"fired-{how}", password=PASSWORD)
    project = harness.create("project", name=f"job-{how}")
    group = f"/v3/groups/{harness.create('group', name=how)['id']}"
    membership = f"{group}/users/{user['id']}"
    member = harness.admin("GET", "/v3/roles?name=member").body["roles"][0]["id"]
    direct_grant = f"/v3/projects/{project['id']}/users/{user['id']}/roles/{member}"
    grant = (
        direct_grant if how == "grant" else direct_grant.replace(f"/users/{user['id']}", group[3:])
    )
    for link in (membership, grant):
        assert harness.admin("PUT", link).status == 204
    token = harness.login(f"fired-{how}", PASSWORD, {"project": {"id": project["id"]}})
    path = f"/v3/users/{user['id']}/application_credentials"
    created = harness.call(
        "POST",
        path,
        {"application_credential": {"name": "a"}},
        token=token.headers["x-subject-token"],
    ).body["application_credential"]
    assert login(harness, created).status == 201
    revoked_link = {"grant": grant, "membership": membership, "group": group}[how]
    assert harness.admin("DELETE", revoked_link).status == 204
    assert login(harness, created).status == 401
    assert harness.admin("GET", path).body["application_credentials"] == []
    assert harness.admin("PUT", direct_grant).status == 204
    assert login(harness, created).status == 401
