"""`/v1/batch`: measures of many metrics in one request, by the metrics' ids or by resources and names."""

from __future__ import annotations

from functools import partial
from typing import Any

from core.api.call import ApiRequest
from core.api.route import Route
from core.sql.database import Connection
from core.sql.rows import Row
from meterd.metrics import creator, measures, metrics, quota, resources
from meterd.metrics.arguments import flag
from meterd.metrics.fault import MetricFault, wrong_value
from meterd.metrics.measures import Points, Reader
from meterd.metrics.resource_id import id_by
from meterd.metrics.validators import body_of, fields, identifier, mapping
from meterd.service import Service

METRICS_MAX = 10_000
SHOWN_MAX = 100  # of what is missing
MADE_AT_ONCE = 100  # in one transaction


def _any(value: Any, path: Any) -> Any:
    del path
    return value


WITH_MORE = fields({**metrics.DEFINITION, "measures": _any}, ("measures",))


def _named(value: Any, path: tuple[Any, ...]) -> Row:
    """Measures, or an object with them and with what the metric is to be like if it is made."""
    if isinstance(value, dict):
        found: Row = WITH_MORE(value, path)
        return found
    return {"measures": value}


class Batches:
    """Measures of many metrics."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        """What is served."""
        large = partial(Route, body_bytes_max=measures.BODY_BYTES_MAX)
        named = "/v1/batch/resources/metrics/measures"
        return [
            large("POST", "/v1/batch/metrics/measures", "post measures", self.by_id, 202),
            large("POST", named, "post measures", self.by_name, 202),
        ]

    async def _owners(self, db: Connection, found: list[Row]) -> dict[str, Row]:
        """Resources of metrics, by id."""
        names = sorted({row["resource_id"] for row in found if row["resource_id"]})
        return {row["id"]: row for row in await resources.by_ids(db, names)}

    async def _allow(self, db: Connection, call: ApiRequest, found: list[Row]) -> None:
        """Raises 403 if one is not the caller's."""
        owners = await self._owners(db, found)
        for row in found:
            call.allow(None, metrics.facts(row, owners.get(row["resource_id"])))

    async def by_id(self, call: ApiRequest) -> None:
        """`{metric id: [measure, …]}`."""
        body = mapping(identifier, _any, METRICS_MAX)(body_of(call), ())
        async with self._database.read() as db:
            found = {row["id"]: row for row in await metrics.in_pieces(db, "id", list(body))}
            missing = sorted(set(body) - set(found))
            if missing:
                call.absence_is_open = True
                raise MetricFault(400, f"Unknown metrics: {', '.join(missing[:SHOWN_MAX])}")
            await self._allow(db, call, list(found.values()))
            policies = await metrics.policies_of(db, found.values())
        if not body:
            call.allowed = True
        reader = Reader(self._service.now_us() * 1000)
        points = {name: await reader.points(some, (name,)) for name, some in body.items()}
        await measures.keep(self._service, found, policies, points)

    async def by_name(self, call: ApiRequest) -> None:
        """`{resource id: {metric's name: [measure, …]}}`; with `create_metrics`, metrics that are missing are made."""
        asking = id_by(creator.creator_of(call.identity))
        original: dict[str, str] = {}

        def known(value: Any, path: tuple[Any, ...]) -> str:
            found: str = asking(value, path)
            original[found] = value
            return found

        inner = mapping(metrics.metric_name, _named, METRICS_MAX)
        body = mapping(known, inner, METRICS_MAX)(body_of(call), ())
        if sum(map(len, body.values())) > METRICS_MAX:
            raise wrong_value(f"more than {METRICS_MAX} metrics in one request", ())
        reader = Reader(self._service.now_us() * 1000)
        points = {
            (owner, name): await reader.points(one["measures"], (owner, name))
            for owner, several in body.items()
            for name, one in several.items()
        }
        found = await self._found(call, body, original)
        async with self._database.read() as db:
            await self._allow(db, call, list(found.values()))
            policies = await metrics.policies_of(db, found.values())
        if not found:
            call.allowed = True
        by_id = {row["id"]: row for row in found.values()}
        told: dict[str, Points] = {row["id"]: points[key] for key, row in found.items()}
        await measures.keep(self._service, by_id, policies, told)

    async def _found(
        self, call: ApiRequest, body: dict[str, dict[str, Row]], original: dict[str, str]
    ) -> dict[tuple[str, str], Row]:
        """The metrics that a body names. Raises 400 for what is missing and may not be made."""
        async with self._database.read() as db:
            found, missing = await self._look(db, body)
        if missing and not flag(call, "create_metrics"):
            told = ", ".join(sorted(f"{owner}/{name}" for owner, name in missing)[:SHOWN_MAX])
            raise MetricFault(400, f"Unknown metrics: {told}")
        async with self._database.read() as db:
            await self._resources(db, call, missing, original)
        for at in range(0, len(missing), MADE_AT_ONCE):
            some: dict[str, dict[str, Row]] = {}
            for owner, name in missing[at : at + MADE_AT_ONCE]:
                some.setdefault(owner, {})[name] = body[owner][name]
            found |= await self._made(call, some, original)
        return found

    @staticmethod
    async def _resources(
        db: Connection, call: ApiRequest, missing: list[tuple[str, str]], original: dict[str, str]
    ) -> None:
        """Raises 400 when a resource that is to get metrics is not there, 403 when it is not the caller's."""
        owners = sorted({owner for owner, _ in missing})
        held = {row["id"]: row for row in await resources.by_ids(db, owners)}
        lost = [
            {"resource_id": owner, "original_resource_id": original[owner]}
            for owner in owners
            if owner not in held
        ]
        if lost:
            raise MetricFault(400, {"cause": "Unknown resources", "detail": lost[:SHOWN_MAX]})
        for row in held.values():
            call.allow("update resource", resources.facts(row))

    async def _made(
        self, call: ApiRequest, body: dict[str, dict[str, Row]], original: dict[str, str]
    ) -> dict[tuple[str, str], Row]:
        """Some metrics, of which others may have made a few meanwhile."""
        async with self._database.write() as db:
            await quota.check(db, call)
            found, missing = await self._look(db, body)
            await self._resources(db, call, missing, original)
            made_by = creator.made_by(call.identity)
            new = [metrics.New(name, owner, body[owner][name]) for owner, name in missing]
            made = await metrics.create(self._service, db, made_by, new)
        return found | dict(zip(missing, made, strict=True))

    @staticmethod
    async def _look(
        db: Connection, body: dict[str, dict[str, Row]]
    ) -> tuple[dict[tuple[str, str], Row], list[tuple[str, str]]]:
        """Metrics that are there, by resource and name, and the names of the others."""
        held = await metrics.of_resources(db, body)
        found = {
            (owner, row["name"]): row
            for owner, several in held.items()
            for row in several
            if row["name"] in body[owner]
        }
        missing = [
            (o, name) for o, several in body.items() for name in several if (o, name) not in found
        ]
        return found, missing
