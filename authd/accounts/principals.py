"""Resolution of policy principals to the IDs that the object store sees.

A principal is a project, an identity user or an IAM entity.
"""

from __future__ import annotations

from collections.abc import Collection

import sqlalchemy as sa

from authd.accounts import members
from authd.identity import users
from authd.tables.account import account
from authd.tables.project import ProjectRow, project
from core.auth.identity_wire import PrincipalName
from core.sql import rows
from core.sql.database import Connection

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
    project_ids_by_number = {
        row["number"]: row["id"]
        for row in await rows.filter_in(db, account, "number", account_refs)
    }
    project_ids = {
        account_ref: project_ids_by_number.get(account_ref, account_ref)
        for account_ref in account_refs
    }
    projects_by_id = {
        row["id"]: row for row in await rows.filter_in(db, project, "id", project_ids.values())
    }
    user_ids = await _identity_user_ids(db, principals, projects_by_id)
    iam_entities = await _iam_entity_ids(db, principals, projects_by_id)
    resolved: dict[str, tuple[str, ...]] = {}
    for principal in principals:
        project_row = projects_by_id.get(project_ids[principal.account])
        if project_row is None:
            continue
        if not principal.kind:
            resolved[principal.text] = (project_row["id"],)
            continue
        domain_id = project_row["domain_id"] or project_row["id"]
        ids = (
            user_ids.get(("", principal.kind, principal.name)),
            user_ids.get((domain_id, principal.kind, principal.name)),
            iam_entities.get((project_row["id"], principal.kind, principal.name)),
        )
        resolved[principal.text] = tuple(dict.fromkeys(filter(None, ids)))
    return {text: ids for text, ids in resolved.items() if ids}


async def _identity_user_ids(
    db: Connection, principals: Collection[PrincipalName], projects_by_id: dict[str, ProjectRow]
) -> Ids:
    """Return the IDs of the Keystone users that `principals` name by ID or by user name.

    Names are looked up in the domains of `projects_by_id`. The result's keys are `("", kind, user
    ID)` and `(domain ID, kind, user name)`.
    """
    table, kind = users.TABLE, members.USER
    names = {principal.name for principal in principals if principal.kind == kind}
    domains = {
        project_row["domain_id"] or project_row["id"] for project_row in projects_by_id.values()
    }
    by_name = sa.and_(table.c.name.in_(names), table.c.domain_id.in_(domains))
    user_rows = await rows.fetch_all(db, sa.select(table).where(table.c.id.in_(names) | by_name))
    by_id = {("", kind, row["id"]): row["id"] for row in user_rows}
    return by_id | {(row["domain_id"], kind, row["name"]): row["id"] for row in user_rows}


async def _iam_entity_ids(
    db: Connection, principals: Collection[PrincipalName], projects_by_id: dict[str, ProjectRow]
) -> Ids:
    """Return the IDs of the matching IAM entities in these projects."""
    table = members.TABLE
    names = {principal.name.rpartition("/")[2] for principal in principals if principal.kind}
    query = sa.select(table).where(table.c.name.in_(names), table.c.project_id.in_(projects_by_id))
    return {
        (row["project_id"], row["kind"], members.full_name(row)): row["id"]
        for row in await rows.fetch_all(db, query)
    }
