"""Tests of aggregation across metrics: operations, grouping and history."""

from __future__ import annotations

import asyncio
from typing import Any

import numpy as np
import pytest

from core.errors import Refused, Unavailable
from ringstack.services.telemetry.aggregates.queries import (
    RESPONSE_VALUES_MAX,
    overlap_fractions,
    search_values,
)
from ringstack.services.telemetry.aggregates.reading import Window
from ringstack.services.telemetry.contract import Incoming
from ringstack.services.telemetry.local_measures import LocalMeasures
from ringstack.services.telemetry.points import MemoryPoints
from tests.support.services.gnocchi_harness import GnocchiHarness
from tests.support.services.identity_harness import Reply

HOURLY_MEASURES = [{"timestamp": f"2020-01-01T0{hour}:00:00", "value": 2} for hour in range(4)]
POLICY = {"name": "hour", "definition": [{"granularity": "1 hour", "points": 100}]}
MEAN = "(aggregate mean (metric cpu mean))"


@pytest.fixture
def servers(metric: GnocchiHarness) -> GnocchiHarness:
    """A harness with two instance resources of different flavors."""
    metric.call_api("POST", "/archive_policy", POLICY, who="root")
    for name, flavor in (("a", "small"), ("b", "large")):
        cpu = {"cpu": {"archive_policy_name": "hour"}}
        body = {"id": name, "display_name": name, "flavor_name": flavor, "flavor_id": "1"}
        assert metric.call_api("POST", "/resource/instance", {**body, "metrics": cpu}).status == 201
        path = f"/resource/instance/{name}/metric/cpu/measures"
        assert metric.call_api("POST", path, HOURLY_MEASURES).status == 202
    return metric


def aggregate(
    metric: GnocchiHarness,
    query: str = "",
    operations: Any = MEAN,
    who: str = "ann",
    search: Any = None,
) -> Reply:
    body = {"resource_type": "instance", "search": search or {}, "operations": operations}
    return metric.call_api("POST", f"/aggregates{query}", body, who=who)


def test_operations_combine_the_metrics_of_resources(servers: GnocchiHarness) -> None:
    reply = aggregate(servers, operations="(* 3 (aggregate sum (metric cpu mean)))")
    assert [measure[2] for measure in reply.body["measures"]["aggregated"]] == [12, 12, 12, 12]


def test_groupby_separates_resources(servers: GnocchiHarness) -> None:
    groups = aggregate(servers, "?groupby=flavor_name&details=true").body
    assert [group["group"]["flavor_name"] for group in groups] == ["large", "small"]
    assert [len(group["measures"]["references"]) for group in groups] == [1, 1]


def test_unaggregated_metrics_are_keyed_by_resource_and_name(servers: GnocchiHarness) -> None:
    measures = aggregate(servers, operations="(metric c* mean)").body["measures"]
    assert len(measures) == 2
    assert [list(by_name) for by_name in measures.values()] == [["cpu"], ["cpu"]]


def test_invisible_metrics_cannot_be_aggregated(servers: GnocchiHarness) -> None:
    assert aggregate(servers, who="eve").status == 404
    path = "/aggregation/resource/instance/metric/cpu"
    assert servers.call_api("POST", path, {}, who="eve").body == []


def test_history_assigns_measures_to_the_group_at_that_time(servers: GnocchiHarness) -> None:
    start_hour = servers.call_api("GET", "/resource/instance/a").body["revision_start"][:13]
    servers.env.advance(2 * 3600)
    servers.call_api("PATCH", "/resource/instance/a", {"flavor_name": "large"})
    later = [{"timestamp": f"{start_hour}:00:00", "value": 8}]
    servers.call_api("POST", "/resource/instance/a/metric/cpu/measures", later)
    only_a = {"=": {"display_name": "a"}}
    (group,) = aggregate(servers, "?groupby=flavor_name&use_history=true", search=only_a).body
    assert group["group"] == {"flavor_name": "small"}
    assert [measure[2] for measure in group["measures"]["measures"]["aggregated"]] == [8]


@pytest.mark.parametrize(
    "operations",
    [
        *("(", "()", "(metric)", "(mean (metric cpu mean))", "(aggregate huge (metric cpu mean))"),
        *("(rolling mean 9 (metric cpu mean))", "(+ 1 2)", "(" * 50 + ")" * 50),
        *(5, [], ["metric", 1, 2]),
    ],
)
def test_invalid_operations_are_rejected(servers: GnocchiHarness, operations: Any) -> None:
    assert aggregate(servers, operations=operations).status == 400


def test_measures_can_be_searched_by_value(servers: GnocchiHarness) -> None:
    name = servers.call_api("GET", "/resource/instance/a").body["metrics"]["cpu"]
    more = [{"timestamp": "2020-01-01T05:00:00", "value": 7}]
    servers.call_api("POST", f"/metric/{name}/measures", more)
    query = {"and": [{">": 3}, {"=": [{"%": 2}, 1]}]}
    matches = servers.call_api("POST", f"/search/metric?metric_id={name}", query).body
    assert matches == {name: [["2020-01-01T05:00:00+00:00", 3600.0, 7.0]]}


def test_step_is_weighted_by_its_overlap_with_the_window() -> None:
    weights = overlap_fractions(np.array([0, 10, 20]), 10, Window(5, 22))
    assert weights.tolist() == [0.5, 1.0, 0.2]


def search(metric: GnocchiHarness, query: Any, *more: str) -> Reply:
    name = metric.call_api("GET", "/resource/instance/a").body["metrics"]["cpu"]
    names = "&".join(f"metric_id={metric_id}" for metric_id in (name, *more))
    return metric.call_api("POST", f"/search/metric?{names}", query)


@pytest.mark.parametrize(
    "query",
    [
        {">": {"**": [2, -1]}},
        {"<": {"*": [1 << 62, 4]}},
        {"=": [{"-": [{">": 1}, {">": 5}]}, 1]},
        {"=": [{"+": [{">": 1}, {">": 0}]}, 2]},
    ],
)
def test_search_treats_all_operands_as_floats(servers: GnocchiHarness, query: Any) -> None:
    (matches,) = search(servers, query).body.values()
    assert len(matches) == len(HOURLY_MEASURES)


def test_search_of_an_unknown_metric_returns_404(servers: GnocchiHarness) -> None:
    assert search(servers, {">": 0}, "a0000000-0000-4000-8000-000000000000").status == 404


def test_search_result_size_is_limited() -> None:
    async def work() -> None:
        points, count = MemoryPoints(), RESPONSE_VALUES_MAX // 2 + 1
        many = Incoming([at * 10**9 for at in range(count)], [1.0] * count, 1)
        await points.write({"a": many, "b": many})
        metrics = [{"id": name, "method": "mean", "spans": {10**9: None}} for name in "ab"]
        await search_values(points, {"metrics": metrics, "query": {">": 0}})

    with pytest.raises(Refused, match="More than"):
        asyncio.run(work())


@pytest.mark.parametrize(
    ("accept", "kind"), [("*/*", "application/json"), ("text/html", "text/html")]
)
def test_daemon_outage_is_reported_as_json_unless_html_is_requested(
    servers: GnocchiHarness, accept: str, kind: str
) -> None:
    class Away(MemoryPoints):
        async def newest(self, metric_ids: Any) -> dict[str, int]:
            raise Unavailable("NoAnswer", f"nothing is known of {metric_ids}")

    assert isinstance(servers.service.measures, LocalMeasures)
    servers.service.measures.points = Away()
    path = "/resource/instance/a/metric/cpu/measures"
    reply = servers.call_api("GET", path, accept=f"{accept}, */*;q=0.1")
    assert (reply.status, reply.headers["content-type"].partition(";")[0]) == (503, kind)


def test_number_too_large_for_a_float_is_rejected(servers: GnocchiHarness) -> None:
    assert search(servers, {"=": 10**400}).status == 400
