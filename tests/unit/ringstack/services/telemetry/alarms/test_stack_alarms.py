"""Tests of the `OS::Aodh::*` alarm resources in templates."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.support.services.alarm_definitions import METRIC
from tests.support.services.compute_dependencies import IMAGE, NETWORK
from tests.support.services.orchestration_harness import resource, template_of
from tests.support.services.telemetry_harness import TelemetryHarness
from tests.support.watched_metrics import WatchedMetrics

THRESHOLD = {"aggregation_method": "mean", "threshold": 5}
RESOURCE_RULE = {"metric": "cpu", "resource_id": "a", "resource_type": "instance", **THRESHOLD}
SUB_RULE = {**RESOURCE_RULE, "type": "gnocchi_resources_threshold"}
RULES: dict[str, dict[str, Any]] = {
    "CompositeAlarm": {"composite_rule": {"operator": "or", "rules": [SUB_RULE, SUB_RULE]}},
    "EventAlarm": {"event_type": "compute.*", "query": [{"field": "traits.a", "value": "b"}]},
    "GnocchiAggregationByMetricsAlarm": {"metrics": [METRIC], **THRESHOLD},
    "GnocchiAggregationByResourcesAlarm": {
        **THRESHOLD,
        "metric": "cpu",
        "resource_type": "instance",
        "query": "{}",
    },
    "GnocchiResourcesAlarm": RESOURCE_RULE,
    "PrometheusAlarm": {"query": "up", "threshold": 5},
}


def template(**more: Any) -> dict[str, Any]:
    """Return a template with one alarm of each type."""
    alarm_resources = {
        name: resource(f"OS::Aodh::{name}", **rule, **more) for name, rule in RULES.items()
    }
    return template_of(**alarm_resources)


def alarms_by_type(harness: TelemetryHarness) -> dict[str, dict[str, Any]]:
    """Return all alarms, by type."""
    return {alarm["type"]: alarm for alarm in harness.alarming("GET", "/v2/alarms").body}


def test_alarms_of_every_type_are_created_updated_and_deleted(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    """An update leaves an alarm's state unchanged."""
    assert harness.create(template())["stack_status"] == "CREATE_COMPLETE"
    created = alarms_by_type(harness)
    assert len(created) == len(RULES)
    assert all(alarm["repeat_actions"] for alarm in created.values())
    path = f"/v2/alarms/{created['event']['alarm_id']}"
    harness.alarming("PUT", f"{path}/state", "ok")
    assert harness.change(template(severity="critical"))["stack_status"] == "UPDATE_COMPLETE"
    after = alarms_by_type(harness)
    assert {alarm["severity"] for alarm in after.values()} == {"critical"}
    assert after["event"]["state"] == "ok"
    assert {alarm["alarm_id"] for alarm in after.values()} == {
        alarm["alarm_id"] for alarm in created.values()
    }
    assert harness.delete() == "DELETE_COMPLETE"
    assert alarms_by_type(harness) == {}


def test_suspending_a_stack_disables_its_alarms(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    harness.create(template())
    for action, enabled in (("suspend", False), ("resume", True)):
        harness.stack("POST", f"{harness.path()}/actions", {action: None})
        assert harness.wait_for_stack()["stack_status"] == f"{action.upper()}_COMPLETE"
        assert {alarm["enabled"] for alarm in alarms_by_type(harness).values()} == {enabled}


def test_invalid_alarm_fails_its_stack_with_the_reason(harness: TelemetryHarness) -> None:
    stack = harness.create(template_of(a=resource("OS::Aodh::EventAlarm", ok_actions=["spam://a"])))
    assert stack["stack_status"] == "CREATE_FAILED"
    assert "Unsupported action spam://a" in stack["stack_status_reason"]


def test_documented_autoscaling_group_grows_under_load(harness: TelemetryHarness) -> None:
    """The test covers the whole path from host measurements to an additional server."""
    page = Path("docs/reference/conformance-alarming.md").read_text()
    template = page.partition("```yaml")[2].partition("```")[0]
    parameters = {"image": IMAGE, "flavor": "f1", "network": NETWORK}
    existing_servers = sum(len(host.machines) for host in harness.fakes.values())
    assert harness.create(template, parameters=parameters)["stack_status"] == "CREATE_COMPLETE"
    for load, size in ((0.5, 1), (0.95, 2)):
        for host in harness.fakes.values():
            for machine in host.machines.values():
                machine.load, machine.started_us = load, harness.env.wall_us()
        for _ in range(6):
            harness.env.advance(60)
            for host in harness.fakes:
                harness.measure(host, after_s=0)
        harness.env.advance(-61)
        harness.evaluate_alarms()
        assert harness.wait_for_stack()["stack_status"] in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}
        assert sum(len(host.machines) for host in harness.fakes.values()) == existing_servers + size
