"""Twelve-digit AWS account numbers. A project gets its number on first use and keeps it."""

from __future__ import annotations

from authd.tables.account import account
from core.env import Env
from core.sql import rows
from core.sql.database import Connection

FIRST, COUNT = 10**11, 9 * 10**11


async def get_number(db: Connection, project_id: str) -> str:
    """Return a project's account number, or "" if it has none yet."""
    row = await rows.by_id(db, account, project_id)
    return "" if row is None else row["number"]


async def ensure_number(db: Connection, env: Env, project_id: str) -> str:
    """Return a project's account number, assigning one if needed."""
    while not (number := await get_number(db, project_id)):
        candidate = str(FIRST + int.from_bytes(env.random_bytes(8), "big") % COUNT)
        in_use = await rows.count(db, account, account.c.number == candidate)
        if not in_use:
            await rows.insert(db, account, {"id": project_id, "number": candidate})
    return number


async def get_project_id(db: Connection, number: str) -> str:
    """Return the ID of the project with this account number, or ""."""
    matches = await rows.filter_by(db, account, number=number)
    return matches[0]["id"] if matches else ""
