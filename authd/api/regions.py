"""Keystone API for `/v3/regions`."""

from __future__ import annotations

from typing import Any

from authd.catalog import regions
from authd.service import Service
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.listing import collection
from core.api.route import Route
from core.api.schema import Attributes, ObjectSchema, nullable, text
from core.sql import rows
from core.sql.rows import Row

ATTRIBUTES: Attributes = {
    "id": text(0, 255),
    "description": nullable(text()),
    "parent_region_id": nullable(text(0, 255)),
}
CREATE = ObjectSchema({"region": ObjectSchema(ATTRIBUTES)}, ["region"], more=False)
UPDATE = ObjectSchema(
    {"region": ObjectSchema(ATTRIBUTES, min_properties=1)}, ["region"], more=False
)
COLUMNS = frozenset({"description", "parent_region_id"})
UNSETTABLE = frozenset({"id", "links"})


def render(call: ApiRequest, row: Row) -> dict[str, Any]:
    """Render a region for a response."""
    return {
        **row["extra"],
        "id": row["id"],
        "description": row["description"],
        "parent_region_id": row["parent_region_id"],
        "links": {"self": call.url("v3", "regions", row["id"])},
    }


class Regions:
    """Operations on regions."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        collection_path, item_path = "/v3/regions", "/v3/regions/{region_id}"
        return [
            Route("GET", collection_path, "identity:list_regions", self.list),
            Route("POST", collection_path, "identity:create_region", self.create, 201, CREATE),
            Route("GET", item_path, "identity:get_region", self.show),
            Route("PUT", item_path, "identity:create_region", self.create, 201, CREATE),
            Route("PATCH", item_path, "identity:update_region", self.update, 200, UPDATE),
            Route("DELETE", item_path, "identity:delete_region", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List regions."""
        call.allow()
        async with self._database.read() as db:
            region_rows = await rows.filter_by(
                db, regions.TABLE, **call.query.exact("parent_region_id")
            )
        return collection(call, "regions", region_rows, render)

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create a region with a client-chosen or generated ID."""
        call.allow()
        attributes = call.part("region")
        columns, extra = rows.split_extra(attributes, COLUMNS)
        path_id = call.variables.get("region_id")
        if path_id is not None and attributes.get("id", path_id) != path_id:
            raise bad_request("The ids in the path and in the body differ.")
        row: Row = {
            "id": path_id or attributes.get("id") or self._service.new_id(),
            "description": columns.get("description") or "",
            "parent_region_id": columns.get("parent_region_id") or None,
            "extra": {name: extra[name] for name in extra if name not in UNSETTABLE},
        }
        if len(row["id"]) > 255:
            raise bad_request("A region ID must be at most 255 characters long.")
        async with self._database.write() as db:
            await regions.create(db, row)
        return {"region": render(call, row)}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Show a region."""
        call.allow()
        async with self._database.read() as db:
            row = await regions.get(db, call.variables["region_id"])
        return {"region": render(call, row)}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Update a region."""
        call.allow()
        attributes = call.part("region")
        changes, extra = rows.split_extra(attributes, COLUMNS)
        async with self._database.write() as db:
            row = await regions.get(db, call.variables["region_id"])
            if attributes.get("id", row["id"]) != row["id"]:
                raise bad_request("Cannot change region ID.")
            if "description" in changes:
                changes["description"] = changes["description"] or ""
            if "parent_region_id" in changes:
                changes["parent_region_id"] = changes["parent_region_id"] or None
            new_extra = {name: extra[name] for name in extra if name not in UNSETTABLE}
            changes["extra"] = {**row["extra"], **new_extra}
            await regions.update(db, row, changes)
        return {"region": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a region."""
        call.allow()
        async with self._database.write() as db:
            await regions.delete(db, await regions.get(db, call.variables["region_id"]))
