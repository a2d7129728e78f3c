"""Storage of global and domain-specific roles and their inference rules."""

from __future__ import annotations

import sqlalchemy as sa

from authd import revocations
from authd.credential import trusts
from authd.implied_roles import implied_closure, revoke_role
from authd.lookup import get_or_404
from authd.tables import role
from authd.tables.role import RoleRow
from core.api.fault import conflict, forbidden, not_found
from core.auth.revocation import ROLE
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = role.role
IMPLIED = role.implied_role
# Otherwise a user with permission to edit inferences could become a cloud administrator.
NEVER_IMPLIED = frozenset({"admin"})


async def get(db: Connection, role_id: str) -> RoleRow:
    """Return a role by ID, or raise a 404 Fault."""
    return await get_or_404(db, TABLE, "role", role_id)


async def get_by_name(db: Connection, domain_id: str, name: str) -> RoleRow | None:
    """Return the role with this name, or None. `domain_id` is "" for global roles."""
    return await rows.first_by(db, TABLE, domain_id=domain_id, name=name)


async def create(db: Connection, row: RoleRow) -> None:
    """Create a role, or raise a 409 Fault if the name is in use."""
    await _check_name(db, row["domain_id"], row["name"], row["id"])
    await rows.insert(db, TABLE, row)


async def _check_name(db: Connection, domain_id: str, name: str, role_id: str) -> None:
    other = await get_by_name(db, domain_id, name)
    if other is not None and other["id"] != role_id:
        raise conflict(
            f"Conflict occurred attempting to store role - Duplicate entry found with name {name}."
        )


async def update(db: Connection, old: RoleRow, changes: Partial[RoleRow], now_us: int) -> None:
    """Update a role. Tokens carry role names, so a rename revokes the tokens with the old name."""
    if "name" in changes:
        await _check_name(db, old["domain_id"], changes["name"], old["id"])
        if changes["name"] != old["name"]:
            await revocations.add(db, ROLE, old["name"], now_us)
    await rows.update(db, TABLE, old["id"], changes)


async def delete(db: Connection, row: RoleRow, now_us: int) -> None:
    """Delete a role with its grants and trusts, and revoke the tokens that carry it."""
    await trusts.delete_for_role(db, row["id"], now_us)
    await revoke_role(db, row, now_us)
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])


async def get_implied(db: Connection, prior_id: str) -> list[RoleRow]:
    """Return the roles that a role implies directly, ordered by ID."""
    statement = (
        sa.select(TABLE)
        .join(IMPLIED, IMPLIED.c.implied_role_id == TABLE.c.id)
        .where(IMPLIED.c.prior_role_id == prior_id)
        .order_by(TABLE.c.id)
    )
    return await rows.fetch_all(db, statement)


async def add_inference(db: Connection, prior: RoleRow, implied: RoleRow) -> None:
    """Add a rule that one role implies another.

    Raises:
        Fault: The role may not be implied, or the rule would create a cycle (403).
    """
    if implied["name"] in NEVER_IMPLIED and not implied["domain_id"]:
        raise forbidden(f"{implied['id']} cannot be an implied role.")
    if implied["domain_id"] and not prior["domain_id"]:
        raise forbidden("Global role cannot imply a domain-specific role")
    if prior["id"] in await implied_closure(db, implied["id"]):
        raise forbidden(f"{implied['id']} cannot be an implied role: it implies {prior['id']}.")
    if not any(row["id"] == implied["id"] for row in await get_implied(db, prior["id"])):
        await rows.insert(
            db, IMPLIED, {"prior_role_id": prior["id"], "implied_role_id": implied["id"]}
        )


async def delete_inference(db: Connection, prior: RoleRow, implied: RoleRow, now_us: int) -> None:
    """Delete an inference rule and revoke the tokens that carry the implied role.

    Raises:
        Fault: The rule does not exist (404).
    """
    deleted = await rows.delete(
        db,
        IMPLIED,
        IMPLIED.c.prior_role_id == prior["id"],
        IMPLIED.c.implied_role_id == implied["id"],
    )
    if not deleted:
        raise not_found("role inference", f"{prior['id']} implies {implied['id']}")
    await revoke_role(db, implied, now_us)
