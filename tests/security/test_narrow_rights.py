"""What narrows a log-in holds everywhere, and nothing wider can be made of it."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from typing import Any

import pytest

from apid import basic_auth
from authd.authentication import authenticator
from core.api.fault import Fault
from core.auth.authenticator import Authenticator
from core.auth.revocation import RevocationList
from core.errors import Refused
from core.http.server import Request
from tests.support.identity_harness import ADMIN_PASSWORD, ADMIN_PROJECT, IdentityHarness, Reply

SERVERS = {"service": "compute", "method": "GET", "path": "/v2.1/servers"}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[IdentityHarness]:
    made = IdentityHarness(tmp_path_factory.mktemp("identity"))
    yield made
    made.close()


def admin_id(site: IdentityHarness) -> str:
    return str(site.login("admin", ADMIN_PASSWORD).body["token"]["user"]["id"])


def credential(site: IdentityHarness, token: str, name: str, **attributes: Any) -> Reply:
    """Ask for an application credential of the administrator."""
    path = f"/v3/users/{admin_id(site)}/application_credentials"
    body = {"application_credential": {"name": name, **attributes}}
    return site.call("POST", path, body, token=token)


def enter(site: IdentityHarness, made: Reply) -> str:
    """The token of a new application credential."""
    assert made.status == 201, made
    given = {name: made.body["application_credential"][name] for name in ("id", "secret")}
    identity = {"methods": ["application_credential"], "application_credential": given}
    reply = site.call("POST", "/v3/auth/tokens", {"auth": {"identity": identity}})
    assert reply.status == 201, reply
    return reply.headers["x-subject-token"]


def test_access_rules_hold_for_the_identity_service(site: IdentityHarness) -> None:
    """An administrator's credential for one GET of Compute is nobody here, by either header and when it is passed on."""
    token = enter(site, credential(site, site.token("admin"), "watch", access_rules=[SERVERS]))
    identity = {"methods": ["token"], "token": {"id": token}}
    again = site.call("POST", "/v3/auth/tokens", {"auth": {"identity": identity}})
    assert again.status == 201
    own = f"/v3/users/{admin_id(site)}"
    for limited in (token, again.headers["x-subject-token"]):
        for method, path, body in (
            ("POST", "/v3/users", {"user": {"name": "back-door", "password": "x" * 12}}),
            ("GET", "/v3/users", None),
            ("GET", "/v3/auth/projects", None),
            ("PATCH", own, {"user": {"password": "taken-over"}}),
            ("DELETE", f"{own}/tokens", None),
        ):
            assert site.call(method, path, body, token=limited).status == 401, path
            bearer = {"Authorization": f"Bearer {limited}"}
            assert site.call(method, path, body, headers=bearer).status == 401, path


def test_a_token_can_always_be_looked_at(site: IdentityHarness) -> None:
    """With its rules for something else too: programs learn their project so. Nothing else is done to it."""
    token = enter(site, credential(site, site.token("admin"), "self", access_rules=[SERVERS]))

    def call(method: str) -> Reply:
        headers = {"X-Subject-Token": token}
        return site.call(method, "/v3/auth/tokens", token=token, headers=headers)

    assert call("GET").body["token"]["project"]["id"] == ADMIN_PROJECT
    assert call("DELETE").status == 401


def test_an_empty_header_is_no_token(site: IdentityHarness) -> None:
    """Scripts send `X-Auth-Token: $TOKEN` with no such variable: what else they bring counts, and alone it is nobody."""
    bearer = {"X-Auth-Token": "", "Authorization": f"Bearer {site.token('admin')}"}
    assert site.call("GET", "/v3/projects", headers=bearer).status == 200
    assert site.call("GET", "/v3/projects", headers={"X-Auth-Token": ""}).status == 401


def test_a_rule_for_the_identity_service_opens_just_that(site: IdentityHarness) -> None:
    """Service type `identity`, paths as they are below the service's prefix."""
    rule = {"service": "identity", "method": "GET", "path": "/v3/projects/{project_id}"}
    token = enter(site, credential(site, site.token("admin"), "look", access_rules=[rule]))
    assert site.call("GET", f"/v3/projects/{ADMIN_PROJECT}", token=token).status == 200
    assert site.call("GET", "/v3/projects", token=token).status == 401
    assert site.call("DELETE", f"/v3/projects/{ADMIN_PROJECT}", token=token).status == 401


def test_a_verifier_that_knows_no_rules_refuses_what_is_bound_by_them(
    site: IdentityHarness,
) -> None:
    """So a service that forgets to ask is closed to such a token, not open."""
    token = enter(site, credential(site, site.token("admin"), "bound", access_rules=[SERVERS]))
    verifier = Authenticator(site.env, site.keyring, RevocationList())
    assert verifier.verify(token, limited=True).access_limited
    with pytest.raises(Refused, match="other requests"):
        verifier.verify(token)


def test_a_credential_makes_none_that_may_do_more(site: IdentityHarness) -> None:
    """Other rules, no rules or a later end: 403. Its own rules may be passed on, and its end is passed on by itself."""
    path = f"/v3/users/{admin_id(site)}/application_credentials"
    make = {"service": "identity", "method": "POST", "path": path}
    maker = credential(
        site,
        site.token("admin"),
        "maker",
        access_rules=[SERVERS, make],
        unrestricted=True,
        expires_at="2999-01-01T00:00:00",
    )
    token = enter(site, maker)
    more = {"service": "compute", "method": "POST", "path": "/v2.1/servers"}
    wider: tuple[dict[str, Any], ...] = (
        {},
        {"access_rules": []},
        {"access_rules": [SERVERS, more]},
        {"access_rules": [SERVERS], "expires_at": "2999-01-01T00:00:01"},
    )
    for attributes in wider:
        assert credential(site, token, "child", **attributes).status == 403, attributes
    child = credential(site, token, "child", access_rules=[SERVERS])
    assert child.status == 201, child
    assert child.body["application_credential"]["expires_at"].startswith("2999-01-01T00:00:00")


def test_who_reads_the_system_signs_for_nobody(site: IdentityHarness) -> None:
    """An auditor sees which credentials there are, and neither keys nor seeds; owners and administrators see them."""
    auditor = site.make("user", name="auditor", password="pw")["id"]
    reader = site.admin("GET", "/v3/roles?name=reader").body["roles"][0]["id"]
    assert site.admin("PUT", f"/v3/system/users/{auditor}/roles/{reader}").status == 204
    token = site.login("auditor", "pw", {"system": {"all": True}}).headers["x-subject-token"]
    seed = {"user_id": admin_id(site), "type": "totp", "blob": "GEZDGNBVGY3TQOJQ"}
    made = site.admin("POST", "/v3/credentials", {"credential": seed}).body["credential"]
    assert made["blob"] == seed["blob"]
    one = f"/v3/credentials/{made['id']}"
    assert site.call("GET", one, token=token).body["credential"]["blob"] == ""
    found = site.call("GET", "/v3/credentials", token=token).body["credentials"]
    assert made["id"] in {row["id"] for row in found}
    assert {row["blob"] for row in found} == {""}
    keys = f"/v3/users/{admin_id(site)}/credentials/OS-EC2"
    seen = site.call("GET", keys, token=token).body["credentials"]
    assert {row["secret"] for row in seen} == {None}
    assert {row["secret"] for row in site.admin("GET", keys).body["credentials"]} == {"root-secret"}


def test_who_acts_for_a_user_ends_no_sessions_of_theirs(site: IdentityHarness) -> None:
    """A member's application credential cannot revoke all tokens of the member, who can."""
    user_id = site.login("demo", "demo-secret").body["token"]["user"]["id"]
    path = f"/v3/users/{user_id}"
    body = {"application_credential": {"name": "robot"}}
    token = enter(site, site.demo("POST", f"{path}/application_credentials", body))
    assert site.call("DELETE", f"{path}/tokens", token=token).status == 403
    assert site.demo("DELETE", f"{path}/tokens").status == 204


def test_nobody_chooses_the_id_of_an_access_rule(site: IdentityHarness) -> None:
    """One that another user has was an error of the service; ids are given."""
    path = f"/v3/users/{admin_id(site)}/access_rules"
    credential(site, site.token("admin"), "first", access_rules=[SERVERS])
    taken = site.admin("GET", path).body["access_rules"][0]["id"]
    rule = {**SERVERS, "path": "/v2.1/flavors", "id": taken}
    made = credential(site, site.token("admin"), "second", access_rules=[rule])
    assert made.status == 201
    assert made.body["application_credential"]["access_rules"][0]["id"] != taken


def test_access_rules_hold_for_who_comes_with_a_name_and_a_secret(
    site: IdentityHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether that is a credential itself (RFC 7617) or an access key of one: neither opens more than its token does."""
    rule = {"service": "metric-storage", "method": "GET", "path": "/api/v1/query"}
    fit = credential(site, site.token("admin"), "queries", access_rules=[rule])
    narrow = credential(site, site.token("admin"), "no queries", access_rules=[SERVERS])
    verifier = Authenticator(site.env, site.keyring, RevocationList())
    signers = {
        name: ("key", verifier.verify(enter(site, made), limited=True))
        for name, made in (("FIT", fit), ("NARROW", narrow))
    }

    async def signer_of(authority: object, access: str) -> Any:
        del authority
        return signers.get(access)

    monkeypatch.setattr(basic_auth, "signer_of", signer_of)

    def status(name: str, secret: str, path: str = "/api/v1/query") -> int:
        coded = b64encode(f"{name}:{secret}".encode())
        request = Request("GET", f"/prometheus{path}", "", {b"authorization": b"Basic " + coded})
        by_token = authenticator(site.authority, "metric-storage", "/prometheus")
        try:
            found = site.run(basic_auth.basic_authenticator(site.authority, by_token)(request))
        except Fault as fault:
            return fault.status
        return 200 if found is not None else 401

    for made, access, expected in ((fit, "FIT", 200), (narrow, "NARROW", 401)):
        own = made.body["application_credential"]
        assert status(own["id"], own["secret"]) == expected
        assert status(own["id"], "wrong") == 401
        assert status(access, "key") == expected
        assert status(access, "wrong") == 401
        assert status(access, "key", "/api/v1/series") == 401
