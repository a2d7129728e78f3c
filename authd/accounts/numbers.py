"""The twelve digits by which Amazon's programs know an account. A project is given them when they are first asked for, and keeps them."""

from __future__ import annotations

import sqlalchemy as sa

from authd.tables.account import account
from core.env import Env
from core.sql import rows
from core.sql.database import Connection

FIRST, COUNT = 10**11, 9 * 10**11


async def known(db: Connection, project_id: str) -> str:
    """The number of a project, "" when nobody has asked for it yet."""
    row = await rows.by_id(db, account, project_id)
    return "" if row is None else str(row["number"])


async def given(db: Connection, env: Env, project_id: str) -> str:
    """The number of a project, which is new when it has none."""
    while not (number := await known(db, project_id)):
        drawn = str(FIRST + int.from_bytes(env.random_bytes(8), "big") % COUNT)
        taken = await rows.count(db, account, account.c.number == drawn)
        if not taken:
            await rows.insert(db, account, {"id": project_id, "number": drawn})
    return number


async def project_of(db: Connection, number: str) -> str:
    """Id of the project that has a number, "" for none."""
    row = await rows.fetch_one(db, sa.select(account.c.id).where(account.c.number == number))
    return "" if row is None else str(row["id"])
