"""A domain manager cannot change users with more privileges than a manager has."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.security.managed_domain import PASSWORD, Domain
from tests.support.services.identity_harness import ADMIN_PASSWORD, ADMIN_PROJECT, IdentityHarness


@pytest.fixture(scope="module")
def domain(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Domain]:
    harness = IdentityHarness(tmp_path_factory.mktemp("identity"))
    yield Domain(harness)
    harness.close()


def test_manager_cannot_change_administrators(domain: Domain) -> None:
    """The role may be on a project, a domain or the system.

    It may also be inherited, come from a group or a trust, or belong to the bootstrap
    administrator.
    """
    harness = domain.harness
    bootstrap_admin = harness.login("admin", ADMIN_PASSWORD).body["token"]["user"]["id"]
    group = domain.group("admins")
    domain.grant(f"projects/{ADMIN_PROJECT}/groups/{group}", "admin")
    admins = [bootstrap_admin]
    for number, where in enumerate(
        (
            f"projects/{ADMIN_PROJECT}/users/{{}}",
            "domains/default/users/{}",
            "system/users/{}",
        )
    ):
        admins.append(domain.user(f"boss{number}"))
        domain.grant(where.format(admins[-1]), "admin")
    inheriting_user = domain.user("heir")
    path = f"/v3/OS-INHERIT/domains/default/users/{inheriting_user}/roles/{domain.roles['admin']}"
    assert harness.admin("PUT", f"{path}/inherited_to_projects").status == 204
    member = domain.user("colleague")
    assert harness.admin("PUT", f"/v3/groups/{group}/users/{member}").status == 204
    trustee = domain.user("trustee")
    trust = {
        "trustor_user_id": bootstrap_admin,
        "trustee_user_id": trustee,
        "project_id": ADMIN_PROJECT,
        "impersonation": False,
        "roles": [{"name": "admin"}],
    }
    assert harness.admin("POST", "/v3/OS-TRUST/trusts", {"trust": trust}).status == 201
    for privileged_user in (*admins, inheriting_user, member, trustee):
        assert domain.changes(privileged_user) == {403}


def test_manager_cannot_change_privileged_groups(domain: Domain) -> None:
    """The manager also cannot change a privileged user's membership in other groups."""
    group, ordinary_group = domain.group("operators"), domain.group("own")
    domain.grant(f"projects/{ADMIN_PROJECT}/groups/{group}", "admin")
    domain.grant(f"projects/{domain.project}/groups/{ordinary_group}", "member")
    user, privileged_user = domain.user("usual"), domain.user("unusual")
    domain.grant(f"system/users/{privileged_user}", "reader")
    assert domain("PUT", f"groups/{group}/users/{domain.manager}") == 403
    assert domain("PUT", f"groups/{group}/users/{user}") == 403
    assert domain("PATCH", f"groups/{group}", {"group": {"name": "mine"}}) == 403
    assert domain("DELETE", f"groups/{group}") == 403
    for method in ("PUT", "DELETE"):
        assert domain(method, f"groups/{ordinary_group}/users/{privileged_user}") == 403
        assert domain(method, f"groups/{ordinary_group}/users/{user}") == 204
    assert domain("PATCH", f"groups/{ordinary_group}", {"group": {"name": "mine"}}) == 200
    assert domain("DELETE", f"groups/{ordinary_group}") == 204


def test_manager_cannot_disable_or_delete_admin_project(domain: Domain) -> None:
    """The admin project is in the manager's domain too."""
    disable = {"project": {"enabled": False}}
    assert domain("PATCH", f"projects/{ADMIN_PROJECT}", disable) == 403
    assert domain("DELETE", f"projects/{ADMIN_PROJECT}") == 403


def test_manager_cannot_change_user_with_roles_in_other_domain(domain: Domain) -> None:
    """Resetting the password would expose access that the other domain granted."""
    other_domain = domain.harness.create("domain", name="elsewhere")["id"]
    project = domain.harness.create("project", name="theirs", domain_id=other_domain)["id"]
    user = domain.user("guest")
    domain.grant(f"projects/{project}/users/{user}", "member")
    assert domain.changes(user) == {403}


def test_manager_can_manage_ordinary_users_and_projects(domain: Domain) -> None:
    """This includes role grants, other managers and the manager's own user."""
    body = {"user": {"name": "new", "password": PASSWORD, "domain_id": "default"}}
    reply = domain.harness.call("POST", "/v3/users", body, token=domain.token)
    user = reply.body["user"]["id"]
    for role in ("member", "manager", "reader"):
        path = f"projects/{domain.project}/users/{user}/roles/{domain.roles[role]}"
        assert domain("PUT", path) == 204
    assert domain("PUT", f"domains/default/users/{user}/roles/{domain.roles['manager']}") == 204
    path = f"projects/{domain.project}/users/{user}/roles/{domain.roles['admin']}"
    assert domain("PUT", path) == 403
    assert domain.changes(user) == {200, 204}
    assert domain("PATCH", f"users/{domain.manager}", {"user": {"description": "me"}}) == 200
    assert domain("DELETE", f"projects/{domain.project}") == 204
