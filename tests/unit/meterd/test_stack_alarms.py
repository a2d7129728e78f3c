"""`OS::Aodh::*`: alarms in templates."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.support.alarm_definitions import METRIC
from tests.support.compute_dependencies import IMAGE, NETWORK
from tests.support.orchestration_harness import resource, template_of
from tests.support.telemetry_harness import MeterSite
from tests.support.watched_metrics import WatchedMetrics

METHOD = {"aggregation_method": "mean", "threshold": 5}
OF_ONE = {"metric": "cpu", "resource_id": "a", "resource_type": "instance", **METHOD}
PART = {**OF_ONE, "type": "gnocchi_resources_threshold"}
RULES: dict[str, dict[str, Any]] = {
    "CompositeAlarm": {"composite_rule": {"operator": "or", "rules": [PART, PART]}},
    "EventAlarm": {"event_type": "compute.*", "query": [{"field": "traits.a", "value": "b"}]},
    "GnocchiAggregationByMetricsAlarm": {"metrics": [METRIC], **METHOD},
    "GnocchiAggregationByResourcesAlarm": {
        **METHOD,
        "metric": "cpu",
        "resource_type": "instance",
        "query": "{}",
    },
    "GnocchiResourcesAlarm": OF_ONE,
    "PrometheusAlarm": {"query": "up", "threshold": 5},
}


def template(**more: Any) -> dict[str, Any]:
    """One alarm of each type."""
    made = {name: resource(f"OS::Aodh::{name}", **rule, **more) for name, rule in RULES.items()}
    return template_of(**made)


def seen(site: MeterSite) -> dict[str, dict[str, Any]]:
    """All alarms by their types."""
    return {one["type"]: one for one in site.alarming("GET", "/v2/alarms").body}


def test_alarms_of_every_type_are_made_changed_and_removed(
    site: MeterSite, metrics: WatchedMetrics
) -> None:
    """A change leaves the state as it is."""
    assert site.make(template())["stack_status"] == "CREATE_COMPLETE"
    made = seen(site)
    assert len(made) == len(RULES)
    assert all(one["repeat_actions"] for one in made.values())
    path = f"/v2/alarms/{made['event']['alarm_id']}"
    site.alarming("PUT", f"{path}/state", "ok")
    assert site.change(template(severity="critical"))["stack_status"] == "UPDATE_COMPLETE"
    after = seen(site)
    assert {one["severity"] for one in after.values()} == {"critical"}
    assert after["event"]["state"] == "ok"
    assert {one["alarm_id"] for one in after.values()} == {one["alarm_id"] for one in made.values()}
    assert site.delete() == "DELETE_COMPLETE"
    assert seen(site) == {}


def test_alarms_of_a_suspended_stack_rest(site: MeterSite, metrics: WatchedMetrics) -> None:
    site.make(template())
    for action, enabled in (("suspend", False), ("resume", True)):
        site.stack("POST", f"{site.path()}/actions", {action: None})
        assert site.made()["stack_status"] == f"{action.upper()}_COMPLETE"
        assert {one["enabled"] for one in seen(site).values()} == {enabled}


def test_an_alarm_that_cannot_be_is_the_reason_why_its_stack_fails(site: MeterSite) -> None:
    made = site.make(template_of(a=resource("OS::Aodh::EventAlarm", ok_actions=["spam://a"])))
    assert made["stack_status"] == "CREATE_FAILED"
    assert "Unsupported action spam://a" in made["stack_status_reason"]


def test_the_group_of_the_manual_grows_when_its_servers_are_busy(site: MeterSite) -> None:
    """From what hosts measure to one server more."""
    page = Path("docs/reference/conformance-alarming.md").read_text()
    template = page.partition("```yaml")[2].partition("```")[0]
    given = {"image": IMAGE, "flavor": "f1", "network": NETWORK}
    others = sum(len(host.machines) for host in site.fakes.values())
    assert site.make(template, parameters=given)["stack_status"] == "CREATE_COMPLETE"
    for load, size in ((0.5, 1), (0.95, 2)):
        for host in site.fakes.values():
            for machine in host.machines.values():
                machine.load, machine.started_us = load, site.env.wall_us()
        for _ in range(6):
            site.env.advance(60)
            for host in site.fakes:
                site.measure(host, after_s=0)
        site.env.advance(-61)
        site.look_at_alarms()
        assert site.made()["stack_status"] in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}
        assert sum(len(host.machines) for host in site.fakes.values()) == others + size
