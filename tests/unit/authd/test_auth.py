"""Login, scopes, rescoping, multi-factor authentication, receipts and revocation."""

from __future__ import annotations

import base64

from authd.login.totp import STEP_S, passcode
from tests.support.databases import recorded_statements
from tests.support.services.identity_harness import (
    ADMIN_PASSWORD,
    ADMIN_PROJECT,
    DEMO_PASSWORD,
    IdentityHarness,
    Reply,
)

US = 1_000_000


def validate_token(harness: IdentityHarness, token: str) -> Reply:
    return harness.admin("GET", "/v3/auth/tokens", headers={"X-Subject-Token": token})


def rescope(harness: IdentityHarness, token: str, scope: object = None) -> Reply:
    auth: dict[str, object] = {"identity": {"methods": ["token"], "token": {"id": token}}}
    if scope is not None:
        auth["scope"] = scope
    return harness.call("POST", "/v3/auth/tokens", {"auth": auth})


def test_login_returns_a_token_with_user_and_scope(harness: IdentityHarness) -> None:
    """The token has roles and a catalog, and validation returns the same body."""
    reply = harness.login("admin", ADMIN_PASSWORD, {"project": {"id": ADMIN_PROJECT}})
    assert reply.status == 201
    token = reply.body["token"]
    assert token["user"]["name"] == "admin"
    assert token["project"]["domain"] == {"id": "default", "name": "Default"}
    assert {role["name"] for role in token["roles"]} >= {"admin", "manager", "member", "reader"}
    assert {service["type"] for service in token["catalog"]} >= {"identity", "object-store"}
    presented = reply.headers["x-subject-token"]
    assert len(presented) <= 400
    validated = validate_token(harness, presented)
    assert validated.status == 200
    assert validated.body["token"] == token
    assert "catalog" not in validate_token(harness, presented + "x").body
    assert (
        harness.admin("HEAD", "/v3/auth/tokens", headers={"X-Subject-Token": presented}).status
        == 200
    )


def test_login_supports_every_scope(harness: IdentityHarness) -> None:
    """This covers project, domain, system and unscoped tokens, by ID and by name."""
    for scope, key in (
        ({"project": {"name": "admin", "domain": {"name": "Default"}}}, "project"),
        ({"domain": {"name": "Default"}}, "domain"),
        ({"domain": {"id": "default"}}, "domain"),
        ({"system": {"all": True}}, "system"),
    ):
        token = harness.login("admin", ADMIN_PASSWORD, scope).body["token"]
        assert key in token
        assert token["roles"]
    unscoped = harness.login("admin", ADMIN_PASSWORD, "unscoped").body["token"]
    assert not {"project", "domain", "system", "roles", "catalog"} & set(unscoped)
    default = harness.login("admin", ADMIN_PASSWORD).body["token"]
    assert default["project"]["id"] == ADMIN_PROJECT


def test_unavailable_scope_returns_401_and_malformed_scope_400(harness: IdentityHarness) -> None:
    """A missing target and a target without a role both return 401."""
    for scope in (
        {"project": {"id": "none"}},
        {"project": {"id": ADMIN_PROJECT}},
        {"domain": {"name": "Default"}},
        {"system": {"all": True}},
    ):
        assert harness.login("demo", DEMO_PASSWORD, scope).status == 401, scope
    for scope in (
        {},
        [],
        {"project": {"name": "demo"}},
        {"project": {}},
        {"system": {"all": False}},
        {"project": {"id": "a"}, "domain": {"id": "b"}},
        {"project": {"id": 7}},
    ):
        assert harness.login("demo", DEMO_PASSWORD, scope).status == 400, scope


def test_rejected_login_reveals_nothing(harness: IdentityHarness) -> None:
    """An unknown user or domain, a wrong password and a disabled user get the same response."""
    harness.create("user", name="sleeper", password="x", enabled=False)
    replies = [
        harness.login("nobody", "x"),
        harness.login("demo", "x"),
        harness.login("demo", DEMO_PASSWORD, domain="none"),
        harness.login("sleeper", "x"),
        harness.login("demo", "x" * 5000),
    ]
    assert {reply.status for reply in replies} == {401}
    assert len({reply.raw for reply in replies}) == 1


def test_rescoped_tokens_never_outlive_the_first_token(private_harness: IdentityHarness) -> None:
    """Every token in the chain keeps the first token's expiry and audit ID."""
    first = private_harness.login("admin", ADMIN_PASSWORD, {"project": {"id": ADMIN_PROJECT}})
    expires_at = first.body["token"]["expires_at"]
    token = first.headers["x-subject-token"]
    for scope in ({"system": {"all": True}}, "unscoped", {"domain": {"id": "default"}}) * 3:
        private_harness.env.advance(120)
        reply = rescope(private_harness, token, scope)
        assert reply.status == 201
        assert reply.body["token"]["expires_at"] == expires_at
        assert reply.body["token"]["audit_ids"][1:] == first.body["token"]["audit_ids"]
        assert "token" in reply.body["token"]["methods"]
        token = reply.headers["x-subject-token"]
    private_harness.env.advance(3600 - 9 * 120)
    assert rescope(private_harness, token).status == 404
    assert private_harness.call("GET", "/v3/auth/catalog", token=token).status == 401


def test_revoking_a_token_leaves_others_valid(harness: IdentityHarness) -> None:
    """Validating the revoked token returns 404, and using it returns 401."""
    revoked = harness.login("demo", DEMO_PASSWORD).headers["x-subject-token"]
    other_token = harness.login("demo", DEMO_PASSWORD).headers["x-subject-token"]
    headers = {"X-Subject-Token": revoked}
    assert (
        harness.call("DELETE", "/v3/auth/tokens", token=other_token, headers=headers).status == 204
    )
    assert validate_token(harness, revoked).status == 404
    assert harness.demo("GET", "/v3/auth/tokens", headers=headers).status == 404
    assert harness.call("GET", "/v3/auth/catalog", token=revoked).status == 401
    assert harness.call("GET", "/v3/auth/catalog", token=other_token).status == 200


def test_password_change_or_disabling_revokes_a_users_tokens(harness: IdentityHarness) -> None:
    """The revocation takes effect immediately."""
    user = harness.create("user", name="changing", password="one")
    token = harness.login("changing", "one").headers["x-subject-token"]
    body = {"user": {"original_password": "one", "password": "two"}}
    path = f"/v3/users/{user['id']}/password"
    wrong = {"user": {"original_password": "no", "password": "two"}}
    assert harness.call("POST", path, wrong).status == 401
    assert harness.call("POST", path, body).status == 204
    assert validate_token(harness, token).status == 404
    assert harness.login("changing", "one").status == 401
    token = harness.login("changing", "two").headers["x-subject-token"]
    disable = {"user": {"enabled": False}}
    assert harness.admin("PATCH", f"/v3/users/{user['id']}", disable).status == 200
    assert validate_token(harness, token).status == 404


def test_two_factor_login_in_one_step_or_with_a_receipt(private_harness: IdentityHarness) -> None:
    """A passcode can be used only once, and a receipt is not accepted as a token."""
    harness = private_harness
    secret = b"12345678901234567890"
    user = harness.create(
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
    assert harness.admin("POST", "/v3/credentials", {"credential": credential}).status == 201
    name = {"name": "careful", "domain": {"id": "default"}}

    def code() -> str:
        return passcode(secret, harness.env.wall_us() // US // STEP_S)

    first = harness.login("careful", "pw")
    assert first.status == 401
    assert first.body["required_auth_methods"] == [["password", "totp"]]
    receipt = first.headers["openstack-auth-receipt"]
    assert harness.call("GET", "/v3/auth/catalog", token=receipt).status == 401
    second = {
        "auth": {"identity": {"methods": ["totp"], "totp": {"user": {**name, "passcode": code()}}}}
    }
    assert harness.call("POST", "/v3/auth/tokens", second).status == 401
    harness.env.advance(STEP_S)
    second["auth"]["identity"]["totp"] = {"user": {**name, "passcode": code()}}
    headers = {"Openstack-Auth-Receipt": receipt}
    done = harness.call("POST", "/v3/auth/tokens", second, headers=headers)
    assert done.status == 201
    assert set(done.body["token"]["methods"]) == {"password", "totp"}
    assert harness.call("POST", "/v3/auth/tokens", second, headers=headers).status == 401
    harness.env.advance(STEP_S)
    both = {
        "methods": ["password", "totp"],
        "password": {"user": {**name, "password": "pw"}},
        "totp": {"user": {**name, "passcode": code()}},
    }
    token = harness.call("POST", "/v3/auth/tokens", {"auth": {"identity": both}})
    assert token.status == 201
    assert rescope(harness, token.headers["x-subject-token"]).status == 201
    harness.env.advance(301)
    assert harness.call("POST", "/v3/auth/tokens", second, headers=headers).status == 401


def test_factors_of_different_users_cannot_be_combined(harness: IdentityHarness) -> None:
    """One user's token with another user's password is rejected."""
    token = harness.token("demo")
    identity = {
        "methods": ["token", "password"],
        "token": {"id": token},
        "password": {
            "user": {"name": "admin", "domain": {"id": "default"}, "password": ADMIN_PASSWORD}
        },
    }
    assert harness.call("POST", "/v3/auth/tokens", {"auth": {"identity": identity}}).status == 401


def test_available_scopes_are_listed(harness: IdentityHarness) -> None:
    """A caller can list its projects and domains, and whether it has system scope."""
    demo_projects = harness.demo("GET", "/v3/auth/projects").body["projects"]
    assert [project["name"] for project in demo_projects] == ["demo"]
    assert harness.demo("GET", "/v3/auth/domains").body["domains"] == []
    assert harness.demo("GET", "/v3/auth/system").body["system"] == []
    assert harness.admin("GET", "/v3/auth/system").body["system"] == [{"all": True}]
    names = {p["name"] for p in harness.admin("GET", "/v3/auth/projects").body["projects"]}
    assert names == {"admin", "demo"}


def test_project_list_uses_a_constant_number_of_queries(harness: IdentityHarness) -> None:
    """Every console page requests this list."""
    users = harness.admin("GET", "/v3/users?name=demo").body["users"]
    roles = harness.admin("GET", "/v3/roles?name=member").body["roles"]
    counts = []
    for count in (1, 10):
        for number in range(count):
            project = harness.create("project", name=f"p{count}-{number}")["id"]
            path = f"/v3/projects/{project}/users/{users[0]['id']}/roles/{roles[0]['id']}"
            assert harness.admin("PUT", path).status == 204
        with recorded_statements() as statements:
            listed_projects = harness.demo("GET", "/v3/auth/projects").body["projects"]
        counts.append((len(listed_projects), len(statements)))
    assert [projects for projects, _ in counts] == [2, 12]
    assert counts[0][1] == counts[1][1]


def test_default_project_in_a_disabled_domain_is_ignored(harness: IdentityHarness) -> None:
    """The login succeeds with an unscoped token."""
    domain = harness.create("domain", name="closing")
    project = harness.create("project", name="closing", domain_id=domain["id"])
    user = harness.create(
        "user", name="visitor", password=DEMO_PASSWORD, default_project_id=project["id"]
    )
    role = harness.create("role", name="visiting")
    harness.admin("PUT", f"/v3/projects/{project['id']}/users/{user['id']}/roles/{role['id']}")
    assert harness.login("visitor", DEMO_PASSWORD).body["token"]["project"]["id"] == project["id"]
    harness.admin("PATCH", f"/v3/domains/{domain['id']}", {"domain": {"enabled": False}})
    assert "project" not in harness.login("visitor", DEMO_PASSWORD).body["token"]
