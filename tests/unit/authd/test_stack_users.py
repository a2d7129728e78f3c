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
from core.aws.authenticator import RpcAuthenticator
from tests.support.services.identity_harness import IdentityHarness

PASSWORD = "rsw1.password"


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[IdentityHarness]:
    harness = IdentityHarness(tmp_path_factory.mktemp("identity"))
    harness.create("domain", name="heat")  # A tenant's domain that has the preferred name.
    yield harness
    harness.close()


def stack_user(harness: IdentityHarness, user_id: str) -> tuple[str, str]:
    """Create a project with one stack user, and return the project's ID and the user's token."""
    project_id = harness.create("project", name=user_id)["id"]

    async def owner_of(_: object, stack_user_id: str) -> Issuer | None:
        return Issuer(project_id) if stack_user_id == user_id else None

    harness.authority.stack_owner_lookups.append(owner_of)
    harness.run(StackUsers(harness.authority).create(project_id, user_id, PASSWORD))
    harness.env.advance(1)
    reply = harness.login(user_id, PASSWORD, domain=STACK_USER_DOMAIN_ID)
    return project_id, reply.headers["x-subject-token"]


def test_stack_user_can_only_log_in_and_call_zaqar(harness: IdentityHarness) -> None:
    user_id = "a" * 32
    project_id, scoped = stack_user(harness, user_id)
    unscoped = harness.login(user_id, PASSWORD, "unscoped", STACK_USER_DOMAIN_ID)
    key = {"user_id": user_id, "project_id": companion_project_id(project_id), "type": "ec2"}
    key["blob"] = '{"access": "AKIAGUESTGUESTGUEST0", "secret": "secret"}'
    password = {"user": {"original_password": PASSWORD, "password": "another password"}}
    verifier = Authenticator(harness.env, harness.keyring, harness.authority.revoked)
    link: Any = SimpleNamespace(verify=verifier.verify)
    for token in (scoped, unscoped.headers["x-subject-token"]):
        options: Any = {"token": token, "headers": {"X-Subject-Token": token}}
        assert harness.call("GET", "/v3/auth/tokens", **options).status == 200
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
            assert harness.call(*request, **options).status == 403, request
        caller = harness.run(RpcAuthenticator(link).identify(token))
        assert not caller.access_rules_allow("GET", "/v1/AUTH_other/for-all-users/object")
        assert permits(caller.access_rules, "messaging", "POST", f"/v2/queues/{user_id}/messages")
    assert harness.call("POST", f"/v3/users/{user_id}/password", password).status in {400, 403}


def test_users_of_other_domains_are_not_stack_users(harness: IdentityHarness) -> None:
    project_id, _ = stack_user(harness, "b" * 32)
    other = harness.create(
        "user", name="other", default_project_id=companion_project_id(project_id)
    )
    renamed = harness.admin("PATCH", f"/v3/users/{other['id']}", {"user": {"name": other["id"]}})
    assert renamed.status == 200
    assert harness.run(StackUsers(harness.authority).user_ids(project_id)) == ["b" * 32]


def test_deleting_a_project_deletes_its_stack_users(harness: IdentityHarness) -> None:
    project_id, token = stack_user(harness, "c" * 32)
    deleted = []

    async def record(_: object, deleted_id: str) -> None:
        deleted.append(deleted_id)

    on_project_deleted(harness.database, StackUsers(harness.authority).on_project_deleted)
    on_project_deleted(harness.database, record)
    assert harness.admin("DELETE", f"/v3/projects/{project_id}").status == 204
    assert set(deleted) == {project_id, companion_project_id(project_id)}
    assert harness.admin("GET", f"/v3/users/{'c' * 32}").status == 404
    assert harness.call("GET", "/v3/auth/tokens", token=token).status == 401
