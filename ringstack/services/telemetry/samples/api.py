"""Read-only endpoints `/v2/resources`, `/v2/meters` and `/v2/samples`.

The policy rules of the Metric API control access.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlencode

import sqlalchemy as sa

from core.api.app import ApiConventions
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.route import OWN, PUBLIC, Route
from core.json_types import JsonObject
from core.service.definition import ApiDefinition
from core.sql import rows
from core.timestamps import format_naive_short
from ringstack.services.telemetry.alarms.api.discovery import Discovery
from ringstack.services.telemetry.alarms.attribute import parse_value
from ringstack.services.telemetry.alarms.definition import Duration
from ringstack.services.telemetry.alarms.fault import error_response, invalid, not_implemented
from ringstack.services.telemetry.alarms.query import Condition
from ringstack.services.telemetry.collection.resource_registry import METRICS, RESOURCES
from ringstack.services.telemetry.metrics.rules import POLICY
from ringstack.services.telemetry.samples import messages, view
from ringstack.services.telemetry.samples.selection import (
    END_US,
    Selection,
    limit_of,
    parse_selection,
)
from ringstack.services.telemetry.service import Component, Service

PREFIX = "/metering"
NOT_IMPLEMENTED = ("/v2/query", "/v2/events", "/v2/event_types", "/v2/alarms")
METERS_MAX = 5000  # Maximum number of meters whose samples one request may read.
GROUPS = ("project_id", "resource_id", "source", "user_id")
SAMPLE = re.compile(r"([0-9a-f-]{36})-([0-9]{1,19})")
JOINED = RESOURCES.join(METRICS, METRICS.c.resource_id == RESOURCES.c.id)
METERS = sa.select(
    RESOURCES, METRICS.c.id.label("metric_id"), METRICS.c.name.label("meter"), METRICS.c.unit
).select_from(JOINED)
ORDER = RESOURCES.c.id, METRICS.c.name
CAPABILITIES = {
    "api": {
        **{
            f"{collection}:query:{how}": True
            for collection in ("meters", "resources", "samples", "statistics")
            for how in ("simple", "metadata")
        },
        "samples:query:complex": False,
        "statistics:groupby": True,
        "statistics:aggregation:standard": True,
        **{f"statistics:aggregation:selectable:{name}": True for name in view.FUNCTIONS},
        "statistics:aggregation:selectable:cardinality": False,
    },
    "storage": {"storage:production_ready": True},
}


class Samples(Component):
    """Request handlers of the Ceilometer API v2."""

    def routes(self) -> list[Route]:
        """Return the routes of the API."""
        return [
            Route("GET", "/", PUBLIC, Discovery.versions),
            Route("GET", "/v2/capabilities", OWN, self.capabilities),
            Route("GET", "/v2/resources", "list resource", self.resources),
            Route("GET", "/v2/resources/{resource_id}", "get resource", self.resource),
            Route("GET", "/v2/meters", "list metric", self.meters),
            Route("GET", "/v2/meters/{name}", "get measures", self.legacy_samples),
            Route("POST", "/v2/meters/{name}", OWN, self.post, audit="none"),
            Route("GET", "/v2/meters/{name}/statistics", "get measures", self.statistics),
            Route("GET", "/v2/samples", "get measures", self.samples),
            Route("GET", "/v2/samples/{sample_id}", "get measures", self.sample),
        ]

    async def capabilities(self, call: ApiRequest) -> JsonObject:
        """Return the supported query features."""
        del call
        return CAPABILITIES

    async def post(self, call: ApiRequest) -> None:
        """Reject new samples, because this API is read-only."""
        del call
        raise not_implemented("This API is read-only: send measures to the Metric API instead.")

    async def _rows(self, statement: sa.Select[*tuple[Any, ...]]) -> list[view.MeterRow]:
        async with self._service.database.read() as db:
            return await rows.fetch_as(db, view.MeterRow, statement)

    async def resources(self, call: ApiRequest) -> list[JsonObject]:
        """List the resources that existed in the time range, with links to their meters."""
        selected = parse_selection(call, "limit", "meter_links")
        links = call.query.boolean("meter_links") is not False
        return await self._resources(call, _active_in_range(selected), limit_of(call), links=links)

    async def resource(self, call: ApiRequest) -> JsonObject:
        """Return one resource by its ID."""
        name = call.variables["resource_id"]
        conditions = _active_in_range(parse_selection(call))
        conditions.append(RESOURCES.c.original_resource_id == name)
        matches = await self._resources(call, conditions, 1, links=True)
        return _first_or_404(call, matches, "Resource", name)

    async def _resources(
        self, call: ApiRequest, conditions: Sequence[Condition], limit: int, *, links: bool
    ) -> list[JsonObject]:
        first = sa.select(RESOURCES.c.id).select_from(JOINED).where(*conditions).distinct()
        async with self._service.database.read() as db:
            ids = await rows.fetch_values(db, first.order_by(ORDER[0]).limit(limit))
        by_name: dict[str, JsonObject] = {}
        statement = METERS.where(*conditions, RESOURCES.c.id.in_(ids)).order_by(*ORDER)
        for row in await self._rows(statement):
            name = row["original_resource_id"]
            if name not in by_name:
                by_name[name] = view.owner(row) | {
                    "metadata": view.metadata(row),
                    "first_sample_timestamp": format_naive_short(row["started_us"]),
                    "last_sample_timestamp": format_naive_short(row["ended_us"]),
                    "links": [{"rel": "self", "href": call.url("v2", "resources", name)}],
                }
            if links:
                query = urlencode({"q.field": "resource_id", "q.value": name})
                href = f"{call.url('v2', 'meters', row['meter'])}?{query}"
                by_name[name]["links"].append({"rel": row["meter"], "href": href})
        return list(by_name.values())

    async def meters(self, call: ApiRequest) -> list[JsonObject]:
        """List the meters of each resource, or each meter name once if `unique` is set."""
        conditions = _active_in_range(parse_selection(call, "limit", "unique"))
        limit = limit_of(call)
        if not call.query.flag("unique"):
            meter_rows = await self._rows(METERS.where(*conditions).order_by(*ORDER).limit(limit))
            return [view.meter(row) for row in meter_rows]
        names = sa.select(METRICS.c.name, METRICS.c.unit).select_from(JOINED).where(*conditions)
        null_owner = dict.fromkeys((*GROUPS, "meter_id"))
        statement = names.distinct().order_by(METRICS.c.name).limit(limit)
        async with self._service.database.read() as db:
            units = await rows.fetch_tuples(db, statement)
        return [
            {"name": name, "unit": unit, **null_owner, "type": view.type_of(name or "")}
            for name, unit in units
        ]

    async def _select_meters(
        self, call: ApiRequest, selected: Selection
    ) -> dict[str, view.MeterRow]:
        """Return the selected meters by metric ID, or raise a 400 fault if too many."""
        statement = METERS.where(*selected.conditions).order_by(*ORDER).limit(METERS_MAX + 1)
        if "name" in call.variables:
            statement = statement.where(METRICS.c.name == call.variables["name"])
        meter_rows = await self._rows(statement)
        if len(meter_rows) > METERS_MAX:
            raise bad_request(f"More than {METERS_MAX} meters match: specify a meter or a project.")
        return {row["metric_id"]: row for row in meter_rows}

    async def _newest(self, call: ApiRequest, selected: Selection, limit: int) -> list[JsonObject]:
        meters = await self._select_meters(call, selected)
        span_ns = selected.start_us * 1000, selected.stop_us * 1000
        request = messages.NewestRequest(list(meters), *span_ns, limit)
        newest_points = await self._service.measures.calculate(messages.NEWEST, request)
        return [view.sample(meters[name], time_ns, value) for time_ns, name, value in newest_points]

    async def samples(self, call: ApiRequest) -> list[JsonObject]:
        """List samples, newest first."""
        return await self._newest(call, parse_selection(call, "limit"), limit_of(call))

    async def legacy_samples(self, call: ApiRequest) -> list[JsonObject]:
        """List the samples of one meter in the legacy sample format."""
        return [view.legacy_sample(sample) for sample in await self.samples(call)]

    async def sample(self, call: ApiRequest) -> JsonObject:
        """Return one sample. Its ID encodes the metric ID and the timestamp."""
        name, conditions = call.variables["sample_id"], parse_selection(call).conditions
        parts, matches = SAMPLE.fullmatch(name), list[JsonObject]()
        if parts is not None and (time_us := int(parts[2]) // 1000) < END_US:
            selected = Selection([*conditions, METRICS.c.id == parts[1]], time_us, time_us + 1)
            matches = [each for each in await self._newest(call, selected, 1) if each["id"] == name]
        return _first_or_404(call, matches, "Sample", name)

    async def statistics(self, call: ApiRequest) -> list[JsonObject]:
        """Return the statistics of one meter, by group and period."""
        selected = parse_selection(call, "groupby", "period", "aggregate.func")
        period_s = parse_value(Duration, "period", call.query.get("period") or "0")
        group_by = _query_values(call, "groupby", GROUPS)
        functions = _query_values(call, "aggregate.func", view.FUNCTIONS)
        meters = await self._select_meters(call, selected)
        keys = {
            name: tuple(view.owner(row)[field] for field in group_by)
            for name, row in meters.items()
        }
        groups = {key: number for number, key in enumerate(dict.fromkeys(keys.values()))}
        numbers = {name: groups[key] for name, key in keys.items()}
        span_ns = selected.start_us * 1000, selected.stop_us * 1000
        request = messages.StatisticsRequest(numbers, *span_ns, period_s * view.SECOND_NS)
        group_fields = [dict(zip(group_by, key, strict=True)) or None for key in groups]
        unit = next((row["unit"] for row in meters.values()), None)
        periods = await self._service.measures.calculate(messages.STATISTICS, request)
        return [
            view.statistics(messages.PointStatistics(*stats), start_ns, period_s, functions)
            | {"groupby": group_fields[group], "unit": unit}
            for group, start_ns, stats in periods
        ]


def _active_in_range(selected: Selection) -> list[Condition]:
    """Return the selection's SQL conditions, limited to resources that existed in its period."""
    still_alive = sa.func.coalesce(RESOURCES.c.ended_us, END_US) >= selected.start_us
    return [*selected.conditions, still_alive, RESOURCES.c.started_us < selected.stop_us]


def _query_values(call: ApiRequest, name: str, allowed: Sequence[str]) -> list[str]:
    """Return the distinct values of a repeatable query parameter.

    Raises:
        Fault: 400 if a value is not allowed.
    """
    values = list(dict.fromkeys(call.query.values(name)))
    for value in values:
        if value not in allowed:
            raise invalid(name, value, f"It should be one of: {', '.join(allowed)}")
    return values


def _first_or_404(
    call: ApiRequest, matches: Sequence[JsonObject], kind: str, name: str
) -> JsonObject:
    """Return the first match, or raise Fault 404 if there is none.

    An item that the caller may not see gets the same 404 as an item that does not exist.
    """
    if not matches:
        call.not_found_is_public = True
        raise Fault(404, f"{kind} {name[:80]} Not Found")
    return matches[0]


API = ApiDefinition[Service](
    PREFIX,
    POLICY,
    lambda service: Samples(service).routes(),
    conventions=ApiConventions(error_response),
    unimplemented=NOT_IMPLEMENTED,
)
