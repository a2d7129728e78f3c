"""Users, groups and roles of an account.

A user is an identity user who has no role anywhere and no password, so that all they can do is sign; whoever deletes or disables that user
ends their keys. Every change of what somebody may do is announced (`changed`), so it counts as fast as the end of a key.
"""

from __future__ import annotations

import sqlalchemy as sa

from authd.identity import users
from authd.service import Service
from authd.tables.account import attachment, inline_policy, member, membership
from authd.tables.credential import credential
from authd.tables.project import project
from authd.tables.revocation import revocation
from authd.token import revocations
from core.auth.revocation import ACCOUNT
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

TABLE = member
USER, GROUP, ROLE = "user", "group", "role"
OF_ACCOUNT_MAX = {USER: 5000, GROUP: 300, ROLE: 1000}
GROUPS_OF_USER_MAX = 10
SETTLED_US = 2_000_000  # by then a look-up that began before a change has ended


def absent(kind: str, name: str) -> Refused:
    """The error for what is not there."""
    return Refused("NoSuchEntity", f"The {kind} with name {name} cannot be found.")


def full_name(row: Row) -> str:
    """As it stands in an ARN, behind its path."""
    return f"{row['path'][1:]}{row['name']}"


async def get(db: Connection, project_id: str, kind: str, name: str) -> Row:
    """A user, group or role by name, in whatever case. Raises NoSuchEntity."""
    found = await rows.filter_by(db, TABLE, project_id=project_id, kind=kind, lookup=name.lower())
    if not found:
        raise absent(kind, name)
    return found[0]


async def create(db: Connection, authority: Service, row: Row) -> Row:
    """Add one; `row` lacks what follows from the rest. Raises EntityAlreadyExists, LimitExceeded."""
    kind, name, project_id = row["kind"], row["name"], row["project_id"]
    same = await rows.filter_by(db, TABLE, project_id=project_id, kind=kind, lookup=name.lower())
    if same:
        raise Refused(
            "EntityAlreadyExists", f"{kind.capitalize()} with name {name} already exists."
        )
    of_kind = (TABLE.c.project_id == project_id, TABLE.c.kind == kind)
    if await rows.count(db, TABLE, *of_kind) >= OF_ACCOUNT_MAX[kind]:
        text = f"Cannot exceed quota for {kind.capitalize()}sPerAccount: {OF_ACCOUNT_MAX[kind]}"
        raise Refused("LimitExceeded", text)
    now_us = authority.now_us()
    made: Row = {
        "id": authority.new_id(),
        "user_id": None,
        "lookup": name.lower(),
        "description": "",
        "trust": "",
        "session_max_s": 0,
        "created_us": now_us,
        **row,
    }
    if kind == USER:
        made["user_id"] = made["id"]
        await _create_identity(db, made, now_us)
    await rows.insert(db, TABLE, made)
    return made


def _identity_name(row: Row) -> str:
    return f"{row['lookup']}@{row['project_id']}"


async def _create_identity(db: Connection, row: Row, now_us: int) -> None:
    home = await rows.by_id(db, project, row["project_id"])
    assert home is not None, "somebody is scoped to it"
    found: Row = {
        "id": row["id"],
        "domain_id": home["domain_id"] or home["id"],
        "name": _identity_name(row),
        "enabled": True,
        "default_project_id": None,
        "options": {},
        "extra": {"description": f"{row['name']}, a user of IAM in the project {home['name']}"},
        "created_us": now_us,
        "active_us": now_us,
        "failed_count": 0,
        "failed_us": 0,
    }
    await users.create(db, found)


async def update(db: Connection, authority: Service, row: Row, changes: Row) -> Row:
    """Change one. Raises EntityAlreadyExists for a name that is taken."""
    new = {**row, **changes}
    new["lookup"] = new["name"].lower()
    if new["lookup"] != row["lookup"]:
        same = {name: new[name] for name in ("project_id", "kind", "lookup")}
        if await rows.filter_by(db, TABLE, **same):
            text = f"{row['kind'].capitalize()} with name {new['name']} already exists."
            raise Refused("EntityAlreadyExists", text)
        if row["kind"] == USER:
            named = {"name": _identity_name(new)}
            await rows.update(db, users.TABLE, row["id"], named)
    await rows.update(db, TABLE, row["id"], {**changes, "lookup": new["lookup"]})
    await changed(db, row["project_id"], authority.now_us())
    return new


async def delete(db: Connection, authority: Service, row: Row) -> None:
    """Remove one that has nothing left. Raises DeleteConflict."""
    own = row["id"]
    for table, column, what in (
        (credential, credential.c.user_id, "delete access keys"),
        (attachment, attachment.c.member_id, "detach all policies"),
        (inline_policy, inline_policy.c.member_id, "delete policies"),
        (membership, membership.c.user_id, "remove the user from all groups"),
        (membership, membership.c.group_id, "remove users from the group"),
    ):
        if await rows.count(db, table, column == own):
            raise Refused("DeleteConflict", f"Cannot delete entity, must {what} first.")
    if row["kind"] == USER:
        await users.delete(db, await users.get(db, own), authority.now_us())
    await rows.delete(db, TABLE, TABLE.c.id == own)
    await changed(db, row["project_id"], authority.now_us())


async def changed(db: Connection, project_id: str, now_us: int) -> None:
    """Have everybody who knows a key of the account ask again what it may do. There is one such event for an account."""
    same = (revocation.c.kind == ACCOUNT, revocation.c.key == project_id)
    await rows.delete(db, revocation, *same)
    await revocations.add(db, ACCOUNT, project_id, now_us + SETTLED_US)


async def delete_of_project(db: Connection, project_id: str, now_us: int) -> None:
    """Remove the users of a project that goes, and what else it has as an account with it."""
    own = sa.select(TABLE.c.user_id).where(
        TABLE.c.project_id == project_id, TABLE.c.user_id.is_not(None)
    )
    for found in await rows.fetch_all(db, own):
        await users.delete(db, await users.get(db, found["user_id"]), now_us)


# -- groups --------------------------------------------------------------------------------------


async def join(db: Connection, authority: Service, group: Row, user: Row) -> None:
    """Add a user to a group, whether they are in it or not. Raises LimitExceeded."""
    if await rows.count(db, membership, *_pair(group, user)):
        return
    if await rows.count(db, membership, membership.c.user_id == user["id"]) >= GROUPS_OF_USER_MAX:
        text = f"Cannot exceed quota for GroupsPerUser: {GROUPS_OF_USER_MAX}"
        raise Refused("LimitExceeded", text)
    await rows.insert(db, membership, {"group_id": group["id"], "user_id": user["id"]})
    await changed(db, user["project_id"], authority.now_us())


async def leave(db: Connection, authority: Service, group: Row, user: Row) -> None:
    """Take a user out of a group. Raises NoSuchEntity."""
    if not await rows.delete(db, membership, *_pair(group, user)):
        text = f"The user with name {user['name']} is not in the group {group['name']}."
        raise Refused("NoSuchEntity", text)
    await changed(db, user["project_id"], authority.now_us())


def _pair(group: Row, user: Row) -> tuple[sa.ColumnElement[bool], sa.ColumnElement[bool]]:
    return membership.c.group_id == group["id"], membership.c.user_id == user["id"]
