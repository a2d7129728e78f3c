"""Creators of resources and metrics, and the visibility rules based on them."""

from __future__ import annotations

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import forbidden
from core.auth.identity import Identity
from core.json_types import JsonObject
from core.sql.table import Table
from ringstack.services.telemetry.tables.metric import CreatorColumns, MetricRow, ResourceRow


def creator_columns(identity: Identity) -> CreatorColumns:
    """Return the creator columns for a row that this identity creates."""
    return {"creator_user_id": identity.user_id, "creator_project_id": identity.project_id}


def creator_fields(row: CreatorColumns) -> JsonObject:
    """Return a row's creator fields for API responses and policy rules.

    `creator` is `user:project`, or just the user if there is no project.
    """
    user, project = row["creator_user_id"], row["creator_project_id"]
    return {
        "creator": f"{user}:{project}" if project else user,
        "created_by_user_id": user,
        "created_by_project_id": project,
    }


def creator_of(identity: Identity) -> str:
    """Return the caller's creator string."""
    return str(creator_fields(creator_columns(identity))["creator"])


def column_of(table: Table[MetricRow] | Table[ResourceRow]) -> sa.ColumnElement[str]:
    """Return the SQL expression for a row's creator string."""
    user, project = table.c.creator_user_id, table.c.creator_project_id
    return sa.case((project == "", user), else_=user + ":" + project)


def visible(
    call: ApiRequest,
    rule: str,
    table: Table[MetricRow] | Table[ResourceRow],
    project_of_resource: sa.ColumnElement[bool],
    target_key: str = "",
) -> sa.ColumnElement[bool]:
    """Return the SQL condition for the rows that the policy rule lets the caller list.

    Args:
        call: The list request.
        rule: The name of the policy rule.
        table: The table that is listed.
        project_of_resource: The condition that a row's resource belongs to the caller's project.
        target_key: The key under which the resource's `project_id` is nested in the policy
            target. If empty, `project_id` is at the top level.

    Raises:
        Fault: 403 if no row can be visible.
    """
    if call.is_allowed(rule):
        call.allow(rule)
        return sa.true()
    identity = call.identity
    project = identity.project_id
    conditions: list[sa.ColumnElement[bool]] = []
    if call.is_allowed(rule, creator_fields(creator_columns(identity))):
        created_by_project = table.c.creator_project_id == project
        if not project:
            created_by_project &= table.c.creator_user_id == identity.user_id
        conditions.append(created_by_project)
    owned: JsonObject = {"project_id": project or None}
    target = {target_key: owned} if target_key else owned
    if call.is_allowed(rule, target):
        conditions.append(project_of_resource)
    if not conditions:
        raise forbidden()
    call.allowed = True
    return sa.or_(*conditions)
