"""`/v1/aggregation` and `/v1/search/metric`.

`/v1/aggregates` supersedes the former, but clients still use it.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import groupby
from typing import Any

import msgspec

from core.api.call import ApiRequest
from core.api.route import Route
from ringstack.services.telemetry.metrics import arguments, metrics, reading, resources, selection
from ringstack.services.telemetry.metrics.aggregate_routes import BODY_BYTES_MAX, group_of
from ringstack.services.telemetry.metrics.fault import MetricFault
from ringstack.services.telemetry.metrics.operations import CROSS_METRIC_METHODS
from ringstack.services.telemetry.metrics.reading import build_job, require_result
from ringstack.services.telemetry.metrics.resource_routes import filter_of
from ringstack.services.telemetry.metrics.resource_types import require_type
from ringstack.services.telemetry.metrics.selection import SelectedMetrics
from ringstack.services.telemetry.metrics.times import seconds_of
from ringstack.services.telemetry.metrics.validators import body_of, identifier, list_of
from ringstack.services.telemetry.metrics.value_query import validate_query
from ringstack.services.telemetry.service import Component
from ringstack.services.telemetry.tables.metric import MetricRow

IDS = list_of(identifier, max_items=selection.METRICS_MAX)


class LegacyAggregation(Component):
    """Handlers for legacy cross-metric aggregation and value search."""

    def routes(self) -> list[Route]:
        prefix = "/v1/aggregation"
        large = partial(Route, body_bytes_max=BODY_BYTES_MAX, audit="none")
        of_type = f"{prefix}/resource/{{type}}/metric/{{name}}"
        return [
            Route("GET", f"{prefix}/metric", "get metric", self.aggregate_by_ids),
            large("POST", f"{prefix}/metric", "get metric", self.aggregate_by_ids),
            large("POST", of_type, "search resource", self.aggregate_by_resources),
            large("POST", "/v1/search/metric", "search metric", self.search),
        ]

    async def aggregate_by_ids(self, call: ApiRequest) -> Any:
        """Aggregate the measures of metrics, given by ID, into one series."""
        raw_ids = call.query.values("metric") if call.request.method == "GET" else body_of(call)
        selected = await self._load_metrics(call, raw_ids)
        return await self._aggregate(call, selected, list(selected.metrics.values()))

    async def _load_metrics(self, call: ApiRequest, raw_ids: Any) -> SelectedMetrics:
        """Return metrics by their IDs, or raise Fault 400, 403 or 404."""
        names = IDS(raw_ids, ())
        selected = await selection.by_ids(self._service, call, names)
        for name in names:
            if name not in selected.metrics:
                raise metrics.no_such_metric(name)
        call.allowed = True
        return selected

    async def aggregate_by_resources(self, call: ApiRequest) -> Any:
        """Aggregate a named metric across the matching resources, optionally by group."""
        groups = sorted(set(call.query.values("groupby")))
        async with self._database.read() as db:
            await require_type(db, call.variables["type"])
        tree = filter_of(call) or {}
        try:
            kind, resource_rows = await selection.search_resources(
                self._service, call, call.variables["type"], tree, groups
            )
        except MetricFault as fault:
            if fault.code == "InvalidPagination":
                raise MetricFault(400, "Invalid groupby attribute") from None
            raise
        async with self._database.read() as db:
            resource_views = await resources.render_resources(db, kind, resource_rows)
            resource_ids = [row["id"] for row in resource_rows]
            owned = await metrics.fetch_in_batches(db, "resource_id", resource_ids)
            by_resource = {
                r["resource_id"]: r for r in owned if r["name"] == call.variables["name"]
            }
            policies = await metrics.policies_of(db, by_resource.values())
        selected = SelectedMetrics({row["id"]: row for row in by_resource.values()}, policies, {})
        bodies: list[Any] = []
        for group, members in groupby(resource_views, partial(group_of, groups)):
            if len(bodies) >= selection.GROUPS_MAX:
                raise MetricFault(400, f"More than {selection.GROUPS_MAX} groups")
            group_metrics = [
                by_resource[member["id"]] for member in members if member["id"] in by_resource
            ]
            measures = await self._aggregate(call, selected, group_metrics)
            bodies.append({"group": group, "measures": measures})
        if groups:
            return bodies
        return bodies[0]["measures"] if bodies else []

    async def _aggregate(
        self, call: ApiRequest, selected: SelectedMetrics, metric_rows: Sequence[MetricRow]
    ) -> Any:
        """Combine the measures of several metrics into one series."""
        options = reading.parse_measures_query(self._service, call)
        resample = arguments.resampling(call)
        # Validated but ignored, because written measures are always readable.
        arguments.flag(call, "refresh")
        method = call.query.get("aggregation") or "mean"
        reaggregation = call.query.get("reaggregation") or method
        if not metric_rows:
            return []
        if len(metric_rows) == 1:
            row, policy = metric_rows[0], selected.policy_of(metric_rows[0])
            return msgspec.Raw(await reading.metric_measures(self._service, call, row, policy))
        for row in metric_rows:
            steps = list(reading.spans(selected.policy_of(row), options.granularity))
            has_method = method in selected.policy_of(row)["aggregation_methods"]
            if not steps or not has_method:
                raise reading.no_aggregation(row["id"], method, options.granularity or steps[0])
        if reaggregation not in CROSS_METRIC_METHODS:
            reason = f"'{reaggregation[:80]}' cannot be used to aggregate across metrics"
            raise MetricFault(400, reason)
        referenced = [selected.reference(row, (row["id"], method)) for row in metric_rows]
        selection.check_size([referenced])
        inner: list[Any] = ["metric", *([row["id"], method] for row in metric_rows)]
        if resample is not None:
            inner = ["resample", method, resample, inner]
        job = build_job(referenced, ["aggregate", reaggregation, inner], options)
        (result,) = await self._service.measures.calculate("metric.aggregates", [job])
        return msgspec.Raw(require_result(result)["aggregated"])

    async def search(self, call: ApiRequest) -> Any:
        """Return the measures whose values match a query."""
        selected = await self._load_metrics(call, call.query.values("metric_id"))
        if not call.raw:
            raise MetricFault(400, "No query specified in body")
        query = body_of(call)
        validate_query(query)
        window = {}
        for name in ("start", "stop"):
            try:
                window[name] = arguments.instant(call, name, self._service.now_us() * 1000)
            except MetricFault:
                raise MetricFault(400, f"Invalid value for {name}") from None
        method = call.query.get("aggregation") or "mean"
        steps = [arguments.step(granularity) for granularity in call.query.values("granularity")]
        metric_queries = []
        for row in selected.metrics.values():
            policy = selected.policy_of(row)
            spans_by_step = reading.spans(policy, None)
            for step in steps:
                if step not in spans_by_step or method not in policy["aggregation_methods"]:
                    detail = {"granularity": seconds_of(step), "aggregation_method": method}
                    description = {"cause": "Aggregation does not exist", "detail": detail}
                    raise MetricFault(400, description)
            metric_query = reading.build_metric_query(row, policy, method, None)
            spans = {step: spans_by_step[step] for step in steps or spans_by_step}
            metric_queries.append(metric_query | {"spans": spans})
        request = {"metrics": metric_queries, "query": query, **window}
        results = await self._service.measures.calculate("metric.search", request)
        return {name: msgspec.Raw(json) for name, json in results.items()}
