"""Tests of renewable logins: the `renewal` method and the revocation of a chain."""

from __future__ import annotations

import base64
from typing import Any, NamedTuple

import pytest

from authd import revocations
from authd.login.totp import STEP_S, passcode
from core.auth import keyring
from core.auth.identity_wire import REVOCATION_RETENTION_US
from core.auth.renewal_key import HEADER, LIFETIME_US
from core.auth.revocation import CHAIN
from core.auth.token import decrypt_identity
from tests.support.services.identity_harness import IdentityHarness, Reply

TOKENS = "/v3/auth/tokens"
MFA = {"multi_factor_auth_enabled": True, "multi_factor_auth_rules": [["password", "totp"]]}


class Login(NamedTuple):
    token: str
    key: str


class Member:
    """A new user with the member role on a new project."""

    def __init__(self, harness: IdentityHarness) -> None:
        self.harness, name = harness, harness.authority.new_id()
        self.admin_token = harness.login(
            "admin", "admin-secret", {"system": {"all": True}}
        ).headers["x-subject-token"]
        self.id = self.admin("POST", "/v3/users", user={"name": name, "password": "pw"})["user"][
            "id"
        ]
        project = self.admin("POST", "/v3/projects", project={"name": name})["project"]["id"]
        [role] = self.admin("GET", "/v3/roles?name=member")["roles"]
        self.grant = f"/v3/projects/{project}/users/{self.id}/roles/{role['id']}"
        self.admin("PUT", self.grant)
        self.scope: Any = {"project": {"id": project}}
        self.password = {"user": {"id": self.id, "password": "pw"}}

    def admin(self, method: str, path: str, **body: Any) -> Any:
        reply = self.harness.call(method, path, body or None, token=self.admin_token)
        assert reply.status < 300, reply
        return reply.body

    def authenticate(self, query: str = "", **methods: Any) -> Reply:
        auth = {"identity": {"methods": list(methods), **methods}, "scope": self.scope}
        return self.harness.call("POST", TOKENS + query, {"auth": auth})

    def log_in(self, **methods: Any) -> Login:
        return login_of(self.authenticate("?renewable", password=self.password, **methods))

    def renew(self, login: Login) -> Reply:
        return self.authenticate(renewal={"id": login.token, "key": login.key})

    def is_valid(self, token: str) -> bool:
        return self.harness.call("GET", "/v3/auth/projects", token=token).status == 200

    def revoke(self, token: str, query: str = "") -> int:
        headers = {"x-subject-token": token}
        return self.harness.call("DELETE", TOKENS + query, token=token, headers=headers).status


def login_of(reply: Reply) -> Login:
    assert reply.status == 201, reply
    return Login(reply.headers["x-subject-token"], reply.headers[HEADER])


@pytest.fixture
def member(harness: IdentityHarness) -> Member:
    return Member(harness)


def test_renewal_ends_after_twelve_hours_and_survives_key_rotations(member: Member) -> None:
    harness, login = member.harness, member.log_in()
    for _ in range(14):
        harness.env.advance(50 * 60)
        keyring.rotate(harness.keyring.directory, harness.env)
        harness.keyring.load()
        login = login_of(member.renew(login))
    harness.env.advance(19 * 60)
    assert member.is_valid(login.token)
    harness.env.advance(60)
    assert not member.is_valid(login.token)
    assert member.renew(login).status == 404
    assert LIFETIME_US < REVOCATION_RETENTION_US


def test_key_needs_a_valid_token_of_its_own_login(member: Member) -> None:
    login, other = member.log_in(), member.log_in()
    assert not member.is_valid(login.key)
    assert member.renew(Login(other.token, login.key)).status == 401
    assert member.renew(Login(login.token, login.token)).status == 401
    assert member.authenticate(renewal={"id": login.token}).status == 400
    member.harness.env.advance(3600)
    assert member.renew(login).status == 404


def test_only_a_primary_login_gets_a_key(member: Member) -> None:
    """A token or an application credential can neither obtain a key nor extend its lifetime."""
    reply = member.authenticate(password=member.password)
    assert HEADER not in reply.headers
    token = {"id": reply.headers["x-subject-token"]}
    assert member.authenticate("?renewable", token=token).status == 403
    body = {"application_credential": {"name": "ci"}}
    path = f"/v3/users/{member.id}/application_credentials"
    created = member.harness.call("POST", path, body, token=token["id"]).body[
        "application_credential"
    ]
    credential = {"id": created["id"], "secret": created["secret"]}
    assert member.authenticate("?renewable", application_credential=credential).status == 403
    login = member.log_in()
    reply = member.authenticate(token={"id": login.token}, application_credential=credential)
    delegated = reply.headers["x-subject-token"]
    assert member.renew(Login(delegated, login.key)).status == 401
    assert member.revoke(delegated, "?chain") == 403


@pytest.mark.parametrize("event", ["logout", "password", "disabled", "role"])
def test_revocation_ends_every_token_of_the_login(member: Member, event: str) -> None:
    first = member.log_in()
    member.harness.env.advance(600)
    second, concurrent = login_of(member.renew(first)), login_of(member.renew(first))
    assert all(member.is_valid(login.token) for login in (first, second, concurrent))
    if event == "logout":
        other = member.log_in()
        assert member.revoke(second.token, "?chain") == 204
        assert member.is_valid(other.token)
    elif event == "role":
        member.admin("DELETE", member.grant)
    else:
        change = {"password": "new"} if event == "password" else {"enabled": False}
        member.admin("PATCH", f"/v3/users/{member.id}", user=change)
    for login in (first, second, concurrent):
        assert not member.is_valid(login.token)
        assert member.renew(login).status == 404


def test_revocation_that_arrives_after_a_renewal_still_applies(member: Member) -> None:
    """Another API process recorded the logout, and this process has not read it yet."""
    harness, login = member.harness, member.log_in()
    logout_us = harness.env.wall_us()
    harness.env.advance(0.4)
    renewed = login_of(member.renew(login))

    async def deliver_revocation() -> None:
        chain_id = decrypt_identity(harness.keyring.keys, login.token).chain_id
        async with harness.database.write() as db:
            await revocations.add(db, CHAIN, chain_id, logout_us)

    harness.run(deliver_revocation())
    assert not member.is_valid(renewed.token)


def test_renewal_respects_mfa_rules(member: Member) -> None:
    secret, without_passcode = b"12345678901234567890", member.log_in()
    credential = {"user_id": member.id, "type": "totp", "blob": base64.b32encode(secret).decode()}
    member.admin("POST", "/v3/credentials", credential=credential)
    member.admin("PATCH", f"/v3/users/{member.id}", user={"options": MFA})
    assert member.renew(without_passcode).status in {401, 404}
    first_step = member.authenticate("?renewable", password=member.password)
    assert (first_step.status, HEADER in first_step.headers) == (401, False)
    code = passcode(secret, member.harness.env.wall_us() // 1_000_000 // STEP_S)
    login = member.log_in(totp={"user": {"id": member.id, "passcode": code}})
    assert member.renew(login).status == 201
