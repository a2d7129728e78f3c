"""Scopes available to a user: projects and domains with an effective role."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TypedDict

import sqlalchemy as sa

from authd.assignment import grants
from authd.resource import projects
from authd.tables.project import ProjectRow
from authd.tables.role import role
from core.sql import rows
from core.sql.database import Connection

TABLE = grants.TABLE


class _Grant(TypedDict):
    target: str
    target_id: str
    inherited: bool
    role_id: str


async def list_available(
    db: Connection, user_id: str, target: str, groups: Iterable[str] = ()
) -> list[ProjectRow]:
    """Return the projects or domains (per `target`) that a user can scope to, sorted by ID.

    `groups` holds the IDs of federated groups. Every console page calls this function, so the
    number of SQL statements does not grow with the number of projects.
    """
    statement = sa.select(TABLE.c.target, TABLE.c.target_id, TABLE.c.inherited, TABLE.c.role_id)
    of_user = grants.applies_to_user(user_id, tuple(groups))
    granted = await rows.fetch_as(db, _Grant, statement.where(of_user).distinct())
    effective_ids = await _effective_role_ids(db, {grant["role_id"] for grant in granted})
    granted = [grant for grant in granted if grant["role_id"] in effective_ids]
    direct = {
        grant["target_id"]
        for grant in granted
        if grant["target"] == target and not grant["inherited"]
    }
    scope_rows = await rows.filter_in(db, projects.TABLE, "id", direct) if direct else []
    if target == "project":
        inherited_targets = {
            (grant["target"], grant["target_id"]) for grant in granted if grant["inherited"]
        }
        for target_type, target_id in sorted(inherited_targets):
            scope_rows += await _descendants(db, target_type, target_id)
    return sorted({row["id"]: row for row in scope_rows}.values(), key=lambda row: row["id"])


async def _effective_role_ids(db: Connection, role_ids: Collection[str]) -> set[str]:
    """Return those of `role_ids` that would put at least one role into a token.

    A global role always does. A domain-specific role never appears in a token, so it counts only if
    it implies a global role.
    """
    role_rows = await rows.filter_in(db, role, "id", role_ids) if role_ids else []
    return {
        row["id"]
        for row in role_rows
        if not row["domain_id"] or await grants.with_implied(db, {row["id"]: row})
    }


async def _descendants(db: Connection, target_type: str, target_id: str) -> list[ProjectRow]:
    """Return all projects in a domain or under a project."""
    if target_type == "domain":
        return await rows.filter_by(db, projects.TABLE, domain_id=target_id)
    row = await rows.by_id(db, projects.TABLE, target_id)
    return [] if row is None else await projects.subtree(db, row)
