"""`/v1/batch`: measures for many metrics, by metric ID or by resource and name."""

from __future__ import annotations

from functools import partial
from typing import Annotated, Any

from core.api.call import ApiRequest
from core.api.route import Route
from core.sql.database import Connection
from ringstack.services.telemetry.metrics import (
    creator,
    measures,
    metrics,
    quota,
    resources,
    selection,
    validators,
)
from ringstack.services.telemetry.metrics.arguments import flag
from ringstack.services.telemetry.metrics.fault import MetricFault, invalid_value
from ringstack.services.telemetry.metrics.measures import MeasuresParser
from ringstack.services.telemetry.metrics.resource_id import id_validator
from ringstack.services.telemetry.service import Component
from ringstack.services.telemetry.tables.metric import MetricRow

METRICS_MAX = 10_000
REPORTED_MAX = 100  # Missing items listed in an error.
CREATE_BATCH_SIZE = 100  # Metrics created per transaction.


class MetricEntry(metrics.MetricDefinition):
    """The measures of one metric, with its definition in case the metric must be created."""

    measures: Annotated[object, validators.unchecked]


def _metric_entry(value: Any, path: tuple[Any, ...]) -> MetricEntry:
    """Parse a list of measures, or an object with measures and a metric definition."""
    if isinstance(value, dict):
        return validators.typed_fields(MetricEntry)(value, path)
    return {"measures": value}


EntriesByResource = dict[str, dict[str, MetricEntry]]  # By resource ID, then by metric name.


class Batches(Component):
    """Handlers for batch submission of measures."""

    def routes(self) -> list[Route]:
        large = partial(Route, body_bytes_max=measures.BODY_BYTES_MAX, audit="none")
        by_name_path = "/v1/batch/resources/metrics/measures"
        return [
            large("POST", "/v1/batch/metrics/measures", "post measures", self.by_id, 202),
            large("POST", by_name_path, "post measures", self.by_name, 202),
        ]

    async def by_id(self, call: ApiRequest) -> None:
        """Store measures from a body of the form `{metric ID: [measure, …]}`."""
        body: dict[str, object] = validators.mapping(
            validators.identifier, validators.unchecked, METRICS_MAX
        )(validators.body_of(call), ())
        async with self._database.read() as db:
            metric_rows = await metrics.fetch_in_batches(db, "id", list(body))
            if missing := sorted(set(body) - {row["id"] for row in metric_rows}):
                call.not_found_is_public = True
                raise MetricFault(400, f"Unknown metrics: {', '.join(missing[:REPORTED_MAX])}")
            selected = await selection.authorize(db, call, metric_rows)
        if not body:
            call.allowed = True
        reader = MeasuresParser(self._service.now_us() * 1000)
        points = {name: await reader.parse(raw, (name,)) for name, raw in body.items()}
        await measures.store_points(self._service, selected.metrics, selected.policies, points)

    async def by_name(self, call: ApiRequest) -> None:
        """Store measures from `{resource ID: {metric name: [measure, …]}}`.

        With `create_metrics`, missing metrics are created.
        """
        parse_resource_id = id_validator(creator.creator_of(call.identity))
        original: dict[str, str] = {}

        def resolve_resource_id(value: Any, path: tuple[Any, ...]) -> str:
            resolved_id: str = parse_resource_id(value, path)
            original[resolved_id] = value
            return resolved_id

        inner = validators.mapping(metrics.metric_name, _metric_entry, METRICS_MAX)
        outer = validators.mapping(resolve_resource_id, inner, METRICS_MAX)
        body: EntriesByResource = outer(validators.body_of(call), ())
        if sum(map(len, body.values())) > METRICS_MAX:
            raise invalid_value(f"more than {METRICS_MAX} metrics in one request", ())
        reader = MeasuresParser(self._service.now_us() * 1000)
        points = {
            (owner, name): await reader.parse(entry["measures"], (owner, name))
            for owner, entries in body.items()
            for name, entry in entries.items()
        }
        metrics_by_key = await self._resolve_metrics(call, body, original)
        async with self._database.read() as db:
            selected = await selection.authorize(db, call, list(metrics_by_key.values()))
        if not metrics_by_key:
            call.allowed = True
        by_id = {row["id"]: points[key] for key, row in metrics_by_key.items()}
        await measures.store_points(self._service, selected.metrics, selected.policies, by_id)

    async def _resolve_metrics(
        self, call: ApiRequest, body: EntriesByResource, original: dict[str, str]
    ) -> dict[tuple[str, str], MetricRow]:
        """Return the metrics named in a body, creating missing ones if requested.

        Raises:
            Fault: 400 if a metric is missing and `create_metrics` is not set.
        """
        async with self._database.read() as db:
            metrics_by_key, missing = await self._find_existing(db, body)
        if missing and not flag(call, "create_metrics"):
            names = sorted(f"{owner}/{name}" for owner, name in missing)
            raise MetricFault(400, f"Unknown metrics: {', '.join(names[:REPORTED_MAX])}")
        async with self._database.read() as db:
            await self._check_resources(db, call, missing, original)
        for at in range(0, len(missing), CREATE_BATCH_SIZE):
            batch: EntriesByResource = {}
            for owner, name in missing[at : at + CREATE_BATCH_SIZE]:
                batch.setdefault(owner, {})[name] = body[owner][name]
            metrics_by_key |= await self._create_metrics(call, batch, original)
        return metrics_by_key

    @staticmethod
    async def _check_resources(
        db: Connection, call: ApiRequest, missing: list[tuple[str, str]], original: dict[str, str]
    ) -> None:
        """Raise Fault 400 if a new metric's resource is missing, or 403 if forbidden."""
        owners = sorted({owner for owner, _ in missing})
        resources_by_id = {row["id"]: row for row in await resources.by_ids(db, owners)}
        unknown = [
            {"resource_id": owner, "original_resource_id": original[owner]}
            for owner in owners
            if owner not in resources_by_id
        ]
        if unknown:
            raise MetricFault(400, {"cause": "Unknown resources", "detail": unknown[:REPORTED_MAX]})
        for row in resources_by_id.values():
            call.allow("update resource", resources.policy_target(row))

    async def _create_metrics(
        self, call: ApiRequest, body: EntriesByResource, original: dict[str, str]
    ) -> dict[tuple[str, str], MetricRow]:
        """Create a batch of metrics, reusing any that were created concurrently."""
        async with self._database.write() as db:
            await quota.check(db, call)
            existing, missing = await self._find_existing(db, body)
            await self._check_resources(db, call, missing, original)
            created_by = creator.creator_columns(call.identity)
            new = [metrics.NewMetric(name, owner, body[owner][name]) for owner, name in missing]
            created = await metrics.create(self._service, db, created_by, new)
        return existing | dict(zip(missing, created, strict=True))

    @staticmethod
    async def _find_existing(
        db: Connection, body: EntriesByResource
    ) -> tuple[dict[tuple[str, str], MetricRow], list[tuple[str, str]]]:
        """Return the existing metrics by (resource ID, name), and the missing keys."""
        metrics_by_resource = await metrics.of_resources(db, body)
        existing = {
            (owner, row["name"]): row
            for owner, metric_rows in metrics_by_resource.items()
            for row in metric_rows
            if row["name"] is not None and row["name"] in body[owner]
        }
        keys = ((owner, name) for owner, entries in body.items() for name in entries)
        return existing, [key for key in keys if key not in existing]
