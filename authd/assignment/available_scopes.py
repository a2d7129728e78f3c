"""What a user may log in to: the projects or domains on which some role of theirs is effective."""

from __future__ import annotations

from collections.abc import Collection, Iterable

import sqlalchemy as sa

from authd.assignment import grants
from authd.resource import projects
from authd.tables.role import role
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

TABLE = grants.TABLE


async def reachable(
    db: Connection, user_id: str, target: str, groups: Iterable[str] = ()
) -> list[Row]:
    """Projects or domains (`target`), in order of their ids. `groups` are those a federation vouches for.

    Every page of the console asks this, so it takes as many statements for a hundred projects as for one.
    """
    columns = TABLE.c.target, TABLE.c.target_id, TABLE.c.inherited, TABLE.c.role_id
    mine = grants.is_actor(user_id, tuple(groups))
    granted = await rows.fetch_all(db, sa.select(*columns).where(mine).distinct())
    counting = await _counting(db, {one["role_id"] for one in granted})
    granted = [one for one in granted if one["role_id"] in counting]
    direct = {
        one["target_id"] for one in granted if one["target"] == target and not one["inherited"]
    }
    wanted = sa.select(projects.TABLE).where(projects.TABLE.c.id.in_(direct))
    found = await rows.fetch_all(db, wanted) if direct else []
    if target == "project":
        above = {(one["target"], one["target_id"]) for one in granted if one["inherited"]}
        for kind, name in sorted(above):
            found += await _below(db, kind, name)
    return sorted({row["id"]: row for row in found}.values(), key=lambda row: str(row["id"]))


async def _counting(db: Connection, role_ids: Collection[str]) -> set[str]:
    """Those roles that count anywhere: a domain's own do so only through what they imply."""
    found = (
        await rows.fetch_all(db, sa.select(role).where(role.c.id.in_(role_ids))) if role_ids else []
    )
    return {
        row["id"]
        for row in found
        if not row["domain_id"] or await grants.with_implied(db, {row["id"]: row})
    }


async def _below(db: Connection, kind: str, name: str) -> list[Row]:
    """All projects of a domain, or below a project."""
    if kind == "domain":
        return await rows.filter_by(db, projects.TABLE, domain_id=name)
    row = await rows.by_id(db, projects.TABLE, name)
    return [] if row is None else await projects.subtree(db, row)
