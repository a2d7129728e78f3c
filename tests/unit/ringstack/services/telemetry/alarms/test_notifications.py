"""Tests of alarm notifications: at-least-once delivery and blocked internal targets."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from itertools import accumulate
from typing import Any

import pytest

from core.errors import Unavailable
from ringstack.services.telemetry.alarms.notifier import NOT_ALLOWED
from tests.support.servers.webhook import Webhook
from tests.support.services.alarm_definitions import metric_alarm
from tests.support.services.compute_dependencies import IMAGE, NETWORK
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.orchestration_harness import resource, template_of
from tests.support.services.telemetry_harness import TelemetryHarness
from tests.support.watched_metrics import WatchedMetrics
from tests.unit.ringstack.services.telemetry.alarm_actions import HIGH, LOW, failed_actions


@pytest.fixture
def webhook(harness: TelemetryHarness) -> Iterator[Webhook]:
    """A webhook server that records the notifications it receives."""
    server = Webhook(harness.loop)
    yield server
    server.close()


def test_webhook_is_notified_of_a_state_change(
    harness: TelemetryHarness, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """The notification is sent once, with Aodh's payload."""
    url = f"{webhook.url}/up?a=b"
    alarm = harness.create_alarm(metric_alarm(alarm_actions=[url], severity="critical"))
    metrics.values = HIGH
    harness.evaluate_alarms()
    harness.evaluate_alarms()
    ((path, payload),) = webhook.received
    reason = "Transition to alarm due to 2 samples outside threshold, most recent: 70.0"
    data = {"type": "threshold", "disposition": "outside", "count": 2, "most_recent": 70.0}
    assert path == "/up?a=b"
    assert payload == {
        "alarm_id": alarm["alarm_id"],
        "alarm_name": "busy",
        "severity": "critical",
        "previous": "insufficient data",
        "current": "alarm",
        "reason": reason,
        "reason_data": data,
    }


def test_repeating_alarm_notifies_every_minute(
    harness: TelemetryHarness, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    harness.create_alarm(metric_alarm(alarm_actions=[webhook.url], repeat_actions=True))
    metrics.values = HIGH
    for _ in range(3):
        harness.evaluate_alarms()
    assert [payload["previous"] for _, payload in webhook.received] == [
        "insufficient data",
        "alarm",
        "alarm",
    ]


def test_only_the_failed_webhook_is_retried(
    harness: TelemetryHarness, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    urls = [f"{webhook.url}/a", f"{webhook.url}/b"]
    harness.create_alarm(metric_alarm(alarm_actions=urls))
    metrics.values, webhook.statuses = HIGH, [503, 200]
    harness.evaluate_alarms()
    harness.evaluate_alarms()
    assert [path for path, _ in webhook.received] == ["/a", "/b", "/a"]


def test_undeliverable_notification_is_eventually_abandoned(
    harness: TelemetryHarness, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """No repeat notifications are queued while the first one is being retried."""
    alarm = harness.create_alarm(metric_alarm(alarm_actions=[webhook.url], repeat_actions=True))
    metrics.values, webhook.statuses = HIGH, [503] * 100
    for _ in range(5):
        harness.evaluate_alarms()
    assert {payload["previous"] for _, payload in webhook.received} == {"insufficient data"}
    for _ in range(10):
        harness.evaluate_alarms()
    assert webhook.received[-1][1]["previous"] == "alarm"
    assert [failure["action"] for failure in failed_actions(harness, alarm)] == [webhook.url]


def test_notifications_are_delivered_in_order(
    harness: TelemetryHarness, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """Each notification waits until the previous one has been delivered."""
    urls = [webhook.url]
    harness.create_alarm(metric_alarm(alarm_actions=urls, ok_actions=urls))
    webhook.statuses = [503]
    for values in (HIGH, LOW):
        metrics.values = values
        harness.evaluate_alarms()
    harness.evaluate_alarms()
    assert [payload["current"] for _, payload in webhook.received] == ["alarm", "alarm", "ok"]


def test_webhook_redirects_are_not_followed(
    harness: TelemetryHarness, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """A redirect counts as a final response, so it is neither followed nor retried."""
    alarm = harness.create_alarm(metric_alarm(alarm_actions=[webhook.url]))
    metrics.values, webhook.statuses = HIGH, [302]
    harness.evaluate_alarms()
    harness.evaluate_alarms()
    assert len(webhook.received) == 1
    assert failed_actions(harness, alarm) == [
        {"action": webhook.url, "reason": "the target returned HTTP 302"}
    ]


def test_host_name_resolving_to_a_private_address_is_blocked(
    harness: TelemetryHarness,
    metrics: WatchedMetrics,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Addresses are checked at connection time, not only when the alarm is created."""

    async def getaddrinfo(host: str, port: int, **_: object) -> list[tuple[object, ...]]:
        del host
        return [(2, 1, 6, "", ("10.0.0.1", port))]

    alarm = harness.create_alarm(metric_alarm(alarm_actions=["http://no.where/"]))
    monkeypatch.setattr(harness.loop, "getaddrinfo", getaddrinfo, raising=False)
    metrics.values = HIGH
    with caplog.at_level(logging.WARNING):
        harness.evaluate_alarms()
    assert "10.0.0.1 is not public" in caplog.text
    assert failed_actions(harness, alarm) == [{"action": "http://no.where/", "reason": NOT_ALLOWED}]


def test_webhook_allow_list_changes_apply_without_a_restart(
    harness: TelemetryHarness, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """After a network is forbidden again, a repeating alarm records one failure."""
    definition = metric_alarm(alarm_actions=[webhook.url], repeat_actions=True)
    harness.write_settings("")
    assert harness.alarming("POST", "/v2/alarms", definition).status == 400
    harness.write_settings("webhooks: {allow: [127.0.0.0/8]}")
    alarm = harness.create_alarm(definition)
    metrics.values = HIGH
    harness.evaluate_alarms()
    assert (len(webhook.received), failed_actions(harness, alarm)) == (1, [])
    harness.write_settings("webhooks: {allow: [10.0.0.0/8]}")
    for _ in range(3):
        harness.evaluate_alarms()
    assert (len(webhook.received), len(failed_actions(harness, alarm))) == (1, 1)


def test_alarm_notifies_on_losing_and_regaining_its_data(
    harness: TelemetryHarness, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """Each transition is sent once, however long the outage.

    The alarm is sent again because the state in between is unknown.
    """
    urls = [webhook.url]
    harness.create_alarm(metric_alarm(alarm_actions=urls, insufficient_data_actions=urls))
    metrics.values = HIGH
    for failure in (
        None,
        Unavailable("Away", "Away."),
        Unavailable("Away", "Still away."),
        None,
        None,
    ):
        metrics.failure = failure
        harness.evaluate_alarms()
    assert [payload["current"] for _, payload in webhook.received] == [
        "alarm",
        "insufficient data",
        "alarm",
    ]


def test_log_action_writes_a_log_line(
    harness: TelemetryHarness, metrics: WatchedMetrics, caplog: pytest.LogCaptureFixture
) -> None:
    rule = {"metrics": [metrics.add_metric("admin")]}
    harness.create_alarm(metric_alarm(rule, alarm_actions=["log://"]), who="admin")
    metrics.values = HIGH
    with caplog.at_level(logging.INFO):
        harness.evaluate_alarms()
    assert "from insufficient data to alarm: Transition to alarm" in caplog.text


GROUP = "group"


def group_template(**alarms: Any) -> dict[str, Any]:
    """Return a template with an autoscaling group and two scaling policies."""
    server = {"flavor": "f1", "image": IMAGE, "networks": [{"network": NETWORK}]}
    sizes = {"min_size": 1, "max_size": 3, "resource": resource("OS::Nova::Server", **server)}
    policy: dict[str, Any] = {"adjustment_type": "change_in_capacity"}
    policy["auto_scaling_group_id"] = {"get_resource": GROUP}
    return template_of(
        {"size": {"get_attr": [GROUP, "current_size"]}},
        group=resource("OS::Heat::AutoScalingGroup", **sizes),
        up=resource("OS::Heat::ScalingPolicy", scaling_adjustment=1, **policy),
        down=resource("OS::Heat::ScalingPolicy", scaling_adjustment=-1, **policy),
        **alarms,
    )


def trust_signal_url(harness: TelemetryHarness, name: str) -> str:
    """Return the authenticated `trust+http` signal URL of a scaling policy."""
    path = f"/orchestration/v1/{PROJECTS['demo']}{harness.path()}/resources/{name}/signal"
    return f"trust+http://cloud.test:5000{path}"


def test_scaling_policy_is_signalled_as_the_alarms_owner(
    harness: TelemetryHarness, metrics: WatchedMetrics, caplog: pytest.LogCaptureFixture
) -> None:
    """Signals are rejected once the owner has left the project."""
    harness.create(group_template())
    alarm = harness.create_alarm(metric_alarm(alarm_actions=[trust_signal_url(harness, "up")]))
    metrics.values = HIGH
    harness.evaluate_alarms()
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
    assert harness.outputs() == {"size": 2}
    harness.users_without_roles.add(alarm["user_id"])
    harness.alarming("PUT", f"/v2/alarms/{alarm['alarm_id']}/state", "ok")
    harness.evaluate_alarms()
    harness.users_without_roles.clear()
    assert "no longer has write access" in caplog.text
    assert harness.outputs() == {"size": 2}


def alarm_resource(policy: str, comparison: str) -> dict[str, Any]:
    """Return an alarm resource on the stack's server load that signals a policy."""
    query = {"str_replace": {"template": '{"=": {"server_group": "id"}}', "params": {}}}
    query["str_replace"]["params"] = {"id": {"get_param": "OS::stack_id"}}
    rule = {"metric": "cpu", "resource_type": "instance", "aggregation_method": "rate:mean"}
    rule |= {"comparison_operator": comparison, "threshold": 50, "query": query}
    actions = [{"get_attr": [policy, "alarm_url"]}]
    kind = "OS::Aodh::GnocchiAggregationByResourcesAlarm"
    return resource(kind, **rule, alarm_actions=actions, evaluation_periods=2)


def test_stack_scales_up_and_down_with_its_load(
    harness: TelemetryHarness, metrics: WatchedMetrics
) -> None:
    """One template runs real servers on fake hosts. Deleting the stack deletes the alarms."""
    harness.create(
        group_template(high=alarm_resource("up", "gt"), low=alarm_resource("down", "lt"))
    )
    assert harness.outputs() == {"size": 1}
    metrics.add_server("web", harness.row()["id"])
    for values, size in ((HIGH, 2), (HIGH, 3), (HIGH, 3), (LOW, 2), (LOW, 1)):
        metrics.values = list(accumulate(values, initial=0))
        harness.evaluate_alarms()
        assert harness.wait_for_stack()["stack_status"] in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}
        assert harness.outputs() == {"size": size}
    assert metrics.requests[-1][2]["search"] == {"=": {"server_group": harness.row()["id"]}}
    assert harness.delete() == "DELETE_COMPLETE"
    assert harness.alarming("GET", "/v2/alarms").body == []
