"""Catalog endpoints: URLs with placeholders for a project ID or user ID."""

from __future__ import annotations

from authd.catalog import render as catalog_render
from authd.lookup import get_or_404
from authd.tables import catalog, policy
from authd.tables.catalog import EndpointRow
from core.api.fault import bad_request
from core.sql import rows
from core.sql.database import Connection

TABLE = catalog.endpoint
# The placeholders allowed in a URL; see `authd.catalog.render`.
URL_PLACEHOLDERS = {"project_id": "p", "tenant_id": "p", "user_id": "u"}


async def get(db: Connection, endpoint_id: str) -> EndpointRow:
    """Return an endpoint by ID, or raise a 404 Fault."""
    return await get_or_404(db, TABLE, "endpoint", endpoint_id)


def check_url(url: str) -> None:
    """Raise a 400 Fault if the URL has an unknown placeholder."""
    filled = catalog_render.expand_url(url, URL_PLACEHOLDERS)
    if filled is None or "$(" in filled or "%(" in filled:
        raise bad_request(f"Invalid URL for an endpoint: {url[:200]}")


async def check_references(db: Connection, row: EndpointRow) -> None:
    """Raise a 400 Fault if the service or region does not exist."""
    service_id, region_id = row["service_id"], row["region_id"]
    if await rows.by_id(db, catalog.service, service_id) is None:
        raise bad_request(f"Expecting to find service_id {service_id} in the services.")
    if region_id is not None and await rows.by_id(db, catalog.region, region_id) is None:
        raise bad_request(f"Expecting to find region_id {region_id} in the regions.")


async def delete(db: Connection, row: EndpointRow) -> None:
    """Delete an endpoint and its policy associations."""
    links = policy.policy_association
    await rows.delete(db, links, links.c.endpoint_id == row["id"])
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
