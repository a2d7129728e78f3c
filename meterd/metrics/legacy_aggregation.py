"""`/v1/aggregation`, which `/v1/aggregates` has replaced but clients still ask, and `/v1/search/metric`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import groupby
from typing import Any

import msgspec

from core.api.call import ApiRequest
from core.api.route import Route
from core.sql.rows import Row
from meterd.metrics import arguments, metrics, reading, resources, selection
from meterd.metrics.aggregate_routes import BODY_BYTES_MAX, group_of
from meterd.metrics.fault import MetricFault
from meterd.metrics.operations import ACROSS
from meterd.metrics.reading import Referred, answered, job_of
from meterd.metrics.resource_routes import filter_of
from meterd.metrics.resource_types import type_named
from meterd.metrics.selection import Named
from meterd.metrics.times import seconds_of, span_ns
from meterd.metrics.validators import body_of, identifier, listed
from meterd.metrics.value_query import checked
from meterd.service import Service

IDS = listed(identifier, most=selection.METRICS_MAX)


class LegacyAggregation:
    """One series of several metrics, and values that fit a query."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        """What is served."""
        old = "/v1/aggregation"
        large = partial(Route, body_bytes_max=BODY_BYTES_MAX)
        of_type = f"{old}/resource/{{type}}/metric/{{name}}"
        return [
            Route("GET", f"{old}/metric", "get metric", self.across),
            large("POST", f"{old}/metric", "get metric", self.across),
            large("POST", of_type, "search resource", self.across_resources),
            large("POST", "/v1/search/metric", "search metric", self.search),
        ]

    async def across(self, call: ApiRequest) -> Any:
        """Metrics by their ids, aggregated once more across them."""
        given = arguments.get_all(call, "metric") if call.request.method == "GET" else body_of(call)
        found = await self._named(call, given)
        return await self._across(call, found, list(found.metrics.values()))

    async def _named(self, call: ApiRequest, given: Any) -> Named:
        """Metrics by their ids. Raises 400, 403, 404."""
        names = IDS(given, ())
        found = await selection.by_ids(self._service, call, names)
        for name in names:
            if name not in found.metrics:
                raise metrics.no_such_metric(name)
        call.allowed = True
        return found

    async def across_resources(self, call: ApiRequest) -> Any:
        """The metric of a name of all resources that fit a query, also by groups."""
        groups = sorted(set(arguments.get_all(call, "groupby")))
        async with self._database.read() as db:
            await type_named(db, call.variables["type"])
        tree = filter_of(call) or {}
        try:
            kind, found = await selection.searched(
                self._service, call, call.variables["type"], tree, groups
            )
        except MetricFault as fault:
            if "Invalid pagination" in fault.message:
                raise MetricFault(400, "Invalid groupby attribute") from None
            raise
        async with self._database.read() as db:
            shown = await resources.all_shown(db, kind, found)
            held = await metrics.of_resources(db, (row["id"] for row in found))
            named = {
                owner: one
                for owner, several in held.items()
                for one in several
                if one["name"] == call.variables["name"]
            }
            policies = await metrics.policies_of(db, named.values())
        every = Named({row["id"]: row for row in named.values()}, policies, {})
        bodies: list[Any] = []
        for group, members in groupby(shown, partial(group_of, groups)):
            if len(bodies) >= selection.GROUPS_MAX:
                raise MetricFault(400, f"More than {selection.GROUPS_MAX} groups")
            some = [named[one["id"]] for one in members if one["id"] in named]
            bodies.append({"group": group, "measures": await self._across(call, every, some)})
        if groups:
            return bodies
        return bodies[0]["measures"] if bodies else []

    async def _across(self, call: ApiRequest, named: Named, found: Sequence[Row]) -> Any:
        """Measures of several metrics as one series."""
        about = reading.asked(self._service, call)
        resample = arguments.resampling(call)
        arguments.flag(call, "refresh")  # what has been written is always there
        method = call.query.get("aggregation") or "mean"
        again = call.query.get("reaggregation") or method
        if not found:
            return []
        if len(found) == 1:
            policy = named.policy_of(found[0])
            return msgspec.Raw(await reading.of_metric(self._service, call, found[0], policy))
        for row in found:
            steps = list(reading.spans(named.policy_of(row), about.granularity))
            known = method in named.policy_of(row)["aggregation_methods"]
            if not steps or not known:
                raise reading.no_aggregation(row["id"], method, about.granularity or steps[0])
        if again not in ACROSS:
            raise MetricFault(400, f"'{again[:80]}' does not aggregate across metrics")
        referred = [
            Referred(row, named.policy_of(row), method, (row["id"], method)) for row in found
        ]
        selection.check_size([referred])
        inner: list[Any] = ["metric", *([row["id"], method] for row in found)]
        if resample is not None:
            inner = ["resample", method, resample, inner]
        job = job_of(referred, ["aggregate", again, inner], about)
        (answer,) = await self._service.measures.calculate("metric.aggregates", [job])
        return msgspec.Raw(answered(answer)["aggregated"])

    async def search(self, call: ApiRequest) -> Any:
        """Measures whose values fit a query."""
        found = await self._named(call, arguments.get_all(call, "metric_id"))
        if not call.raw:
            raise MetricFault(400, "No query specified in body")
        query = checked(body_of(call))
        window = {}
        for name in ("start", "stop"):
            try:
                window[name] = arguments.instant(call, name, self._service.now_us() * 1000)
            except MetricFault:
                raise MetricFault(400, f"Invalid value for {name}") from None
        method = call.query.get("aggregation") or "mean"
        steps = [_step(one) for one in arguments.get_all(call, "granularity")]
        asked = []
        for row in found.metrics.values():
            policy = found.policy_of(row)
            held = reading.spans(policy, None)
            for step in steps:
                if step not in held or method not in policy["aggregation_methods"]:
                    detail = {"granularity": seconds_of(step), "aggregation_method": method}
                    told = {"cause": "Aggregation does not exist", "detail": detail}
                    raise MetricFault(400, told)
            one = reading.metric_of(row, policy, method, None)
            asked.append(one | {"spans": {step: held[step] for step in steps or held}})
        request = {"metrics": asked, "query": query, **window}
        answer = await self._service.measures.calculate("metric.search", request)
        return {name: msgspec.Raw(json) for name, json in answer.items()}


def _step(given: str) -> int:
    try:
        return span_ns(given)
    except ValueError as error:
        raise MetricFault(400, str(error)) from None
