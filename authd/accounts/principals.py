"""Resolution of policy principals to the IDs that the object store sees.

A principal is a project, an identity user or an IAM entity.
"""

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

Ids = dict[tuple[str, str, str], str]  # IDs by (scope of the name, entity type, name).


async def resolve_ids(
    db: Connection, principals: Collection[PrincipalName]
) -> dict[str, tuple[str, ...]]:
    """Return the IDs of each principal, keyed by its text in the policy.

    Unknown principals are omitted, and an account resolves to its project ID. A user matches by ID,
    by name in the project's domain, or by IAM name, so one name may match two users. Lookups are
    batched, because a policy may have hundreds of principals.
    """
    account_refs = {principal.account for principal in principals}
    numbered = {
        row["number"]: row["id"]
        for row in await rows.filter_in(db, account, "number", account_refs)
    }
    project_ids = {
        account_ref: numbered.get(account_ref, account_ref) for account_ref in account_refs
    }
    homes = {
        row["id"]: row for row in await rows.filter_in(db, project, "id", project_ids.values())
    }
    people = await _identity_users(db, principals, homes)
    iam_entities = await _members(db, principals, homes)
    resolved: dict[str, tuple[str, ...]] = {}
    for principal in principals:
        home = homes.get(project_ids[principal.account])
        if home is None:
            continue
        if not principal.kind:
            resolved[principal.text] = (home["id"],)
            continue
        domain_id = home["domain_id"] or home["id"]
        ids = (
            people.get(("", principal.kind, principal.name)),
            people.get((domain_id, principal.kind, principal.name)),
            iam_entities.get((home["id"], principal.kind, principal.name)),
        )
        resolved[principal.text] = tuple(dict.fromkeys(filter(None, ids)))
    return {text: ids for text, ids in resolved.items() if ids}


async def _identity_users(
    db: Connection, principals: Collection[PrincipalName], homes: dict[str, Row]
) -> Ids:
    """Return identity users by ID, and by name in the domains of these projects."""
    table, kind = users.TABLE, members.USER
    names = {principal.name for principal in principals if principal.kind == kind}
    domains = {home["domain_id"] or home["id"] for home in homes.values()}
    by_name = sa.and_(table.c.name.in_(names), table.c.domain_id.in_(domains))
    user_rows = await rows.fetch_all(db, sa.select(table).where(table.c.id.in_(names) | by_name))
    by_id = {("", kind, row["id"]): row["id"] for row in user_rows}
    return by_id | {(row["domain_id"], kind, row["name"]): row["id"] for row in user_rows}


async def _members(
    db: Connection, principals: Collection[PrincipalName], homes: dict[str, Row]
) -> Ids:
    """Return the IDs of the matching IAM entities in these projects."""
    table = members.TABLE
    names = {principal.name.rpartition("/")[2] for principal in principals if principal.kind}
    query = sa.select(table).where(table.c.name.in_(names), table.c.project_id.in_(homes))
    return {
        (row["project_id"], row["kind"], members.full_name(row)): row["id"]
        for row in await rows.fetch_all(db, query)
    }
