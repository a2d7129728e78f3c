"""Storage of the IAM users, groups, roles and instance profiles of an account.

An IAM user is an identity user with no role and no password, so it can only sign requests. Deleting
or disabling that identity user revokes its keys. Every permission change is published by
`invalidate_permissions`, so it takes effect as fast as a key revocation.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NotRequired, TypedDict

import sqlalchemy as sa

from authd import revocations
from authd.identity import users
from authd.service import Service
from authd.tables.account import MemberRow, attachment, inline_policy, member, membership
from authd.tables.credential import credential
from authd.tables.project import project
from authd.tables.revocation import revocation
from core.auth.revocation import ACCOUNT
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = member
USER, GROUP, ROLE, PROFILE = "user", "group", "role", "profile"
PER_ACCOUNT_MAX = {USER: 5000, GROUP: 300, ROLE: 1000, PROFILE: 1000}
GROUPS_PER_USER_MAX = 10


class NewMember(TypedDict):
    """The columns that a client sets for a new entity. The optional ones are for roles."""

    project_id: str
    kind: str
    name: str
    path: str
    tags: dict[str, str]
    description: NotRequired[str]
    trust: NotRequired[str]
    trusted: NotRequired[dict[str, Sequence[str]]]
    session_max_s: NotRequired[int]


def complete_row(new: NewMember, member_id: str, created_us: int) -> MemberRow:
    """Return the row for an entity, with defaults for the columns that `new` lacks."""
    return {
        "id": member_id,
        "user_id": member_id if new["kind"] == USER else None,
        "lookup": new["name"].lower(),
        "description": "",
        "trust": "",
        "trusted": {},
        "session_max_s": 0,
        "created_us": created_us,
        **new,
    }


def noun_of(kind: str) -> str:
    """Return the name of an entity type in the IAM API's actions and parameters."""
    return "InstanceProfile" if kind == PROFILE else kind.capitalize()


def no_such_entity(kind: str, name: str) -> Refused:
    """Return the NoSuchEntity error for a missing entity."""
    if kind == PROFILE:
        return Refused("NoSuchEntity", f"Instance Profile {name} cannot be found.")
    return Refused("NoSuchEntity", f"The {kind} with name {name} cannot be found.")


def full_name(row: MemberRow) -> str:
    """Return the entity's path and name as they appear in its ARN."""
    return f"{row['path'][1:]}{row['name']}"


async def get(db: Connection, project_id: str, kind: str, name: str) -> MemberRow:
    """Return a user, group or role by case-insensitive name.

    Raises:
        Refused: The entity does not exist (NoSuchEntity).
    """
    matches = await rows.filter_by(db, TABLE, project_id=project_id, kind=kind, lookup=name.lower())
    if not matches:
        raise no_such_entity(kind, name)
    return matches[0]


async def create(db: Connection, service: Service, row: NewMember) -> MemberRow:
    """Create an IAM user, group or role, and return its row with the ID and defaults added.

    Raises:
        Refused: EntityAlreadyExists or LimitExceeded.
    """
    kind, name, project_id = row["kind"], row["name"], row["project_id"]
    await _check_name_unused(db, project_id, kind, name)
    of_kind = (TABLE.c.project_id == project_id, TABLE.c.kind == kind)
    if await rows.count(db, TABLE, *of_kind) >= PER_ACCOUNT_MAX[kind]:
        message = f"Cannot exceed quota for {noun_of(kind)}sPerAccount: {PER_ACCOUNT_MAX[kind]}"
        raise Refused("LimitExceeded", message)
    now_us = service.now_us()
    entity = complete_row(row, service.new_id(), now_us)
    if kind == USER:
        await _create_identity(db, entity, now_us)
    await rows.insert(db, TABLE, entity)
    return entity


async def _check_name_unused(db: Connection, project_id: str, kind: str, name: str) -> None:
    if await rows.first_by(db, TABLE, project_id=project_id, kind=kind, lookup=name.lower()):
        message = f"{noun_of(kind)} with name {name} already exists."
        raise Refused("EntityAlreadyExists", message)


def _identity_name(row: MemberRow) -> str:
    return f"{row['lookup']}@{row['project_id']}"


async def _create_identity(db: Connection, row: MemberRow, now_us: int) -> None:
    project_row = await rows.by_id(db, project, row["project_id"])
    assert project_row is not None, "the caller is scoped to this project"
    domain_id = project_row["domain_id"] or project_row["id"]
    user_row = users.new_row(row["id"], domain_id, _identity_name(row), now_us)
    user_row["extra"] = {"description": f"IAM user {row['name']} of project {project_row['name']}"}
    await users.create(db, user_row)


async def update(
    db: Connection, service: Service, row: MemberRow, changes: Partial[MemberRow]
) -> MemberRow:
    """Update an entity.

    Raises:
        Refused: The new name is in use (EntityAlreadyExists).
    """
    new: MemberRow = {**row, **changes}
    new["lookup"] = new["name"].lower()
    if new["lookup"] != row["lookup"]:
        await _check_name_unused(db, new["project_id"], new["kind"], new["name"])
        if row["kind"] == USER:
            await rows.update(db, users.TABLE, row["id"], {"name": _identity_name(new)})
    await rows.update(db, TABLE, row["id"], {**changes, "lookup": new["lookup"]})
    await invalidate_permissions(db, row["project_id"], service.now_us())
    return new


async def delete(db: Connection, service: Service, row: MemberRow) -> None:
    """Delete an entity that has no keys, policies or group memberships.

    Raises:
        Refused: The entity still has any of them (DeleteConflict).
    """
    entity_id = row["id"]
    for table, column, remedy in (
        (credential, credential.c.user_id, "delete access keys"),
        (attachment, attachment.c.member_id, "detach all policies"),
        (inline_policy, inline_policy.c.member_id, "delete policies"),
        (membership, membership.c.user_id, "remove the user from all groups"),
        (membership, membership.c.group_id, "remove users from the group"),
    ):
        if await rows.count(db, table, column == entity_id):
            is_profile_link = table is membership and row["kind"] in {ROLE, PROFILE}
            step = "remove roles from instance profile" if is_profile_link else remedy
            raise Refused("DeleteConflict", f"Cannot delete entity, must {step} first.")
    if row["kind"] == USER:
        await users.delete(db, await users.get(db, entity_id), service.now_us())
    await rows.delete(db, TABLE, TABLE.c.id == entity_id)
    await invalidate_permissions(db, row["project_id"], service.now_us())


async def invalidate_permissions(db: Connection, owner_id: str, now_us: int) -> None:
    """Invalidate the cached permissions of the keys of a project, a user or `ALL_ACCOUNTS`.

    This adds a revocation event for `owner_id`, and replaces any earlier one.
    """
    conditions = (revocation.c.kind == ACCOUNT, revocation.c.key == owner_id)
    await rows.delete(db, revocation, *conditions)
    await revocations.add(db, ACCOUNT, owner_id, now_us)


async def delete_for_project(db: Connection, project_id: str, now_us: int) -> None:
    """Delete the IAM users of a project that is being deleted.

    The rest of the account is deleted with the project.
    """
    for row in await rows.filter_by(db, TABLE, project_id=project_id, kind=USER):
        await users.delete(db, await users.get(db, row["id"]), now_us)


# -- groups --------------------------------------------------------------------------------------


async def add_to_group(db: Connection, service: Service, group: MemberRow, user: MemberRow) -> None:
    """Add a user to a group.

    The operation is idempotent.

    Raises:
        Refused: The user is in too many groups (LimitExceeded).
    """
    if await rows.count(db, membership, *_membership_conditions(group, user)):
        return
    if await rows.count(db, membership, membership.c.user_id == user["id"]) >= GROUPS_PER_USER_MAX:
        message = f"Cannot exceed quota for GroupsPerUser: {GROUPS_PER_USER_MAX}"
        raise Refused("LimitExceeded", message)
    await rows.insert(db, membership, {"group_id": group["id"], "user_id": user["id"]})
    await invalidate_permissions(db, user["project_id"], service.now_us())


async def remove_from_group(
    db: Connection, service: Service, group: MemberRow, user: MemberRow
) -> None:
    """Remove a user from a group.

    Raises:
        Refused: The user is not in the group (NoSuchEntity).
    """
    if not await rows.delete(db, membership, *_membership_conditions(group, user)):
        message = f"The user with name {user['name']} is not in the group {group['name']}."
        raise Refused("NoSuchEntity", message)
    await invalidate_permissions(db, user["project_id"], service.now_us())


async def add_to_profile(db: Connection, profile: MemberRow, role: MemberRow) -> None:
    """Add a role to an instance profile. Raise Refused (LimitExceeded) if it already has one."""
    if await role_of_profile(db, profile["id"]):
        text = "Cannot exceed quota for InstanceSessionsPerInstanceProfile: 1"
        raise Refused("LimitExceeded", text)
    await rows.insert(db, membership, {"group_id": profile["id"], "user_id": role["id"]})


async def role_of_profile(db: Connection, profile_id: str) -> MemberRow | None:
    """Return the role in an instance profile, or None if the profile is empty or deleted."""
    ids = sa.select(membership.c.user_id).where(membership.c.group_id == profile_id)
    return await rows.fetch_one(db, sa.select(TABLE).where(TABLE.c.id.in_(ids)))


def _membership_conditions(
    group: MemberRow, user: MemberRow
) -> tuple[sa.ColumnElement[bool], sa.ColumnElement[bool]]:
    return membership.c.group_id == group["id"], membership.c.user_id == user["id"]
