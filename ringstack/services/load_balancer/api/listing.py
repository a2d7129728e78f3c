"""Filters, sorting and paging of lists."""

from __future__ import annotations

import re
from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.fields import parse_boolean
from core.api.paging import PAGE_PARAMETERS, Dialect, page_url
from core.api.query import TAG_FILTERS, matches_tags
from core.json_types import JsonObject
from core.sql.database import Connection
from core.sql.paging import RowFilter, fetch_page
from core.sql.rows import Condition
from ringstack.services.load_balancer.api.kinds import MONITOR, POOL, Kind
from ringstack.services.load_balancer.api.views import (
    POOL_LISTENERS,
    own_attributes,
    render,
    select_fields,
)
from ringstack.services.load_balancer.tables.tree import ResourceRow

DIALECT = Dialect(
    default_direction="asc",
    unknown_marker=lambda marker: bad_request(
        f"Supplied pagination marker '{marker}' is not valid."
    ),
    invalid_number="Supplied pagination {name} '{value}' is not valid.",
    invalid_sort_key="Supplied sort key '{key}' is not valid.",
    invalid_direction="Supplied sort direction '{direction}' is not valid.",
)
NOT_FILTERS = (*PAGE_PARAMETERS, *TAG_FILTERS, "page_reverse", "fields")
ALIASES = {"tenant_id": "project_id", "load_balancer_id": "loadbalancer_id"}


async def list_page(
    db: Connection, call: ApiRequest, kind: Kind[Any], url: str, scope: Condition
) -> JsonObject:
    """Return the body of a list of the rows in `scope`; Fault 400 for an invalid parameter."""
    query, table = call.query, kind.table
    columns = {
        str(column.name).replace("_us", "_at"): column
        for column in table.c
        if not isinstance(column.type, sa.JSON)
        and (column.name not in kind.hidden or column.foreign_keys)
    }
    conditions, attributes = [scope], {}
    for parameter, text in query.fields:
        name = ALIASES.get(parameter, parameter)
        if name in kind.constants or name in {"created_at", "updated_at"}:
            attributes[name] = text.lower()
        elif name in columns:
            conditions.append(_equals(columns[name], text))
        elif kind is POOL and name == "listener_id":
            pool_ids = (
                sa.select(pool).where(listener == text) for pool, listener in POOL_LISTENERS
            )
            conditions.append(sa.or_(*map(table.c.id.in_, pool_ids)))
        elif kind is POOL and name in {"healthmonitor_id", "health_monitor_id"}:
            monitors = MONITOR.table.c
            conditions.append(
                table.c.id.in_(sa.select(monitors.pool_id).where(monitors.id == text))
            )
        elif name not in NOT_FILTERS:
            raise bad_request(f"One or more arguments are either duplicate or invalid: {name[:80]}")
    tags = {
        name: set(",".join(query.values(name)).split(",")) for name in TAG_FILTERS if name in query
    }

    def accepts(row: ResourceRow) -> bool:
        view = own_attributes(kind, row)
        return matches_tags(row["tags"], tags) and all(
            str(view[name]).lower() == text for name, text in attributes.items()
        )

    request = DIALECT.sorted_page(query, columns, table.c.id)
    request = request._replace(reverse=query.flag("page_reverse"))
    row_filter = RowFilter(accepts) if tags or attributes else None
    page = await fetch_page(db, sa.select(table).where(*conditions), request, row_filter)
    has_marker, links = request.marker is not None, []
    if page.rows and (page.has_more if request.reverse else has_marker):
        links.append(
            {
                "rel": "previous",
                "href": page_url(url, query, page.rows[0]["id"], page_reverse="True"),
            }
        )
    if page.rows and (has_marker if request.reverse else page.has_more):
        links.append(
            {"rel": "next", "href": page_url(url, query, page.rows[-1]["id"], page_reverse=None)}
        )
    views = [select_fields(query, view) for view in await render(db, kind, page.rows)]
    return {kind.plural: views, f"{kind.plural}_links": links}


def _equals(column: sa.Column[object], text: str) -> Condition:
    if isinstance(column.type, sa.String):
        return column == text
    if isinstance(column.type, sa.Boolean):
        value: object = parse_boolean(text)
    elif isinstance(column.type, sa.Float):
        value = {"1.0": 1.0, "1.1": 1.1}.get(text)
    else:
        value = int(text) if re.fullmatch(r"-?[0-9]{1,18}", text) else None
    return sa.false() if value is None else column == value
