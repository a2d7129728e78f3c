"""The roles that a role implies, and the revocation of the tokens that carry them."""

from __future__ import annotations

from authd import revocations
from authd.tables import role
from authd.tables.role import RoleRow
from core.auth.revocation import ROLE
from core.sql import rows
from core.sql.database import Connection

TABLE = role.role
IMPLIED = role.implied_role


async def implied_closure(db: Connection, role_id: str) -> set[str]:
    """Return the IDs of a role and of all roles that it implies transitively."""
    role_ids, level = {role_id}, {role_id}
    while level:
        inferences = await rows.filter_in(db, IMPLIED, "prior_role_id", level)
        level = {row["implied_role_id"] for row in inferences} - role_ids
        role_ids |= level
    return role_ids


async def revoke_role(db: Connection, row: RoleRow, now_us: int) -> None:
    """Revoke the tokens and cached access keys that may have roles through this role."""
    await revocations.add(db, ROLE, row["name"], now_us)
    if row["domain_id"]:  # Tokens carry only the global roles that a domain's role implies.
        for implied in await rows.filter_in(db, TABLE, "id", await implied_closure(db, row["id"])):
            if not implied["domain_id"]:
                await revocations.add(db, ROLE, implied["name"], now_us)
