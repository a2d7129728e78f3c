"""Services of the catalog."""

from __future__ import annotations

from authd.lookup import get_or_404
from authd.tables import catalog, limit, policy
from authd.tables.catalog import ServiceRow
from core.api.fault import forbidden
from core.sql import rows
from core.sql.database import Connection

TABLE = catalog.service


async def get(db: Connection, service_id: str) -> ServiceRow:
    """Return a service by ID, or raise a 404 Fault."""
    return await get_or_404(db, TABLE, "service", service_id)


async def delete(db: Connection, row: ServiceRow) -> None:
    """Delete a service and its endpoints.

    Raises:
        Fault: The service has registered limits (403).
    """
    if await rows.filter_by(db, limit.registered_limit, service_id=row["id"]):
        raise forbidden(f"Unable to delete service {row['id']}: limits are registered for it.")
    links = policy.policy_association
    for endpoint in await rows.filter_by(db, catalog.endpoint, service_id=row["id"]):
        await rows.delete(db, links, links.c.endpoint_id == endpoint["id"])
    await rows.delete(db, links, links.c.service_id == row["id"])
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
