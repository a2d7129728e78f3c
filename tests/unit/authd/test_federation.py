"""Federation: identity providers, mappings, protocols and service providers."""

from __future__ import annotations

import socket
from typing import Any

import pytest

from authd.federation.users import authenticate
from core.api.fault import Fault
from tests.support.services.identity_harness import ADMIN_PASSWORD, IdentityHarness

BASE = "/v3/OS-FEDERATION"
RULES = [{"local": [{"user": {"name": "{0}"}}], "remote": [{"type": "sub"}]}]


def put(harness: IdentityHarness, path: str, kind: str, **attributes: Any) -> Any:
    reply = harness.admin("PUT", f"{BASE}/{path}", {kind: attributes})
    assert reply.status == 201, reply
    return reply.body[kind]


def test_identity_provider_gets_its_own_domain(harness: IdentityHarness) -> None:
    """A domain is created unless one is given, and remote IDs are unique across providers."""
    provider = put(
        harness, "identity_providers/one", "identity_provider", id="one", remote_ids=["a"]
    )
    assert harness.admin("GET", f"/v3/domains/{provider['domain_id']}").status == 200
    assert provider["enabled"] is False
    duplicate = {"identity_provider": {"remote_ids": ["a"]}}
    assert harness.admin("PUT", f"{BASE}/identity_providers/two", duplicate).status == 409
    assert harness.admin("PUT", f"{BASE}/identity_providers/one", duplicate).status == 409
    path = f"{BASE}/identity_providers/one"
    changed = harness.admin("PATCH", path, {"identity_provider": {"enabled": True}}).body
    assert changed["identity_provider"]["enabled"] is True
    assert (
        harness.admin("PATCH", path, {"identity_provider": {"domain_id": "default"}}).status == 400
    )
    listed = harness.admin("GET", f"{BASE}/identity_providers?id=one").body["identity_providers"]
    assert [row["id"] for row in listed] == ["one"]
    assert harness.admin("DELETE", path).status == 204
    assert harness.admin("GET", path).status == 404


def test_mappings_and_protocols(harness: IdentityHarness) -> None:
    """They can be created, shown, updated and deleted."""
    put(harness, "identity_providers/idp", "identity_provider")
    put(harness, "mappings/m", "mapping", rules=RULES, schema_version=None)
    protocol = put(harness, "identity_providers/idp/protocols/openid", "protocol", mapping_id="m")
    assert protocol["mapping_id"] == "m"
    path = f"{BASE}/identity_providers/idp/protocols/openid"
    assert harness.admin("PATCH", path, {"protocol": {"mapping_id": "n"}}).status == 400
    put(harness, "mappings/n", "mapping", rules=RULES)
    assert harness.admin("PATCH", path, {"protocol": {"mapping_id": "n"}}).status == 200
    assert harness.admin("GET", path).body["protocol"]["mapping_id"] == "n"
    rules = [{"local": [{"user": {"name": "x"}}], "remote": [{"type": "sub"}]}]
    assert harness.admin("PATCH", f"{BASE}/mappings/m", {"mapping": {"rules": rules}}).status == 200
    assert harness.admin("GET", f"{BASE}/mappings/m").body["mapping"]["rules"] == rules
    assert harness.admin("DELETE", path).status == 204
    assert harness.admin("DELETE", f"{BASE}/mappings/m").status == 204
    assert harness.admin("GET", f"{BASE}/mappings/m").status == 404


def test_service_providers(harness: IdentityHarness) -> None:
    """They can be created, listed, updated and deleted."""
    urls = {"auth_url": "https://a/v3", "sp_url": "https://a/sp"}
    provider = put(harness, "service_providers/sp", "service_provider", **urls)
    assert provider["relay_state_prefix"] == "ss:mem:"
    path = f"{BASE}/service_providers/sp"
    assert harness.admin("PATCH", path, {"service_provider": {"enabled": True}}).status == 200
    listed = harness.admin("GET", f"{BASE}/service_providers?enabled=1").body["service_providers"]
    assert [row["id"] for row in listed] == ["sp"]
    token = harness.login("admin", ADMIN_PASSWORD).body["token"]
    assert token["service_providers"] == [{"id": "sp", **urls}]
    assert harness.admin("DELETE", path).status == 204


@pytest.mark.parametrize(
    "rules",
    [
        [],
        [{}],
        [{"local": [], "remote": []}],
        [{"local": [{"user": {"name": "{1}"}}], "remote": [{"type": "sub"}]}],
        [{"local": [{"user": {"name": "{0}"}}], "remote": [{"type": "s", "any_one_of": ["a"]}]}],
        [{"local": [], "remote": [{"type": "s", "any_one_of": ["("], "regex": True}]}],
        [{"local": [], "remote": [{"type": "s", "any_one_of": ["a"], "whitelist": ["b"]}]}],
        [{"local": [{"unknown": 1}], "remote": [{"type": "s"}]}],
    ],
)
def test_invalid_mapping_rules_are_rejected(harness: IdentityHarness, rules: Any) -> None:
    """Rules are validated when they are saved, not at login."""
    assert harness.admin("PUT", f"{BASE}/mappings/bad", {"mapping": {"rules": rules}}).status == 400


def test_login_without_settings_or_token_is_rejected(harness: IdentityHarness) -> None:
    """A provider that is not in federation.yaml is never contacted."""
    path = f"{BASE}/identity_providers/ghost/protocols/openid/auth"
    assert harness.call("POST", path).status == 401
    headers = {"Authorization": "Bearer a.b.c"}
    assert harness.call("POST", path, headers=headers).status == 401
    assert harness.demo("GET", f"{BASE}/projects").body["projects"][0]["name"] == "demo"


def test_unreachable_provider_is_explained_in_the_log(
    harness: IdentityHarness, caplog: pytest.LogCaptureFixture
) -> None:
    """The client gets only a 503, without the underlying error."""
    put(harness, "identity_providers/deaf", "identity_provider", enabled=True)
    put(harness, "mappings/deaf", "mapping", rules=RULES)
    put(harness, "identity_providers/deaf/protocols/openid", "protocol", mapping_id="deaf")
    path = f"{BASE}/identity_providers/deaf/protocols/openid/auth"
    with socket.socket() as unlistening_socket:
        unlistening_socket.bind(("127.0.0.1", 0))
        issuer = f"https://127.0.0.1:{unlistening_socket.getsockname()[1]}"
        settings = f"providers: {{deaf: {{issuer: '{issuer}', client_id: ours}}}}"
        (harness.directory / "federation.yaml").write_text(settings)
        reply = harness.call("POST", path, headers={"Authorization": "Bearer a.b.c"})
    assert reply.status == 503
    assert b"refused" not in reply.raw
    assert issuer in caplog.text
    assert "Connection refused" in caplog.text


def test_oauth_clients_are_application_credentials(harness: IdentityHarness) -> None:
    """As in RFC 6749, the token type is Bearer and errors use OAuth's format."""
    validated = harness.admin(
        "GET", "/v3/auth/tokens", headers={"X-Subject-Token": harness.token("demo")}
    )
    user_id = validated.body["token"]["user"]["id"]
    body = {"application_credential": {"name": "client", "secret": "s3cret"}}
    path = f"/v3/users/{user_id}/application_credentials"
    credential = harness.demo("POST", path, body).body["application_credential"]
    form = {"Content-Type": "application/x-www-form-urlencoded"}

    def request_token(raw: str, **headers: str) -> Any:
        return harness.call(
            "POST", "/v3/OS-OAUTH2/token", raw=raw.encode(), headers={**form, **headers}
        )

    fields = f"grant_type=client_credentials&client_id={credential['id']}&client_secret=s3cret"
    reply = request_token(fields)
    assert reply.status == 200, reply
    assert reply.body["token_type"] == "Bearer"
    assert 3590 <= reply.body["expires_in"] <= 3600
    bearer = {"Authorization": f"Bearer {reply.body['access_token']}"}
    assert harness.call("GET", "/v3/auth/catalog", headers=bearer).status == 200
    for raw, error, status in (
        (fields.replace("s3cret", "wrong"), "invalid_client", 401),
        (fields.replace("client_credentials", "password"), "unsupported_grant_type", 400),
        ("grant_type=client_credentials", "invalid_client", 401),
        (f"{fields}&grant_type=x", "invalid_request", 400),
    ):
        rejected = request_token(raw)
        assert (rejected.status, rejected.body["error"]) == (status, error)


def test_update_with_only_an_id_changes_nothing(harness: IdentityHarness) -> None:
    urls = {"auth_url": "https://a/v3", "sp_url": "https://a/sp"}
    put(harness, "mappings/same", "mapping", rules=RULES)
    resources: list[tuple[str, str, dict[str, str]]] = [
        ("identity_providers/same", "identity_provider", {}),
        ("identity_providers/same/protocols/same", "protocol", {"mapping_id": "same"}),
        ("service_providers/same", "service_provider", urls),
    ]
    for path, kind, attributes in resources:
        created = put(harness, path, kind, **attributes)
        reply = harness.admin("PATCH", f"{BASE}/{path}", {kind: {"id": "same"}})
        assert (reply.status, reply.body) == (200, {kind: created})


def test_federated_login_is_rejected_in_a_disabled_domain(harness: IdentityHarness) -> None:
    """This applies to existing and new users, and no shadow user is created."""
    provider = put(harness, "identity_providers/closed", "identity_provider", enabled=True)
    put(harness, "mappings/closed", "mapping", rules=RULES)
    put(harness, "identity_providers/closed/protocols/openid", "protocol", mapping_id="closed")
    domain_id = provider["domain_id"]
    harness.run(authenticate(harness.authority, "closed", "openid", {"sub": "existing"}))
    harness.admin("PATCH", f"/v3/domains/{domain_id}", {"domain": {"enabled": False}})
    for subject in ("existing", "new"):
        with pytest.raises(Fault) as raised:
            harness.run(authenticate(harness.authority, "closed", "openid", {"sub": subject}))
        assert raised.value.status == 401
    listed = harness.admin("GET", f"/v3/users?domain_id={domain_id}").body["users"]
    assert [user["name"] for user in listed] == ["existing"]


@pytest.mark.parametrize("mapped", ["user", "group"])
@pytest.mark.parametrize(("key", "value"), [("name", "Default"), ("id", "default")])
def test_mapped_domain_with_several_values_returns_401(
    harness: IdentityHarness, mapped: str, key: str, value: str
) -> None:
    """The same mapping is usable if the claim has one value."""
    name = f"several-{mapped}-{key}"
    user = {"name": "demo", "type": "local", "domain": {"id": "default"}}
    local: dict[str, dict[str, object]] = {"user": user, "group": {"name": "staff"}}
    local[mapped]["domain"] = {key: "{0}"}
    put(harness, f"identity_providers/{name}", "identity_provider", enabled=True)
    rules = [{"local": [local], "remote": [{"type": "org"}]}]
    put(harness, f"mappings/{name}", "mapping", rules=rules)
    put(harness, f"identity_providers/{name}/protocols/openid", "protocol", mapping_id=name)
    result = harness.run(authenticate(harness.authority, name, "openid", {"org": [value]}))
    assert result.user["name"] == "demo"
    with pytest.raises(Fault, match="several values") as raised:
        harness.run(authenticate(harness.authority, name, "openid", {"org": [value, "other"]}))
    assert raised.value.status == 401


def test_identity_provider_is_not_deleted_if_revocation_fails(
    harness: IdentityHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise its tokens would stay valid, and a retry would return 404."""

    async def fail(*_: object) -> None:
        raise Fault(503, "The database is unavailable.")

    put(harness, "identity_providers/atomic", "identity_provider")
    path = f"{BASE}/identity_providers/atomic"
    with monkeypatch.context() as patch:
        patch.setattr("authd.revocations.add", fail)
        assert harness.admin("DELETE", path).status == 503
    assert harness.admin("DELETE", path).status == 204
    assert harness.admin("DELETE", path).status == 404
