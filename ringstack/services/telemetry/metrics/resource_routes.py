"""Resource endpoints: `/v1/resource/{type}` and `/v1/search/resource/{type}`."""

from __future__ import annotations

import hashlib
from functools import partial
from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.route import Route
from core.auth.service_token import SERVICE
from core.sql import rows
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.metrics import (
    conditions,
    filter_parser,
    metrics,
    quota,
    resources,
)
from ringstack.services.telemetry.metrics.arguments import flag
from ringstack.services.telemetry.metrics.creator import creator_columns, creator_of, visible
from ringstack.services.telemetry.metrics.fault import MetricFault
from ringstack.services.telemetry.metrics.paging import next_link, parse_page
from ringstack.services.telemetry.metrics.resource_id import id_validator
from ringstack.services.telemetry.metrics.resource_types import require_type
from ringstack.services.telemetry.metrics.search import Search
from ringstack.services.telemetry.metrics.validators import body_of
from ringstack.services.telemetry.service import Component
from ringstack.services.telemetry.tables.metric import ResourceRow, ResourceTypeRow

RESOURCES = tables.resource

COLLECTION_PATH = "/v1/resource/{type}"
ITEM_PATH = f"{COLLECTION_PATH}/{{id}}"
BODY_BYTES_MAX = 1 << 20
DELETE_BATCH_SIZE = 200


def etag_of(row: ResourceRow) -> str:
    """Return a resource's ETag."""
    return hashlib.sha256(f"{row['id']}@{row['revision_start_us']}".encode()).hexdigest()[:40]


def headers_of(row: ResourceRow) -> conditions.Headers:
    """Return the ETag and Last-Modified headers for a resource."""
    return conditions.headers(etag_of(row), row["revision_start_us"])


def filter_of(call: ApiRequest) -> Any:
    """Return the search tree from the body or the `filter` parameter, or None.

    Raises:
        Fault: 400 for an invalid filter, or 415 for a wrong content type.
    """
    if call.raw:
        return body_of(call)
    line = call.query.get("filter")
    return filter_parser.parse_filter(line) if line else None


def allow_project(call: ApiRequest, project_id: str | None, resource_type: ResourceTypeRow) -> None:
    """Raise Fault 403 if the caller may not create a resource in the project.

    A resource without a project counts as belonging to the caller's.
    """
    owner = project_id or call.identity.project_id or None
    call.allow("create resource", {"project_id": owner, "resource_type": resource_type["name"]})


class Resources(Component):
    """Handlers for resources."""

    def routes(self) -> list[Route]:
        large = partial(Route, body_bytes_max=BODY_BYTES_MAX)
        search_path = "/v1/search/resource/{type}"
        return [
            Route("GET", COLLECTION_PATH, "list resource", self.index),
            large("POST", COLLECTION_PATH, "create resource", self.create, 201),
            large("DELETE", COLLECTION_PATH, "delete resources", self.delete_matching),
            large("POST", search_path, "search resource", self.search, audit="none"),
            Route("GET", ITEM_PATH, "get resource", self.show),
            large("PATCH", ITEM_PATH, "update resource", self.update),
            Route("DELETE", ITEM_PATH, "delete resource", self.delete, 204),
            Route("GET", f"{ITEM_PATH}/history", "get resource", self.history),
        ]

    def _now_ns(self) -> int:
        return self._service.now_us() * 1000

    async def _list_page(
        self, call: ApiRequest, tree: Any, *, history_of: str | None = None
    ) -> ApiResponse:
        """Return a page of a type's visible resources, or of one resource's history."""
        history = history_of is not None or flag(call, "history")
        details, page = flag(call, "details"), parse_page(call, *resources.SORTS)
        only = call.query.values("attrs")
        async with self._service.searches.read(self._database) as db:
            resource_type = await require_type(db, call.variables["type"])
            project = RESOURCES.c.project_id == call.identity.project_id
            is_visible = visible(call, call.rule, RESOURCES, project)
            if history_of is not None:
                is_visible &= RESOURCES.c.id == history_of
            field_of = resources.fields_of(resource_type, creator_of(call.identity), self._now_ns())
            condition = sa.and_(is_visible, resources.of_type(resource_type))
            if tree is not None:
                condition = sa.and_(condition, Search(field_of).condition(tree))
            resource_rows = await resources.list_page(
                db, field_of, condition, page, history=history
            )
            body = await resources.render_resources(
                db, resource_type, resource_rows, details=details, only=only
            )
        link = next_link(call, page, resource_rows, partial(resources.marker_of, history=history))
        return ApiResponse(body, headers=link)

    async def index(self, call: ApiRequest) -> ApiResponse:
        """List the resources of a type."""
        return await self._list_page(call, None)

    async def search(self, call: ApiRequest) -> ApiResponse:
        """List the resources that match a search query."""
        return await self._list_page(call, filter_of(call))

    async def history(self, call: ApiRequest) -> ApiResponse:
        """List the revisions of a resource that are visible to the caller."""
        async with self._database.read() as db:
            _, row = await resources.load_allowed(db, call)
        return await self._list_page(call, None, history_of=row["id"])

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Create a resource."""
        async with self._database.read() as db:
            resource_type = await require_type(db, call.variables["type"])
        id_check = id_validator(creator_of(call.identity))
        values = resources.parse_body(body_of(call), resource_type, self._now_ns(), id_check)
        allow_project(call, values.get("project_id"), resource_type)
        async with self._database.write() as db:
            await quota.check(db, call)
            resource_type = await require_type(db, resource_type["name"])
            row = await resources.create(
                self._service, db, resource_type["name"], creator_columns(call.identity), values
            )
            (body,) = await resources.render_resources(db, resource_type, [row])
        location = ("Location", call.url("v1", "resource", resource_type["name"], row["id"]))
        return ApiResponse(body, headers=(location, *headers_of(row)))

    async def show(self, call: ApiRequest) -> ApiResponse:
        """Return a resource with its metrics."""
        async with self._database.read() as db:
            resource_type, row = await resources.load_allowed(db, call)
            conditions.check(call.request, etag_of(row), row["revision_start_us"])
            (body,) = await resources.render_resources(db, resource_type, [row])
        return ApiResponse(body, headers=headers_of(row))

    async def update(self, call: ApiRequest) -> ApiResponse:
        """Update a resource, keeping the previous revision in its history."""
        async with self._database.read() as db:
            resource_type, _ = await resources.load_allowed(db, call)
        changes = resources.parse_body(body_of(call), resource_type, self._now_ns())
        async with self._database.write() as db:
            resource_type, row = await resources.load_allowed(db, call)
            conditions.check(call.request, etag_of(row), row["revision_start_us"])
            await quota.check(db, call)
            is_moved = changes.get("project_id", row["project_id"]) != row["project_id"]
            if is_moved and row["creator_user_id"] == SERVICE.user_id:
                reason = "The owner of a resource managed by the metering service cannot be changed"
                raise MetricFault(409, reason)
            if changes.get("project_id") not in {None, row["project_id"]}:
                allow_project(call, changes["project_id"], resource_type)
            row = await resources.change(self._service, db, row, changes)
            (body,) = await resources.render_resources(db, resource_type, [row])
        return ApiResponse(body, headers=headers_of(row))

    async def delete(self, call: ApiRequest) -> None:
        """Delete a resource with its history and metrics."""
        async with self._database.write() as db:
            _, row = await resources.load_allowed(db, call)
            conditions.check(call.request, etag_of(row), row["revision_start_us"])
            removed = await resources.delete(db, [row["id"]])
        await metrics.delete_points(self._service, removed)

    async def delete_matching(self, call: ApiRequest) -> dict[str, int]:
        """Delete all resources that match a query, in batches. An empty query is rejected."""
        tree = filter_of(call)
        if not tree:
            reason = "caution: the query can not be empty, or it will delete entire database"
            raise MetricFault(400, reason)
        count = 0
        async with self._database.read() as db:
            resource_type = await require_type(db, call.variables["type"])
        project = RESOURCES.c.project_id == call.identity.project_id
        is_visible = visible(call, call.rule, RESOURCES, project)
        field_of = resources.fields_of(resource_type, creator_of(call.identity), self._now_ns())
        filters = is_visible, resources.CURRENT, resources.of_type(resource_type)
        matching = sa.select(RESOURCES.c.id).where(*filters, Search(field_of).condition(tree))
        # Scan without holding the write lock. Each batch is rechecked before deletion.
        async with self._service.searches.read(self._database) as db:
            names = await rows.fetch_values(db, matching)
        for at in range(0, len(names), DELETE_BATCH_SIZE):
            batch_query = matching.where(RESOURCES.c.id.in_(names[at : at + DELETE_BATCH_SIZE]))
            async with self._database.write() as db:
                batch_ids = await rows.fetch_values(db, batch_query)
                removed = await resources.delete(db, batch_ids)
            await metrics.delete_points(self._service, removed)
            count += len(batch_ids)
        return {"deleted": count}
