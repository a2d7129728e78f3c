"""Credential restrictions apply everywhere and cannot be widened."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from typing import Any

import pytest

from authd import basic_auth
from authd.authentication import authenticator
from core.api.fault import Fault
from core.auth.authenticator import Authenticator
from core.auth.revocation import RevocationList
from core.errors import Refused
from core.http.server import Request
from tests.support.services.identity_harness import (
    ADMIN_PASSWORD,
    ADMIN_PROJECT,
    IdentityHarness,
    Reply,
)

LIST_SERVERS_RULE = {"service": "compute", "method": "GET", "path": "/v2.1/servers"}


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[IdentityHarness]:
    harness = IdentityHarness(tmp_path_factory.mktemp("identity"))
    yield harness
    harness.close()


def admin_id(harness: IdentityHarness) -> str:
    return str(harness.login("admin", ADMIN_PASSWORD).body["token"]["user"]["id"])


def create_credential(harness: IdentityHarness, token: str, name: str, **attributes: Any) -> Reply:
    """Request an application credential for the administrator."""
    path = f"/v3/users/{admin_id(harness)}/application_credentials"
    body = {"application_credential": {"name": name, **attributes}}
    return harness.call("POST", path, body, token=token)


def log_in_with(harness: IdentityHarness, response: Reply) -> str:
    """Log in with a newly created application credential and return the token."""
    assert response.status == 201, response
    login = {name: response.body["application_credential"][name] for name in ("id", "secret")}
    identity = {"methods": ["application_credential"], "application_credential": login}
    reply = harness.call("POST", "/v3/auth/tokens", {"auth": {"identity": identity}})
    assert reply.status == 201, reply
    return reply.headers["x-subject-token"]


def test_access_rules_apply_to_identity_service(harness: IdentityHarness) -> None:
    """A Compute-only credential is rejected in either header, also after rescoping."""
    token = log_in_with(
        harness,
        create_credential(
            harness, harness.token("admin"), "watch", access_rules=[LIST_SERVERS_RULE]
        ),
    )
    identity = {"methods": ["token"], "token": {"id": token}}
    rescoped = harness.call("POST", "/v3/auth/tokens", {"auth": {"identity": identity}})
    assert rescoped.status == 201
    user_path = f"/v3/users/{admin_id(harness)}"
    for limited in (token, rescoped.headers["x-subject-token"]):
        for method, path, body in (
            ("POST", "/v3/users", {"user": {"name": "back-door", "password": "x" * 12}}),
            ("GET", "/v3/users", None),
            ("GET", "/v3/auth/projects", None),
            ("PATCH", user_path, {"user": {"password": "taken-over"}}),
            ("DELETE", f"{user_path}/tokens", None),
        ):
            assert harness.call(method, path, body, token=limited).status == 401, path
            bearer = {"Authorization": f"Bearer {limited}"}
            assert harness.call(method, path, body, headers=bearer).status == 401, path


def test_restricted_token_can_always_validate_itself(harness: IdentityHarness) -> None:
    """Programs need this to find their project. The token cannot revoke itself."""
    token = log_in_with(
        harness,
        create_credential(
            harness, harness.token("admin"), "self", access_rules=[LIST_SERVERS_RULE]
        ),
    )

    def call(method: str) -> Reply:
        headers = {"X-Subject-Token": token}
        return harness.call(method, "/v3/auth/tokens", token=token, headers=headers)

    assert call("GET").body["token"]["project"]["id"] == ADMIN_PROJECT
    assert call("DELETE").status == 401


def test_empty_token_header_is_ignored(harness: IdentityHarness) -> None:
    """Scripts send `X-Auth-Token: $TOKEN` with an unset variable.

    Other credentials in the request still count.
    """
    bearer = {"X-Auth-Token": "", "Authorization": f"Bearer {harness.token('admin')}"}
    assert harness.call("GET", "/v3/projects", headers=bearer).status == 200
    assert harness.call("GET", "/v3/projects", headers={"X-Auth-Token": ""}).status == 401


def test_identity_access_rule_allows_only_its_path(harness: IdentityHarness) -> None:
    """The service type is `identity`, and paths are relative to the service's prefix."""
    rule = {"service": "identity", "method": "GET", "path": "/v3/projects/{project_id}"}
    token = log_in_with(
        harness, create_credential(harness, harness.token("admin"), "look", access_rules=[rule])
    )
    assert harness.call("GET", f"/v3/projects/{ADMIN_PROJECT}", token=token).status == 200
    assert harness.call("GET", "/v3/projects", token=token).status == 401
    assert harness.call("DELETE", f"/v3/projects/{ADMIN_PROJECT}", token=token).status == 401


def test_verifier_rejects_restricted_tokens_by_default(
    harness: IdentityHarness,
) -> None:
    """A service that does not enforce access rules therefore fails closed."""
    token = log_in_with(
        harness,
        create_credential(
            harness, harness.token("admin"), "bound", access_rules=[LIST_SERVERS_RULE]
        ),
    )
    verifier = Authenticator(harness.env, harness.keyring, RevocationList())
    assert verifier.verify(token, limited=True).access_limited
    with pytest.raises(Refused, match="do not allow this request"):
        verifier.verify(token)


def test_credential_cannot_create_a_wider_credential(harness: IdentityHarness) -> None:
    """Other rules, no rules or a later expiry give 403.

    The child may have the parent's rules, and inherits its expiry by default.
    """
    path = f"/v3/users/{admin_id(harness)}/application_credentials"
    create_rule = {"service": "identity", "method": "POST", "path": path}
    parent = create_credential(
        harness,
        harness.token("admin"),
        "maker",
        access_rules=[LIST_SERVERS_RULE, create_rule],
        unrestricted=True,
        expires_at="2999-01-01T00:00:00",
    )
    token = log_in_with(harness, parent)
    extra_rule = {"service": "compute", "method": "POST", "path": "/v2.1/servers"}
    wider: tuple[dict[str, Any], ...] = (
        {},
        {"access_rules": []},
        {"access_rules": [LIST_SERVERS_RULE, extra_rule]},
        {"access_rules": [LIST_SERVERS_RULE], "expires_at": "2999-01-01T00:00:01"},
    )
    for attributes in wider:
        assert create_credential(harness, token, "child", **attributes).status == 403, attributes
    child = create_credential(harness, token, "child", access_rules=[LIST_SERVERS_RULE])
    assert child.status == 201, child
    assert child.body["application_credential"]["expires_at"].startswith("2999-01-01T00:00:00")


def test_system_reader_cannot_see_credential_secrets(harness: IdentityHarness) -> None:
    """An auditor can list credentials, but only owners and administrators see secrets."""
    auditor = harness.create("user", name="auditor", password="pw")["id"]
    reader = harness.admin("GET", "/v3/roles?name=reader").body["roles"][0]["id"]
    assert harness.admin("PUT", f"/v3/system/users/{auditor}/roles/{reader}").status == 204
    token = harness.login("auditor", "pw", {"system": {"all": True}}).headers["x-subject-token"]
    seed = {"user_id": admin_id(harness), "type": "totp", "blob": "GEZDGNBVGY3TQOJQ"}
    created = harness.admin("POST", "/v3/credentials", {"credential": seed}).body["credential"]
    assert created["blob"] == seed["blob"]
    credential_path = f"/v3/credentials/{created['id']}"
    assert harness.call("GET", credential_path, token=token).body["credential"]["blob"] == ""
    listed = harness.call("GET", "/v3/credentials", token=token).body["credentials"]
    assert created["id"] in {row["id"] for row in listed}
    assert {row["blob"] for row in listed} == {""}
    keys = f"/v3/users/{admin_id(harness)}/credentials/OS-EC2"
    ec2_keys = harness.call("GET", keys, token=token).body["credentials"]
    assert {row["secret"] for row in ec2_keys} == {None}
    assert {row["secret"] for row in harness.admin("GET", keys).body["credentials"]} == {
        "root-secret"
    }


def test_application_credential_cannot_revoke_users_tokens(harness: IdentityHarness) -> None:
    """The user can still revoke them with a normal token."""
    user_id = harness.login("demo", "demo-secret").body["token"]["user"]["id"]
    path = f"/v3/users/{user_id}"
    body = {"application_credential": {"name": "robot"}}
    token = log_in_with(harness, harness.demo("POST", f"{path}/application_credentials", body))
    assert harness.call("DELETE", f"{path}/tokens", token=token).status == 403
    assert harness.demo("DELETE", f"{path}/tokens").status == 204


def test_client_cannot_choose_access_rule_id(harness: IdentityHarness) -> None:
    """Reusing an existing ID used to cause an internal error. The service assigns IDs."""
    path = f"/v3/users/{admin_id(harness)}/access_rules"
    create_credential(harness, harness.token("admin"), "first", access_rules=[LIST_SERVERS_RULE])
    existing_id = harness.admin("GET", path).body["access_rules"][0]["id"]
    rule = {**LIST_SERVERS_RULE, "path": "/v2.1/flavors", "id": existing_id}
    response = create_credential(harness, harness.token("admin"), "second", access_rules=[rule])
    assert response.status == 201
    assert response.body["application_credential"]["access_rules"][0]["id"] != existing_id


def test_access_rules_apply_to_basic_authentication(
    harness: IdentityHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither a credential (RFC 7617) nor its access key grants more than its token."""
    rule = {"service": "metric-storage", "method": "GET", "path": "/api/v1/query"}
    matching = create_credential(harness, harness.token("admin"), "queries", access_rules=[rule])
    narrow = create_credential(
        harness, harness.token("admin"), "no queries", access_rules=[LIST_SERVERS_RULE]
    )
    verifier = Authenticator(harness.env, harness.keyring, RevocationList())
    signers = {
        name: ("key", verifier.verify(log_in_with(harness, response), limited=True))
        for name, response in (("FIT", matching), ("NARROW", narrow))
    }

    async def signer_of(authority: object, access: str) -> Any:
        del authority
        return signers.get(access)

    monkeypatch.setattr(basic_auth, "get_signer", signer_of)

    def status(name: str, secret: str, path: str = "/api/v1/query") -> int:
        encoded = b64encode(f"{name}:{secret}".encode())
        request = Request("GET", f"/prometheus{path}", "", {b"authorization": b"Basic " + encoded})
        by_token = authenticator(harness.authority, "metric-storage", "/prometheus")
        try:
            identity = harness.run(
                basic_auth.basic_authenticator(harness.authority, by_token)(request)
            )
        except Fault as fault:
            return fault.status
        return 200 if identity is not None else 401

    for response, access, expected in ((matching, "FIT", 200), (narrow, "NARROW", 401)):
        created = response.body["application_credential"]
        assert status(created["id"], created["secret"]) == expected
        assert status(created["id"], "wrong") == 401
        assert status(access, "key") == expected
        assert status(access, "wrong") == 401
        assert status(access, "key", "/api/v1/series") == 401
