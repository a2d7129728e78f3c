"""Filters, sort order and pagination of stack list requests."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import bad_request
from stackd.db import stacks

LIST_MAX = 1000
SORT_COLUMNS = {
    **dict.fromkeys(("updated_at", "updated_time"), "updated_us"),
    **dict.fromkeys(("stack_name", "name"), "name"),
    **dict.fromkeys(("stack_status", "status"), "status"),
}


EXACT_FILTERS = {
    "id": "id",
    "name": "name",
    "stack_name": "name",
    "action": "action",
    "owner_id": "owner_id",
}
EXACT_FILTERS |= {"tenant": "project_id", "username": "user_name"}


def list_conditions(call: ApiRequest) -> list[sa.ColumnElement[bool]]:
    """Return the SQL conditions for a stack list request, excluding tag filters."""
    table, query = stacks.TABLE, call.query
    conditions = (
        [] if query.flag("global_tenant") else [table.c.project_id == call.identity.project_id]
    )
    if not query.flag("show_deleted"):
        conditions.append(table.c.deleted_us == 0)
    if not query.flag("show_nested") and "owner_id" not in query:
        conditions.append(table.c.owner_id.is_(None))
    for field, column in EXACT_FILTERS.items():
        if values := [value for name, value in query.fields if name == field]:
            conditions.append(table.c[column].in_(values))
    if values := [value for name, value in query.fields if name in {"status", "stack_status"}]:
        full_status = table.c.action + "_" + table.c.status
        conditions.append(table.c.status.in_(values) | full_status.in_(values))
    return conditions


def list_order(call: ApiRequest) -> tuple[sa.ColumnElement[Any], ...]:
    """Return the SQL sort order for a stack list request."""
    table = stacks.TABLE
    sort_column = table.c[SORT_COLUMNS.get(call.query.get("sort_keys") or "", "created_us")]
    return sort_column if call.query.get("sort_dir") == "asc" else sort_column.desc(), table.c.id


def has_tags(call: ApiRequest, tags: list[str]) -> bool:
    """Return True if a stack's tags match the request's tag filters."""
    stack_tags, query = set(tags), call.query

    def filter_tags(name: str) -> set[str]:
        return set((query.get(name) or "").split(",")) - {""}

    return (
        filter_tags("tags") <= stack_tags
        and (not filter_tags("tags_any") or bool(filter_tags("tags_any") & stack_tags))
        and (not filter_tags("not_tags") or not filter_tags("not_tags") <= stack_tags)
        and not filter_tags("not_tags_any") & stack_tags
    )


def list_page(call: ApiRequest, stack_ids: list[str]) -> list[str]:
    """Return one page of stack IDs. Raises Fault 400 for an invalid marker or limit."""
    marker, limit = call.query.get("marker"), call.query.get("limit")
    if marker:
        if marker not in stack_ids:
            raise bad_request(f"The marker {marker[:80]} could not be found.")
        stack_ids = stack_ids[stack_ids.index(marker) + 1 :]
    if limit is None:
        return stack_ids[:LIST_MAX]
    if not limit.isascii() or not limit.isdigit():
        raise bad_request(f"Only integer is allowed for limit, not {limit[:20]}.")
    return stack_ids[: min(int(limit), LIST_MAX)]
