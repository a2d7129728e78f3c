"""Keystone API for `/v3/regions`."""

from __future__ import annotations

from typing import TypedDict

from authd.api.attributes import extra_attributes
from authd.api.resource import Resource, crud_routes
from authd.catalog import regions
from authd.tables.catalog import RegionRow
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.fields import NOT_EMPTY, ShortText
from core.api.listing import select_by_query, stored_collection
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.sql.table import Partial

RESERVED = frozenset({"description", "parent_region_id"})


class _Region(TypedDict, total=False):
    id: ShortText
    description: str | None
    parent_region_id: ShortText | None


CREATE_BODY = wrapped("region", _Region)
UPDATE_BODY = wrapped("region", _Region, NOT_EMPTY)


def render(call: ApiRequest, row: RegionRow) -> JsonObject:
    """Render a region for a response."""
    return {
        **row["extra"],
        "id": row["id"],
        "description": row["description"],
        "parent_region_id": row["parent_region_id"],
        "links": {"self": call.url("v3", "regions", row["id"])},
    }


class Regions(Resource):
    """Operations on regions."""

    def routes(self) -> list[Route]:
        item_path = "/v3/regions/{region_id}"
        return [
            *crud_routes(self, "/v3/regions", "region", CREATE_BODY, UPDATE_BODY),
            Route("PUT", item_path, "identity:create_region", self.create, 201, CREATE_BODY),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List regions."""
        call.allow()
        statement = select_by_query(regions.TABLE, call.query, "parent_region_id")
        return await stored_collection(self._database, call, "regions", statement, render)

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a region with a client-chosen or generated ID."""
        call.allow()
        attributes = call.body_as(_Region)
        path_id = call.variables.get("region_id")
        if path_id is not None and attributes.get("id", path_id) != path_id:
            raise bad_request("The ids in the path and in the body differ.")
        row: RegionRow = {
            "id": path_id or attributes.get("id") or self._service.new_id(),
            "description": attributes.get("description") or "",
            "parent_region_id": attributes.get("parent_region_id") or None,
            "extra": extra_attributes(attributes, RESERVED),
        }
        if len(row["id"]) > 255:
            raise bad_request("A region ID must be at most 255 characters long.")
        async with self._database.write() as db:
            await regions.create(db, row)
        return {"region": render(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a region."""
        call.allow()
        async with self._database.read() as db:
            row = await regions.get(db, call.variables["region_id"])
        return {"region": render(call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a region."""
        call.allow()
        attributes = call.body_as(_Region)
        async with self._database.write() as db:
            row = await regions.get(db, call.variables["region_id"])
            if attributes.get("id", row["id"]) != row["id"]:
                raise bad_request("Cannot change region ID.")
            changes: Partial[RegionRow] = {
                "description": attributes.get("description", row["description"]) or "",
                "parent_region_id": attributes.get("parent_region_id", row["parent_region_id"])
                or None,
                "extra": row["extra"] | extra_attributes(attributes, RESERVED),
            }
            await regions.update(db, row, changes)
        return {"region": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a region."""
        call.allow()
        async with self._database.write() as db:
            await regions.delete(db, await regions.get(db, call.variables["region_id"]))
