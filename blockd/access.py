"""Who may see a thing: its project and administrators; to everybody else it is not there."""

from __future__ import annotations

import re

import sqlalchemy as sa

from blockd.fault import absent
from core.api.context import RequestContext
from core.api.fault import Fault
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

PROJECT = re.compile(r"[A-Za-z0-9_-]{1,64}")


def about(row: Row) -> dict[str, str]:
    """A row as policy rules see it."""
    return {"project_id": row["project_id"], "user_id": row.get("user_id") or ""}


async def row_of(
    db: Connection, context: RequestContext, table: sa.Table, name: str, what: str
) -> Row:
    """A row that the caller may see. Raises Fault 404; a 404 of ours never turns into 403."""
    context.absence_is_open = True
    row = await rows.by_id(db, table, name)
    if row is None or not visible(context, row):
        raise absent(what, name[:80])
    return row


async def allowed(
    db: Connection, context: RequestContext, table: sa.Table, name: str, what: str
) -> Row:
    """The same, and the route's rule is passed for it."""
    row = await row_of(db, context, table, name, what)
    context.allow(of=about(row))
    return row


def visible(context: RequestContext, row: Row) -> bool:
    """Whether a caller may know of a row."""
    return row["project_id"] == context.identity.project_id or context.may("context_is_admin")


def named_project(context: RequestContext) -> str:
    """The project that a path is about (`target_id`). Raises Fault 400 for what is no id."""
    found = context.variables["target_id"]
    if not PROJECT.fullmatch(found):
        raise Fault(400, f"'{found[:80]}' is not the id of a project.")
    return found


def own_project(context: RequestContext) -> str:
    """The project that a new thing belongs to. Raises Fault 400 for a token without a project."""
    if not context.identity.project_id:
        raise Fault(400, "Malformed request url: the token has no project.")
    return context.identity.project_id
