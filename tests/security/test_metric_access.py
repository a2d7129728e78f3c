"""Access matrix for the mutating operations of the Metric API.

A project reader and a member of another project try each one. A new route without a row fails the
test.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest

from ringstack.services.telemetry.metrics.app import routes_of
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.telemetry_harness import TelemetryHarness

MEASURES = [{"timestamp": "now", "value": 1}]
LOW = {"archive_policy_name": "low"}
READER, OTHER = "demo:reader", "other"
BOTH = (READER, OTHER)
READS = frozenset(
    {
        *("/v1/search/resource/{type}", "/v1/search/metric", "/v1/aggregates"),
        *("/v1/aggregation/metric", "/v1/aggregation/resource/{type}/metric/{name}"),
    }
)
CREATES = {  # Operations that members may perform in their own project.
    ("POST", "/v1/metric"): LOW,
    ("POST", "/v1/resource/{type}"): {"id": "new"},
}
ROWS: dict[tuple[str, str], Any] = {
    ("DELETE", "/v1/metric/{metric_id}"): None,
    ("POST", "/v1/metric/{metric_id}/measures"): MEASURES,
    ("POST", "/v1/resource/{type}/{id}/metric"): {"new": LOW},
    ("DELETE", "/v1/resource/{type}/{id}/metric/{name}"): None,
    ("POST", "/v1/resource/{type}/{id}/metric/{name}/measures"): MEASURES,
    ("PATCH", "/v1/resource/{type}/{id}"): {"user_id": "x"},
    ("DELETE", "/v1/resource/{type}/{id}"): None,
    ("POST", "/v1/batch/metrics/measures"): {"{metric_id}": MEASURES},
    ("POST", "/v1/batch/resources/metrics/measures"): {"{id}": {"load": MEASURES}},
    ("POST", "/v1/archive_policy"): {"name": "x", "definition": [{"granularity": 60}]},
    ("PATCH", "/v1/archive_policy/{name}"): {"definition": [{"granularity": 60}]},
    ("DELETE", "/v1/archive_policy/{name}"): None,
    ("POST", "/v1/archive_policy_rule"): {**LOW, "name": "x", "metric_pattern": "*"},
    ("PATCH", "/v1/archive_policy_rule/{name}"): {"name": "y"},
    ("DELETE", "/v1/archive_policy_rule/{name}"): None,
    ("POST", "/v1/resource_type"): {"name": "x"},
    ("PATCH", "/v1/resource_type/{name}"): [],
    ("DELETE", "/v1/resource_type/{name}"): None,
    ("POST", "/host/{host}"): None,
    ("POST", "/host/{host}/traffic"): None,
}


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TelemetryHarness]:
    with contextlib.closing(TelemetryHarness(tmp_path_factory.mktemp("metric"))) as harness:
        yield harness


def test_every_mutating_operation_has_a_row(harness: TelemetryHarness) -> None:
    changing = {
        (route.method, route.path)
        for route in routes_of(harness.meterd)
        if route.method != "GET" and route.path not in READS and route.path != "/v1/resource/{type}"
    }
    assert changing == {
        operation for operation in ROWS | CREATES if operation[1] != "/v1/resource/{type}"
    }


def test_readers_and_other_projects_cannot_change_resources(harness: TelemetryHarness) -> None:
    created = harness.metric(
        "POST", "/v1/resource/generic", {"id": "thing", "metrics": {"load": LOW}}
    )
    names = {"{metric_id}": created.body["metrics"]["load"], "{id}": created.body["id"]}
    names |= {"{type}": "generic", "{name}": "load", "{host}": "host1"}

    def filled(value: Any) -> Any:
        if isinstance(value, dict):
            return {names.get(name, name): item for name, item in value.items()}
        return value

    def status_for(caller: str, method: str, path: str) -> int:
        body = filled(ROWS[method, path])
        for name, value in names.items():
            path = path.replace(name, value)
        return harness.metric(method, path, body, who=caller).status

    assert [
        (caller, *row) for row in ROWS for caller in BOTH if status_for(caller, *row) != 403
    ] == []
    query = {"=": {"project_id": PROJECTS["demo"]}}
    assert harness.metric("DELETE", "/v1/resource/generic", query, who=OTHER).body == {"deleted": 0}
    assert harness.metric("DELETE", "/v1/resource/generic", query, who=READER).status == 403


def test_reader_cannot_create_resources(harness: TelemetryHarness) -> None:
    for (method, path), body in CREATES.items():
        where = path.replace("{type}", "generic")
        assert harness.metric(method, where, body, who=READER).status == 403
        assert harness.metric(method, where, body, who=OTHER).status == 201
