"""Stacks run only for owners that can log in and modify their project."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from authd.assignment.owners import roles_of
from authd.identity_api import IdentityAPI
from core.auth.authenticator import Authenticator
from proxy.caller import caller_of
from tests.support.identity_harness import IdentityHarness


@pytest.fixture
def site(tmp_path: Path) -> Iterator[IdentityHarness]:
    """Provide an identity service."""
    harness = IdentityHarness(tmp_path)
    yield harness
    harness.close()


def test_stacks_stop_for_an_owner_that_cannot_log_in(site: IdentityHarness) -> None:
    """This covers a disabled user, project or domain, and a revoked role."""
    domain_ids = {
        domain_name: site.make("domain", name=domain_name)["id"]
        for domain_name in ("people", "projects")
    }
    user = site.make("user", name="u", domain_id=domain_ids["people"])["id"]
    project = site.make("project", name="p", domain_id=domain_ids["projects"])["id"]
    member = site.admin("GET", "/v3/roles?name=member").body["roles"][0]["id"]
    grant = f"/v3/projects/{project}/users/{user}/roles/{member}"
    assert site.admin("PUT", grant).status == 204

    def holds() -> bool:
        async def query_roles() -> bool:
            async with site.database.read() as db:
                return bool(await roles_of(db, project, user))

        has_roles: bool = site.run(query_roles())
        return has_roles

    def enable(kind: str, name: str, *, enabled: bool) -> None:
        body: dict[str, Any] = {kind: {"enabled": enabled}}
        assert site.admin("PATCH", f"/v3/{kind}s/{name}", body).status == 200

    assert holds()
    for kind, name in (
        ("user", user),
        ("project", project),
        *(("domain", domain_id) for domain_id in domain_ids.values()),
    ):
        enable(kind, name, enabled=False)
        assert not holds(), kind
        enable(kind, name, enabled=True)
        assert holds()
    assert site.admin("DELETE", grant).status == 204
    assert not holds()


def test_stacks_continue_only_for_project_members(tmp_path: Path) -> None:
    """Readers, disabled users and disabled or deleted projects do not qualify."""
    site = IdentityHarness(tmp_path)
    project, user = site.make("project", name="p")["id"], site.make("user", name="u")["id"]
    roles = site.admin("GET", "/v3/roles").body["roles"]

    def grant(name: str) -> None:
        role = next(role_row["id"] for role_row in roles if role_row["name"] == name)
        site.admin("PUT", f"/v3/projects/{project}/users/{user}/roles/{role}")

    def is_one() -> bool:
        async def read() -> bool:
            async with site.database.read() as db:
                return bool(await roles_of(db, project, user))

        return bool(site.run(read()))

    assert not is_one()
    grant("reader")
    assert not is_one()
    grant("member")
    assert is_one()
    for kind, name in (("user", user), ("project", project)):
        for enabled in (False, True):
            changed = {kind: {"enabled": enabled}}
            assert site.admin("PATCH", f"/v3/{kind}s/{name}", changed).status == 200
            assert is_one() == enabled
    site.admin("PATCH", f"/v3/projects/{project}", {"project": {"enabled": False}})
    site.admin("DELETE", f"/v3/projects/{project}")
    assert not is_one()
    user = site.admin("GET", "/v3/users?name=admin").body["users"][0]["id"]
    assert is_one()  # An administrator may still clean up the remaining stacks.
    site.close()


def test_stack_accesses_the_object_store_under_its_owners_name(site: IdentityHarness) -> None:
    """Otherwise a policy that denies a user by name would not apply to that user's stacks."""
    domain = site.make("domain", name="lab")["id"]
    project = site.make("project", name="p", domain_id=domain)["id"]
    user = site.make("user", name="bob", domain_id=domain)["id"]
    authority = site.authority
    token = site.run(IdentityAPI(authority).issue_token(project, user))
    verified = Authenticator(authority.env, authority.keyring, authority.revoked).verify(token)
    assert caller_of(verified).principal.arns == (f"arn:aws:iam::{project}:user/bob",)
