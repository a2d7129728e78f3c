"""Trusts and what becomes of them when their ground is gone."""

from __future__ import annotations

from collections.abc import Collection

import sqlalchemy as sa

from authd.tables import role, trust, user
from authd.token import revocations
from core.api.fault import forbidden, not_found
from core.auth.revocation import TRUST, USER
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

TABLE = trust.trust
ROLES = trust.trust_role
OF_USER_MAX = 1000


async def get(db: Connection, trust_id: str, now_us: int) -> Row:
    """The trust. Raises Fault 404 when there is none, it has ended or it is used up."""
    row = await rows.by_id(db, TABLE, trust_id)
    if row is None or ended(row, now_us):
        raise not_found("trust", trust_id)
    return row


def ended(row: Row, now_us: int) -> bool:
    """It can no longer be used."""
    return row["remaining_uses"] == 0 or (row["expires_us"] or now_us + 1) <= now_us


async def roles_of(db: Connection, trust_id: str) -> list[Row]:
    """The roles it lends, in order of their ids."""
    statement = (
        sa.select(role.role)
        .join(ROLES, ROLES.c.role_id == role.role.c.id)
        .where(ROLES.c.trust_id == trust_id)
        .order_by(role.role.c.id)
    )
    return await rows.fetch_all(db, statement)


async def create(db: Connection, row: Row, role_ids: Collection[str]) -> None:
    """Add a trust. Raises Fault 403 beyond a user's limit: when a trustee goes, all of his end in one transaction."""
    below = TABLE.alias()
    over = (TABLE.c.expires_us <= row["created_us"]) | (TABLE.c.remaining_uses == 0)
    alone = ~sa.exists().where(below.c.redelegated_trust_id == TABLE.c.id)
    parent = TABLE.c.redelegated_trust_id == row["redelegated_trust_id"]
    mine = (TABLE.c.trustor_user_id == row["trustor_user_id"], parent)
    await rows.delete(db, TABLE, *mine, over, alone)
    if await rows.count(db, TABLE, *mine) >= OF_USER_MAX:
        raise forbidden(f"A user gives at most {OF_USER_MAX} trusts; delete some first.")
    await rows.insert(db, TABLE, row)
    for role_id in sorted(role_ids):
        await rows.insert(db, ROLES, {"trust_id": row["id"], "role_id": role_id})


async def delete(db: Connection, trust_id: str, now_us: int) -> None:
    """Remove a trust and all that were passed on from it; their tokens are revoked."""
    level = await rows.filter_in(db, TABLE, "id", [trust_id])
    while level:
        for one in level:
            parent = one["redelegated_trust_id"]  # who acts by it can end this one, too
            whole = (TRUST, parent) if parent else (USER, one["trustor_user_id"])
            await revocations.add_part(db, whole, TRUST, one["id"], now_us)
        level = await rows.filter_in(
            db, TABLE, "redelegated_trust_id", [one["id"] for one in level]
        )
    await rows.delete(db, TABLE, TABLE.c.id == trust_id)


async def delete_of_user(db: Connection, user_id: str, now_us: int) -> None:
    """Remove those of a trustor or trustee who goes."""
    mine = (TABLE.c.trustor_user_id == user_id) | (TABLE.c.trustee_user_id == user_id)
    await _delete_where(db, mine, now_us)


async def delete_of_project(db: Connection, project_id: str, now_us: int) -> None:
    """Remove those for a project that goes."""
    await _delete_where(db, TABLE.c.project_id == project_id, now_us)


async def delete_of_role(db: Connection, role_id: str, now_us: int) -> None:
    """Remove those that lend a role which goes."""
    lending = sa.select(ROLES.c.trust_id).where(ROLES.c.role_id == role_id)
    await _delete_where(db, TABLE.c.id.in_(lending), now_us)


async def _delete_where(db: Connection, condition: sa.ColumnElement[bool], now_us: int) -> None:
    for row in await rows.fetch_all(db, sa.select(TABLE.c.id).where(condition)):
        await delete(db, row["id"], now_us)


async def revoke_of_domain(db: Connection, domain_id: str, now_us: int) -> None:
    """Revoke what users of a domain that is disabled or goes have lent or been lent: such a token may name another domain only."""
    users = sa.select(user.user.c.id).where(user.user.c.domain_id == domain_id)
    await _revoke_where(
        db, TABLE.c.trustor_user_id.in_(users) | TABLE.c.trustee_user_id.in_(users), now_us
    )


async def revoke_of_user(db: Connection, user_id: str, now_us: int) -> None:
    """Revoke all tokens of a user, those included in which they are somebody else, who lent them roles."""
    await revocations.add(db, USER, user_id, now_us)
    await _revoke_where(db, TABLE.c.trustee_user_id == user_id, now_us)


async def _revoke_where(db: Connection, condition: sa.ColumnElement[bool], now_us: int) -> None:
    for row in await rows.fetch_all(db, sa.select(TABLE.c.id).where(condition)):
        await revocations.add(db, TRUST, row["id"], now_us)
