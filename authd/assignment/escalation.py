"""Privilege escalation checks for changes to users, groups and projects.

Setting a password, changing a membership or deleting a user transfers or removes all of that user's
permissions. A domain manager may therefore change a user or group only if the manager could have
granted each of its roles, on any target.

The policy rule `identity:change_holder` is evaluated for each role. A user's roles include direct
grants, group grants and roles delegated by trusts.
"""

from __future__ import annotations

from typing import TypedDict

import sqlalchemy as sa

from authd.assignment import grants
from authd.resource import projects
from authd.tables import role, trust
from authd.tables.group import GroupRow
from authd.tables.project import ProjectRow
from authd.tables.user import UserRow
from core.api.call import ApiRequest
from core.api.fault import forbidden
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection

RULE = "identity:change_holder"
GRANTED_ROLES = sa.select(
    grants.TABLE.c.target, grants.TABLE.c.target_id, role.role.c.name, role.role.c.domain_id
).join(role.role, grants.TABLE.c.role_id == role.role.c.id)
DELEGATED_ROLES = (
    sa.select(
        sa.literal("project").label("target"),
        trust.trust.c.project_id.label("target_id"),
        role.role.c.name,
        role.role.c.domain_id,
    )
    .join(trust.trust_role, trust.trust_role.c.trust_id == trust.trust.c.id)
    .join(role.role, trust.trust_role.c.role_id == role.role.c.id)
)


class _RoleGrant(TypedDict):
    target: str
    target_id: str
    name: str  # The role's name.
    domain_id: str  # The role's domain.


async def check_user(db: Connection, call: ApiRequest, user: UserRow) -> None:
    """Raise a 403 Fault if the user has a role that the caller may not grant."""
    granted = await rows.fetch_as(
        db, _RoleGrant, GRANTED_ROLES.where(grants.applies_to_user(user["id"])).distinct()
    )
    is_trustee = (trust.trust.c.trustee_user_id == user["id"]) & trust.trust.c.project_id.is_not(
        None
    )
    delegated = await rows.fetch_as(db, _RoleGrant, DELEGATED_ROLES.where(is_trustee).distinct())
    await _check_grantable(
        db, call, {"user": {"domain_id": user["domain_id"]}}, granted + delegated
    )


async def check_group(db: Connection, call: ApiRequest, group: GroupRow) -> None:
    """Raise a 403 Fault if the group has a role that the caller may not grant."""
    of_group = (grants.TABLE.c.actor == "group") & (grants.TABLE.c.actor_id == group["id"])
    granted = await rows.fetch_as(db, _RoleGrant, GRANTED_ROLES.where(of_group).distinct())
    await _check_grantable(db, call, {"group": {"domain_id": group["domain_id"]}}, granted)


async def check_project(db: Connection, call: ApiRequest, project: ProjectRow) -> None:
    """Raise a 403 Fault unless the caller may grant every role that is assigned on the project.

    This check guards disabling and deleting a project.
    """
    on_project = (grants.TABLE.c.target == "project") & (grants.TABLE.c.target_id == project["id"])
    granted = await rows.fetch_as(db, _RoleGrant, GRANTED_ROLES.where(on_project).distinct())
    await _check_grantable(db, call, {"user": {"domain_id": project["domain_id"]}}, granted)


async def _check_grantable(
    db: Connection, call: ApiRequest, actor_target: JsonObject, role_grants: list[_RoleGrant]
) -> None:
    if call.is_allowed("admin_required"):
        return
    for role_grant in role_grants:
        target = {
            **actor_target,
            "role": {"name": role_grant["name"], "domain_id": role_grant["domain_id"] or None},
        }
        if role_grant["target"] == "domain":
            target["domain"] = {"id": role_grant["target_id"]}
        elif role_grant["target"] == "project":
            project_row = await projects.get(db, role_grant["target_id"])
            target["project"] = {"domain_id": project_row["domain_id"] or project_row["id"]}
        if not call.is_allowed(RULE, **target):
            raise forbidden(
                "You are not authorized to modify a user or group with a role that you cannot "
                f"grant: {role_grant['name']} on {role_grant['target']} {role_grant['target_id']}."
            )
