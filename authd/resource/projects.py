"""Storage of projects, which form trees of at most five levels in each domain.

A project's parent never changes, so cycles cannot occur.
"""

from __future__ import annotations

from authd import revocations
from authd.accounts import members
from authd.credential import credentials, trusts
from authd.lookup import get_or_404
from authd.resource import domains, limits
from authd.service import TREE_DEPTH_MAX
from authd.tables import assignment, project, user
from authd.tables.project import ProjectRow
from core.api.fault import bad_request, conflict, forbidden
from core.auth.revocation import PROJECT
from core.sql import rows
from core.sql.database import Connection, changed
from core.sql.table import Partial

TABLE = project.project


def new_row(project_id: str, domain_id: str, name: str) -> ProjectRow:
    """Return the row for a new, enabled project directly under a domain."""
    row = domains.new_row(project_id, name, "")
    return {**row, "domain_id": domain_id, "parent_id": domain_id, "is_domain": False}


async def get(db: Connection, project_id: str) -> ProjectRow:
    """Return a project or a domain acting as one, or raise a 404 Fault."""
    return await get_or_404(db, TABLE, "project", project_id)


async def get_by_name(db: Connection, domain_id: str, name: str) -> ProjectRow | None:
    """Return the project with this name in a domain, or None."""
    return await rows.first_by(db, TABLE, domain_id=domain_id, name=name, is_domain=False)


async def parents(db: Connection, row: ProjectRow) -> list[ProjectRow]:
    """Return a project's ancestors, nearest first and ending with its domain."""
    ancestors: list[ProjectRow] = []
    while row["parent_id"]:
        parent = await rows.by_id(db, TABLE, row["parent_id"])
        if parent is None:
            break
        row = parent
        ancestors.append(row)
    return ancestors


async def subtree(db: Connection, row: ProjectRow) -> list[ProjectRow]:
    """Return all descendants of a project, nearest first."""
    descendants: list[ProjectRow] = []
    level = [row["id"]]
    while level:
        children = await rows.filter_in(db, TABLE, "parent_id", level, "id")
        descendants += children
        level = [child["id"] for child in children]
    return descendants


async def create(db: Connection, row: ProjectRow) -> None:
    """Create a project under its parent.

    Raises:
        Fault: The parent is in another domain (400), the branch is disabled or too deep (403), the
            parent or domain is missing (404), or the name is in use (409).
    """
    parent = await get(db, row["parent_id"])
    domain = await domains.get(db, row["domain_id"])
    if (parent["id"] if parent["is_domain"] else parent["domain_id"]) != domain["id"]:
        raise bad_request("The parent of a project must be in the same domain.")
    ancestors = [parent, *await parents(db, parent)]
    if not all(ancestor["enabled"] for ancestor in ancestors):
        raise forbidden(
            f"Cannot create project in a branch containing a disabled project: {parent['id']}."
        )
    if len(ancestors) > TREE_DEPTH_MAX:
        raise forbidden(f"Max hierarchy depth reached for the branch of {parent['id']}.")
    await _check_name(db, row["domain_id"], row["name"], row["id"])
    await rows.insert(db, TABLE, row)


async def _check_name(db: Connection, domain_id: str, name: str, project_id: str) -> None:
    other = await get_by_name(db, domain_id, name)
    if other is not None and other["id"] != project_id:
        raise conflict(
            "Conflict occurred attempting to store project - it is not permitted to have two "
            f"projects with the same name in the same domain: {name}."
        )


async def update(
    db: Connection, old: ProjectRow, changes: Partial[ProjectRow], now_us: int
) -> None:
    """Update a project.

    Raises:
        Fault: An enabled project would have a disabled ancestor (403), or the name is in use (409).
    """
    if "name" in changes:
        await _check_name(db, old["domain_id"], changes["name"], old["id"])
    enabled = changes.get("enabled", old["enabled"])
    if enabled and not old["enabled"]:
        if not all(ancestor["enabled"] for ancestor in await parents(db, old)):
            raise forbidden(f"Cannot enable project {old['id']} since it has disabled parents.")
    elif old["enabled"] and not enabled:
        if any(descendant["enabled"] for descendant in await subtree(db, old)):
            raise forbidden(
                f"Cannot disable project {old['id']} since its subtree contains enabled projects."
            )
        await revocations.add(db, PROJECT, old["id"], now_us)
    await rows.update(db, TABLE, old["id"], changes)


async def delete(db: Connection, row: ProjectRow, now_us: int) -> None:
    """Delete a project and its grants, or raise a 403 Fault if it has children."""
    if await subtree(db, row):
        raise forbidden(
            f"Cannot delete the project {row['id']} since it is not a leaf in the hierarchy."
        )
    grants = assignment.assignment
    await rows.delete(db, grants, grants.c.target == "project", grants.c.target_id == row["id"])
    await credentials.delete_for_project(db, row["id"])
    await limits.delete_for_owner(db, row["id"])
    await trusts.delete_for_project(db, row["id"], now_us)
    await members.delete_for_project(db, row["id"], now_us)
    users = user.user
    await rows.update_where(
        db, users, {"default_project_id": None}, users.c.default_project_id == row["id"]
    )
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    changed(db, "project", row["id"])
    await revocations.add(db, PROJECT, row["id"], now_us)
