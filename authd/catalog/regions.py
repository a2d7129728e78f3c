"""Storage of regions, which form a hierarchy of endpoint locations."""

from __future__ import annotations

import sqlalchemy as sa

from authd.lookup import get_or_404
from authd.tables import catalog, limit
from authd.tables.catalog import RegionRow
from core.api.fault import bad_request, conflict, forbidden
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = catalog.region


async def get(db: Connection, region_id: str) -> RegionRow:
    """Return a region by ID, or raise a 404 Fault."""
    return await get_or_404(db, TABLE, "region", region_id)


async def create(db: Connection, row: RegionRow) -> None:
    """Create a region.

    Raises:
        Fault: The parent does not exist (404), or the ID is in use (409).
    """
    if await rows.by_id(db, TABLE, row["id"]) is not None:
        raise conflict(f"Conflict occurred attempting to store region - Duplicate ID, {row['id']}.")
    if row["parent_region_id"] is not None:
        await get(db, row["parent_region_id"])
    await rows.insert(db, TABLE, row)


async def update(db: Connection, old: RegionRow, changes: Partial[RegionRow]) -> None:
    """Update a region.

    Raises:
        Fault: The change would create a cycle (400), or the parent does not exist (404).
    """
    parent_id = changes.get("parent_region_id")
    if parent_id is not None:
        await get(db, parent_id)
        if parent_id in await subtree_ids(db, old["id"]):
            raise bad_request(
                f"The specified parent region {parent_id} would create a circular region hierarchy."
            )
    await rows.update(db, TABLE, old["id"], changes)


async def subtree_ids(db: Connection, region_id: str) -> list[str]:
    """Return the IDs of a region and its descendants, nearest first."""
    region_ids, level = [region_id], [region_id]
    while level:
        statement = sa.select(TABLE.c.id).where(TABLE.c.parent_region_id.in_(level))
        level = [
            child for child in await rows.fetch_values(db, statement) if child not in region_ids
        ]
        region_ids += level
    return region_ids


async def delete(db: Connection, row: RegionRow) -> None:
    """Delete a region and its descendants.

    Raises:
        Fault: One of the regions has endpoints or registered limits (403).
    """
    ids = await subtree_ids(db, row["id"])
    endpoint, registered = catalog.endpoint, limit.registered_limit
    for table in (endpoint, registered):
        if await rows.count(db, table, table.c.region_id.in_(ids)):
            raise forbidden(
                f"Unable to delete region {row['id']} because it or its child regions have "
                "associated endpoints or limits."
            )
    for region_id in reversed(ids):
        await rows.delete(db, TABLE, TABLE.c.id == region_id)
