"""Metric endpoints: `/v1/metric` by ID, and by name under the owning resource."""

from __future__ import annotations

from functools import partial
from typing import Annotated, Any, NotRequired

import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.paging import by_name
from core.api.route import Route
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import fetch_page
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.metrics import (
    creator,
    measures,
    metrics,
    paging,
    quota,
    reading,
    resources,
    validators,
)
from ringstack.services.telemetry.metrics.fault import MetricFault
from ringstack.services.telemetry.metrics.paging import next_link, parse_page
from ringstack.services.telemetry.metrics.resource_id import id_validator
from ringstack.services.telemetry.service import Component
from ringstack.services.telemetry.tables.metric import MetricRow, ResourceRow

METRICS = tables.metric
RESOURCES = tables.resource

COLLECTION_PATH = "/v1/metric"
ITEM_PATH = f"{COLLECTION_PATH}/{{metric_id}}"
RESOURCE_METRICS_PATH = "/v1/resource/{type}/{id}/metric"
NAMED_METRIC_PATH = f"{RESOURCE_METRICS_PATH}/{{name}}"
SORTS = by_name(
    METRICS.c.id,
    METRICS.c.name,
    METRICS.c.unit,
    METRICS.c.archive_policy_name,
    METRICS.c.resource_id,
    creator=creator.column_of(METRICS),
)
FILTERS = SORTS | by_name(
    user_id=METRICS.c.creator_user_id, project_id=METRICS.c.creator_project_id
)


class CreateBody(metrics.NamedDefinition):
    """The body that creates a metric. The validator of `resource_id` depends on the caller."""

    resource_id: NotRequired[Annotated[str, validators.unchecked]]


class Metrics(Component):
    """Handlers for metrics and their measures."""

    def routes(self) -> list[Route]:
        large = partial(Route, body_bytes_max=1 << 20)
        bulk = partial(Route, body_bytes_max=measures.BODY_BYTES_MAX, audit="none")
        all_routes = [
            Route("GET", COLLECTION_PATH, "list metric", self.index),
            Route("POST", COLLECTION_PATH, "create metric", self.create, 201),
            Route("GET", RESOURCE_METRICS_PATH, "get resource", self.list_for_resource),
            large("POST", RESOURCE_METRICS_PATH, "update resource", self.add),
        ]
        for metric_path in (ITEM_PATH, NAMED_METRIC_PATH):
            all_routes += [
                Route("GET", metric_path, "get metric", self.show),
                Route("DELETE", metric_path, "delete metric", self.delete, 204),
                Route("GET", f"{metric_path}/measures", "get measures", self.get_measures),
                bulk("POST", f"{metric_path}/measures", "post measures", self.post_measures, 202),
            ]
        return all_routes

    async def _load_addressed(
        self, db: Connection, call: ApiRequest
    ) -> tuple[MetricRow, ResourceRow | None]:
        """Return the metric in the path and its resource, after checking policy."""
        if (name := call.variables.get("metric_id")) is not None:
            row = await rows.first_by(db, METRICS, id=validators.uuid_text(name) or "")
        else:
            _, resource = await resources.load_from_path(db, call)
            name = call.variables["name"]
            row = await rows.first_by(db, METRICS, resource_id=resource["id"], name=name)
        if row is None:
            raise metrics.no_such_metric(name)
        owner = await resources.current(db, row["resource_id"]) if row["resource_id"] else None
        call.allow(None, metrics.policy_target(row, owner))
        return row, owner

    async def index(self, call: ApiRequest) -> ApiResponse:
        """List the metrics visible to the caller."""
        page = parse_page(call, "id:asc")
        project = call.identity.project_id
        project_resources = sa.select(RESOURCES.c.id).where(
            RESOURCES.c.project_id == project, resources.CURRENT
        )
        owned = METRICS.c.resource_id.in_(project_resources)
        conditions = [creator.visible(call, "list metric", METRICS, owned, "resource")]
        conditions += [FILTERS[name] == value for name, value in call.query.exact(*FILTERS).items()]
        if (status := call.query.get("status")) not in {None, "active"}:
            if status != "delete":
                raise MetricFault(400, "Invalid input: not a valid value @ data['status']")
            # Metrics are deleted immediately, so none has this status.
            conditions.append(sa.false())
        async with self._database.read() as db:
            metric_rows = await self._page(db, page, conditions)
            body = await _render_metrics(db, metric_rows)
        return ApiResponse(body, headers=next_link(call, page, metric_rows, lambda row: row["id"]))

    @staticmethod
    async def _page(
        db: Connection, page: paging.Page, conditions: list[sa.ColumnElement[bool]]
    ) -> list[MetricRow]:
        def column_of(name: str) -> sa.ColumnElement[Any]:
            if name not in SORTS:
                raise paging.invalid(f"Sort key supplied is invalid: {name[:80]}")
            return SORTS[name]

        request = paging.page_request(page, ("id",), column_of)
        statement, is_marker = sa.select(METRICS).where(*conditions), METRICS.c.id == page.marker
        return (await fetch_page(db, statement, request, is_marker=is_marker)).rows

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Create a metric, optionally attached to a resource."""
        parse_id = id_validator(creator.creator_of(call.identity))
        body = validators.typed_fields(CreateBody, resource_id=parse_id)(
            validators.body_of(call), ()
        )
        call.allow()
        name, owner = body.get("name"), body.get("resource_id")
        if owner is not None and name is None:
            reason = "Name cannot be null if resource_id is not null"
            description = {"cause": "Attribute value error", "detail": "name", "reason": reason}
            raise MetricFault(400, description)
        async with self._database.write() as db:
            await quota.check(db, call)
            if owner is not None:
                resource = await resources.current(db, owner)
                if resource is None:
                    raise resources.no_such_resource(owner)
                call.allow("update resource", resources.policy_target(resource))
            created_by = creator.creator_columns(call.identity)
            new = metrics.NewMetric(name, owner, body)
            try:
                (row,) = await metrics.create(self._service, db, created_by, [new])
            except MetricFault as fault:
                if fault.status != 409:
                    raise
                cause = "Named metric already exists"
                raise MetricFault(400, {"cause": cause, "detail": name}) from None
        headers = (("Location", call.url("v1", "metric", row["id"])),)
        return ApiResponse(metrics.render_metric(row), headers=headers)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return a metric with its archive policy and resource."""
        async with self._database.read() as db:
            row, owner = await self._load_addressed(db, call)
            (body,) = await _render_metrics(db, [row])
        del body["resource_id"]
        return body | {"resource": resources.render_owner(owner)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a metric and its measures."""
        async with self._database.write() as db:
            row, _ = await self._load_addressed(db, call)
            await rows.delete(db, METRICS, METRICS.c.id == row["id"])
        await metrics.delete_points(self._service, [row["id"]])

    async def list_for_resource(self, call: ApiRequest) -> list[JsonObject]:
        """List a resource's metrics."""
        async with self._database.read() as db:
            _, resource = await resources.load_allowed(db, call)
            owned = await metrics.fetch_in_batches(db, "resource_id", [resource["id"]])
            return await _render_metrics(db, owned)

    async def add(self, call: ApiRequest) -> list[JsonObject]:
        """Add metrics to a resource."""
        async with self._database.read() as db:
            await resources.load_allowed(db, call)
        new_metrics = metrics.BY_NAME(validators.body_of(call), ())
        async with self._database.write() as db:
            _, resource = await resources.load_allowed(db, call)
            await quota.check(db, call)
            await metrics.attach(self._service, db, resource, new_metrics)
            owned = await metrics.fetch_in_batches(db, "resource_id", [resource["id"]])
            return await _render_metrics(db, owned)

    async def post_measures(self, call: ApiRequest) -> None:
        """Store measures for a metric."""
        async with self._database.read() as db:
            row, _ = await self._load_addressed(db, call)
            policies = await metrics.policies_of(db, [row])
        parser = measures.MeasuresParser(self._service.now_us() * 1000)
        points = await parser.parse(validators.body_of(call))
        await measures.store_points(self._service, {row["id"]: row}, policies, {row["id"]: points})

    async def get_measures(self, call: ApiRequest) -> bytes:
        """Return a metric's aggregated measures as JSON."""
        async with self._database.read() as db:
            row, _ = await self._load_addressed(db, call)
            policies = await metrics.policies_of(db, [row])
        policy = policies[row["archive_policy_name"]]
        return await reading.metric_measures(self._service, call, row, policy)


async def _render_metrics(db: Connection, metric_rows: list[MetricRow]) -> list[JsonObject]:
    policies = await metrics.policies_of(db, metric_rows)
    return [metrics.render_metric(row, policies[row["archive_policy_name"]]) for row in metric_rows]
