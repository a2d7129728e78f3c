"""`/v1/aggregates`: operations on many metrics, optionally grouped.

Groups use the current or historical attributes of the metrics' resources.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import groupby
from typing import Annotated, Any, NamedTuple, NotRequired, TypedDict

import msgspec

from core.api.call import ApiRequest
from core.api.route import Route
from core.json_types import JsonObject
from ringstack.services.telemetry.metrics import (
    arguments,
    metrics,
    reading,
    resource_history,
    resources,
    selection,
    validators,
)
from ringstack.services.telemetry.metrics.fault import InputFault, MetricFault
from ringstack.services.telemetry.metrics.operations import OperationsParser, Reference
from ringstack.services.telemetry.metrics.reading import (
    MeasuresQuery,
    ReferencedMetric,
    build_job,
    require_result,
)
from ringstack.services.telemetry.service import Component
from ringstack.services.telemetry.tables.metric import ResourceRow

BODY_BYTES_MAX = 1 << 20
ByResource = dict[str, list[ReferencedMetric]]  # By resource ID.


class AggregatesBody(TypedDict):
    """The body of an aggregates request."""

    operations: Annotated[object, validators.unchecked]
    resource_type: NotRequired[Annotated[str, validators.text()]]
    search: NotRequired[Annotated[object, validators.unchecked]]


class AggregateQuery(NamedTuple):
    """Parsed aggregates request: operations, metric references and output options."""

    operations: Any
    references: list[Reference]
    options: MeasuresQuery
    groups: list[str]
    details: bool

    def no_match_error(self) -> MetricFault:
        """Return the error for a query whose references match no metric."""
        return metrics.no_such_metric(sorted({name for name, _ in self.references}))


class Aggregates(Component):
    """Handler for operations on the measures of many metrics."""

    def routes(self) -> list[Route]:
        large = partial(Route, body_bytes_max=BODY_BYTES_MAX, audit="none")
        return [large("POST", "/v1/aggregates", "get metric", self.aggregates)]

    async def aggregates(self, call: ApiRequest) -> Any:
        """Evaluate the request's `operations` expression on a set of metrics.

        If the body has `resource_type` and `search`, the expression refers by name to metrics of
        the matching resources. Without them, it refers to metrics by ID.
        """
        history, details = (arguments.flag(call, name) for name in ("use_history", "details"))
        options = reading.parse_measures_query(self._service, call)
        if options.fill is None and options.overlap is None:
            options = options._replace(fill="dropna")
        body = validators.typed_fields(AggregatesBody)(validators.body_of(call), ())
        reader = OperationsParser()
        operations = reader.operations(body["operations"], ("operations",))
        groups = sorted(set(call.query.values("groupby")))
        query = AggregateQuery(operations, list(reader.references), options, groups, details)
        if "resource_type" not in body and "search" not in body:
            return await self._aggregate_by_ids(call, query)
        for name in ("resource_type", "search"):
            if name not in body:
                raise InputFault("required key not provided", (name,))
        during = options if history and groups else None
        kind, resource_rows = await selection.search_resources(
            self._service, call, body["resource_type"], body["search"], groups, during=during
        )
        async with self._database.read() as db:
            views = await resources.render_resources(db, kind, resource_rows)
            by_resource = await selection.referenced_metrics(db, resource_rows, query.references)
        if during is None:
            return await self._aggregate_current(query, views, by_resource)
        return await self._aggregate_history(query, resource_rows, views, by_resource)

    async def _aggregate_by_ids(self, call: ApiRequest, query: AggregateQuery) -> Any:
        references = query.references
        names = [validators.uuid_text(name) or "" for name, _ in references]
        if "" in names:
            description = {"reason": "badly formed hexadecimal UUID string", "detail": references}
            raise MetricFault(400, {"cause": "Invalid metric references", **description})
        selected = await selection.by_ids(self._service, call, names)
        if missing := sorted(set(names) - set(selected.metrics)):
            description = {"reason": "Provided metrics don't exists", "detail": missing}
            raise MetricFault(404, {"cause": "Unknown metrics", **description})
        referenced = [
            selected.reference(selected.metrics[name], key)
            for name, key in zip(names, references, strict=True)
        ]
        (result,) = await self._calculate([build_job(referenced, query.operations, query.options)])
        body: JsonObject = {"measures": _render_measures(result, referenced)}
        if query.details:
            body["references"] = [
                metrics.render_metric(row, selected.policy_of(row))
                | {"resource": resources.render_owner(selected.owner_of(row))}
                for row in selected.metrics.values()
            ]
        return body

    async def _calculate(self, jobs: list[JsonObject]) -> list[Any]:
        results: list[Any] = await self._service.measures.calculate("metric.aggregates", jobs)
        return [require_result(result) for result in results]

    async def _aggregate_current(
        self, query: AggregateQuery, resource_views: list[JsonObject], by_resource: ByResource
    ) -> Any:
        parts: list[tuple[JsonObject, list[ReferencedMetric]]] = []
        for group, members in groupby(resource_views, partial(group_of, query.groups)):
            if referenced := [metric for view in members for metric in by_resource[view["id"]]]:
                parts.append((group, referenced))
        if not parts:
            raise query.no_match_error()
        selection.check_size([referenced for _, referenced in parts])
        jobs = [build_job(referenced, query.operations, query.options) for _, referenced in parts]
        results = await self._calculate(jobs)
        bodies = []
        for (group, referenced), result in zip(parts, results, strict=True):
            measures: JsonObject = {"measures": _render_measures(result, referenced)}
            if query.details:
                measures["references"] = _referenced_resources(resource_views, referenced)
            bodies.append({"group": group, "measures": measures})
        return bodies if query.groups else bodies[0]["measures"]

    async def _aggregate_history(
        self,
        query: AggregateQuery,
        revision_rows: list[ResourceRow],
        resource_views: list[JsonObject],
        by_resource: ByResource,
    ) -> Any:
        """Aggregate measures by group, using the resources' historical attributes.

        If a resource's group-by attributes changed, each measure counts towards the group that the
        resource belonged to at the time of the measure.
        """
        parts = []
        for group, periods in resource_history.group_intervals(
            revision_rows, resource_views, query.groups, query.options
        ):
            jobs, referenced = list[JsonObject](), list[ReferencedMetric]()
            for period in periods:
                if period_metrics := by_resource[period.resource_id]:
                    options = query.options._replace(start=period.start, stop=period.stop)
                    jobs.append(build_job(period_metrics, query.operations, options))
                    referenced += period_metrics
            if jobs:
                parts.append((group, jobs, referenced))
        selection.check_size([referenced for _, _, referenced in parts])
        request = [jobs for _, jobs, _ in parts]
        results = await self._service.measures.calculate("metric.history", request)
        bodies = []
        for (group, _, referenced), result in zip(parts, results, strict=True):
            aggregated = require_result(result)["aggregated"]
            if aggregated != b"[]":
                measures: JsonObject = {"measures": {"aggregated": msgspec.Raw(aggregated)}}
                if query.details:
                    measures["references"] = _referenced_resources(resource_views, referenced)
                bodies.append({"group": group, "measures": measures})
        if not bodies:
            raise query.no_match_error()
        return bodies


def group_of(names: Sequence[str], resource_view: JsonObject) -> JsonObject:
    """Return a resource's values for the group-by attributes."""
    return {name: resource_view[name] for name in names}


def _referenced_resources(
    resource_views: Sequence[JsonObject], referenced: Sequence[ReferencedMetric]
) -> list[JsonObject]:
    """Return the resources that own the referenced metrics."""
    names = {reference.resource["id"] for reference in referenced if reference.resource is not None}
    return list({view["id"]: view for view in resource_views if view["id"] in names}.values())


def _render_measures(result: Any, referenced: Sequence[ReferencedMetric]) -> JsonObject:
    """Return the aggregated series, or each series by resource, name and method."""
    if "aggregated" in result:
        return {"aggregated": msgspec.Raw(result["aggregated"])}
    measures_tree: JsonObject = {}
    for reference, json in zip(referenced, result["series"], strict=False):
        branch = measures_tree
        if reference.resource is not None:
            branch = branch.setdefault(reference.resource["id"], {})
        branch.setdefault(reference.name, {})[reference.method] = msgspec.Raw(json)
    return measures_tree
