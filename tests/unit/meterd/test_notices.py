"""What alarms do when their state changes: everybody is told at least once, and nobody inside who is not to be."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator
from itertools import accumulate
from typing import Any

import pytest

from core.errors import Unavailable
from meterd.alarms.notifier import NOT_ALLOWED
from tests.support.alarm_definitions import on_metrics
from tests.support.compute_dependencies import IMAGE, NETWORK
from tests.support.compute_harness import PROJECTS
from tests.support.orchestration_harness import resource, template_of
from tests.support.telemetry_harness import MeterSite
from tests.support.watched_metrics import WatchedMetrics
from tests.support.webhook import Webhook

HIGH, LOW = (60, 70), (10, 20)


@pytest.fixture
def webhook(site: MeterSite) -> Iterator[Webhook]:
    """Somebody who wants to be told."""
    made = Webhook(site.loop)
    yield made
    made.close()


def failures(site: MeterSite, made: dict[str, Any]) -> list[Any]:
    """What the history of an alarm says of actions that failed."""
    history = site.alarming("GET", f"/v2/alarms/{made['alarm_id']}/history").body
    return [json.loads(one["detail"]) for one in history if one["type"] == "action failed"]


def test_a_webhook_hears_of_a_change(
    site: MeterSite, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """Once, with the words that Aodh has."""
    url = f"{webhook.url}/up?a=b"
    made = site.make_alarm(on_metrics(alarm_actions=[url], severity="critical"))
    metrics.values = HIGH
    site.look_at_alarms()
    site.look_at_alarms()
    ((path, told),) = webhook.told
    reason = "Transition to alarm due to 2 samples outside threshold, most recent: 70.0"
    data = {"type": "threshold", "disposition": "outside", "count": 2, "most_recent": 70.0}
    assert path == "/up?a=b"
    assert told == {
        "alarm_id": made["alarm_id"],
        "alarm_name": "busy",
        "severity": "critical",
        "previous": "insufficient data",
        "current": "alarm",
        "reason": reason,
        "reason_data": data,
    }


def test_an_alarm_that_repeats_is_told_each_minute(
    site: MeterSite, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    site.make_alarm(on_metrics(alarm_actions=[webhook.url], repeat_actions=True))
    metrics.values = HIGH
    for _ in range(3):
        site.look_at_alarms()
    assert [told["previous"] for _, told in webhook.told] == ["insufficient data", "alarm", "alarm"]


def test_who_does_not_answer_is_told_again_and_the_others_are_not(
    site: MeterSite, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    urls = [f"{webhook.url}/a", f"{webhook.url}/b"]
    site.make_alarm(on_metrics(alarm_actions=urls))
    metrics.values, webhook.statuses = HIGH, [503, 200]
    site.look_at_alarms()
    site.look_at_alarms()
    assert [path for path, _ in webhook.told] == ["/a", "/b", "/a"]


def test_what_cannot_be_said_is_given_up_in_the_end(
    site: MeterSite, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """A state that goes on is not announced again and again meanwhile."""
    made = site.make_alarm(on_metrics(alarm_actions=[webhook.url], repeat_actions=True))
    metrics.values, webhook.statuses = HIGH, [503] * 100
    for _ in range(5):
        site.look_at_alarms()
    assert {told["previous"] for _, told in webhook.told} == {"insufficient data"}
    for _ in range(10):
        site.look_at_alarms()
    assert webhook.told[-1][1]["previous"] == "alarm"
    assert [one["action"] for one in failures(site, made)] == [webhook.url]


def test_changes_are_told_in_their_order(
    site: MeterSite, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """The next one waits until the one before has been heard."""
    urls = [webhook.url]
    site.make_alarm(on_metrics(alarm_actions=urls, ok_actions=urls))
    webhook.statuses = [503]
    for values in (HIGH, LOW):
        metrics.values = values
        site.look_at_alarms()
    site.look_at_alarms()
    assert [told["current"] for _, told in webhook.told] == ["alarm", "alarm", "ok"]


def test_nobody_is_redirected_into_the_cloud(
    site: MeterSite, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """A redirect is an answer like any other: it is not followed, and not asked for again."""
    made = site.make_alarm(on_metrics(alarm_actions=[webhook.url]))
    metrics.values, webhook.statuses = HIGH, [302]
    site.look_at_alarms()
    site.look_at_alarms()
    assert len(webhook.told) == 1
    assert failures(site, made) == [{"action": webhook.url, "reason": "the answer is 302"}]


def test_a_name_that_leads_inside_is_not_asked(
    site: MeterSite,
    metrics: WatchedMetrics,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Addresses are judged when they are connected to, whatever the name was when the alarm was made."""

    async def getaddrinfo(host: str, port: int, **_: object) -> list[tuple[object, ...]]:
        del host
        return [(2, 1, 6, "", ("10.0.0.1", port))]

    made = site.make_alarm(on_metrics(alarm_actions=["http://no.where/"]))
    monkeypatch.setattr(site.loop, "getaddrinfo", getaddrinfo, raising=False)
    metrics.values = HIGH
    with caplog.at_level(logging.WARNING):
        site.look_at_alarms()
    assert "10.0.0.1 is not public" in caplog.text
    assert failures(site, made) == [{"action": "http://no.where/", "reason": NOT_ALLOWED}]


def test_operators_allow_networks_while_the_cloud_runs(
    site: MeterSite, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """And forbid them again, which the owner of an alarm that repeats is told once."""
    given = on_metrics(alarm_actions=[webhook.url], repeat_actions=True)
    site.choose("")
    assert site.alarming("POST", "/v2/alarms", given).status == 400
    site.choose("webhooks: {allow: [127.0.0.0/8]}")
    made = site.make_alarm(given)
    metrics.values = HIGH
    site.look_at_alarms()
    assert (len(webhook.told), failures(site, made)) == (1, [])
    site.choose("webhooks: {allow: [10.0.0.0/8]}")
    for _ in range(3):
        site.look_at_alarms()
    assert (len(webhook.told), len(failures(site, made))) == (1, 1)


def test_an_alarm_that_was_blind_says_so_and_tells_anew(
    site: MeterSite, metrics: WatchedMetrics, webhook: Webhook
) -> None:
    """Each change once, however long the numbers are away: nobody knows what was in between."""
    urls = [webhook.url]
    site.make_alarm(on_metrics(alarm_actions=urls, insufficient_data_actions=urls))
    metrics.values = HIGH
    for failure in (
        None,
        Unavailable("Away", "Away."),
        Unavailable("Away", "Still away."),
        None,
        None,
    ):
        metrics.failure = failure
        site.look_at_alarms()
    assert [told["current"] for _, told in webhook.told] == ["alarm", "insufficient data", "alarm"]


def test_a_line_is_written_for_administrators(
    site: MeterSite, metrics: WatchedMetrics, caplog: pytest.LogCaptureFixture
) -> None:
    own = {"metrics": [metrics.add_metric("admin")]}
    site.make_alarm(on_metrics(own, alarm_actions=["log://"]), who="admin")
    metrics.values = HIGH
    with caplog.at_level(logging.INFO):
        site.look_at_alarms()
    assert "from insufficient data to alarm: Transition to alarm" in caplog.text


GROUP = "group"


def group(**alarms: Any) -> dict[str, Any]:
    """Servers whose number two policies change."""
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


def by_right(site: MeterSite, name: str) -> str:
    """A policy's address for who has rights."""
    path = f"/orchestration/v1/{PROJECTS['demo']}{site.path()}/resources/{name}/signal"
    return f"trust+http://cloud.test:5000{path}"


def test_a_policy_hears_the_owner_of_an_alarm(
    site: MeterSite, metrics: WatchedMetrics, caplog: pytest.LogCaptureFixture
) -> None:
    """And nothing of him when he has left the project."""
    site.make(group())
    made = site.make_alarm(on_metrics(alarm_actions=[by_right(site, "up")]))
    metrics.values = HIGH
    site.look_at_alarms()
    assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    assert site.told() == {"size": 2}
    site.left.add(made["user_id"])
    site.alarming("PUT", f"/v2/alarms/{made['alarm_id']}/state", "ok")
    site.look_at_alarms()
    site.left.clear()
    assert "its owner may change nothing" in caplog.text
    assert site.told() == {"size": 2}


def alarm_of(policy: str, comparison: str) -> dict[str, Any]:
    """An alarm on the load of a stack's servers, which a policy hears."""
    query = {"str_replace": {"template": '{"=": {"server_group": "id"}}', "params": {}}}
    query["str_replace"]["params"] = {"id": {"get_param": "OS::stack_id"}}
    rule = {"metric": "cpu", "resource_type": "instance", "aggregation_method": "rate:mean"}
    rule |= {"comparison_operator": comparison, "threshold": 50, "query": query}
    actions = [{"get_attr": [policy, "alarm_url"]}]
    kind = "OS::Aodh::GnocchiAggregationByResourcesAlarm"
    return resource(kind, **rule, alarm_actions=actions, evaluation_periods=2)


def test_a_stack_grows_and_shrinks_with_its_load(site: MeterSite, metrics: WatchedMetrics) -> None:
    """All in one template, over real servers on fake hosts; the alarms go with the stack."""
    site.make(group(high=alarm_of("up", "gt"), low=alarm_of("down", "lt")))
    assert site.told() == {"size": 1}
    metrics.add_server("web", site.row()["id"])
    for values, size in ((HIGH, 2), (HIGH, 3), (HIGH, 3), (LOW, 2), (LOW, 1)):
        metrics.values = list(accumulate(values, initial=0))
        site.look_at_alarms()
        assert site.made()["stack_status"] in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}
        assert site.told() == {"size": size}
    assert metrics.asked[-1][2]["search"] == {"=": {"server_group": site.row()["id"]}}
    assert site.delete() == "DELETE_COMPLETE"
    assert site.alarming("GET", "/v2/alarms").body == []
