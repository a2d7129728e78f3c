"""Domains: the roots of the project trees, and the owners of users, groups and domain roles."""

from __future__ import annotations

import sqlalchemy as sa

from authd import revocations
from authd.credential import trusts as trust_store
from authd.identity.groups import revoke_members
from authd.implied_roles import revoke_role
from authd.tables import assignment, credential, group, limit, project, role, trust, user
from authd.tables.project import ProjectRow
from core.api.fault import conflict, forbidden, not_found
from core.auth.revocation import DOMAIN
from core.sql import rows
from core.sql.database import Connection, changed
from core.sql.table import Partial

DEFAULT = "default"
TABLE = project.project


def new_row(domain_id: str, name: str, description: str) -> ProjectRow:
    """Return the row for a new, enabled domain."""
    return {
        "id": domain_id,
        "domain_id": "",
        "parent_id": "",
        "name": name,
        "description": description,
        "enabled": True,
        "is_domain": True,
        "options": {},
        "extra": {},
    }


async def get(db: Connection, domain_id: str) -> ProjectRow:
    """Return a domain by ID, or raise a 404 Fault."""
    row = await rows.by_id(db, TABLE, domain_id)
    if row is None or not row["is_domain"]:
        raise not_found("domain", domain_id)
    return row


async def get_by_name(db: Connection, name: str) -> ProjectRow | None:
    """Return the domain with this name, or None."""
    return await rows.first_by(db, TABLE, is_domain=True, name=name)


async def create(db: Connection, row: ProjectRow) -> None:
    """Create a domain, or raise a 409 Fault if its name or ID is in use."""
    existing = await get_by_name(db, row["name"]) or await rows.by_id(db, TABLE, row["id"])
    if existing is not None:
        raise conflict(
            "Conflict occurred attempting to store domain - it is not permitted to have two "
            f"domains with the same name or id: {row['name']}."
        )
    await rows.insert(db, TABLE, row)


async def update(
    db: Connection, old: ProjectRow, changes: Partial[ProjectRow], now_us: int
) -> None:
    """Update a domain. Disabling it revokes its users' tokens and the tokens scoped to it."""
    name = changes.get("name", old["name"])
    other = await get_by_name(db, name)
    if other is not None and other["id"] != old["id"]:
        raise conflict(f"Conflict occurred attempting to store domain - Duplicate entry: {name}.")
    await rows.update(db, TABLE, old["id"], changes)
    if changes.get("enabled") is False and old["enabled"]:
        await trust_store.revoke_for_domain(db, old["id"], now_us)
        await revocations.add(db, DOMAIN, old["id"], now_us)


async def delete(db: Connection, row: ProjectRow, now_us: int) -> None:
    """Delete a domain and everything in it, or raise a 403 Fault if it is enabled."""
    if row["enabled"]:
        raise forbidden("Cannot delete a domain that is enabled, please disable it first.")
    domain_id = row["id"]
    await trust_store.revoke_for_domain(db, domain_id, now_us)
    grants = assignment.assignment
    projects = sa.select(TABLE.c.id).where(
        (TABLE.c.domain_id == domain_id) | (TABLE.c.id == domain_id)
    )
    users = sa.select(user.user.c.id).where(user.user.c.domain_id == domain_id)
    groups = sa.select(group.group.c.id).where(group.group.c.domain_id == domain_id)
    # Users of other domains lose the roles that they had through this domain's groups and roles.
    for group_id in await rows.fetch_values(db, groups):
        await revoke_members(db, group_id, now_us)
    for role_row in await rows.filter_by(db, role.role, domain_id=domain_id):
        await revoke_role(db, role_row, now_us)
    credentials, trusts = credential.credential, trust.trust
    await rows.delete(
        db,
        grants,
        grants.c.target_id.in_(projects)
        | grants.c.actor_id.in_(users)
        | grants.c.actor_id.in_(groups),
    )
    await rows.delete(db, credentials, credentials.c.project_id.in_(projects))
    await rows.delete(db, trusts, trusts.c.project_id.in_(projects))
    limits = limit.limit
    await rows.delete(
        db, limits, limits.c.project_id.in_(projects) | (limits.c.domain_id == domain_id)
    )
    await rows.delete(db, group.group, group.group.c.domain_id == domain_id)
    await rows.delete(db, user.user, user.user.c.domain_id == domain_id)
    await rows.delete(db, role.role, role.role.c.domain_id == domain_id)
    changed(db, "project", *await rows.fetch_values(db, projects))
    await rows.delete(db, TABLE, TABLE.c.domain_id == domain_id)
    await rows.delete(db, TABLE, TABLE.c.id == domain_id)
    await revocations.add(db, DOMAIN, domain_id, now_us)
