"""Storage of trusts, and their cleanup when a user, project or role is deleted."""

from __future__ import annotations

from collections.abc import Collection

import sqlalchemy as sa

from authd import revocations
from authd.tables import role, trust, user
from authd.tables.role import RoleRow
from authd.tables.trust import TrustRow
from core.api.fault import forbidden, not_found
from core.auth.revocation import TRUST, USER
from core.sql import rows
from core.sql.database import Connection

TABLE = trust.trust
ROLES = trust.trust_role
PER_USER_MAX = 1000


async def get(db: Connection, trust_id: str, now_us: int) -> TrustRow:
    """Return a trust, or raise a 404 Fault if it is missing, expired or exhausted."""
    row = await rows.by_id(db, TABLE, trust_id)
    if row is None or has_ended(row, now_us):
        raise not_found("trust", trust_id)
    return row


def has_ended(row: TrustRow, now_us: int) -> bool:
    """Return True if the trust is expired or has no uses left."""
    return row["remaining_uses"] == 0 or (row["expires_us"] or now_us + 1) <= now_us


async def get_roles(db: Connection, trust_id: str) -> list[RoleRow]:
    """Return the roles that a trust delegates, ordered by ID."""
    statement = (
        sa.select(role.role)
        .join(ROLES, ROLES.c.role_id == role.role.c.id)
        .where(ROLES.c.trust_id == trust_id)
        .order_by(role.role.c.id)
    )
    return await rows.fetch_all(db, statement)


async def create(db: Connection, row: TrustRow, role_ids: Collection[str]) -> None:
    """Create a trust.

    The number of trusts per user is limited, because deleting a trustee deletes all their trusts in
    one transaction.

    Raises:
        Fault: The trustor has too many trusts (403).
    """
    children = TABLE.alias()
    ended = (TABLE.c.expires_us <= row["created_us"]) | (TABLE.c.remaining_uses == 0)
    childless = ~sa.exists().where(children.c.redelegated_trust_id == TABLE.c.id)
    same_parent = TABLE.c.redelegated_trust_id == row["redelegated_trust_id"]
    siblings = (TABLE.c.trustor_user_id == row["trustor_user_id"], same_parent)
    await rows.delete(db, TABLE, *siblings, ended, childless)
    if await rows.count(db, TABLE, *siblings) >= PER_USER_MAX:
        raise forbidden(f"A user can create at most {PER_USER_MAX} trusts; delete some first.")
    await rows.insert(db, TABLE, row)
    for role_id in sorted(role_ids):
        await rows.insert(db, ROLES, {"trust_id": row["id"], "role_id": role_id})


async def delete(db: Connection, trust_id: str, now_us: int) -> None:
    """Delete a trust and all trusts redelegated from it, and revoke their tokens."""
    level = await rows.filter_in(db, TABLE, "id", [trust_id])
    while level:
        for trust_row in level:
            # A caller that uses the parent can also delete this trust.
            parent = trust_row["redelegated_trust_id"]
            parent_key = (TRUST, parent) if parent else (USER, trust_row["trustor_user_id"])
            await revocations.add_under_parent(db, parent_key, TRUST, trust_row["id"], now_us)
        level = await rows.filter_in(
            db, TABLE, "redelegated_trust_id", [trust_row["id"] for trust_row in level]
        )
    await rows.delete(db, TABLE, TABLE.c.id == trust_id)


async def delete_for_user(db: Connection, user_id: str, now_us: int) -> None:
    """Delete all trusts in which a user is the trustor or the trustee."""
    involves_user = (TABLE.c.trustor_user_id == user_id) | (TABLE.c.trustee_user_id == user_id)
    await _delete_where(db, involves_user, now_us)


async def delete_for_project(db: Connection, project_id: str, now_us: int) -> None:
    """Delete all trusts for a project."""
    await _delete_where(db, TABLE.c.project_id == project_id, now_us)


async def delete_for_role(db: Connection, role_id: str, now_us: int) -> None:
    """Delete all trusts that delegate a role."""
    trust_ids = sa.select(ROLES.c.trust_id).where(ROLES.c.role_id == role_id)
    await _delete_where(db, TABLE.c.id.in_(trust_ids), now_us)


async def _delete_where(db: Connection, condition: sa.ColumnElement[bool], now_us: int) -> None:
    for trust_id in await rows.fetch_values(db, sa.select(TABLE.c.id).where(condition)):
        await delete(db, trust_id, now_us)


async def revoke_for_domain(db: Connection, domain_id: str, now_us: int) -> None:
    """Revoke the tokens of all trusts whose trustor or trustee is a user of this domain.

    Call this when the domain is disabled or deleted. Revoking by domain ID is not enough, because a
    trust's token may contain only the ID of another domain.
    """
    users = sa.select(user.user.c.id).where(user.user.c.domain_id == domain_id)
    await _revoke_where(
        db, TABLE.c.trustor_user_id.in_(users) | TABLE.c.trustee_user_id.in_(users), now_us
    )


async def revoke_for_user(db: Connection, user_id: str, now_us: int) -> None:
    """Revoke a user's tokens, and the tokens of all trusts in which the user is the trustee.

    A trust's token may impersonate the trustor, so revoking by user ID alone would miss it.
    """
    await revocations.add(db, USER, user_id, now_us)
    await _revoke_where(db, TABLE.c.trustee_user_id == user_id, now_us)


async def _revoke_where(db: Connection, condition: sa.ColumnElement[bool], now_us: int) -> None:
    for trust_id in await rows.fetch_values(db, sa.select(TABLE.c.id).where(condition)):
        await revocations.add(db, TRUST, trust_id, now_us)
