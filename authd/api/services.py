"""Keystone API for `/v3/services`."""

from __future__ import annotations

from typing import TypedDict

from authd.api.attributes import RequiredText, extra_attributes
from authd.api.resource import Resource, crud_routes
from authd.catalog import services
from authd.tables.catalog import ServiceRow
from core.api.call import ApiRequest
from core.api.fields import NOT_EMPTY, ShortText
from core.api.listing import select_by_query, stored_collection
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.paging import RowFilter
from core.sql.table import Partial

RESERVED = frozenset({"type", "enabled"})


class _Optional(TypedDict, total=False):
    name: ShortText
    description: str | None
    enabled: bool


class _NewService(_Optional):
    type: RequiredText


class _ServiceChanges(_Optional, total=False):
    type: RequiredText


CREATE_BODY = wrapped("service", _NewService)
UPDATE_BODY = wrapped("service", _ServiceChanges, NOT_EMPTY)


def render(call: ApiRequest, row: ServiceRow) -> JsonObject:
    """Render a service for a response."""
    return {
        "name": "",
        **row["extra"],
        "id": row["id"],
        "type": row["type"],
        "enabled": row["enabled"],
        "links": {"self": call.url("v3", "services", row["id"])},
    }


class Services(Resource):
    """Operations on services."""

    def routes(self) -> list[Route]:
        return crud_routes(self, "/v3/services", "service", CREATE_BODY, UPDATE_BODY)

    async def list(self, call: ApiRequest) -> JsonObject:
        """List services."""
        call.allow()
        name = call.query.get("name")
        statement = select_by_query(services.TABLE, call.query, "type")
        name_filter = RowFilter[ServiceRow](
            lambda row: name in (None, row["extra"].get("name", ""))
        )
        return await stored_collection(
            self._database, call, "services", statement, render, "type", row_filter=name_filter
        )

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a service."""
        call.allow()
        attributes = call.body_as(_NewService)
        row: ServiceRow = {
            "id": self._service.new_id(),
            "type": attributes["type"],
            "enabled": attributes.get("enabled", True),
            "extra": extra_attributes(attributes, RESERVED),
        }
        async with self._database.write() as db:
            await rows.insert(db, services.TABLE, row)
        return {"service": render(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a service."""
        call.allow()
        async with self._database.read() as db:
            row = await services.get(db, call.variables["service_id"])
        return {"service": render(call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a service."""
        call.allow()
        attributes = call.body_as(_ServiceChanges)
        async with self._database.write() as db:
            row = await services.get(db, call.variables["service_id"])
            changes: Partial[ServiceRow] = {
                "type": attributes.get("type", row["type"]),
                "enabled": attributes.get("enabled", row["enabled"]),
                "extra": row["extra"] | extra_attributes(attributes, RESERVED),
            }
            await rows.update(db, services.TABLE, row["id"], changes)
        return {"service": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a service and its endpoints."""
        call.allow()
        async with self._database.write() as db:
            await services.delete(db, await services.get(db, call.variables["service_id"]))
