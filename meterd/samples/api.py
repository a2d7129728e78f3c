"""`/v2/resources`, `/v2/meters` and `/v2/samples`: nothing is changed here, and the rules of the Metric API say who sees what."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlencode

import sqlalchemy as sa

from core.api.app import ApiConventions, App, Authenticate
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.route import OWN, PUBLIC, Route, RouteTable
from core.sql import rows
from core.sql.rows import Row
from meterd.alarms.alarms import time_text
from meterd.alarms.api.discovery import Discovery
from meterd.alarms.attribute import integer
from meterd.alarms.definition import YEAR_S
from meterd.alarms.fault import invalid, not_built, refusal
from meterd.alarms.query import Condition
from meterd.collection.resource_registry import METRICS, RESOURCES
from meterd.samples import view
from meterd.samples.messages import NEWEST, SUMMED, Figures, Newest, Summed
from meterd.samples.selection import END_US, Selection, limit_of, selection
from meterd.service import Service

PREFIX = "/metering"
NOT_BUILT = ("/v2/query", "/v2/events", "/v2/event_types", "/v2/alarms")
METERS_MAX = 5000  # whose samples one request is about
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
            f"{what}:query:{how}": True
            for what in ("meters", "resources", "samples", "statistics")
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


class Samples:
    """All operations."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def routes(self) -> list[Route]:
        """What is served."""
        return [
            Route("GET", "/", PUBLIC, Discovery().versions),
            Route("GET", "/v2/capabilities", OWN, self.capabilities),
            Route("GET", "/v2/resources", "list resource", self.resources),
            Route("GET", "/v2/resources/{resource_id}", "get resource", self.resource),
            Route("GET", "/v2/meters", "list metric", self.meters),
            Route("GET", "/v2/meters/{name}", "get measures", self.old_samples),
            Route("POST", "/v2/meters/{name}", OWN, self.post),
            Route("GET", "/v2/meters/{name}/statistics", "get measures", self.statistics),
            Route("GET", "/v2/samples", "get measures", self.samples),
            Route("GET", "/v2/samples/{sample_id}", "get measures", self.sample),
        ]

    async def capabilities(self, call: ApiRequest) -> dict[str, Any]:
        """What queries may say."""
        del call
        return CAPABILITIES

    async def post(self, call: ApiRequest) -> None:
        """It is for reading."""
        del call
        raise not_built("Samples are not taken here: the Metric API takes measures.")

    async def _rows(self, statement: sa.Select[Any]) -> list[Row]:
        async with self._service.database.read() as db:
            return await rows.fetch_all(db, statement)

    async def resources(self, call: ApiRequest) -> list[Row]:
        """Those that were there at some time of the span, each with links to its meters."""
        asked = selection(call, "limit", "meter_links")
        links = call.query.boolean("meter_links") is not False
        return await self._resources(call, _then(asked), limit_of(call), links=links)

    async def resource(self, call: ApiRequest) -> Row:
        """One."""
        name = call.variables["resource_id"]
        wanted = [*_then(selection(call)), RESOURCES.c.original_resource_id == name]
        return _one(call, await self._resources(call, wanted, 1, links=True), "Resource", name)

    async def _resources(
        self, call: ApiRequest, conditions: Sequence[Condition], limit: int, *, links: bool
    ) -> list[Row]:
        first = sa.select(RESOURCES.c.id).select_from(JOINED).where(*conditions).distinct()
        ids = [row["id"] for row in await self._rows(first.order_by(ORDER[0]).limit(limit))]
        found: dict[str, Row] = {}
        some = METERS.where(*conditions, RESOURCES.c.id.in_(ids)).order_by(*ORDER)
        for row in await self._rows(some):
            name = row["original_resource_id"]
            if name not in found:
                found[name] = view.owner(row) | {
                    "metadata": view.metadata(row),
                    "first_sample_timestamp": time_text(row["started_us"]),
                    "last_sample_timestamp": time_text(row["ended_us"]),
                    "links": [{"rel": "self", "href": call.url("v2", "resources", name)}],
                }
            if links:
                query = urlencode({"q.field": "resource_id", "q.value": name})
                href = f"{call.url('v2', 'meters', row['meter'])}?{query}"
                found[name]["links"].append({"rel": row["meter"], "href": href})
        return list(found.values())

    async def meters(self, call: ApiRequest) -> list[Row]:
        """Each of each resource, or with `unique` each name once."""
        conditions, limit = _then(selection(call, "limit", "unique")), limit_of(call)
        if not call.query.flag("unique"):
            found = await self._rows(METERS.where(*conditions).order_by(*ORDER).limit(limit))
            return [view.meter(row) for row in found]
        names = sa.select(METRICS.c.name, METRICS.c.unit).select_from(JOINED).where(*conditions)
        nobody = dict.fromkeys((*GROUPS, "meter_id"))
        return [
            row | nobody | {"type": view.type_of(row["name"])}
            for row in await self._rows(names.distinct().order_by(METRICS.c.name).limit(limit))
        ]

    async def _selected(self, call: ApiRequest, asked: Selection) -> dict[str, Row]:
        """Meters by the ids of their metrics. Raises Fault 400 for too many."""
        statement = METERS.where(*asked.conditions).order_by(*ORDER).limit(METERS_MAX + 1)
        if "name" in call.variables:
            statement = statement.where(METRICS.c.name == call.variables["name"])
        found = await self._rows(statement)
        if len(found) > METERS_MAX:
            raise bad_request(f"More than {METERS_MAX} meters fit: name a meter or a project.")
        return {row["metric_id"]: row for row in found}

    async def _newest(self, call: ApiRequest, asked: Selection, limit: int) -> list[Row]:
        meters = await self._selected(call, asked)
        question = Newest(list(meters), asked.start_us * 1000, asked.stop_us * 1000, limit)
        found = await self._service.measures.calculate(NEWEST, question)
        return [view.sample(meters[name], time_ns, value) for time_ns, name, value in found]

    async def samples(self, call: ApiRequest) -> list[Row]:
        """The newest first."""
        return await self._newest(call, selection(call, "limit"), limit_of(call))

    async def old_samples(self, call: ApiRequest) -> list[Row]:
        """Those of one meter."""
        return [view.old_sample(one) for one in await self.samples(call)]

    async def sample(self, call: ApiRequest) -> Row:
        """One, whose id says of which metric and instant it is."""
        name, conditions = call.variables["sample_id"], selection(call).conditions
        parts, found = SAMPLE.fullmatch(name), list[Row]()
        if parts is not None and (time_us := int(parts[2]) // 1000) < END_US:
            asked = Selection([*conditions, METRICS.c.id == parts[1]], time_us, time_us + 1)
            found = [one for one in await self._newest(call, asked, 1) if one["id"] == name]
        return _one(call, found, "Sample", name)

    async def statistics(self, call: ApiRequest) -> list[Row]:
        """Of one meter, by groups and periods."""
        asked = selection(call, "groupby", "period", "aggregate.func")
        period_s = integer(0, YEAR_S)("period", call.query.get("period") or "0")
        by, chosen = _among(call, "groupby", GROUPS), _among(call, "aggregate.func", view.FUNCTIONS)
        meters = await self._selected(call, asked)
        keys = {name: tuple(view.owner(row)[one] for one in by) for name, row in meters.items()}
        groups = {key: number for number, key in enumerate(dict.fromkeys(keys.values()))}
        numbers = {name: groups[key] for name, key in keys.items()}
        span_ns = asked.start_us * 1000, asked.stop_us * 1000
        question = Summed(numbers, *span_ns, period_s * view.SECOND_NS)
        told = [dict(zip(by, key, strict=True)) or None for key in groups]
        unit = next((row["unit"] for row in meters.values()), None)
        return [
            view.statistics(Figures(*figures), start_ns, period_s, chosen)
            | {"groupby": told[group], "unit": unit}
            for group, start_ns, figures in await self._service.measures.calculate(SUMMED, question)
        ]


def _then(asked: Selection) -> list[Condition]:
    """With those of resources that were there at some time of the span."""
    lasted = sa.func.coalesce(RESOURCES.c.ended_us, END_US) >= asked.start_us
    return [*asked.conditions, lasted, RESOURCES.c.started_us < asked.stop_us]


def _among(call: ApiRequest, name: str, known: Sequence[str]) -> list[str]:
    """Values of an argument that may be repeated. Raises Fault 400."""
    found = list(dict.fromkeys(value for field, value in call.query.fields if field == name))
    for value in found:
        if value not in known:
            raise invalid(name, value, f"It should be one of: {', '.join(known)}")
    return found


def _one(call: ApiRequest, found: Sequence[Row], kind: str, name: str) -> Row:
    """Raises Fault 404, for what is another project's as well."""
    if not found:
        call.absence_is_open = True
        raise Fault(404, f"{kind} {name[:80]} Not Found")
    return found[0]


def make_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """The API over a service. `address` is where it is when a client does not say (`http://host:port`)."""
    return App(
        service.env,
        RouteTable(Samples(service).routes(), not_built=NOT_BUILT),
        prefix=PREFIX,
        policy=service.metric_policy,
        authenticate=authenticate,
        address=address,
        dialect=ApiConventions(refusal),
    )
