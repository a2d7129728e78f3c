"""Visibility of resources, which only their project and administrators can see.

All other callers get a 404.
"""

from __future__ import annotations

import re

from blockd.fault import resource_not_found
from core.api.context import RequestContext
from core.api.fault import Fault
from core.api.visibility import Owned, OwnedRow, get_visible
from core.sql.database import Connection
from core.sql.table import Table

PROJECT_ID_PATTERN = re.compile(r"[A-Za-z0-9_-]{1,64}")


def policy_target(row: OwnedRow) -> dict[str, str]:
    """Return a row's attributes for policy checks."""
    return {"project_id": row["project_id"], "user_id": str(row.get("user_id") or "")}


async def get_visible_row(
    db: Connection,
    context: RequestContext,
    table: Table[Owned],
    resource_id: str,
    resource_type: str,
) -> Owned:
    """Return a row that the caller may see.

    Raises:
        Fault: The row is missing or invisible (404). This is never converted to a 403.
    """
    return await get_visible(
        db, context, table, resource_id, lambda name: resource_not_found(resource_type, name[:80])
    )


async def get_authorized_row(
    db: Connection,
    context: RequestContext,
    table: Table[Owned],
    resource_id: str,
    resource_type: str,
) -> Owned:
    """Return a visible row like `get_visible_row`, and enforce the route's policy rule on it."""
    row = await get_visible_row(db, context, table, resource_id, resource_type)
    context.allow(of=policy_target(row))
    return row


def target_project_id(context: RequestContext) -> str:
    """Return the project ID in the path (`target_id`), or raise a 400 Fault."""
    project_id = context.variables["target_id"]
    if not PROJECT_ID_PATTERN.fullmatch(project_id):
        raise Fault(400, f"'{project_id[:80]}' is not a valid project ID.")
    return project_id


def caller_project_id(context: RequestContext) -> str:
    """Return the project for a new resource, or raise a 400 Fault if the token has none."""
    if not context.identity.project_id:
        raise Fault(400, "Malformed request url: the token has no project.")
    return context.identity.project_id
