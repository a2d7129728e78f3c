"""The resources of the cloud's own services are beyond the reach of tenants and domain managers."""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from pathlib import Path

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

from authd.accounts import members
from authd.bootstrap import bootstrap
from authd.resource import projects
from core.auth.service_token import RESERVED_DOMAIN_ID
from core.sql import rows
from tests.security.managed_domain import PASSWORD, Domain
from tests.support.services.identity_harness import IdentityHarness


@pytest.fixture
def domain(tmp_path: Path) -> Iterator[Domain]:
    harness = IdentityHarness(tmp_path)
    yield Domain(harness)
    harness.close()


def service_project(harness: IdentityHarness) -> str:
    (project,) = harness.admin("GET", f"/v3/projects?domain_id={RESERVED_DOMAIN_ID}").body[
        "projects"
    ]
    assert (project["name"], project["enabled"]) == ("service", True)
    return str(project["id"])


def test_manager_of_the_default_domain_cannot_reach_the_service_project(domain: Domain) -> None:
    harness, project_id = domain.harness, service_project(domain.harness)
    role = f"users/{domain.manager}/roles/{domain.roles['member']}"
    child = {"name": "child", "domain_id": RESERVED_DOMAIN_ID}
    assert domain("PUT", f"projects/{project_id}/{role}") == 403
    assert domain("PATCH", f"projects/{project_id}", {"project": {"name": "mine"}}) == 403
    assert domain("DELETE", f"projects/{project_id}") == 403
    assert domain("POST", "projects", {"project": child}) == 403
    assert domain("PUT", f"OS-INHERIT/domains/default/{role}/inherited_to_projects") == 204
    assert harness.login("manager", PASSWORD, {"project": {"id": project_id}}).status == 401
    harness.create("project", name="service")  # A start does not adopt a namesake.
    harness.run(bootstrap(harness.authority, harness.plan))
    assert service_project(harness) == project_id


def test_upgrade_ends_all_access_to_the_service_project(domain: Domain) -> None:
    harness, project_id = domain.harness, service_project(domain.harness)
    scope, table = {"project": {"id": project_id}}, projects.TABLE

    async def return_to_the_older_layout() -> None:
        async with harness.database.write() as db:
            former = {"domain_id": "default", "parent_id": "default", "options": {}}
            await db.execute(sa.update(table).where(table.c.id == project_id).values(former))
            await rows.delete(db, table, table.c.id == RESERVED_DOMAIN_ID)
            role = {"project_id": project_id, "kind": "role", "name": "r", "path": "/", "tags": {}}
            await members.create(db, harness.authority, role)

    def migrate(connection: sa.Connection) -> None:
        with Operations.context(MigrationContext.configure(connection)):
            importlib.import_module("authd.migrations.versions.0011_reserved_domain").upgrade()

    async def upgrade() -> int:
        async with harness.database.alter() as connection:
            await connection.run_sync(migrate)
        await bootstrap(harness.authority, harness.plan)
        async with harness.database.read() as db:
            return await rows.count(db, members.TABLE)

    harness.run(return_to_the_older_layout())
    child_id = harness.create("project", name="child", parent_id=project_id)["id"]
    direct, by_group, inherited = map(domain.user, ("direct", "by-group", "inherited"))
    group_id = domain.group("planted")
    assert domain("PUT", f"groups/{group_id}/users/{by_group}") == 204
    member = f"roles/{domain.roles['member']}"
    for path in (
        f"projects/{project_id}/users/{direct}/{member}",
        f"projects/{project_id}/groups/{group_id}/{member}",
        f"OS-INHERIT/domains/default/users/{inherited}/{member}/inherited_to_projects",
    ):
        assert domain("PUT", path) == 204
    tokens = {
        name: harness.login(name, PASSWORD, scope).headers["x-subject-token"]
        for name in ("direct", "by-group", "inherited")
    }
    trust = {"trustor_user_id": direct, "trustee_user_id": domain.manager, "impersonation": True}
    trust |= {"project_id": project_id, "roles": [{"name": "member"}]}
    planted = {
        f"/v3/users/{direct}/application_credentials": {"application_credential": {"name": "a"}},
        f"/v3/users/{direct}/credentials/OS-EC2": {"tenant_id": project_id},
        "/v3/OS-TRUST/trusts": {"trust": trust},
    }
    for path, body in planted.items():
        assert harness.call("POST", path, body, token=tokens["direct"]).status == 201

    assert harness.run(upgrade()) == 0
    assert service_project(harness) == project_id
    assert (
        harness.admin("GET", f"/v3/projects/{child_id}").body["project"]["parent_id"] == "default"
    )
    for name, token in tokens.items():
        assert harness.call("GET", "/v3/auth/projects", token=token).status == 401
        assert harness.login(name, PASSWORD, scope).status == 401
    for path in planted:
        listing = harness.admin("GET", path).body
        assert [value for key, value in listing.items() if key != "links"] == [[]]
