"""Role grants, and the effective roles that a token for a target carries.

Effective roles come from grants to the user and to the user's groups. On a project, they also
include inherited grants on its ancestors and its domain. An inherited grant does not apply to the
target that it is made on.
"""

from __future__ import annotations

from collections.abc import Collection

import sqlalchemy as sa

from authd import revocations
from authd.resource import projects
from authd.tables import assignment, group, project, role
from authd.tables.assignment import AssignmentRow
from authd.tables.role import RoleRow
from core.api.fault import not_found
from core.auth.revocation import GRANT, USER
from core.sql import rows
from core.sql.database import Connection

TABLE = assignment.assignment
MEMBERSHIP = group.membership
SYSTEM = ("system", "system")
SELECT_IMPLIED = sa.select(role.implied_role.c.prior_role_id, role.role).join(
    role.role, role.implied_role.c.implied_role_id == role.role.c.id
)

Actor = tuple[str, str]  # "user" or "group", and the ID.
Target = tuple[str, str]  # "project", "domain" or "system", and the ID.


class _ImpliedRole(RoleRow):
    prior_role_id: str


def new_row(actor: Actor, target: Target, role_id: str, *, inherited: bool) -> AssignmentRow:
    """Return the row that identifies a grant."""
    return {
        "actor": actor[0],
        "actor_id": actor[1],
        "target": target[0],
        "target_id": target[1],
        "role_id": role_id,
        "inherited": inherited,
    }


def _conditions(row: AssignmentRow, *, skip: str = "") -> list[sa.ColumnElement[bool]]:
    return [TABLE.c[name] == value for name, value in row.items() if name != skip]


async def grant(
    db: Connection, actor: Actor, target: Target, role_id: str, *, inherited: bool = False
) -> None:
    """Grant a role. The operation is idempotent."""
    row = new_row(actor, target, role_id, inherited=inherited)
    if await rows.first_by(db, TABLE, **row) is None:
        await rows.insert(db, TABLE, row)


async def check(db: Connection, row: AssignmentRow) -> None:
    """Raise a 404 Fault unless the grant exists."""
    if await rows.first_by(db, TABLE, **row) is None:
        raise not_found("role assignment", f"{row['role_id']} of {row['actor']} {row['actor_id']}")


async def direct_roles(
    db: Connection, actor: Actor, target: Target, *, inherited: bool
) -> list[RoleRow]:
    """Return the roles granted directly to this actor on this target."""
    conditions = _conditions(new_row(actor, target, "", inherited=inherited), skip="role_id")
    statement = (
        sa.select(role.role)
        .join(TABLE, TABLE.c.role_id == role.role.c.id)
        .where(*conditions)
        .order_by(role.role.c.id)
    )
    return await rows.fetch_all(db, statement)


async def revoke(db: Connection, row: AssignmentRow, now_us: int) -> None:
    """Remove a grant and revoke the tokens that may carry the role.

    Raises:
        Fault: The grant does not exist (404).
    """
    await check(db, row)
    await rows.delete(db, TABLE, *_conditions(row))
    for user_id in await get_user_ids(db, (row["actor"], row["actor_id"])):
        if row["inherited"]:
            await revocations.add(db, USER, user_id, now_us)
        else:
            await revocations.add(db, GRANT, f"{user_id}/{row['target_id']}", now_us)


async def get_user_ids(db: Connection, actor: Actor) -> list[str]:
    """Return the actor's user IDs: the user's own ID, or the group's members."""
    if actor[0] == "user":
        return [actor[1]]
    statement = sa.select(MEMBERSHIP.c.user_id).where(MEMBERSHIP.c.group_id == actor[1])
    return await rows.fetch_values(db, statement)


def applies_to_user(user_id: str, group_ids: Collection[str] = ()) -> sa.ColumnElement[bool]:
    """Return a condition for the grants to a user, their groups and `group_ids`."""
    user_groups = sa.select(MEMBERSHIP.c.group_id).where(MEMBERSHIP.c.user_id == user_id)
    of_groups: sa.ColumnElement[bool] = TABLE.c.actor_id.in_(user_groups)
    if group_ids:
        of_groups |= TABLE.c.actor_id.in_(list(group_ids))
    return ((TABLE.c.actor == "user") & (TABLE.c.actor_id == user_id)) | (
        (TABLE.c.actor == "group") & of_groups
    )


async def applies_to_target(db: Connection, target: str, target_id: str) -> sa.ColumnElement[bool]:
    """Return a condition for the direct and inherited grants that apply to a target."""
    direct = (
        (TABLE.c.target == target)
        & (TABLE.c.target_id == target_id)
        & TABLE.c.inherited.is_(sa.false())
    )
    if target != "project":
        return direct
    row = await rows.by_id(db, project.project, target_id)
    ancestor_ids = [parent["id"] for parent in await projects.parents(db, row)] if row else []
    if not ancestor_ids:
        return direct
    return direct | (
        TABLE.c.target.in_(["project", "domain"])
        & TABLE.c.target_id.in_(ancestor_ids)
        & TABLE.c.inherited.is_(sa.true())
    )


async def effective_roles(
    db: Connection, user_id: str, target: str, target_id: str, *, group_ids: Collection[str] = ()
) -> list[RoleRow]:
    """Return a user's effective roles on a target, including implied ones, sorted by name.

    `group_ids` lists additional temporary groups, such as those of a federated login.
    """
    statement = (
        sa.select(role.role)
        .join(TABLE, TABLE.c.role_id == role.role.c.id)
        .where(applies_to_user(user_id, group_ids), await applies_to_target(db, target, target_id))
    )
    direct = {row["id"]: row for row in await rows.fetch_all(db, statement)}
    return await with_implied(db, direct)


async def with_implied(db: Connection, roles_by_id: dict[str, RoleRow]) -> list[RoleRow]:
    """Return the roles and all that they imply, omitting domain-specific roles."""
    implies: dict[str, list[RoleRow]] = {}
    if roles_by_id:  # There are few inference rules, so read them all in one query.
        for row in await rows.fetch_as(db, _ImpliedRole, SELECT_IMPLIED):
            implies.setdefault(row["prior_role_id"], []).append(row)
    level = list(roles_by_id)
    while level:
        new = {row["id"]: row for prior in level for row in implies.get(prior, ())}
        level = [name for name in new if name not in roles_by_id]
        roles_by_id |= {name: new[name] for name in level}
    return sorted(
        (row for row in roles_by_id.values() if not row["domain_id"]), key=lambda r: r["name"]
    )
