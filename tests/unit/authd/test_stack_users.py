"""Attacks on and by the users with which the guests of stacks log in."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from authd.identity_api import on_project_deleted
from authd.stack_users import StackUsers, companion_project_id
from core.auth.access_rules import permits
from core.auth.authenticator import Authenticator
from core.auth.issuer import Issuer
from core.auth.key_scope import STACK_USER_DOMAIN_ID
from proxy.authenticator import RpcAuthenticator
from tests.support.identity_harness import IdentityHarness

PASSWORD = "rsw1.password"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[IdentityHarness]:
    harness = IdentityHarness(tmp_path_factory.mktemp("identity"))
    harness.make("domain", name="heat")  # A tenant's domain that has the preferred name.
    yield harness
    harness.close()


def stack_user(site: IdentityHarness, user_id: str) -> tuple[str, str]:
    """Create a project with one stack user, and return the project's ID and the user's token."""
    project_id = site.make("project", name=user_id)["id"]

    async def owner_of(_: object, stack_user_id: str) -> Issuer | None:
        return Issuer(project_id) if stack_user_id == user_id else None

    site.authority.stack_owner_lookups.append(owner_of)
    site.run(StackUsers(site.authority).create(project_id, user_id, PASSWORD))
    site.env.advance(1)
    reply = site.login(user_id, PASSWORD, domain=STACK_USER_DOMAIN_ID)
    return project_id, reply.headers["x-subject-token"]


def test_stack_user_can_only_log_in_and_call_zaqar(site: IdentityHarness) -> None:
    user_id = "a" * 32
    project_id, scoped = stack_user(site, user_id)
    unscoped = site.login(user_id, PASSWORD, "unscoped", STACK_USER_DOMAIN_ID)
    key = {"user_id": user_id, "project_id": companion_project_id(project_id), "type": "ec2"}
    key["blob"] = '{"access": "AKIAGUESTGUESTGUEST0", "secret": "secret"}'
    password = {"user": {"original_password": PASSWORD, "password": "another password"}}
    verifier = Authenticator(site.env, site.keyring, site.authority.revoked)
    link: Any = SimpleNamespace(verify=verifier.verify)
    for token in (scoped, unscoped.headers["x-subject-token"]):
        options: Any = {"token": token, "headers": {"X-Subject-Token": token}}
        assert site.call("GET", "/v3/auth/tokens", **options).status == 200
        for request in (
            ("POST", "/v3/credentials", {"credential": key}),
            (
                "POST",
                f"/v3/users/{user_id}/application_credentials",
                {"application_credential": {"name": "a"}},
            ),
            ("DELETE", "/v3/auth/tokens"),
            ("GET", "/v3/regions"),
        ):
            assert site.call(*request, **options).status == 403, request
        caller = site.run(RpcAuthenticator(link).identify(token))
        assert not caller.access_rules_allow("GET", "/v1/AUTH_other/for-all-users/object")
        assert permits(caller.access_rules, "messaging", "POST", f"/v2/queues/{user_id}/messages")
    assert site.call("POST", f"/v3/users/{user_id}/password", password).status in {400, 403}


def test_users_of_other_domains_are_not_stack_users(site: IdentityHarness) -> None:
    project_id, _ = stack_user(site, "b" * 32)
    other = site.make("user", name="other", default_project_id=companion_project_id(project_id))
    renamed = site.admin("PATCH", f"/v3/users/{other['id']}", {"user": {"name": other["id"]}})
    assert renamed.status == 200
    assert site.run(StackUsers(site.authority).user_ids(project_id)) == ["b" * 32]


def test_deleting_a_project_deletes_its_stack_users(site: IdentityHarness) -> None:
    project_id, token = stack_user(site, "c" * 32)
    deleted = []

    async def record(_: object, deleted_id: str) -> None:
        deleted.append(deleted_id)

    on_project_deleted(site.database, StackUsers(site.authority).on_project_deleted)
    on_project_deleted(site.database, record)
    assert site.admin("DELETE", f"/v3/projects/{project_id}").status == 204
    assert set(deleted) == {project_id, companion_project_id(project_id)}
    assert site.admin("GET", f"/v3/users/{'c' * 32}").status == 404
    assert site.call("GET", "/v3/auth/tokens", token=token).status == 401
