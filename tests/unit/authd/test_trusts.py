"""Tests of trusts: delegation, redelegation and revocation."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from tests.support.services.identity_harness import IdentityHarness, Reply

PASSWORD = "a-password"


class Parties:
    """A trustor with a role in a project, a trustee and a third user."""

    def __init__(self, harness: IdentityHarness, name: str) -> None:
        self.harness = harness
        self.name = name
        self.project: dict[str, Any] = harness.create("project", name=name)
        self.ids: dict[str, str] = {}
        for party in ("trustor", "trustee", "third"):
            user = harness.create("user", name=f"{name}-{party}", password=PASSWORD)
            self.ids[party] = user["id"]
        self.role = harness.create("role", name=f"{name}-role")
        self.grant = (
            f"/v3/projects/{self.project['id']}/users/{self.ids['trustor']}/roles/{self.role['id']}"
        )
        assert harness.admin("PUT", self.grant).status == 204

    def token(self, party: str, scope: Any = None) -> str:
        """Log in as one of the parties and return the token."""
        reply = self.harness.login(f"{self.name}-{party}", PASSWORD, scope)
        return reply.headers["x-subject-token"]

    def lend(self, token: str = "", **attributes: Any) -> Reply:
        """Create a trust, by default as the trustor in the trustor's project."""
        token = token or self.token("trustor", {"project": {"id": self.project["id"]}})
        trust = {
            "trustor_user_id": self.ids["trustor"],
            "trustee_user_id": self.ids["trustee"],
            "project_id": self.project["id"],
            "impersonation": False,
            "roles": [{"id": self.role["id"]}],
            **attributes,
        }
        trust = {key: value for key, value in trust.items() if value != "absent"}
        return self.harness.call("POST", "/v3/OS-TRUST/trusts", {"trust": trust}, token=token)

    def use(self, trust_id: str, party: str = "trustee") -> Reply:
        """Log in with a trust scope."""
        return self.harness.login(
            f"{self.name}-{party}", PASSWORD, {"OS-TRUST:trust": {"id": trust_id}}
        )


NUMBERS = itertools.count()


@pytest.fixture
def parties(harness: IdentityHarness) -> Parties:
    """Return new parties for each test."""
    return Parties(harness, f"case-{next(NUMBERS)}")


def test_trustee_acts_with_delegated_roles(parties: Parties) -> None:
    """With impersonation, the token's user is the trustor. No third user can use it."""
    trust = parties.lend(roles=[{"name": f"{parties.name}-role"}]).body["trust"]
    assert [role["id"] for role in trust["roles"]] == [parties.role["id"]]
    token = parties.use(trust["id"]).body["token"]
    assert token["user"]["id"] == parties.ids["trustee"]
    assert [role["id"] for role in token["roles"]] == [parties.role["id"]]
    assert parties.use(trust["id"], "third").status in {401, 403}
    other = parties.lend(impersonation=True).body["trust"]
    assert parties.use(other["id"]).body["token"]["user"]["id"] == parties.ids["trustor"]


def test_trustor_can_read_and_delete_trust(parties: Parties) -> None:
    """The trustee cannot delete the trust, and other users cannot read it."""
    trust = parties.lend().body["trust"]
    path = f"/v3/OS-TRUST/trusts/{trust['id']}"
    harness, project = parties.harness, {"project": {"id": parties.project["id"]}}
    trustor = parties.token("trustor", project)
    assert harness.call("GET", path, token=trustor).body["trust"]["id"] == trust["id"]
    assert harness.call("GET", f"{path}/roles", token=trustor).body["roles"]
    role_path = f"{path}/roles/{parties.role['id']}"
    assert harness.call("HEAD", role_path, token=trustor).status == 200
    assert harness.call("GET", f"{path}/roles/none", token=trustor).status == 404
    trustor_list_path = f"/v3/OS-TRUST/trusts?trustor_user_id={parties.ids['trustor']}"
    assert len(harness.call("GET", trustor_list_path, token=trustor).body["trusts"]) == 1
    assert harness.call("GET", "/v3/OS-TRUST/trusts", token=trustor).status == 403
    token = parties.use(trust["id"]).headers["x-subject-token"]
    assert harness.call("DELETE", path, token=token).status == 403
    assert harness.demo("GET", path).status == 403
    assert harness.call("DELETE", path, token=trustor).status == 204
    assert harness.call("GET", path, token=trustor).status == 404
    assert harness.call("GET", "/v3/auth/catalog", token=token).status == 401


@pytest.mark.parametrize(
    ("attributes", "status"),
    [
        ({"roles": [{"name": "admin"}]}, 404),
        ({"roles": []}, 403),
        ({"trustee_user_id": "none"}, 404),
        ({"project_id": "none"}, 404),
        ({"impersonation": "true"}, 400),
        ({"impersonation": "absent"}, 400),
        ({"expires_at": "bad.123Z"}, 400),
        ({"expires_at": "2001-01-01T00:00:00Z"}, 400),
        ({"remaining_uses": 0}, 400),
        ({"remaining_uses": "2"}, 400),
        ({"allow_redelegation": True, "remaining_uses": 1}, 400),
        ({"allow_redelegation": True, "redelegation_count": 4}, 403),
    ],
)
def test_invalid_trust_is_rejected(
    parties: Parties, attributes: dict[str, Any], status: int
) -> None:
    """Cases include roles that the trustor lacks, wrong types and past expiry."""
    assert parties.lend(**attributes).status == status


def test_only_the_trustor_can_create_a_trust(parties: Parties) -> None:
    """Even an administrator gets 403 when naming another user as trustor."""
    third = parties.token("third")
    assert parties.lend(third).status == 403
    assert parties.lend(parties.harness.token("admin")).status == 403


def test_trust_is_deleted_after_last_remaining_use(parties: Parties) -> None:
    trust = parties.lend(remaining_uses=2).body["trust"]
    assert parties.use(trust["id"]).status == 201
    assert parties.use(trust["id"]).status == 201
    assert parties.use(trust["id"]).status in {403, 404}
    assert parties.harness.admin("GET", f"/v3/OS-TRUST/trusts/{trust['id']}").status == 404


def test_redelegation_stays_within_parent_trust_limits(parties: Parties) -> None:
    """A redelegated trust cannot outlast or go deeper than its parent allows.

    Deleting the parent also ends it.
    """
    first = parties.lend(
        impersonation=True,
        allow_redelegation=True,
        redelegation_count=1,
        expires_at="2999-01-01T00:00:00Z",
    ).body["trust"]
    token = parties.use(first["id"]).headers["x-subject-token"]
    third = {"trustee_user_id": parties.ids["third"]}
    assert parties.lend(token, **third, expires_at="2999-01-02T00:00:00Z").status == 403
    assert parties.lend(token, **third, remaining_uses=1).status == 403
    second = parties.lend(token, **third, impersonation=True).body["trust"]
    assert second["redelegated_trust_id"] == first["id"]
    assert second["expires_at"] == first["expires_at"]
    assert second["redelegation_count"] == 0
    reply = parties.use(second["id"], "third")
    assert reply.body["token"]["user"]["id"] == parties.ids["trustor"]
    deeper = parties.lend(reply.headers["x-subject-token"])
    assert deeper.status == 403
    trustor = parties.token("trustor", {"project": {"id": parties.project["id"]}})
    path = f"/v3/OS-TRUST/trusts/{first['id']}"
    assert parties.harness.call("DELETE", path, token=trustor).status == 204
    assert parties.use(second["id"], "third").status == 404
    stale = reply.headers["x-subject-token"]
    assert parties.harness.call("GET", "/v3/auth/catalog", token=stale).status == 401


@pytest.mark.parametrize("what", ["grant", "role", "trustor", "project"])
def test_trust_ends_when_a_dependency_is_deleted(parties: Parties, what: str) -> None:
    """Deleting the grant, role, trustor or project invalidates the trust's tokens."""
    trust = parties.lend().body["trust"]
    token = parties.use(trust["id"]).headers["x-subject-token"]
    path = {
        "grant": parties.grant,
        "role": f"/v3/roles/{parties.role['id']}",
        "trustor": f"/v3/users/{parties.ids['trustor']}",
        "project": f"/v3/projects/{parties.project['id']}",
    }[what]
    assert parties.harness.admin("DELETE", path).status == 204
    assert parties.use(trust["id"]).status in {401, 403, 404}
    assert parties.harness.call("GET", "/v3/auth/catalog", token=token).status == 401


def test_application_credential_cannot_create_trusts(parties: Parties) -> None:
    """This holds even if it is unrestricted, as a trust could delegate any user role."""
    harness = parties.harness
    token = parties.token("trustor", {"project": {"id": parties.project["id"]}})
    path = f"/v3/users/{parties.ids['trustor']}/application_credentials"
    body = {"application_credential": {"name": "a", "unrestricted": True}}
    credential = harness.call("POST", path, body, token=token).body["application_credential"]
    auth_fields = {"id": credential["id"], "secret": credential["secret"]}
    identity = {"methods": ["application_credential"], "application_credential": auth_fields}
    reply = harness.call("POST", "/v3/auth/tokens", {"auth": {"identity": identity}})
    assert parties.lend(reply.headers["x-subject-token"]).status == 403


def test_disabling_trustor_domain_invalidates_trust_tokens(harness: IdentityHarness) -> None:
    """The trustee and project are in another domain, and impersonation is off."""
    domain = harness.create("domain", name="lenders")
    project = harness.create("project", name="neutral")
    trustor = harness.create("user", name="lender", password=PASSWORD, domain_id=domain["id"])
    trustee = harness.create("user", name="friend", password=PASSWORD)
    member = harness.admin("GET", "/v3/roles?name=member").body["roles"][0]["id"]
    grant = f"/v3/projects/{project['id']}/users/{trustor['id']}/roles/{member}"
    assert harness.admin("PUT", grant).status == 204
    scope = {"project": {"id": project["id"]}}
    reply = harness.login("lender", PASSWORD, scope, domain["id"])
    trust = {
        "trustor_user_id": trustor["id"],
        "trustee_user_id": trustee["id"],
        "project_id": project["id"],
        "impersonation": False,
        "roles": [{"id": member}],
    }
    token = reply.headers["x-subject-token"]
    created_trust = harness.call("POST", "/v3/OS-TRUST/trusts", {"trust": trust}, token=token).body[
        "trust"
    ]
    trust_login = harness.login("friend", PASSWORD, {"OS-TRUST:trust": {"id": created_trust["id"]}})
    token = trust_login.headers["x-subject-token"]
    project_path = f"/v3/projects/{project['id']}"
    assert harness.call("GET", project_path, token=token).status == 200
    path = f"/v3/domains/{domain['id']}"
    assert harness.admin("PATCH", path, {"domain": {"enabled": False}}).status == 200
    assert harness.call("GET", project_path, token=token).status == 401


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PATCH", "/v3/users/{trustee}", {"user": {"enabled": False}}),
        ("PATCH", "/v3/users/{trustee}", {"user": {"password": "another-password"}}),
        ("DELETE", "/v3/users/{trustee}/tokens", None),
        ("PATCH", "/v3/domains/{domain}", {"domain": {"enabled": False}}),
    ],
)
def test_revoking_trustee_invalidates_impersonation_tokens(
    harness: IdentityHarness, method: str, path: str, body: Any
) -> None:
    """These tokens name the trustor, but must end with the trustee's other sessions."""
    parties = Parties(harness, f"party-{next(NUMBERS)}")
    domain = harness.create("domain", name=parties.name)
    trustee = harness.create("user", name="friend", password=PASSWORD, domain_id=domain["id"])
    trust = parties.lend(trustee_user_id=trustee["id"], impersonation=True).body["trust"]
    trust_login = harness.login(
        "friend", PASSWORD, {"OS-TRUST:trust": {"id": trust["id"]}}, domain["id"]
    )
    token = trust_login.headers["x-subject-token"]
    assert harness.call("GET", "/v3/auth/projects", token=token).status == 200
    target_path = path.format(trustee=trustee["id"], domain=domain["id"])
    assert harness.admin(method, target_path, body).status in {200, 204}
    assert harness.call("GET", "/v3/auth/projects", token=token).status == 401
