"""Filters, sort order and pagination of stack list requests."""

from __future__ import annotations

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.paging import ColumnMap, Dialect, by_name
from core.api.query import TAG_FILTERS, matches_tags
from core.api.visibility import visible_rows
from core.sql import rows
from core.sql.database import Database
from core.sql.paging import Page, RowFilter, SortKey, fetch_page
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.tables.stack import StackListing

TABLE = stacks.TABLE
DIALECT = Dialect(
    number_max=10**20,
    unset=[("marker", "")],
    invalid_number="Only integer is allowed for {name}, not {value:.20}.",
)
SORT_COLUMNS: ColumnMap = {
    **dict.fromkeys(("updated_at", "updated_time"), TABLE.c.updated_us),
    **dict.fromkeys(("stack_name", "name"), TABLE.c.name),
    **dict.fromkeys(("stack_status", "status"), TABLE.c.status),
}
EXACT_FILTERS = by_name(
    TABLE.c.id,
    TABLE.c.name,
    TABLE.c.action,
    TABLE.c.owner_id,
    stack_name=TABLE.c.name,
    tenant=TABLE.c.project_id,
    username=TABLE.c.user_name,
)


def list_conditions(call: ApiRequest) -> list[sa.ColumnElement[bool]]:
    """Return the SQL conditions for a stack list request, excluding tag filters."""
    table, query = stacks.TABLE, call.query
    all_projects = query.flag("global_tenant")
    conditions = [
        visible_rows(call.identity.project_id, table.c.project_id, all_projects=all_projects)
    ]
    if not query.flag("show_deleted"):
        conditions.append(table.c.deleted_us == 0)
    if not query.flag("show_nested") and "owner_id" not in query:
        conditions.append(table.c.owner_id.is_(None))
    for field, column in EXACT_FILTERS.items():
        if values := query.values(field):
            conditions.append(column.in_(values))
    if values := [value for name, value in query.fields if name in {"status", "stack_status"}]:
        full_status = table.c.action + "_" + table.c.status
        conditions.append(table.c.status.in_(values) | full_status.in_(values))
    return conditions


async def list_stacks(database: Database, call: ApiRequest) -> Page[StackListing]:
    """Return a page of stacks, or raise Fault 400. The caller must authorize `global_tenant`."""
    query = call.query
    column = SORT_COLUMNS.get(query.get("sort_keys") or "", TABLE.c.created_us)
    order = SortKey(column, descending=query.get("sort_dir") != "asc"), SortKey(TABLE.c.id)
    request = DIALECT.page(query, *order)._replace(with_total=query.flag("with_count"))
    tags = {
        name: requested
        for name in TAG_FILTERS
        if (requested := set((query.get(name.replace("-", "_")) or "").split(",")) - {""})
    }
    row_filter = RowFilter[StackListing](lambda row: matches_tags(row["tags"], tags))
    statement = rows.select_as(TABLE, StackListing).where(*list_conditions(call))
    return await fetch_page(database, statement, request, row_filter if tags else None)
