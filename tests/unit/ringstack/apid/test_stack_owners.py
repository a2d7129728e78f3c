"""The roles and the principal that the identity service gives the owner of a stack."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from authd.assignment.owners import roles_of
from authd.identity_api import IdentityAPI
from core.auth.authenticator import Authenticator
from core.aws.caller import caller_of
from tests.support.services.identity_harness import IdentityHarness


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[IdentityHarness]:
    """Provide an identity service."""
    harness = IdentityHarness(tmp_path)
    yield harness
    harness.close()


def has_roles(harness: IdentityHarness, project_id: str, user_id: str) -> bool:
    async def query() -> bool:
        async with harness.database.read() as db:
            return bool(await roles_of(db, project_id, user_id))

    return harness.run(query())


def test_owner_that_cannot_log_in_has_no_roles(harness: IdentityHarness) -> None:
    """This covers a disabled user, project or domain, and a revoked role."""
    domain_ids = {
        domain_name: harness.create("domain", name=domain_name)["id"]
        for domain_name in ("people", "projects")
    }
    user = harness.create("user", name="u", domain_id=domain_ids["people"])["id"]
    project = harness.create("project", name="p", domain_id=domain_ids["projects"])["id"]
    member = harness.admin("GET", "/v3/roles?name=member").body["roles"][0]["id"]
    grant = f"/v3/projects/{project}/users/{user}/roles/{member}"
    assert harness.admin("PUT", grant).status == 204

    def enable(kind: str, name: str, *, enabled: bool) -> None:
        body: dict[str, Any] = {kind: {"enabled": enabled}}
        assert harness.admin("PATCH", f"/v3/{kind}s/{name}", body).status == 200

    assert has_roles(harness, project, user)
    for kind, name in (
        ("user", user),
        ("project", project),
        *(("domain", domain_id) for domain_id in domain_ids.values()),
    ):
        enable(kind, name, enabled=False)
        assert not has_roles(harness, project, user), kind
        enable(kind, name, enabled=True)
        assert has_roles(harness, project, user)
    assert harness.admin("DELETE", grant).status == 204
    assert not has_roles(harness, project, user)


def test_only_members_and_administrators_have_owner_roles(tmp_path: Path) -> None:
    """Readers, disabled users and disabled or deleted projects do not qualify."""
    harness = IdentityHarness(tmp_path)
    project, user = (
        harness.create("project", name="p")["id"],
        harness.create("user", name="u")["id"],
    )
    roles = harness.admin("GET", "/v3/roles").body["roles"]

    def grant(name: str) -> None:
        role = next(role_row["id"] for role_row in roles if role_row["name"] == name)
        harness.admin("PUT", f"/v3/projects/{project}/users/{user}/roles/{role}")

    assert not has_roles(harness, project, user)
    grant("reader")
    assert not has_roles(harness, project, user)
    grant("member")
    assert has_roles(harness, project, user)
    for kind, name in (("user", user), ("project", project)):
        for enabled in (False, True):
            changed = {kind: {"enabled": enabled}}
            assert harness.admin("PATCH", f"/v3/{kind}s/{name}", changed).status == 200
            assert has_roles(harness, project, user) == enabled
    harness.admin("PATCH", f"/v3/projects/{project}", {"project": {"enabled": False}})
    harness.admin("DELETE", f"/v3/projects/{project}")
    assert not has_roles(harness, project, user)
    user = harness.admin("GET", "/v3/users?name=admin").body["users"][0]["id"]
    assert has_roles(
        harness, project, user
    )  # An administrator may still clean up the remaining stacks.
    harness.close()


def test_token_issued_for_an_owner_has_the_owners_arn(harness: IdentityHarness) -> None:
    """Otherwise a policy that denies a user by name would not apply to that user's stacks."""
    domain = harness.create("domain", name="lab")["id"]
    project = harness.create("project", name="p", domain_id=domain)["id"]
    user = harness.create("user", name="bob", domain_id=domain)["id"]
    authority = harness.authority
    token = harness.run(IdentityAPI(authority).issue_token(project, user))
    verified = Authenticator(authority.env, authority.keyring, authority.revoked).verify(token)
    assert caller_of(verified).principal.arns == (f"arn:aws:iam::{project}:user/bob",)
