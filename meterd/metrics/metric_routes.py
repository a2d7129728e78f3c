"""`/v1/metric`, and the same metrics by name below their resource."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.route import Route
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from meterd import tables
from meterd.metrics import creator, measures, metrics, paging, quota, reading, resources
from meterd.metrics.fault import MetricFault
from meterd.metrics.paging import next_link, page_of
from meterd.metrics.resource_id import id_by
from meterd.metrics.validators import body_of, fields, uuid_text
from meterd.service import Service

METRICS = tables.metric
RESOURCES = tables.resource

TOP = "/v1/metric"
ONE = f"{TOP}/{{metric_id}}"
OF_RESOURCE = "/v1/resource/{type}/{id}/metric"
NAMED = f"{OF_RESOURCE}/{{name}}"
FILTERS = ("id", "name", "unit", "archive_policy_name", "resource_id")


class Metrics:
    """Operations on metrics and their measures."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        """What is served."""
        found = [
            Route("GET", TOP, "list metric", self.index),
            Route("POST", TOP, "create metric", self.create, 201),
            Route("GET", OF_RESOURCE, "get resource", self.of_resource),
            Route("POST", OF_RESOURCE, "update resource", self.add, body_bytes_max=1 << 20),
        ]
        for one in (ONE, NAMED):
            found += [
                Route("GET", one, "get metric", self.show),
                Route("DELETE", one, "delete metric", self.delete, 204),
                Route("GET", f"{one}/measures", "get measures", self.measured),
                Route(
                    "POST",
                    f"{one}/measures",
                    "post measures",
                    self.measure,
                    202,
                    body_bytes_max=measures.BODY_BYTES_MAX,
                ),
            ]
        return found

    async def _one(self, db: Connection, call: ApiRequest) -> tuple[Row, Row | None]:
        """The metric of the address and its resource, if the caller may."""
        metric_id = call.variables.get("metric_id")
        if metric_id is not None:
            wanted = METRICS.c.id == uuid_text(metric_id)
            missing = metrics.no_such_metric(metric_id)
        else:
            _, resource = await resources.addressed(db, call)
            name = call.variables["name"]
            wanted = (METRICS.c.resource_id == resource["id"]) & (METRICS.c.name == name)
            missing = metrics.no_such_metric(name)
        row = await rows.fetch_one(db, sa.select(METRICS).where(wanted))
        if row is None:
            raise missing
        same = (RESOURCES.c.id == row["resource_id"], resources.CURRENT)
        owner = await rows.fetch_one(db, sa.select(RESOURCES).where(*same))
        call.allow(None, metrics.facts(row, owner))
        return row, owner

    async def index(self, call: ApiRequest) -> ApiResponse:
        """Metrics that the caller may see."""
        page = page_of(call, "id:asc")
        project = call.identity.project_id
        mine = sa.select(RESOURCES.c.id).where(RESOURCES.c.project_id == project, resources.CURRENT)
        owned = METRICS.c.resource_id.in_(mine)
        wanted = [creator.visible(call, "list metric", METRICS, owned, "resource")]
        wanted += [METRICS.c[name] == value for name, value in call.query.exact(*FILTERS).items()]
        if (made := call.query.get("creator")) is not None:
            wanted.append(creator.column_of(METRICS) == made)
        for name in ("user_id", "project_id"):
            if (value := call.query.get(name)) is not None:
                wanted.append(METRICS.c[f"creator_{name}"] == value)
        if (status := call.query.get("status")) not in {None, "active"}:
            if status != "delete":
                raise MetricFault(400, "Invalid input: not a valid value @ data['status']")
            wanted.append(sa.false())  # what is deleted is gone at once
        async with self._database.read() as db:
            found = await self._page(db, page, wanted)
            policies = await metrics.policies_of(db, found)
        shown = [metrics.shown(row, policies[row["archive_policy_name"]]) for row in found]
        return ApiResponse(shown, headers=next_link(call, page, found, lambda row: str(row["id"])))

    @staticmethod
    async def _page(
        db: Connection, page: paging.Page, wanted: list[sa.ColumnElement[bool]]
    ) -> list[Row]:
        def column_of(name: str) -> sa.ColumnElement[Any]:
            if name == "creator":
                return creator.column_of(METRICS)
            if name not in FILTERS:
                raise paging.invalid(f"Sort key supplied is invalid: {name[:80]}")
            return METRICS.c[name]

        keys = paging.keys_of(page.sorts, ("id",), column_of)
        if page.marker is not None:
            values = sa.select(*(key.column.label(f"k{at}") for at, key in enumerate(keys)))
            same = values.where(METRICS.c.id == page.marker, *wanted)
            marker = (await db.execute(same)).first()
            if marker is None:
                raise paging.invalid(f"Invalid marker: `{page.marker[:80]}'")
            wanted = [*wanted, paging.behind(keys, marker)]
        order = [part for key in keys for part in key.order()]
        statement = sa.select(METRICS).where(*wanted).order_by(*order)
        return await rows.fetch_all(db, statement.limit(page.limit))

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Keep a metric, alone or of a resource."""
        asking = creator.creator_of(call.identity)
        known = {"name": metrics.metric_name, "resource_id": id_by(asking), **metrics.DEFINITION}
        given = fields(known)(body_of(call), ())
        call.allow()
        name, owner = given.get("name"), given.get("resource_id")
        if owner is not None and name is None:
            reason = "Name cannot be null if resource_id is not null"
            told = {"cause": "Attribute value error", "detail": "name", "reason": reason}
            raise MetricFault(400, told)
        async with self._database.write() as db:
            await quota.check(db, call)
            if owner is not None:
                same = (RESOURCES.c.id == owner, resources.CURRENT)
                resource = await rows.fetch_one(db, sa.select(RESOURCES).where(*same))
                if resource is None:
                    raise resources.no_such_resource(owner)
                call.allow("update resource", resources.facts(resource))
            made_by = creator.made_by(call.identity)
            try:
                (row,) = await metrics.create(
                    self._service, db, made_by, [metrics.New(name, owner, given)]
                )
            except MetricFault as fault:
                if fault.status != 409:
                    raise
                told = {"cause": "Named metric already exists", "detail": name}
                raise MetricFault(400, told) from None
        return ApiResponse(
            metrics.shown(row), headers=(("Location", call.url("v1", "metric", row["id"])),)
        )

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """One, with its policy and its resource."""
        async with self._database.read() as db:
            row, owner = await self._one(db, call)
            policies = await metrics.policies_of(db, [row])
        shown = metrics.shown(row, policies[row["archive_policy_name"]])
        del shown["resource_id"]
        return shown | {"resource": None if owner is None else resources.shown(owner, {}, None)}

    async def delete(self, call: ApiRequest) -> None:
        """Forget one and its measures."""
        async with self._database.write() as db:
            row, _ = await self._one(db, call)
            await rows.delete(db, METRICS, METRICS.c.id == row["id"])
        await metrics.forget(self._service, [row["id"]])

    async def _shown_of(self, db: Connection, resource: Row) -> list[dict[str, Any]]:
        found = (await metrics.of_resources(db, [resource["id"]])).get(resource["id"], [])
        policies = await metrics.policies_of(db, found)
        return [metrics.shown(row, policies[row["archive_policy_name"]]) for row in found]

    async def of_resource(self, call: ApiRequest) -> list[dict[str, Any]]:
        """All metrics of a resource."""
        async with self._database.read() as db:
            _, resource = await resources.addressed(db, call)
            call.allow(None, resources.facts(resource))
            return await self._shown_of(db, resource)

    async def add(self, call: ApiRequest) -> list[dict[str, Any]]:
        """Give a resource more metrics."""
        async with self._database.read() as db:
            _, resource = await resources.addressed(db, call)
            call.allow(None, resources.facts(resource))
        wanted = metrics.BY_NAME(body_of(call), ())
        async with self._database.write() as db:
            _, resource = await resources.addressed(db, call)
            call.allow(None, resources.facts(resource))
            await quota.check(db, call)
            await metrics.attach(self._service, db, resource, wanted)
            return await self._shown_of(db, resource)

    async def measure(self, call: ApiRequest) -> None:
        """Keep measures of a metric."""
        async with self._database.read() as db:
            row, _ = await self._one(db, call)
            policies = await metrics.policies_of(db, [row])
        reader = measures.Reader(self._service.now_us() * 1000)
        points = await reader.points(body_of(call))
        await measures.keep(self._service, {row["id"]: row}, policies, {row["id"]: points})

    async def measured(self, call: ApiRequest) -> bytes:
        """What a metric was, in steps."""
        async with self._database.read() as db:
            row, _ = await self._one(db, call)
            policies = await metrics.policies_of(db, [row])
        return await reading.of_metric(
            self._service, call, row, policies[row["archive_policy_name"]]
        )
