"""Application credentials: role limits, project scope and removal with their roles."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.identity_harness import IdentityHarness, Reply

PASSWORD = "a-password"


def demo_id(site: IdentityHarness) -> str:
    """Return the ID of the demo user."""
    return str(site.admin("GET", "/v3/users?name=demo").body["users"][0]["id"])


def create_application_credential(site: IdentityHarness, name: str, **attributes: Any) -> Reply:
    """Request an application credential for the demo user."""
    path = f"/v3/users/{demo_id(site)}/application_credentials"
    return site.demo("POST", path, {"application_credential": {"name": name, **attributes}})


def login(site: IdentityHarness, credential: dict[str, Any]) -> Reply:
    """Log in with an application credential."""
    auth_fields = {"id": credential["id"], "secret": credential["secret"]}
    identity = {"methods": ["application_credential"], "application_credential": auth_fields}
    return site.call("POST", "/v3/auth/tokens", {"auth": {"identity": identity}})


def test_credential_is_created_and_can_log_in(site: IdentityHarness) -> None:
    """It has all or some of its user's roles, and its secret is shown only once."""
    created = create_application_credential(site, "all").body["application_credential"]
    token = login(site, created).body["token"]
    assert token["project"]["name"] == "demo"
    assert [role["name"] for role in token["roles"]] == ["member", "reader"]
    path = f"/v3/users/{demo_id(site)}/application_credentials"
    assert (
        "secret" not in site.demo("GET", f"{path}/{created['id']}").body["application_credential"]
    )
    reader_only = create_application_credential(site, "less", roles=[{"name": "reader"}]).body[
        "application_credential"
    ]
    assert [role["name"] for role in login(site, reader_only).body["token"]["roles"]] == ["reader"]
    matches = site.demo("GET", f"{path}?name=less").body["application_credentials"]
    assert [match["id"] for match in matches] == [reader_only["id"]]
    assert create_application_credential(site, "less").status == 409
    assert site.demo("DELETE", f"{path}/{reader_only['id']}").status == 204
    assert login(site, reader_only).status == 401


def test_excess_roles_and_invalid_requests_are_rejected(site: IdentityHarness) -> None:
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
        assert create_application_credential(site, "bad", **attributes).status == 400, attributes
    assert create_application_credential(site, "x" * 256).status == 400
    admin = site.admin("GET", "/v3/users?name=admin").body["users"][0]["id"]
    other = f"/v3/users/{admin}/application_credentials"
    body = {"application_credential": {"name": "theirs"}}
    assert site.demo("POST", other, body).status == 403
    assert site.demo("GET", other).status == 403
    assert (
        site.admin("POST", f"/v3/users/{demo_id(site)}/application_credentials", body).status == 403
    )


def test_restricted_credential_cannot_create_others(site: IdentityHarness) -> None:
    """An unrestricted credential can, but with no more roles than its own."""
    path = f"/v3/users/{demo_id(site)}/application_credentials"
    body = {"application_credential": {"name": "child"}}
    restricted = create_application_credential(site, "restricted").body["application_credential"]
    token = login(site, restricted).headers["x-subject-token"]
    assert site.call("POST", path, body, token=token).status == 403
    assert site.call("DELETE", f"{path}/{restricted['id']}", token=token).status == 403
    unrestricted = create_application_credential(
        site, "free", unrestricted=True, roles=[{"name": "reader"}]
    )
    token = login(site, unrestricted.body["application_credential"]).headers["x-subject-token"]
    child = site.call("POST", path, body, token=token)
    assert child.status == 201, child
    assert [role["name"] for role in child.body["application_credential"]["roles"]] == ["reader"]
    more = {"application_credential": {"name": "more", "roles": [{"name": "member"}]}}
    assert site.call("POST", path, more, token=token).status == 400
    assert site.call("GET", "/v3/credentials", token=token).status == 403


def test_other_users_credential_is_not_readable_via_own_path(site: IdentityHarness) -> None:
    """Authorization depends on the credential's owner, not on the user in the path."""
    created = create_application_credential(site, "private").body["application_credential"]
    site.make("user", name="thief", password=PASSWORD)
    thief = site.login("thief", PASSWORD)
    token, user_id = thief.headers["x-subject-token"], thief.body["token"]["user"]["id"]
    path = f"/v3/users/{user_id}/application_credentials/{created['id']}"
    assert site.call("GET", path, token=token).status == 403
    assert site.call("DELETE", path, token=token).status == 403


def test_access_rules_are_shared_and_outlive_their_credential(site: IdentityHarness) -> None:
    """Identical rules are stored once, and can be deleted only when no credential uses them."""
    rule = {"path": "/v2.1/servers/*/ips", "method": "GET", "service": "compute"}
    first = create_application_credential(site, "ruled", access_rules=[rule]).body[
        "application_credential"
    ]
    second = create_application_credential(site, "ruled2", access_rules=[rule]).body[
        "application_credential"
    ]
    assert first["access_rules"] == second["access_rules"]
    rule_id = first["access_rules"][0]["id"]
    third = create_application_credential(site, "ruled3", access_rules=[{"id": rule_id}]).body[
        "application_credential"
    ]
    assert third["access_rules"] == first["access_rules"]
    assert (
        create_application_credential(site, "ruled4", access_rules=[{"id": "none"}]).status == 404
    )
    base = f"/v3/users/{demo_id(site)}"
    assert site.demo("GET", f"{base}/access_rules?method=GET").body["access_rules"]
    rule_path = f"{base}/access_rules/{rule_id}"
    assert site.demo("DELETE", rule_path).status == 403
    for credential in (first, second, third):
        assert (
            site.demo("DELETE", f"{base}/application_credentials/{credential['id']}").status == 204
        )
    assert site.demo("GET", rule_path).status == 200
    assert site.demo("DELETE", rule_path).status == 204
    assert site.demo("GET", rule_path).status == 404


def test_access_rules_are_listed_in_a_stable_order(site: IdentityHarness) -> None:
    """They are sorted by service, path and method, because clients compare lists."""
    rules = [
        {"service": service, "path": f"/{path}", "method": method}
        for service in ("compute", "network")
        for path in ("a", "b")
        for method in ("GET", "PUT")
    ]
    create_application_credential(site, "many", access_rules=rules[::-1])
    listed = site.demo("GET", f"/v3/users/{demo_id(site)}/access_rules").body["access_rules"]
    assert [{name: rule[name] for name in rules[0]} for rule in listed] == rules


@pytest.mark.parametrize("how", ["grant", "membership", "group"])
def test_credential_is_deleted_when_its_role_is_revoked(site: IdentityHarness, how: str) -> None:
    """This holds however the role is lost, and granting it again does not restore it."""
    user = site.make("user", name=f"fired-{how}", password=PASSWORD)
    project = site.make("project", name=f"job-{how}")
    group = f"/v3/groups/{site.make('group', name=how)['id']}"
    membership = f"{group}/users/{user['id']}"
    member = site.admin("GET", "/v3/roles?name=member").body["roles"][0]["id"]
    direct_grant = f"/v3/projects/{project['id']}/users/{user['id']}/roles/{member}"
    grant = (
        direct_grant if how == "grant" else direct_grant.replace(f"/users/{user['id']}", group[3:])
    )
    for link in (membership, grant):
        assert site.admin("PUT", link).status == 204
    token = site.login(f"fired-{how}", PASSWORD, {"project": {"id": project["id"]}})
    path = f"/v3/users/{user['id']}/application_credentials"
    created = site.call(
        "POST",
        path,
        {"application_credential": {"name": "a"}},
        token=token.headers["x-subject-token"],
    ).body["application_credential"]
    assert login(site, created).status == 201
    revoked_link = {"grant": grant, "membership": membership, "group": group}[how]
    assert site.admin("DELETE", revoked_link).status == 204
    assert login(site, created).status == 401
    assert site.admin("GET", path).body["application_credentials"] == []
    assert site.admin("PUT", direct_grant).status == 204
    assert login(site, created).status == 401
