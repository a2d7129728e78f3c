"""Tests of the queue and topic pages, on an in-process control plane and queue daemon."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from ringstack.dashboard.pages.messaging import client
from ringstack.services.telemetry.collection.pollsters import Pollsters
from ringstack.services.telemetry.service import Service as Telemetry
from tests.dashboard.api_setup import api_context
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

BODIES = "//ol[@class='messages']//pre/text()"
MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("queues"), objects=True)
    harness.run(harness.stop_workers())
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def member(harness: ConsoleHarness) -> ConsoleUser:
    """A member whose other pages, and the telemetry poll, have not started the queue daemon."""
    user = ConsoleUser(harness, "demo", "demo")
    for path in ("overview", "limits"):
        assert user.get(f"/console/{path}").status == 200
    poll(harness)
    assert harness.queues.service is None
    return user


def poll(harness: ConsoleHarness) -> None:
    harness.run(Pollsters(harness.context.require(Telemetry)).poll())


def receive(harness: ConsoleHarness, user: ConsoleUser, name: str, **options: Any) -> list[Any]:
    context = api_context(harness, user)
    options |= {"QueueUrl": harness.run(client.queue_url(context, name)), "AttributeNames": ["All"]}
    return list(
        harness.run(client.call_sqs(context, "ReceiveMessage", **options)).get("Messages", [])
    )


@pytest.mark.parametrize("kind", ["standard", "fifo"])
def test_message_is_inspected_dead_lettered_and_redriven(
    harness: ConsoleHarness, member: ConsoleUser, kind: str
) -> None:
    name, dead_letters = (client.with_type_suffix(n, kind) for n in ("jobs", "jobs-dead-letters"))
    fields = {"name": "jobs", "type": kind, "dead_letter_queue": "/new", "max_receives": "1"}
    path = member.post("/console/queues", **fields).path
    assert path == f"/console/queue/{name}"
    assert "already exists" in member.post("/console/queues", **fields).main
    page = member.post(f"{path}/send", body=f"{MARKUP}\r\nb", group="g" * (kind == "fifo"))
    assert page.values(BODIES) == [f"{MARKUP}\nb"]
    assert "1 available, 0 in flight" in member.get(path).main

    [message] = receive(harness, member, name, VisibilityTimeout=0)
    assert message["Attributes"]["ApproximateReceiveCount"] == "1"
    assert receive(harness, member, name) == []
    assert ", 1 receive " in member.get(f"/console/queue/{dead_letters}").main
    member.post(f"/console/queue/{dead_letters}/redrive")
    assert "1 of 1" in member.until(f"/console/queue/{dead_letters}", "completed").main

    receive(harness, member, name)
    page = member.get(path)
    assert (page.values(BODIES), "0 available, 1 in flight" in page.main) == (
        [f"{MARKUP}\nb"],
        True,
    )
    assert f"Purge {name}?" in member.post(f"{path}/purge").main
    assert member.get(path).values(BODIES)
    assert "The queue is empty" in member.post(f"{path}/purge", sure="yes").main
    assert "Delete 2 queues?" in member.post("/console/queues/delete", queue=[name, "x"]).main
    member.post("/console/queues/delete", queue=[name, dead_letters], sure="yes")
    assert member.get(path).status == 404


def test_messages_are_paged(member: ConsoleUser) -> None:
    path = member.post("/console/queues", name="paged").path
    for number in range(11):
        page = member.post(f"{path}/send", body=str(number))
    assert page.values(BODIES) == [str(number) for number in range(10)]
    [link] = page.values("//a[.='Next messages']/@href")
    assert member.get(link).values(BODIES) == ["10"]


def test_settings_are_stored_or_rejected_with_a_reason(member: ConsoleUser) -> None:
    member.post("/console/queues", name="failures")
    path = member.post("/console/queues", name="tuned").path + "/settings"
    page, inputs = member.get(path), "//form[@class='stack']//input[@type='number']"
    fields = dict(zip(page.values(f"{inputs}/@name"), page.values(f"{inputs}/@value"), strict=True))
    assert member.post(path, **fields | {"DelaySeconds": "901"}).status == 400
    assert "Select a dead-letter queue" in member.post(path, **fields | {"max_receives": "2"}).main
    fields |= {"DelaySeconds": "7", "max_receives": "2"}
    page = member.post(path, **fields, dead_letter_queue="failures")
    assert page.values(f"{inputs}/@value") == list(fields.values())
    assert page.values("//option[@selected]/@value")[-1:] == ["failures"]
    assert member.post(path, **fields).values("//input[@name='max_receives']/@value") == [""]


def test_depth_is_recorded_until_the_queue_is_deleted(
    harness: ConsoleHarness, member: ConsoleUser
) -> None:
    path = member.post("/console/queues", name="measured").path
    for delay in ("", "", "900"):
        member.post(f"{path}/send", body="x", delay=delay)
    poll(harness)
    latest = member.get(f"{path}/measurements").values("//table[@class='legend']//td[1]/text()")
    assert latest[1:] == ["2", "0", "1"]
    member.post("/console/queues/delete", queue="measured", sure="yes")
    poll(harness)
    resources = harness.call_api(member, "GET", "/metric/v1/resource/queue").body
    ended = [row["original_resource_id"].split(":")[1] for row in resources if row["ended_at"]]
    assert ended == ["measured"]


def test_reader_sees_no_forms_and_cannot_change_a_queue(
    harness: ConsoleHarness, member: ConsoleUser
) -> None:
    path = member.post("/console/queues", name="watched").path
    admin = ConsoleUser(harness)
    [project] = harness.call_api(admin, "GET", "/identity/v3/projects?name=demo").body["projects"]
    password = "a-long-password"
    admin.post(f"/console/project/{project['id']}", name="rita", role="reader", password=password)
    reader = ConsoleUser(harness, "rita", password)
    for page in map(reader.get, ("/console/queues", "/console/topics", path, f"{path}/settings")):
        assert (page.status, page.values("//main//form//button")) == (200, [])
    assert "returned 403" in reader.post(f"{path}/send", body="x").main
    assert admin.get(path).status == 404


def test_queue_policy_can_hide_the_messages(harness: ConsoleHarness, member: ConsoleUser) -> None:
    path, context = member.post("/console/queues", name="secret").path, api_context(harness, member)
    queue = harness.run(client.get_queue(context, "secret"))
    deny = {"Effect": "Deny", "Principal": "*", "Action": "sqs:ReceiveMessage"}
    attributes = {"Policy": json.dumps({"Statement": [deny | {"Resource": queue.arn}]})}
    harness.run(
        client.call_sqs(context, "SetQueueAttributes", QueueUrl=queue.url, Attributes=attributes)
    )
    page = member.post(f"{path}/send", body="confidential")
    assert (page.status, "confidential" in page.text) == (200, False)
    assert "do not have permission" in page.main


def test_topics_are_listed_with_their_subscriptions(
    harness: ConsoleHarness, member: ConsoleUser
) -> None:
    path, context = member.post("/console/queues", name="inbox").path, api_context(harness, member)
    created = harness.run(client.call_sns(context, "CreateTopic", {"Name": "news"}))
    subscription = {"TopicArn": created.text_at("TopicArn"), "Protocol": "sqs"}
    subscription["Endpoint"] = harness.run(client.get_queue(context, "inbox")).arn
    harness.run(client.call_sns(context, "Subscribe", subscription))
    page = member.get("/console/topics")
    assert "sqs inbox confirmed" in page.main
    assert page.values("//tbody//a/@href") == [path]
