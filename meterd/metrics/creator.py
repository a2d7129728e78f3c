"""Who has made something, and whose project may see it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import forbidden
from core.auth.identity import Identity
from core.sql.rows import Row


def made_by(identity: Identity) -> Row:
    """The columns that say who has made a row."""
    return {"creator_user_id": identity.user_id, "creator_project_id": identity.project_id}


def told(row: Mapping[str, Any]) -> dict[str, Any]:
    """The same as clients and policy rules read it: a creator is `user:project`, or a user who has no project."""
    user, project = row["creator_user_id"], row["creator_project_id"]
    return {
        "creator": f"{user}:{project}" if project else user,
        "created_by_user_id": user,
        "created_by_project_id": project,
    }


def creator_of(identity: Identity) -> str:
    """Who asks, in the form of a creator."""
    return str(told(made_by(identity))["creator"])


def column_of(table: sa.FromClause) -> sa.ColumnElement[str]:
    """A creator in SQL."""
    user, project = table.c.creator_user_id, table.c.creator_project_id
    return sa.case((project == "", user), else_=user + ":" + project)


def visible(
    call: ApiRequest,
    rule: str,
    table: sa.FromClause,
    project_of_resource: sa.ColumnElement[bool] | None,
    within: str = "",
) -> sa.ColumnElement[bool]:
    """Rows that a caller may have in a list, by asking policy about his own project. Raises 403 when there can be none.

    `project_of_resource`: the condition of what belongs to his project; `within` is the name under which the rule knows it.
    """
    if call.may(rule):
        call.allow(rule)
        return sa.true()
    identity = call.identity
    project = identity.project_id
    ways: list[sa.ColumnElement[bool]] = []
    if call.may(rule, told(made_by(identity))):
        made = table.c.creator_project_id == project
        ways.append(made if project else made & (table.c.creator_user_id == identity.user_id))
    owned: dict[str, Any] = {"project_id": project or None}
    if project_of_resource is not None and call.may(rule, {within: owned} if within else owned):
        ways.append(project_of_resource)
    if not ways:
        raise forbidden()
    call.allowed = True
    return sa.or_(*ways)
