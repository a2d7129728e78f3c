"""Storage of users and their passwords."""

from __future__ import annotations

import sqlalchemy as sa

from authd import revocations
from authd.credential import trusts
from authd.login import passcodes
from authd.lookup import get_or_404
from authd.tables import assignment, user
from authd.tables.user import PasswordRow, UserRow
from core.api.fault import conflict
from core.auth.revocation import USER
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = user.user
PASSWORDS = user.password
ID_BATCH_SIZE = 500  # IDs per SQL statement; databases limit the number of parameters.


class UserWithExpiry(UserRow):
    """A user, with the expiry of the newest password."""

    expires_us: int | None


def new_row(user_id: str, domain_id: str, name: str, now_us: int) -> UserRow:
    """Return the row for a new, enabled user that has no options."""
    return {
        "id": user_id,
        "domain_id": domain_id,
        "name": name,
        "enabled": True,
        "default_project_id": None,
        "options": {},
        "extra": {},
        "created_us": now_us,
        "active_us": now_us,
        "failed_count": 0,
        "failed_us": 0,
    }


async def get(db: Connection, user_id: str) -> UserRow:
    """Return a user by ID, or raise a 404 Fault."""
    return await get_or_404(db, TABLE, "user", user_id)


async def get_by_name(db: Connection, domain_id: str, name: str) -> UserRow | None:
    """Return the user with this name in a domain, or None."""
    return await rows.first_by(db, TABLE, domain_id=domain_id, name=name)


async def create(db: Connection, row: UserRow) -> None:
    """Create a user, or raise a 409 Fault if the name is in use in the domain."""
    await _check_name(db, row["domain_id"], row["name"], row["id"])
    await rows.insert(db, TABLE, row)


async def _check_name(db: Connection, domain_id: str, name: str, user_id: str) -> None:
    other = await get_by_name(db, domain_id, name)
    if other is not None and other["id"] != user_id:
        raise conflict(
            f"Conflict occurred attempting to store user - Duplicate entry found with name {name}."
        )


async def update(db: Connection, old: UserRow, changes: Partial[UserRow], now_us: int) -> None:
    """Update a user. Disabling revokes all the user's tokens, and enabling clears a lockout."""
    if "name" in changes:
        await _check_name(db, old["domain_id"], changes["name"], old["id"])
    if changes.get("enabled") is True:
        changes = {**changes, "failed_count": 0, "active_us": now_us}
        await passcodes.reset_failures(db, old["id"])
    await rows.update(db, TABLE, old["id"], changes)
    if changes.get("enabled") is False and old["enabled"]:
        await trusts.revoke_for_user(db, old["id"], now_us)


async def delete(db: Connection, row: UserRow, now_us: int) -> None:
    """Delete a user with their grants and trusts, and revoke their tokens."""
    grants = assignment.assignment
    await rows.delete(db, grants, grants.c.actor == "user", grants.c.actor_id == row["id"])
    await trusts.delete_for_user(db, row["id"], now_us)
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    await revocations.add(db, USER, row["id"], now_us)


async def current_password(db: Connection, user_id: str) -> PasswordRow | None:
    """Return the user's newest password row, or None if there is none."""
    newest = sa.select(PASSWORDS).where(PASSWORDS.c.user_id == user_id)
    return await rows.fetch_one(db, newest.order_by(PASSWORDS.c.id.desc()).limit(1))


async def with_expiry(db: Connection, user_rows: list[UserRow]) -> list[UserWithExpiry]:
    """Return the user rows with `expires_us`, the expiry of the newest password."""
    newest = sa.select(sa.func.max(PASSWORDS.c.id)).group_by(PASSWORDS.c.user_id)
    if len(user_rows) <= ID_BATCH_SIZE:
        newest = newest.where(PASSWORDS.c.user_id.in_([row["id"] for row in user_rows]))
    statement = sa.select(PASSWORDS.c.user_id, PASSWORDS.c.expires_us).where(
        PASSWORDS.c.id.in_(newest)
    )
    expiry_by_user = dict(await rows.fetch_tuples(db, statement))
    return [{**row, "expires_us": expiry_by_user.get(row["id"])} for row in user_rows]


async def set_password(
    db: Connection,
    user_id: str,
    hashed: str,
    *,
    now_us: int,
    self_service: bool,
    expires_us: int | None = None,
    history_size: int = 1,
) -> None:
    """Set a user's password, and revoke the tokens issued before.

    The history retains the `history_size` newest passwords, including this one.
    An administrator's reset also clears a lockout.
    """
    await rows.insert(
        db,
        PASSWORDS,
        {
            "user_id": user_id,
            "hash": hashed,
            "created_us": now_us,
            "expires_us": expires_us,
            "self_service": self_service,
        },
    )
    for old in (await password_history(db, user_id))[max(1, history_size) :]:
        await rows.delete(db, PASSWORDS, PASSWORDS.c.id == old["id"])
    if not self_service:
        await rows.update(db, TABLE, user_id, {"failed_count": 0})
    await trusts.revoke_for_user(db, user_id, now_us)


async def password_history(db: Connection, user_id: str) -> list[PasswordRow]:
    """Return a user's password history, newest first."""
    statement = sa.select(PASSWORDS).where(PASSWORDS.c.user_id == user_id)
    return await rows.fetch_all(db, statement.order_by(PASSWORDS.c.id.desc()))
