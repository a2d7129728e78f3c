"""Rendering of a token's service catalog, with URL placeholders filled in."""

from __future__ import annotations

import re

from authd.catalog import endpoint_filters
from authd.default_endpoints import Origins, url_for
from authd.tables import catalog
from core.auth.identity import Identity
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection

VARIABLE = re.compile(r"[$%]\(([a-z_]+)\)s")


async def catalog_for(
    db: Connection, identity: Identity, origins: Origins | None
) -> list[JsonObject]:
    """Return the enabled services and endpoints that the identity's project sees.

    Endpoints that need a project ID are omitted if the identity has no project. Default endpoints
    are placed at `origins`, if given.
    """
    values = {"user_id": identity.user_id}
    if identity.project_id:
        values |= {"project_id": identity.project_id, "tenant_id": identity.project_id}
    endpoints: dict[str, list[JsonObject]] = {}
    for row in await endpoint_filters.get_visible_endpoints(db, identity.project_id):
        url = expand_url(url_for(row, origins), values)
        if row["enabled"] and url is not None:
            endpoints.setdefault(row["service_id"], []).append(
                {
                    "id": row["id"],
                    "interface": row["interface"],
                    "region": row["region_id"],
                    "region_id": row["region_id"],
                    "url": url,
                }
            )
    return [
        {
            "id": row["id"],
            "type": row["type"],
            "name": row["extra"].get("name", ""),
            "endpoints": endpoints.get(row["id"], []),
        }
        for row in await rows.filter_by(db, catalog.service, enabled=True)
    ]


def expand_url(url: str, values: dict[str, str]) -> str | None:
    """Fill a URL's `$(…)s` and `%(…)s` placeholders, or return None if one is unknown."""
    if any(match[1] not in values for match in VARIABLE.finditer(url)):
        return None
    return VARIABLE.sub(lambda match: values[match[1]], url)
