"""Tests of the delivery worker: retries, dead letters, fairness, loops and address checks."""

from __future__ import annotations

import asyncio
import itertools
import json

import pytest

from ringstack.services.queues.delivery import slots
from ringstack.services.queues.delivery.outbox import LEASE_S
from ringstack.services.queues.engine import subscriptions
from tests.support import virtual_time
from tests.support.queues import sns_harness
from tests.unit.ringstack.services.queues.subscriptions import URL, post, subscribe_to_queue

harness = sns_harness.harness


@pytest.fixture
def topic(harness) -> str:
    return harness.sns.create_topic(Name="t")["TopicArn"]


def gaps_s(harness) -> list[int]:
    return [round(b.time_s - a.time_s) for a, b in itertools.pairwise(harness.posted)]


def trust(name: str) -> str:
    return f"trust+http://c/messaging/v2/queues/{name}/messages"


RETRIES = {
    "minDelayTarget": 2, "maxDelayTarget": 8, "numRetries": 5, "numNoDelayRetries": 1,
    "numMaxDelayRetries": 1, "backoffFunction": "exponential",
}  # fmt: skip


@pytest.mark.parametrize(
    ("status", "policy", "expected_s"),
    [
        (500, {}, [20, 20, 20]),
        (None, {}, [35, 35, 35]),
        (429, {"healthyRetryPolicy": RETRIES}, [0, 2, 4, 8, 8]),
        (404, {}, []),
    ],
)
def test_retries_end_in_the_dead_letter_queue(harness, topic, status, policy, expected_s):
    redrive = {"deadLetterTargetArn": harness.queue("dead")}
    harness.subscribe(topic, URL, DeliveryPolicy=policy, RedrivePolicy=redrive)
    harness.statuses[URL] = status
    harness.sns.publish(TopicArn=topic, Message="m")
    harness.wait(200)
    assert gaps_s(harness) == expected_s
    assert harness.bodies("dead") == [harness.posted[0].body.decode()]
    assert harness.transact(lambda t: t.state.message_count) == 0


def test_a_message_for_a_missing_queue_becomes_a_dead_letter(harness, topic):
    dead = harness.queue("dead")
    redrive = {"deadLetterTargetArn": dead}
    harness.subscribe(topic, dead + "-missing", RedrivePolicy=redrive, RawMessageDelivery="true")
    harness.sns.publish(TopicArn=topic, Message="m")
    harness.wait()
    assert harness.bodies("dead") == ["m"]


def test_throttle_policy_and_content_type(harness, topic):
    policy = {
        "throttlePolicy": {"maxReceivesPerSecond": 2},
        "requestPolicy": {"headerContentType": "application/json"},
    }
    harness.subscribe(topic, URL, DeliveryPolicy=policy)
    entries = [{"Id": str(number), "Message": "m"} for number in range(6)]
    harness.sns.publish_batch(TopicArn=topic, PublishBatchRequestEntries=entries)
    harness.wait(5)
    assert gaps_s(harness) == [0, 1, 0, 1, 0]
    assert harness.posted[0].headers["Content-Type"] == "application/json"


def test_another_daemon_repeats_an_interrupted_delivery(harness, topic):
    harness.subscribe(topic, URL)
    harness.statuses[URL] = None
    harness.sns.publish(TopicArn=topic, Message="m")
    harness.wait()
    harness.restart()
    harness.statuses[URL] = 200
    harness.run(harness.service.maintain())
    harness.wait(300)
    assert gaps_s(harness) == [LEASE_S]


def test_slow_endpoints_do_not_delay_a_healthy_one(harness):
    for name in ("slow", "fast"):
        harness.queue(name)
    for number in range(40):
        harness.statuses[f"{URL}{number}"] = None
        subscribe_to_queue(harness, "slow", f"{URL}{number}")
    subscribe_to_queue(harness, "fast", URL)
    post(harness, "slow", 1)
    harness.wait(1)
    assert len(harness.posted) == slots.SLOTS_PER_PROJECT
    harness.wait(40)
    post(harness, "fast", 2)
    harness.wait(0.5)
    assert URL in [request.url for request in harness.posted]


def test_busy_projects_leave_slots_for_others():
    async def scenario(_):
        shared = slots.Slots()
        busy = [
            asyncio.create_task(shared.acquire(f"p{project}", 8, is_healthy=True))
            for project in range(12)
            for _ in range(40)
        ]
        await asyncio.sleep(1)
        async with asyncio.timeout(1):
            await shared.acquire("quiet", 1, is_healthy=True)
        assert not all(task.done() for task in busy)

    virtual_time.run(scenario)


def test_zaqar_notifications_retry_and_keep_fifo_order(harness):
    harness.queue("q.fifo")
    subscribe_to_queue(harness, "q.fifo", URL, post_headers={"X-Key": "v", "host": "internal"})
    harness.statuses[URL] = 503
    for body in ({"n": 1}, {"n": 2}):
        post(harness, "q.fifo", body, group="g", ttl_s=600)
    harness.wait(179)
    harness.statuses[URL] = 200
    harness.wait(60)
    assert gaps_s(harness) == [0, 0, 0, 5, 5, 5, 5, 10, 15, 20, 25, 30, 30, 30, 0]
    assert [request.json["body"]["n"] for request in harness.posted] == [1] * 15 + [2]
    expected = {"body": {"n": 2}, "ttl": 600, "queue_name": "q.fifo"}
    assert harness.posted[-1].json == expected | {"Message_Type": "Notification"}
    assert harness.posted[-1].headers.keys() == {
        "Content-Type",
        "X-Key",
        subscriptions.ROUTE_HEADER,
    }


def test_a_loop_of_trust_subscriptions_ends(harness):
    template = json.dumps({"messages": [{"body": "$zaqar_message$", "ttl": 60}]})
    for name, target in ("ab", "ba"):
        harness.queue(name)
        subscribe_to_queue(harness, name, trust(target), post_data=template)
    post(harness, "a", "m", ttl_s=100)
    harness.wait(10)
    assert [json.loads(body)["body"] for body in harness.bodies("b")] == ["m"]
    assert len(harness.drain("a")) == 2


def test_amplification_is_bounded(harness, monkeypatch):
    monkeypatch.setattr(subscriptions, "COPIES_MAX", 30)
    for name in "abc":
        harness.queue(name)
        for target in "abc":
            subscribe_to_queue(harness, name, trust(target))
    post(harness, "a", "m")
    harness.wait(10)
    assert 1 + 3 < harness.transact(lambda t: t.state.message_count) <= 1 + 3 + 9 + 27


def test_a_loop_through_http_ends(harness, topic):
    harness.subscribe(topic, URL)
    harness.sns.publish(TopicArn=topic, Message="m")
    harness.wait()
    route = harness.posted[0].headers[subscriptions.ROUTE_HEADER]
    form = f"Action=Publish&TopicArn={topic}&Message=again".encode()
    response = harness.request("http://c/sns", form, x_auth_token="token0", x_ringstack_route=route)
    harness.wait(100)
    assert (response.status, len(harness.posted)) == (200, 1)
