"""Keystone API for `/v3/endpoints`."""

from __future__ import annotations

from typing import Any

from authd.catalog import endpoints, regions
from authd.service import Service
from core.api.call import ApiRequest
from core.api.listing import collection
from core.api.route import Route
from core.api.schema import URL, Attributes, ObjectSchema, boolean, choice, nullable, text
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

ATTRIBUTES: Attributes = {
    "service_id": text(1, 64),
    "interface": choice("admin", "internal", "public"),
    "url": URL,
    "region": nullable(text(0, 255)),
    "region_id": nullable(text(0, 255)),
    "enabled": boolean,
    "name": nullable(text(0, 255)),
    "description": nullable(text()),
}
CREATE = ObjectSchema(
    {"endpoint": ObjectSchema(ATTRIBUTES, ["service_id", "interface", "url"])},
    ["endpoint"],
    more=False,
)
UPDATE = ObjectSchema(
    {"endpoint": ObjectSchema(ATTRIBUTES, min_properties=1)}, ["endpoint"], more=False
)
COLUMNS = frozenset({"service_id", "interface", "url", "region_id", "enabled"})
UNSETTABLE = frozenset({"id", "links", "region"})


def render(call: ApiRequest, row: Row) -> dict[str, Any]:
    """Render an endpoint for a response. `region` is the legacy name of `region_id`."""
    return {
        **row["extra"],
        "id": row["id"],
        "service_id": row["service_id"],
        "interface": row["interface"],
        "url": row["url"],
        "region": row["region_id"],
        "region_id": row["region_id"],
        "enabled": row["enabled"],
        "links": {"self": call.url("v3", "endpoints", row["id"])},
    }


class Endpoints:
    """Operations on endpoints."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        collection_path, item_path = "/v3/endpoints", "/v3/endpoints/{endpoint_id}"
        return [
            Route("GET", collection_path, "identity:list_endpoints", self.list),
            Route("POST", collection_path, "identity:create_endpoint", self.create, 201, CREATE),
            Route("GET", item_path, "identity:get_endpoint", self.show),
            Route("PATCH", item_path, "identity:update_endpoint", self.update, 200, UPDATE),
            Route("DELETE", item_path, "identity:delete_endpoint", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List endpoints."""
        call.allow()
        filters = call.query.exact("interface", "service_id", "region_id")
        async with self._database.read() as db:
            endpoint_rows = await rows.filter_by(db, endpoints.TABLE, **filters)
        return collection(call, "endpoints", endpoint_rows, render, "url")

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create an endpoint."""
        call.allow()
        attributes = call.part("endpoint")
        columns, extra = rows.split_extra(attributes, COLUMNS)
        row: Row = {
            "region_id": None,
            "enabled": True,
            **columns,
            "id": self._service.new_id(),
            "extra": {name: extra[name] for name in extra if name not in UNSETTABLE},
        }
        endpoints.check_url(row["url"])
        async with self._database.write() as db:
            await self._apply_legacy_region(db, attributes, row)
            await endpoints.check_references(db, row)
            await rows.insert(db, endpoints.TABLE, row)
        return {"endpoint": render(call, row)}

    async def _apply_legacy_region(self, db: Connection, attributes: Row, row: Row) -> None:
        """Apply the legacy v2 `region` attribute, creating the region if it is missing."""
        name = attributes.get("region")
        if not name or attributes.get("region_id"):
            return
        row["region_id"] = name
        if await rows.by_id(db, regions.TABLE, name) is None:
            new = {"id": name, "description": "", "parent_region_id": None, "extra": {}}
            await regions.create(db, new)

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Show an endpoint."""
        call.allow()
        async with self._database.read() as db:
            row = await endpoints.get(db, call.variables["endpoint_id"])
        return {"endpoint": render(call, row)}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Update an endpoint."""
        call.allow()
        attributes = call.part("endpoint")
        changes, extra = rows.split_extra(attributes, COLUMNS)
        if "url" in changes:
            endpoints.check_url(changes["url"])
        async with self._database.write() as db:
            row = await endpoints.get(db, call.variables["endpoint_id"])
            await self._apply_legacy_region(db, attributes, changes)
            await endpoints.check_references(db, changes)
            new_extra = {name: extra[name] for name in extra if name not in UNSETTABLE}
            changes["extra"] = {**row["extra"], **new_extra}
            await rows.update(db, endpoints.TABLE, row["id"], changes)
        return {"endpoint": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete an endpoint."""
        call.allow()
        async with self._database.write() as db:
            await endpoints.delete(db, await endpoints.get(db, call.variables["endpoint_id"]))
