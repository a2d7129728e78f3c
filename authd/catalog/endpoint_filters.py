"""Endpoint filtering by project.

A project sees its associated endpoints and those of its endpoint groups, or all endpoints if it has
neither.
"""

from __future__ import annotations

import sqlalchemy as sa

from authd.lookup import get_or_404
from authd.resource import tags
from authd.tables import catalog, endpoint_filter, project
from authd.tables.catalog import EndpointRow
from authd.tables.endpoint_filter import (
    EndpointGroupRow,
    ProjectEndpointGroupRow,
    ProjectEndpointRow,
)
from core.api.fault import conflict, not_found
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import R, Table

GROUPS = endpoint_filter.endpoint_group
ENDPOINT_LINKS = endpoint_filter.project_endpoint
GROUP_LINKS = endpoint_filter.project_endpoint_group


async def get_group(db: Connection, group_id: str) -> EndpointGroupRow:
    """Return an endpoint group by ID, or raise a 404 Fault."""
    return await get_or_404(db, GROUPS, "endpoint group", group_id)


async def get_group_endpoints(db: Connection, group: EndpointGroupRow) -> list[EndpointRow]:
    """Return the endpoints that match all filters of an endpoint group."""
    return await rows.filter_by(db, catalog.endpoint, **group["filters"])


def _link_conditions(table: Table[R], link_row: R) -> list[sa.ColumnElement[bool]]:
    return [table.c[name] == value for name, value in link_row.items()]


async def is_linked(db: Connection, table: Table[R], link_row: R) -> bool:
    """Return True if a project is associated with an endpoint or endpoint group."""
    statement = sa.select(table).where(*_link_conditions(table, link_row))
    return await rows.fetch_one(db, statement) is not None


async def link(db: Connection, table: Table[R], link_row: R) -> None:
    """Create a project association, or raise a 409 Fault if it exists."""
    if await is_linked(db, table, link_row):
        raise conflict(
            "Conflict occurred attempting to store a project association - Duplicate entry."
        )
    await rows.insert(db, table, link_row)


async def unlink(db: Connection, table: Table[R], link_row: R) -> None:
    """Delete a project association, or raise a 404 Fault."""
    if not await rows.delete(db, table, *_link_conditions(table, link_row)):
        raise not_found("project association", "/".join(map(str, link_row.values())))


async def get_project_groups(db: Connection, project_id: str) -> list[EndpointGroupRow]:
    """Return a project's endpoint groups, ordered by ID."""
    statement = (
        sa.select(GROUPS)
        .join(GROUP_LINKS, GROUP_LINKS.c.endpoint_group_id == GROUPS.c.id)
        .where(GROUP_LINKS.c.project_id == project_id)
        .order_by(GROUPS.c.id)
    )
    return await rows.fetch_all(db, statement)


async def get_project_endpoints(db: Connection, project_id: str) -> list[EndpointRow]:
    """Return the endpoints associated with a project, directly or through an endpoint group.

    The result is ordered by ID.
    """
    table = catalog.endpoint
    statement = (
        sa.select(table)
        .join(ENDPOINT_LINKS, ENDPOINT_LINKS.c.endpoint_id == table.c.id)
        .where(ENDPOINT_LINKS.c.project_id == project_id)
    )
    by_id = {row["id"]: row for row in await rows.fetch_all(db, statement)}
    for group in await get_project_groups(db, project_id):
        by_id |= {row["id"]: row for row in await get_group_endpoints(db, group)}
    return [by_id[name] for name in sorted(by_id)]


async def get_projects(
    db: Connection,
    table: Table[ProjectEndpointRow] | Table[ProjectEndpointGroupRow],
    condition: rows.Condition,
) -> list[tags.TaggedProject]:
    """Return the projects of the associations in `table` that match `condition`."""
    projects = project.project
    statement = (
        sa.select(projects)
        .join(table, table.c.project_id == projects.c.id)
        .where(condition)
        .order_by(projects.c.id)
    )
    return await tags.with_tags(db, await rows.fetch_all(db, statement))


async def get_visible_endpoints(db: Connection, project_id: str) -> list[EndpointRow]:
    """Return the endpoints associated with a project, or all endpoints if it has none."""
    associated = await get_project_endpoints(db, project_id) if project_id else []
    return associated or await rows.filter_by(db, catalog.endpoint)
