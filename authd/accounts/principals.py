"""Whom policies may name: projects, people and what IAM has made, as the object store knows them when they ask for something."""

from __future__ import annotations

from collections.abc import Collection

import sqlalchemy as sa

from authd.accounts import members
from authd.identity import users
from authd.tables.account import account
from authd.tables.project import project
from core.auth.identity_wire import PrincipalName
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

Ids = dict[tuple[str, str, str], str]  # by where a name means somebody, what they are, and the name


async def ids_of(db: Connection, named: Collection[PrincipalName]) -> dict[str, tuple[str, ...]]:
    """Ids of those whom a policy names, by its words for them; who is missing is nobody. An account has that of its project.

    People go by their id, by their name in the project's own domain, or by the one that IAM gave them; one name may mean two of them. All are
    looked up at once: a policy may have hundreds.
    """
    given = {one.account for one in named}
    numbered = {
        row["number"]: row["id"] for row in await rows.filter_in(db, account, "number", given)
    }
    wanted = {one: numbered.get(one, one) for one in given}
    homes = {row["id"]: row for row in await rows.filter_in(db, project, "id", wanted.values())}
    people = await _people(db, named, homes)
    made = await _members(db, named, homes)
    found: dict[str, tuple[str, ...]] = {}
    for one in named:
        home = homes.get(wanted[one.account])
        if home is None:
            continue
        if not one.kind:
            found[one.text] = (home["id"],)
            continue
        domain_id = home["domain_id"] or home["id"]
        ids = (
            people.get(("", one.kind, one.name)),
            people.get((domain_id, one.kind, one.name)),
            made.get((home["id"], one.kind, one.name)),
        )
        found[one.text] = tuple(dict.fromkeys(filter(None, ids)))
    return {text: ids for text, ids in found.items() if ids}


async def _people(db: Connection, named: Collection[PrincipalName], homes: dict[str, Row]) -> Ids:
    """Users by id, and by name in the domains of these projects."""
    table, kind = users.TABLE, members.USER
    names = {one.name for one in named if one.kind == kind}
    domains = {home["domain_id"] or home["id"] for home in homes.values()}
    by_name = sa.and_(table.c.name.in_(names), table.c.domain_id.in_(domains))
    found = await rows.fetch_all(db, sa.select(table).where(table.c.id.in_(names) | by_name))
    by_id = {("", kind, row["id"]): row["id"] for row in found}
    return by_id | {(row["domain_id"], kind, row["name"]): row["id"] for row in found}


async def _members(db: Connection, named: Collection[PrincipalName], homes: dict[str, Row]) -> Ids:
    """What IAM has made in these projects."""
    table = members.TABLE
    names = {one.name.rpartition("/")[2] for one in named if one.kind}
    wanted = sa.select(table).where(table.c.name.in_(names), table.c.project_id.in_(homes))
    return {
        (row["project_id"], row["kind"], members.full_name(row)): row["id"]
        for row in await rows.fetch_all(db, wanted)
    }
