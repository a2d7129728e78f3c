"""Tests of the delivery worker: retries, dead letters, fairness, loops and address checks."""

from __future__ import annotations

import asyncio
import itertools
import json

import pytest

from queued.delivery import slots
from queued.delivery.outbox import LEASE_S
from queued.engine import subscriptions
from tests.support import sns_site, virtual_time
from tests.unit.queued.subscriptions import URL, post, subscribe_to_queue

site = sns_site.site


@pytest.fixture
def topic(site) -> str:
    return site.sns.create_topic(Name="t")["TopicArn"]


def gaps_s(site) -> list[int]:
    return [round(b.time_s - a.time_s) for a, b in itertools.pairwise(site.posted)]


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
def test_retries_end_in_the_dead_letter_queue(site, topic, status, policy, expected_s):
    redrive = {"deadLetterTargetArn": site.queue("dead")}
    site.subscribe(topic, URL, DeliveryPolicy=policy, RedrivePolicy=redrive)
    site.statuses[URL] = status
    site.sns.publish(TopicArn=topic, Message="m")
    site.wait(200)
    assert gaps_s(site) == expected_s
    assert site.bodies("dead") == [site.posted[0].body.decode()]
    assert site.transact(lambda t: t.state.message_count) == 0


def test_a_message_for_a_missing_queue_becomes_a_dead_letter(site, topic):
    dead = site.queue("dead")
    redrive = {"deadLetterTargetArn": dead}
    site.subscribe(topic, dead + "-missing", RedrivePolicy=redrive, RawMessageDelivery="true")
    site.sns.publish(TopicArn=topic, Message="m")
    site.wait()
    assert site.bodies("dead") == ["m"]


def test_throttle_policy_and_content_type(site, topic):
    policy = {
        "throttlePolicy": {"maxReceivesPerSecond": 2},
        "requestPolicy": {"headerContentType": "application/json"},
    }
    site.subscribe(topic, URL, DeliveryPolicy=policy)
    entries = [{"Id": str(number), "Message": "m"} for number in range(6)]
    site.sns.publish_batch(TopicArn=topic, PublishBatchRequestEntries=entries)
    site.wait(5)
    assert gaps_s(site) == [0, 1, 0, 1, 0]
    assert site.posted[0].headers["Content-Type"] == "application/json"


def test_another_daemon_repeats_an_interrupted_delivery(site, topic):
    site.subscribe(topic, URL)
    site.statuses[URL] = None
    site.sns.publish(TopicArn=topic, Message="m")
    site.wait()
    site.restart()
    site.statuses[URL] = 200
    site.run(site.service.maintain())
    site.wait(300)
    assert gaps_s(site) == [LEASE_S]


def test_slow_endpoints_do_not_delay_a_healthy_one(site):
    for name in ("slow", "fast"):
        site.queue(name)
    for number in range(40):
        site.statuses[f"{URL}{number}"] = None
        subscribe_to_queue(site, "slow", f"{URL}{number}")
    subscribe_to_queue(site, "fast", URL)
    post(site, "slow", 1)
    site.wait(1)
    assert len(site.posted) == slots.SLOTS_PER_PROJECT
    site.wait(40)
    post(site, "fast", 2)
    site.wait(0.5)
    assert URL in [request.url for request in site.posted]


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


def test_zaqar_notifications_retry_and_keep_fifo_order(site):
    site.queue("q.fifo")
    subscribe_to_queue(site, "q.fifo", URL, post_headers={"X-Key": "v", "host": "internal"})
    site.statuses[URL] = 503
    for body in ({"n": 1}, {"n": 2}):
        post(site, "q.fifo", body, group="g", ttl_s=600)
    site.wait(179)
    site.statuses[URL] = 200
    site.wait(60)
    assert gaps_s(site) == [0, 0, 0, 5, 5, 5, 5, 10, 15, 20, 25, 30, 30, 30, 0]
    assert [request.json["body"]["n"] for request in site.posted] == [1] * 15 + [2]
    expected = {"body": {"n": 2}, "ttl": 600, "queue_name": "q.fifo"}
    assert site.posted[-1].json == expected | {"Message_Type": "Notification"}
    assert site.posted[-1].headers.keys() == {"Content-Type", "X-Key", subscriptions.ROUTE_HEADER}


def test_a_loop_of_trust_subscriptions_ends(site):
    template = json.dumps({"messages": [{"body": "$zaqar_message$", "ttl": 60}]})
    for name, target in ("ab", "ba"):
        site.queue(name)
        subscribe_to_queue(site, name, trust(target), post_data=template)
    post(site, "a", "m", ttl_s=100)
    site.wait(10)
    assert [json.loads(body)["body"] for body in site.bodies("b")] == ["m"]
    assert len(site.drain("a")) == 2


def test_amplification_is_bounded(site, monkeypatch):
    monkeypatch.setattr(subscriptions, "COPIES_MAX", 30)
    for name in "abc":
        site.queue(name)
        for target in "abc":
            subscribe_to_queue(site, name, trust(target))
    post(site, "a", "m")
    site.wait(10)
    assert 1 + 3 < site.transact(lambda t: t.state.message_count) <= 1 + 3 + 9 + 27


def test_a_loop_through_http_ends(site, topic):
    site.subscribe(topic, URL)
    site.sns.publish(TopicArn=topic, Message="m")
    site.wait()
    route = site.posted[0].headers[subscriptions.ROUTE_HEADER]
    form = f"Action=Publish&TopicArn={topic}&Message=again".encode()
    response = site.request("http://c/sns", form, x_auth_token="token0", x_ringstack_route=route)
    site.wait(100)
    assert (response.status, len(site.posted)) == (200, 1)
