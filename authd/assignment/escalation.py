"""What somebody can do, and whether a caller could have given it to them: nobody changes who can do more than oneself.

A new password, a membership or a removal hands over or takes away all that its user may do. So a domain's manager changes
only users and groups whose every role, wherever it is, the manager could have granted; the rule `identity:change_holder`
decides, role by role. Users hold what was granted to them and to their groups, and what trusts lend them.
"""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from authd.assignment import grants
from authd.resource import projects
from authd.tables import role, trust
from core.api.call import ApiRequest
from core.api.fault import forbidden
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

RULE = "identity:change_holder"
GRANTED = sa.select(
    grants.TABLE.c.target, grants.TABLE.c.target_id, role.role.c.name, role.role.c.domain_id
).join(role.role, grants.TABLE.c.role_id == role.role.c.id)
LENT = (
    sa.select(
        sa.literal("project").label("target"),
        trust.trust.c.project_id.label("target_id"),
        role.role.c.name,
        role.role.c.domain_id,
    )
    .join(trust.trust_role, trust.trust_role.c.trust_id == trust.trust.c.id)
    .join(role.role, trust.trust_role.c.role_id == role.role.c.id)
)


async def check_user(db: Connection, call: ApiRequest, user: Row) -> None:
    """Refuse to change a user who can do more than the caller may give. Raises Fault 403."""
    granted = await rows.fetch_all(db, GRANTED.where(grants.is_actor(user["id"])).distinct())
    mine = (trust.trust.c.trustee_user_id == user["id"]) & trust.trust.c.project_id.is_not(None)
    lent = await rows.fetch_all(db, LENT.where(mine).distinct())
    await _check(db, call, {"user": {"domain_id": user["domain_id"]}}, granted + lent)


async def check_group(db: Connection, call: ApiRequest, group: Row) -> None:
    """Refuse to change a group whose members can do more than the caller may give. Raises Fault 403."""
    own = (grants.TABLE.c.actor == "group") & (grants.TABLE.c.actor_id == group["id"])
    granted = await rows.fetch_all(db, GRANTED.where(own).distinct())
    await _check(db, call, {"group": {"domain_id": group["domain_id"]}}, granted)


async def check_project(db: Connection, call: ApiRequest, project: Row) -> None:
    """Refuse to close a project on which somebody can do more than the caller may give. Raises Fault 403."""
    here = (grants.TABLE.c.target == "project") & (grants.TABLE.c.target_id == project["id"])
    granted = await rows.fetch_all(db, GRANTED.where(here).distinct())
    await _check(db, call, {"user": {"domain_id": project["domain_id"]}}, granted)


async def _check(db: Connection, call: ApiRequest, holder: dict[str, Any], held: list[Row]) -> None:
    if call.may("admin_required"):
        return
    for power in held:
        target = {
            **holder,
            "role": {"name": power["name"], "domain_id": power["domain_id"] or None},
        }
        if power["target"] == "domain":
            target["domain"] = {"id": power["target_id"]}
        elif power["target"] == "project":
            place = await projects.get(db, power["target_id"])
            target["project"] = {"domain_id": place["domain_id"] or place["id"]}
        if not call.may(RULE, **target):
            raise forbidden(
                "You are not authorized to change who can do more than you may grant:"
                f" {power['name']} on {power['target']} {power['target_id']}."
            )
