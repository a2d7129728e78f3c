"""Storage of groups and memberships. A grant to a group applies to each member."""

from __future__ import annotations

import sqlalchemy as sa

from authd import revocations
from authd.lookup import get_or_404
from authd.tables import assignment, group, user
from authd.tables.group import GroupRow
from authd.tables.user import UserRow
from core.api.fault import conflict, not_found
from core.auth.revocation import USER
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = group.group
MEMBERSHIP = group.membership


async def get(db: Connection, group_id: str) -> GroupRow:
    """Return a group by ID, or raise a 404 Fault."""
    return await get_or_404(db, TABLE, "group", group_id)


async def get_by_name(db: Connection, domain_id: str, name: str) -> GroupRow | None:
    """Return the group with this name in a domain, or None."""
    return await rows.first_by(db, TABLE, domain_id=domain_id, name=name)


async def create(db: Connection, row: GroupRow) -> None:
    """Create a group, or raise a 409 Fault if the name is in use."""
    await _check_name(db, row["domain_id"], row["name"], row["id"])
    await rows.insert(db, TABLE, row)


async def _check_name(db: Connection, domain_id: str, name: str, group_id: str) -> None:
    other = await get_by_name(db, domain_id, name)
    if other is not None and other["id"] != group_id:
        raise conflict(
            f"Conflict occurred attempting to store group - Duplicate entry found with name {name}."
        )


async def update(db: Connection, old: GroupRow, changes: Partial[GroupRow]) -> None:
    """Update a group, or raise a 409 Fault if the new name is in use."""
    if "name" in changes:
        await _check_name(db, old["domain_id"], changes["name"], old["id"])
    await rows.update(db, TABLE, old["id"], changes)


async def delete(db: Connection, row: GroupRow, now_us: int) -> None:
    """Delete a group and its grants, and revoke its members' tokens."""
    await revoke_members(db, row["id"], now_us)
    grants = assignment.assignment
    await rows.delete(db, grants, grants.c.actor == "group", grants.c.actor_id == row["id"])
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])


async def revoke_members(db: Connection, group_id: str, now_us: int) -> None:
    """Revoke all tokens of a group's members, as they may carry a removed role."""
    for user_id in await member_ids(db, group_id):
        await revocations.add(db, USER, user_id, now_us)


async def member_ids(db: Connection, group_id: str) -> list[str]:
    """Return the user IDs of a group's members."""
    statement = sa.select(MEMBERSHIP.c.user_id).where(MEMBERSHIP.c.group_id == group_id)
    return await rows.fetch_values(db, statement)


async def members(db: Connection, group_id: str) -> list[UserRow]:
    """Return the users in a group, ordered by ID."""
    users = user.user
    statement = (
        sa.select(users)
        .join(MEMBERSHIP, MEMBERSHIP.c.user_id == users.c.id)
        .where(MEMBERSHIP.c.group_id == group_id)
        .order_by(users.c.id)
    )
    return await rows.fetch_all(db, statement)


async def list_for_user(db: Connection, user_id: str) -> list[GroupRow]:
    """Return a user's groups, ordered by ID."""
    statement = (
        sa.select(TABLE)
        .join(MEMBERSHIP, MEMBERSHIP.c.group_id == TABLE.c.id)
        .where(MEMBERSHIP.c.user_id == user_id)
        .order_by(TABLE.c.id)
    )
    return await rows.fetch_all(db, statement)


async def contains(db: Connection, group_id: str, user_id: str) -> bool:
    """Return True if the user is in the group."""
    return await rows.first_by(db, MEMBERSHIP, group_id=group_id, user_id=user_id) is not None


async def add(db: Connection, group_id: str, user_id: str) -> None:
    """Add a user to a group. The operation is idempotent."""
    if not await contains(db, group_id, user_id):
        await rows.insert(db, MEMBERSHIP, {"group_id": group_id, "user_id": user_id})


async def remove(db: Connection, group_id: str, user_id: str, now_us: int) -> None:
    """Remove a user from a group and revoke the user's tokens.

    Raises:
        Fault: The user is not in the group (404).
    """
    deleted = await rows.delete(
        db, MEMBERSHIP, MEMBERSHIP.c.group_id == group_id, MEMBERSHIP.c.user_id == user_id
    )
    if not deleted:
        raise not_found("user in group", user_id)
    await revocations.add(db, USER, user_id, now_us)
