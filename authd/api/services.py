"""Keystone API for `/v3/services`."""

from __future__ import annotations

from typing import Any

from authd.catalog import services
from authd.service import Service
from core.api.call import ApiRequest
from core.api.listing import collection
from core.api.route import Route
from core.api.schema import Attributes, ObjectSchema, boolean, nullable, text
from core.sql import rows
from core.sql.rows import Row

ATTRIBUTES: Attributes = {
    "type": text(1, 255),
    "name": text(0, 255),
    "description": nullable(text()),
    "enabled": boolean,
}
CREATE = ObjectSchema({"service": ObjectSchema(ATTRIBUTES, ["type"])}, ["service"], more=False)
UPDATE = ObjectSchema(
    {"service": ObjectSchema(ATTRIBUTES, min_properties=1)}, ["service"], more=False
)
COLUMNS = frozenset({"type", "enabled"})
UNSETTABLE = frozenset({"id", "links"})


def render(call: ApiRequest, row: Row) -> dict[str, Any]:
    """Render a service for a response."""
    return {
        "name": "",
        **row["extra"],
        "id": row["id"],
        "type": row["type"],
        "enabled": row["enabled"],
        "links": {"self": call.url("v3", "services", row["id"])},
    }


class Services:
    """Operations on services."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        collection_path, item_path = "/v3/services", "/v3/services/{service_id}"
        return [
            Route("GET", collection_path, "identity:list_services", self.list),
            Route("POST", collection_path, "identity:create_service", self.create, 201, CREATE),
            Route("GET", item_path, "identity:get_service", self.show),
            Route("PATCH", item_path, "identity:update_service", self.update, 200, UPDATE),
            Route("DELETE", item_path, "identity:delete_service", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List services."""
        call.allow()
        filters = call.query.exact("type")
        name = call.query.get("name")
        async with self._database.read() as db:
            service_rows = await rows.filter_by(db, services.TABLE, **filters)
        if name is not None:
            service_rows = [row for row in service_rows if row["extra"].get("name", "") == name]
        return collection(call, "services", service_rows, render, "type")

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create a service."""
        call.allow()
        columns, extra = rows.split_extra(call.part("service"), COLUMNS)
        row: Row = {
            "id": self._service.new_id(),
            "type": columns["type"],
            "enabled": columns.get("enabled", True),
            "extra": {name: extra[name] for name in extra if name not in UNSETTABLE},
        }
        async with self._database.write() as db:
            await rows.insert(db, services.TABLE, row)
        return {"service": render(call, row)}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Show a service."""
        call.allow()
        async with self._database.read() as db:
            row = await services.get(db, call.variables["service_id"])
        return {"service": render(call, row)}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Update a service."""
        call.allow()
        changes, extra = rows.split_extra(call.part("service"), COLUMNS)
        async with self._database.write() as db:
            row = await services.get(db, call.variables["service_id"])
            new_extra = {name: extra[name] for name in extra if name not in UNSETTABLE}
            changes["extra"] = {**row["extra"], **new_extra}
            await rows.update(db, services.TABLE, row["id"], changes)
        return {"service": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a service and its endpoints."""
        call.allow()
        async with self._database.write() as db:
            await services.delete(db, await services.get(db, call.variables["service_id"]))
