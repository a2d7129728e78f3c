"""Tests of alarm evaluation against the real Metric API, including missing data."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.services.alarm_definitions import threshold
from tests.support.services.telemetry_harness import TelemetryHarness
from tests.unit.ringstack.services.telemetry.measurements import (
    OTHER_RESOURCE,
    RESOURCE,
    create_measured_resource,
)

SINGLE_RESOURCE = "gnocchi_resources_threshold"
BY_RESOURCES = "gnocchi_aggregation_by_resources_threshold"
BY_METRICS = "gnocchi_aggregation_by_metrics_threshold"


@pytest.fixture
def metric(harness: TelemetryHarness) -> str:
    """A load metric with the values 60 and 70 in the last two minutes."""
    policy = {
        "name": "load",
        "aggregation_methods": ["mean", "rate:mean", "last", "first", "95pct"],
    }
    policy["definition"] = [{"granularity": 60, "points": 60}]  # type: ignore[assignment]
    assert harness.metric("POST", "/v1/archive_policy", policy, who="admin").status in {201, 409}
    return create_measured_resource(harness, RESOURCE, (10, 60, 70))


def rule_of(kind: str, metric_id: str, **more: Any) -> dict[str, Any]:
    """Return an alarm rule of the given type for the same metric."""
    targets: dict[str, dict[str, Any]] = {
        SINGLE_RESOURCE: {"metric": "load", "resource_id": RESOURCE, "resource_type": "generic"},
        BY_RESOURCES: {
            "metric": "load",
            "resource_type": "generic",
            "query": json.dumps({"=": {"id": RESOURCE}}),
        },
        BY_METRICS: {"metrics": [metric_id]},
    }
    return threshold(**targets[kind]) | more


def create_and_evaluate(
    harness: TelemetryHarness, kind: str, rule: dict[str, Any]
) -> dict[str, Any]:
    """Create an alarm with this rule, evaluate it and return it."""
    alarm = harness.create_alarm({"name": "a", "type": kind, f"{kind}_rule": rule})
    harness.env.advance(-61)
    harness.evaluate_alarms()
    return harness.show_alarm(alarm)


@pytest.mark.parametrize("kind", [SINGLE_RESOURCE, BY_RESOURCES, BY_METRICS])
def test_all_alarm_types_evaluate_the_metric(
    harness: TelemetryHarness, metric: str, kind: str
) -> None:
    alarm = create_and_evaluate(harness, kind, rule_of(kind, metric))
    assert (alarm["state"], alarm["state_reason"][-4:]) == ("alarm", "70.0")


def test_rate_aggregation_is_evaluated(harness: TelemetryHarness, metric: str) -> None:
    rule = rule_of(BY_RESOURCES, metric, aggregation_method="rate:mean", threshold=5)
    alarm = create_and_evaluate(harness, BY_RESOURCES, rule)
    assert (alarm["state"], alarm["state_reason"][-4:]) == ("alarm", "10.0")


@pytest.mark.parametrize("kind", [BY_RESOURCES, BY_METRICS])
@pytest.mark.parametrize(("method", "last"), [("mean", 37.5), ("rate:mean", 10.0)])
def test_new_group_member_does_not_lower_the_rate(
    harness: TelemetryHarness, metric: str, kind: str, method: str, last: float
) -> None:
    """A counter's increase is computed per member, because a new member starts at 0."""
    members = {"query": json.dumps({"in": {"id": [RESOURCE, OTHER_RESOURCE]}})}
    if kind == BY_METRICS:
        members = {"metrics": [metric, create_measured_resource(harness, OTHER_RESOURCE, (5,))]}  # type: ignore[dict-item]
    else:
        create_measured_resource(harness, OTHER_RESOURCE, (5,))
    alarm = create_and_evaluate(
        harness, kind, rule_of(kind, metric, aggregation_method=method, **members)
    )
    assert alarm["state_reason"].endswith(f"most recent: {last}")


@pytest.mark.parametrize("kind", [BY_RESOURCES, BY_METRICS])
@pytest.mark.parametrize(
    ("method", "last"), [("last", 40.0), ("first", 40.0), ("95pct", 40.0), ("rate:last", 7.0)]
)
def test_per_metric_aggregations_are_averaged_across_metrics(
    harness: TelemetryHarness, metric: str, kind: str, method: str, last: float
) -> None:
    members: dict[str, Any] = {
        "metrics": [metric, create_measured_resource(harness, OTHER_RESOURCE, (2, 6, 10))]
    }
    if kind == BY_RESOURCES:
        members = {"query": json.dumps({"in": {"id": [RESOURCE, OTHER_RESOURCE]}})}
    alarm = create_and_evaluate(
        harness, kind, rule_of(kind, metric, aggregation_method=method, **members)
    )
    assert alarm["state_reason"].endswith(f"most recent: {last}")


def test_rule_without_metrics_is_rejected(harness: TelemetryHarness) -> None:
    definition = {"name": "a", "type": BY_METRICS, f"{BY_METRICS}_rule": threshold(metrics=[])}
    assert harness.alarming("POST", "/v2/alarms", definition).status == 400


@pytest.mark.parametrize(
    ("kind", "more", "reason"),
    [
        (SINGLE_RESOURCE, {"resource_id": "nobody"}, "resource nobody does not exists"),
        (
            SINGLE_RESOURCE,
            {"metric": "none"},
            f"metric none for resource {RESOURCE} does not exists",
        ),
        (
            SINGLE_RESOURCE,
            {"aggregation_method": "max"},
            "aggregation max does not exist for metric load",
        ),
        (SINGLE_RESOURCE, {"granularity": 7}, "7"),
        (BY_RESOURCES, {"metric": "none"}, "metric none does not exists"),
        (BY_METRICS, {"metrics": [RESOURCE]}, "At least of metrics in"),
    ],
)
def test_state_reason_names_the_missing_data(
    harness: TelemetryHarness, metric: str, kind: str, more: dict[str, Any], reason: str
) -> None:
    alarm = create_and_evaluate(harness, kind, rule_of(kind, metric, **more))
    assert alarm["state"] == "insufficient data"
    assert reason in alarm["state_reason"]


def test_invalid_query_is_rejected_on_creation(harness: TelemetryHarness, metric: str) -> None:
    rule = rule_of(BY_RESOURCES, metric, query='{"=": {"shape": 1}}')
    definition = {"name": "a", "type": BY_RESOURCES, f"{BY_RESOURCES}_rule": rule}
    reply = harness.alarming("POST", "/v2/alarms", definition)
    assert reply.status == 400
    assert "shape" in reply.body["error_message"]["faultstring"]


@pytest.mark.parametrize(
    ("query", "state", "reason"),
    [
        ("vector(70)", "alarm", "most recent: 70.0"),
        ("scalar(vector(10))", "ok", "most recent: 10.0"),
        ("nothing_of_this_name", "insufficient data", "datapoints are unknown"),
        ("sum(", "insufficient data", "retrieval failed"),
    ],
)
def test_prometheus_alarms_evaluate_promql(
    harness: TelemetryHarness, query: str, state: str, reason: str
) -> None:
    rule = {"query": query, "threshold": 50, "comparison_operator": "gt"}
    alarm = create_and_evaluate(harness, "prometheus", rule)
    assert (alarm["state"], reason in alarm["state_reason"]) == (state, True), alarm
