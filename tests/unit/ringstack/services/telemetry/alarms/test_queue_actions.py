"""Tests of the alarm actions that post to Zaqar queues."""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import urlencode

import pytest

from core.auth.issuer import Issuer
from ringstack.services.queues.engine import subscriptions
from ringstack.services.queues.zaqar import metadata
from ringstack.services.queues.zaqar.signed_urls import Grant
from tests.support.queues.internal_queues import InternalQueues
from tests.support.services.alarm_definitions import metric_alarm
from tests.support.services.orchestration_harness import resource, template_of
from tests.support.services.telemetry_harness import TelemetryHarness
from tests.unit.ringstack.services.telemetry.alarm_actions import HIGH, LOW, failed_actions

OTHER_PROJECT = "f" * 32


@pytest.fixture
def queues(harness: TelemetryHarness) -> Iterator[InternalQueues]:
    async def start() -> InternalQueues:
        return InternalQueues(harness.env)

    client = harness.run(start())
    object.__setattr__(harness.meterd, "queues", client)
    yield client
    object.__setattr__(harness.meterd, "queues", None)


def test_actions_post_into_the_alarms_project(harness, metrics, queues) -> None:
    """Posts are retried, subscribe only once, and stop when the owner leaves the project."""
    urls = [
        "trust+zaqar://?queue_name=alarms",
        "zaqar://?topic=t&subscriber=http://a.test/&ttl=900",
    ]
    alarm = harness.create_alarm(metric_alarm(alarm_actions=urls, ok_actions=urls))
    project_id, topic_queue = alarm["project_id"], f"{alarm['alarm_id']}-t"
    for metrics.values, queues.is_down in ((HIGH, True), (HIGH, False), (LOW, False)):
        harness.evaluate_alarms()
    harness.users_without_roles.add(alarm["user_id"])
    metrics.values = HIGH
    harness.evaluate_alarms()
    for name in ("alarms", topic_queue):
        payloads = harness.run(queues.drain(project_id, name))
        assert [payload["current"] for payload in payloads] == ["alarm", "ok"]
    source, project = subscriptions.queue_source(topic_queue), queues.service.project(project_id)
    (subscription,) = harness.run(project.run(lambda t: list(subscriptions.listing(t, source))))
    # The harness makes the clock jump, which postpones the start of a lifetime.
    assert 900_000 <= subscription.expires_ms - subscription.created_ms < 1_200_000
    assert len(failed_actions(harness, alarm)) == 2


def test_only_a_valid_signed_url_reaches_another_project(harness, metrics, queues) -> None:
    def signed(method: str, **changes: str) -> str:
        grant = Grant(("/v2/queues/q/messages",), (method,), OTHER_PROJECT, "2100-01-01T00:00:00")
        issuer = Issuer(OTHER_PROJECT, "creator").encode()
        signature = harness.run(
            queues.run(
                OTHER_PROJECT, lambda t: grant.signature(t, metadata.ensure_queue(t, "q"), issuer)
            )
        )
        options = {"queue_name": "q", "project_id": OTHER_PROJECT, "signature": signature}
        options |= {"paths": grant.paths[0], "methods": method, "expires": grant.expires}
        return f"zaqar://?{urlencode(options | changes)}"

    invalid = [signed("GET"), signed("GET", methods="POST"), signed("POST", queue_name="r")]
    alarm = harness.create_alarm(metric_alarm(alarm_actions=[signed("POST"), *invalid]))
    metrics.values = HIGH
    harness.evaluate_alarms()
    (payload,) = harness.run(queues.drain(OTHER_PROJECT, "q"))
    assert payload["alarm_id"] == alarm["alarm_id"]
    assert {failure["action"] for failure in failed_actions(harness, alarm)} == set(invalid)
    for path in (f"/v2/alarms/{alarm['alarm_id']}", f"/v2/alarms/{alarm['alarm_id']}/history"):
        text = harness.alarming("GET", path, who="demo:reader").raw.decode()
        assert 0 < text.count("signature=") == text.count("signature=******&")


def test_invalid_actions_are_rejected(harness, queues) -> None:
    for url, reason in {
        "zaqar://": "missing: topic",
        "zaqar://?queue_name=q": "missing: project_id",
        "zaqar://host?topic=t": "host",
        "zaqar://?topic=t&ttl=59": "ttl must be",
        "zaqar://?topic=t&subscriber=mailto:a@b.test": "no e-mail",
        f"trust+zaqar://?queue_name=q&project_id={OTHER_PROJECT}": "unknown",
        "trust+zaqar://?queue_name=~hidden": "queue_name must be",
    }.items():
        reply = harness.alarming("POST", "/v2/alarms", metric_alarm(alarm_actions=[url]))
        assert (reply.status, reason in str(reply.body)) == (400, True), url


def test_alarm_queues_of_a_stack_become_actions_and_are_not_drift(harness, queues) -> None:
    hook = "https://example.com/hook"
    alarm = resource("OS::Aodh::EventAlarm", alarm_actions=[hook], alarm_queues=["jobs"])
    assert harness.create(template_of(alarm=alarm))["stack_status"] == "CREATE_COMPLETE"
    (created,) = harness.alarming("GET", "/v2/alarms").body
    assert created["alarm_actions"] == [hook, "trust+zaqar://?queue_name=jobs"]
    harness.change(template_of(alarm=alarm), converge=True)
    assert harness.resources()["alarm"]["resource_status"] == "CREATE_COMPLETE"
    assert harness.delete() == "DELETE_COMPLETE"
