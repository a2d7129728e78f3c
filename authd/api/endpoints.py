"""Keystone API for `/v3/endpoints`."""

from __future__ import annotations

from functools import partial
from typing import TypedDict

from authd.api.attributes import IdText, Interface, extra_attributes
from authd.api.resource import Resource, crud_routes
from authd.catalog import endpoints, regions
from authd.default_endpoints import DEFAULT_URL, url_for
from authd.service import Service
from authd.tables.catalog import EndpointRow, RegionRow
from core.api.call import ApiRequest
from core.api.fields import NOT_EMPTY, ShortText, Url
from core.api.listing import select_by_query, stored_collection
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection

RESERVED = frozenset(
    {"service_id", "interface", "url", "region", "region_id", "enabled", DEFAULT_URL}
)


class _Optional(TypedDict, total=False):
    region: ShortText | None
    region_id: ShortText | None
    enabled: bool
    name: ShortText | None
    description: str | None


class _NewEndpoint(_Optional):
    service_id: IdText
    interface: Interface
    url: Url


class _EndpointChanges(_Optional, total=False):
    service_id: IdText
    interface: Interface
    url: Url


CREATE_BODY = wrapped("endpoint", _NewEndpoint)
UPDATE_BODY = wrapped("endpoint", _EndpointChanges, NOT_EMPTY)


def render(service: Service, call: ApiRequest, row: EndpointRow) -> JsonObject:
    """Render an endpoint for a response. `region` is the legacy name of `region_id`."""
    return {
        **extra_attributes(row["extra"], RESERVED),
        "id": row["id"],
        "service_id": row["service_id"],
        "interface": row["interface"],
        "url": url_for(row, service.origins(call)),
        "region": row["region_id"],
        "region_id": row["region_id"],
        "enabled": row["enabled"],
        "links": {"self": call.url("v3", "endpoints", row["id"])},
    }


class Endpoints(Resource):
    """Operations on endpoints."""

    def routes(self) -> list[Route]:
        return crud_routes(self, "/v3/endpoints", "endpoint", CREATE_BODY, UPDATE_BODY)

    async def list(self, call: ApiRequest) -> JsonObject:
        """List endpoints."""
        call.allow()
        statement = select_by_query(
            endpoints.TABLE, call.query, "interface", "service_id", "region_id"
        )
        view = partial(render, self._service)
        return await stored_collection(self._database, call, "endpoints", statement, view, "url")

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create an endpoint."""
        call.allow()
        attributes = call.body_as(_NewEndpoint)
        row: EndpointRow = {
            "id": self._service.new_id(),
            "service_id": attributes["service_id"],
            "region_id": attributes.get("region_id"),
            "interface": attributes["interface"],
            "url": attributes["url"],
            "enabled": attributes.get("enabled", True),
            "extra": extra_attributes(attributes, RESERVED) | {DEFAULT_URL: None},
        }
        endpoints.check_url(row["url"])
        async with self._database.write() as db:
            await self._apply_legacy_region(db, attributes, row)
            await endpoints.check_references(db, row)
            await rows.insert(db, endpoints.TABLE, row)
        return {"endpoint": render(self._service, call, row)}

    async def _apply_legacy_region(
        self, db: Connection, attributes: _Optional, row: EndpointRow
    ) -> None:
        """Apply the legacy v2 `region` attribute, creating the region if it is missing."""
        name = attributes.get("region")
        if not name or attributes.get("region_id"):
            return
        row["region_id"] = name
        if await rows.by_id(db, regions.TABLE, name) is None:
            new: RegionRow = {"id": name, "description": "", "parent_region_id": None, "extra": {}}
            await regions.create(db, new)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show an endpoint."""
        call.allow()
        async with self._database.read() as db:
            row = await endpoints.get(db, call.variables["endpoint_id"])
        return {"endpoint": render(self._service, call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update an endpoint."""
        call.allow()
        attributes = call.body_as(_EndpointChanges)
        if "url" in attributes:
            endpoints.check_url(attributes["url"])
        async with self._database.write() as db:
            row = await endpoints.get(db, call.variables["endpoint_id"])
            updated: EndpointRow = {
                "id": row["id"],
                "service_id": attributes.get("service_id", row["service_id"]),
                "region_id": attributes.get("region_id", row["region_id"]),
                "interface": attributes.get("interface", row["interface"]),
                "url": attributes.get("url", row["url"]),
                "enabled": attributes.get("enabled", row["enabled"]),
                "extra": row["extra"] | extra_attributes(attributes, RESERVED),
            }
            if "url" in attributes:
                updated["extra"][DEFAULT_URL] = None
            await self._apply_legacy_region(db, attributes, updated)
            await endpoints.check_references(db, updated)
            await rows.update(db, endpoints.TABLE, row["id"], updated)
        return {"endpoint": render(self._service, call, updated)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete an endpoint."""
        call.allow()
        async with self._database.write() as db:
            await endpoints.delete(db, await endpoints.get(db, call.variables["endpoint_id"]))
