"""Every changing operation of the Metric API, asked by a reader of the project and by members of another. A new route without a row fails."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest

from meterd.metrics.app import routes_of
from tests.support.compute_harness import PROJECTS
from tests.support.telemetry_harness import MeterSite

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
CREATES = {  # in the caller's own project, where members may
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
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MeterSite]:
    with contextlib.closing(MeterSite(tmp_path_factory.mktemp("metric"))) as found:
        yield found


def test_every_changing_operation_has_a_row(site: MeterSite) -> None:
    changing = {
        (one.method, one.path)
        for one in routes_of(site.meterd)
        if one.method != "GET" and one.path not in READS and one.path != "/v1/resource/{type}"
    }
    assert changing == {one for one in ROWS | CREATES if one[1] != "/v1/resource/{type}"}


def test_nobody_changes_what_is_not_his(site: MeterSite) -> None:
    made = site.metric("POST", "/v1/resource/generic", {"id": "thing", "metrics": {"load": LOW}})
    names = {"{metric_id}": made.body["metrics"]["load"], "{id}": made.body["id"]}
    names |= {"{type}": "generic", "{name}": "load", "{host}": "host1"}

    def filled(value: Any) -> Any:
        if isinstance(value, dict):
            return {names.get(name, name): item for name, item in value.items()}
        return value

    def asked(who: str, method: str, path: str) -> int:
        body = filled(ROWS[method, path])
        for name, value in names.items():
            path = path.replace(name, value)
        return site.metric(method, path, body, who=who).status

    assert [(who, *row) for row in ROWS for who in BOTH if asked(who, *row) != 403] == []
    query = {"=": {"project_id": PROJECTS["demo"]}}
    assert site.metric("DELETE", "/v1/resource/generic", query, who=OTHER).body == {"deleted": 0}
    assert site.metric("DELETE", "/v1/resource/generic", query, who=READER).status == 403


def test_a_reader_makes_nothing(site: MeterSite) -> None:
    for (method, path), body in CREATES.items():
        where = path.replace("{type}", "generic")
        assert site.metric(method, where, body, who=READER).status == 403
        assert site.metric(method, where, body, who=OTHER).status == 201
