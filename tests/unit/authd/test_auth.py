"""Login, scopes, rescoping, multi-factor authentication, receipts and revocation."""

from __future__ import annotations

import base64

from authd.login.totp import STEP_S, passcode
from tests.support.databases import recorded_statements
from tests.support.identity_harness import (
    ADMIN_PASSWORD,
    ADMIN_PROJECT,
    DEMO_PASSWORD,
    IdentityHarness,
    Reply,
)

US = 1_000_000


def validate_token(site: IdentityHarness, token: str) -> Reply:
    return site.admin("GET", "/v3/auth/tokens", headers={"X-Subject-Token": token})


def rescope(site: IdentityHarness, token: str, scope: object = None) -> Reply:
    auth: dict[str, object] = {"identity": {"methods": ["token"], "token": {"id": token}}}
    if scope is not None:
        auth["scope"] = scope
    return site.call("POST", "/v3/auth/tokens", {"auth": auth})


def test_login_returns_a_token_with_user_and_scope(site: IdentityHarness) -> None:
    """The token has roles and a catalog, and validation returns the same body."""
    reply = site.login("admin", ADMIN_PASSWORD, {"project": {"id": ADMIN_PROJECT}})
    assert reply.status == 201
    token = reply.body["token"]
    assert token["user"]["name"] == "admin"
    assert token["project"]["domain"] == {"id": "default", "name": "Default"}
    assert {role["name"] for role in token["roles"]} >= {"admin", "manager", "member", "reader"}
    assert {service["type"] for service in token["catalog"]} >= {"identity", "object-store"}
    presented = reply.headers["x-subject-token"]
    assert len(presented) <= 400
    validated = validate_token(site, presented)
    assert validated.status == 200
    assert validated.body["token"] == token
    assert "catalog" not in validate_token(site, presented + "x").body
    assert (
        site.admin("HEAD", "/v3/auth/tokens", headers={"X-Subject-Token": presented}).status == 200
    )


def test_login_supports_every_scope(site: IdentityHarness) -> None:
    """This covers project, domain, system and unscoped tokens, by ID and by name."""
    for scope, key in (
        ({"project": {"name": "admin", "domain": {"name": "Default"}}}, "project"),
        ({"domain": {"name": "Default"}}, "domain"),
        ({"domain": {"id": "default"}}, "domain"),
        ({"system": {"all": True}}, "system"),
    ):
        token = site.login("admin", ADMIN_PASSWORD, scope).body["token"]
        assert key in token
        assert token["roles"]
    unscoped = site.login("admin", ADMIN_PASSWORD, "unscoped").body["token"]
    assert not {"project", "domain", "system", "roles", "catalog"} & set(unscoped)
    default = site.login("admin", ADMIN_PASSWORD).body["token"]
    assert default["project"]["id"] == ADMIN_PROJECT


def test_unavailable_scope_returns_401_and_malformed_scope_400(site: IdentityHarness) -> None:
    """A missing target and a target without a role both return 401."""
    for scope in (
        {"project": {"id": "none"}},
        {"project": {"id": ADMIN_PROJECT}},
        {"domain": {"name": "Default"}},
        {"system": {"all": True}},
    ):
        assert site.login("demo", DEMO_PASSWORD, scope).status == 401, scope
    for scope in (
        {},
        [],
        {"project": {"name": "demo"}},
        {"project": {}},
        {"system": {"all": False}},
        {"project": {"id": "a"}, "domain": {"id": "b"}},
        {"project": {"id": 7}},
    ):
        assert site.login("demo", DEMO_PASSWORD, scope).status == 400, scope


def test_rejected_login_reveals_nothing(site: IdentityHarness) -> None:
    """An unknown user or domain, a wrong password and a disabled user get the same response."""
    site.make("user", name="sleeper", password="x", enabled=False)
    replies = [
        site.login("nobody", "x"),
        site.login("demo", "x"),
        site.login("demo", DEMO_PASSWORD, domain="none"),
        site.login("sleeper", "x"),
        site.login("demo", "x" * 5000),
    ]
    assert {reply.status for reply in replies} == {401}
    assert len({reply.raw for reply in replies}) == 1


def test_rescoped_tokens_never_outlive_the_first_token(fresh: IdentityHarness) -> None:
    """Every token in the chain keeps the first token's expiry and audit ID."""
    first = fresh.login("admin", ADMIN_PASSWORD, {"project": {"id": ADMIN_PROJECT}})
    expires_at = first.body["token"]["expires_at"]
    token = first.headers["x-subject-token"]
    for scope in ({"system": {"all": True}}, "unscoped", {"domain": {"id": "default"}}) * 3:
        fresh.env.advance(120)
        reply = rescope(fresh, token, scope)
        assert reply.status == 201
        assert reply.body["token"]["expires_at"] == expires_at
        assert reply.body["token"]["audit_ids"][1:] == first.body["token"]["audit_ids"]
        assert "token" in reply.body["token"]["methods"]
        token = reply.headers["x-subject-token"]
    fresh.env.advance(3600 - 9 * 120)
    assert rescope(fresh, token).status == 404
    assert fresh.call("GET", "/v3/auth/catalog", token=token).status == 401


def test_revoking_a_token_leaves_others_valid(site: IdentityHarness) -> None:
    """Validating the revoked token returns 404, and using it returns 401."""
    revoked = site.login("demo", DEMO_PASSWORD).headers["x-subject-token"]
    other_token = site.login("demo", DEMO_PASSWORD).headers["x-subject-token"]
    headers = {"X-Subject-Token": revoked}
    assert site.call("DELETE", "/v3/auth/tokens", token=other_token, headers=headers).status == 204
    assert validate_token(site, revoked).status == 404
    assert site.demo("GET", "/v3/auth/tokens", headers=headers).status == 404
    assert site.call("GET", "/v3/auth/catalog", token=revoked).status == 401
    assert site.call("GET", "/v3/auth/catalog", token=other_token).status == 200


def test_password_change_or_disabling_revokes_a_users_tokens(site: IdentityHarness) -> None:
    """The revocation takes effect immediately."""
    user = site.make("user", name="changing", password="one")
    token = site.login("changing", "one").headers["x-subject-token"]
    body = {"user": {"original_password": "one", "password": "two"}}
    path = f"/v3/users/{user['id']}/password"
    wrong = {"user": {"original_password": "no", "password": "two"}}
    assert site.call("POST", path, wrong).status == 401
    assert site.call("POST", path, body).status == 204
    assert validate_token(site, token).status == 404
    assert site.login("changing", "one").status == 401
    token = site.login("changing", "two").headers["x-subject-token"]
    disable = {"user": {"enabled": False}}
    assert site.admin("PATCH", f"/v3/users/{user['id']}", disable).status == 200
    assert validate_token(site, token).status == 404


def test_two_factor_login_in_one_step_or_with_a_receipt(fresh: IdentityHarness) -> None:
    """A passcode can be used only once, and a receipt is not accepted as a token."""
    site = fresh
    secret = b"12345678901234567890"
    user = site.make(
        "user",
        name="careful",
        password="pw",
        options={
            "multi_factor_auth_enabled": True,
            "multi_factor_auth_rules": [["password", "totp"]],
        },
    )
    blob = base64.b32encode(secret).decode()
    credential = {"user_id": user["id"], "type": "totp", "blob": blob}
    assert site.admin("POST", "/v3/credentials", {"credential": credential}).status == 201
    name = {"name": "careful", "domain": {"id": "default"}}

    def code() -> str:
        return passcode(secret, site.env.wall_us() // US // STEP_S)

    first = site.login("careful", "pw")
    assert first.status == 401
    assert first.body["required_auth_methods"] == [["password", "totp"]]
    receipt = first.headers["openstack-auth-receipt"]
    assert site.call("GET", "/v3/auth/catalog", token=receipt).status == 401
    second = {
        "auth": {"identity": {"methods": ["totp"], "totp": {"user": {**name, "passcode": code()}}}}
    }
    assert site.call("POST", "/v3/auth/tokens", second).status == 401
    site.env.advance(STEP_S)
    second["auth"]["identity"]["totp"] = {"user": {**name, "passcode": code()}}
    headers = {"Openstack-Auth-Receipt": receipt}
    done = site.call("POST", "/v3/auth/tokens", second, headers=headers)
    assert done.status == 201
    assert set(done.body["token"]["methods"]) == {"password", "totp"}
    assert site.call("POST", "/v3/auth/tokens", second, headers=headers).status == 401
    site.env.advance(STEP_S)
    both = {
        "methods": ["password", "totp"],
        "password": {"user": {**name, "password": "pw"}},
        "totp": {"user": {**name, "passcode": code()}},
    }
    token = site.call("POST", "/v3/auth/tokens", {"auth": {"identity": both}})
    assert token.status == 201
    assert rescope(site, token.headers["x-subject-token"]).status == 201
    site.env.advance(301)
    assert site.call("POST", "/v3/auth/tokens", second, headers=headers).status == 401


def test_factors_of_different_users_cannot_be_combined(site: IdentityHarness) -> None:
    """One user's token with another user's password is rejected."""
    token = site.token("demo")
    identity = {
        "methods": ["token", "password"],
        "token": {"id": token},
        "password": {
            "user": {"name": "admin", "domain": {"id": "default"}, "password": ADMIN_PASSWORD}
        },
    }
    assert site.call("POST", "/v3/auth/tokens", {"auth": {"identity": identity}}).status == 401


def test_available_scopes_are_listed(site: IdentityHarness) -> None:
    """A caller can list its projects and domains, and whether it has system scope."""
    demo_projects = site.demo("GET", "/v3/auth/projects").body["projects"]
    assert [project["name"] for project in demo_projects] == ["demo"]
    assert site.demo("GET", "/v3/auth/domains").body["domains"] == []
    assert site.demo("GET", "/v3/auth/system").body["system"] == []
    assert site.admin("GET", "/v3/auth/system").body["system"] == [{"all": True}]
    names = {p["name"] for p in site.admin("GET", "/v3/auth/projects").body["projects"]}
    assert names == {"admin", "demo"}


def test_project_list_uses_a_constant_number_of_queries(site: IdentityHarness) -> None:
    """Every console page requests this list."""
    users = site.admin("GET", "/v3/users?name=demo").body["users"]
    roles = site.admin("GET", "/v3/roles?name=member").body["roles"]
    counts = []
    for count in (1, 10):
        for number in range(count):
            project = site.make("project", name=f"p{count}-{number}")["id"]
            path = f"/v3/projects/{project}/users/{users[0]['id']}/roles/{roles[0]['id']}"
            assert site.admin("PUT", path).status == 204
        with recorded_statements() as statements:
            listed_projects = site.demo("GET", "/v3/auth/projects").body["projects"]
        counts.append((len(listed_projects), len(statements)))
    assert [projects for projects, _ in counts] == [2, 12]
    assert counts[0][1] == counts[1][1]


def test_default_project_in_a_disabled_domain_is_ignored(site: IdentityHarness) -> None:
    """The login succeeds with an unscoped token."""
    domain = site.make("domain", name="closing")
    project = site.make("project", name="closing", domain_id=domain["id"])
    user = site.make(
        "user", name="visitor", password=DEMO_PASSWORD, default_project_id=project["id"]
    )
    role = site.make("role", name="visiting")
    site.admin("PUT", f"/v3/projects/{project['id']}/users/{user['id']}/roles/{role['id']}")
    assert site.login("visitor", DEMO_PASSWORD).body["token"]["project"]["id"] == project["id"]
    site.admin("PATCH", f"/v3/domains/{domain['id']}", {"domain": {"enabled": False}})
    assert "project" not in site.login("visitor", DEMO_PASSWORD).body["token"]
