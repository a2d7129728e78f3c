"""The current rights of the user on whose behalf a stack, an alarm or a volume transfer acts."""

from __future__ import annotations

from typing import Protocol

import sqlalchemy as sa

from authd.assignment import grants
from authd.login.methods import find_user
from authd.login.scope import EntityRef
from authd.resource import domains, projects
from authd.tables.federation import federated_user
from authd.tables.project import ProjectRow
from core.sql import rows
from core.sql.database import Connection

NONE, MEMBER = frozenset[str](), frozenset({"member"})


class IsOwnerActive(Protocol):
    """The interface of `is_owner_active`. The simulator, whose users have no rows, replaces it."""

    async def __call__(self, db: Connection, project_id: str, user_id: str, /) -> bool:
        """Return True if the grants of a user in a project still work."""
        ...


async def enabled_project(db: Connection, project_id: str) -> ProjectRow | None:
    """Return a project, or None if it or its domain is missing or disabled."""
    project = await rows.by_id(db, projects.TABLE, project_id)
    if project is None or not project["enabled"]:
        return None
    domain = await rows.by_id(db, domains.TABLE, project["domain_id"] or project["id"])
    return project if domain is not None and domain["enabled"] else None


async def is_owner_active(db: Connection, project_id: str, user_id: str) -> bool:
    """Return True if a project is enabled and a user, unless `user_id` is empty, can modify it.

    A federated user only needs to be enabled, because the groups of a login are not stored.
    """
    if await enabled_project(db, project_id) is None:
        return False
    if not user_id or await roles_of(db, project_id, user_id):
        return True
    is_federated = await rows.count(db, federated_user, federated_user.c.user_id == user_id)
    return bool(is_federated and await find_user(db, EntityRef(id=user_id)))


async def roles_of(db: Connection, project_id: str, user_id: str) -> frozenset[str]:
    """Return the roles with which a user can currently modify a project.

    The result is `{"member", "admin"}` for an administrator of this project. It is `{"member"}` for
    a member of this project, and for a user with the `admin` role on another scope. It is empty for
    all other users.
    """
    if await find_user(db, EntityRef(id=user_id)) is None:
        return NONE
    role_names = await _roles(db, user_id, "project", project_id)
    if "admin" in role_names:
        return MEMBER | {"admin"}
    if "member" in role_names:
        return MEMBER
    table = grants.TABLE
    scopes = sa.select(table.c.target, table.c.target_id).where(grants.applies_to_user(user_id))
    for target, target_id in await rows.fetch_tuples(db, scopes.distinct()):
        if "admin" in await _roles(db, user_id, target, target_id):
            return MEMBER
    return NONE


async def _roles(db: Connection, user_id: str, target: str, target_id: str) -> set[str]:
    """Return a user's role names on a target; none if the project is disabled."""
    if target == "project" and await enabled_project(db, target_id) is None:
        return set()
    return {role["name"] for role in await grants.effective_roles(db, user_id, target, target_id)}
