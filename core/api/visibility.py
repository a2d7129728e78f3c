"""The rule for which rows a caller may see.

A row is visible to its project and to administrators. For any other caller it does not exist: the
response is 404, not 403. A service adds its own sharing rules, and policy still decides which
operations are allowed on a visible row.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypedDict, TypeVar

import sqlalchemy as sa

from core.api.context import RequestContext
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import Column
from core.sql.rows import Condition
from core.sql.table import Table

ADMIN_RULE = "context_is_admin"


class OwnedRow(TypedDict):
    """The columns of every resource that belongs to a project."""

    id: str
    project_id: str


Owned = TypeVar("Owned", bound=OwnedRow)


def is_admin(context: RequestContext) -> bool:
    """Return True if the service's policy considers the caller an administrator."""
    return context.is_allowed(ADMIN_RULE)


def is_visible(context: RequestContext, owner_id: str, admin_rule: str = ADMIN_RULE) -> bool:
    """Return True if the caller is in the project `owner_id` or passes `admin_rule`."""
    return owner_id == context.identity.project_id or context.is_allowed(admin_rule)


def visible_rows(
    project_id: str, owner: Column, *shared: Condition, all_projects: bool = False
) -> Condition:
    """Return the SQL condition for the rows that a list may contain.

    Args:
        project_id: The caller's project.
        owner: The column with the project that owns a row.
        shared: Conditions for other projects' rows that are also visible, such as public rows.
        all_projects: Select every row. The handler must have checked that the caller may do so.
    """
    return sa.true() if all_projects else sa.or_(owner == project_id, *shared)


async def get_visible(
    db: Connection,
    context: RequestContext,
    table: Table[Owned],
    row_id: str,
    not_found: Callable[[str], Refused],
    *,
    admin_rule: str = ADMIN_RULE,
) -> Owned:
    """Return a row that the caller may see.

    Raises:
        Refused: `not_found(row_id)`, if the row is missing or hidden. It never becomes a 403.
    """
    context.not_found_is_public = True
    row = await rows.by_id(db, table, row_id)
    if row is None or not is_visible(context, row["project_id"], admin_rule):
        raise not_found(row_id)
    return row
