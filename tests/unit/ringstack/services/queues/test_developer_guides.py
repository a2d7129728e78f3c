"""Tests of SQS and SNS behaviour that the API references do not describe."""

from __future__ import annotations

import asyncio
import json

import pytest
from botocore.exceptions import ClientError

from ringstack.services.queues.engine.messages import REMOVALS_MAX
from tests.support.queues import queue_engine, sns_harness
from tests.unit.ringstack.services.queues.sqs_requests import (
    bodies,
    in_both_protocols,
    redrive_policy,
)

harness = sns_harness.harness


async def fifo_queue(sqs, *texts, **attributes):
    url = await sqs.create("q.fifo", ContentBasedDeduplication="true", **attributes)
    await send(sqs, url, *texts)
    return url


async def send(sqs, url, *texts):
    for text in texts:
        await sqs("SendMessage", QueueUrl=url, MessageBody=text, MessageGroupId="g")


def release(sqs, url, message):
    handle = message["ReceiptHandle"]
    return sqs("ChangeMessageVisibility", QueueUrl=url, ReceiptHandle=handle, VisibilityTimeout=0)


@in_both_protocols
async def test_a_purge_forgets_the_deduplication_ids_of_its_queue(harness, sqs):
    url = await fifo_queue(sqs, "a")
    other = await sqs.create("other.fifo", ContentBasedDeduplication="true")
    await send(sqs, other, "a")
    await sqs("PurgeQueue", QueueUrl=url)
    harness.start()
    sqs = harness.client()
    for queue in (url, other):
        await send(sqs, queue, "a", "a")
        assert bodies(await sqs.receive(queue)) == ["a"]


@in_both_protocols
async def test_a_released_message_is_delivered_again_only_if_it_is_first_in_its_group(harness, sqs):
    url = await fifo_queue(sqs, "a", "b", "c", "d")
    first, second, third = await sqs.receive(url, MaxNumberOfMessages=3)
    await release(sqs, url, third)
    assert await sqs.receive(url) == []
    await release(sqs, url, first)
    (again,) = await sqs.receive(url)
    assert again["Body"] == "a"
    await sqs("DeleteMessage", QueueUrl=url, ReceiptHandle=again["ReceiptHandle"])
    assert await sqs.receive(url) == []
    await sqs("DeleteMessage", QueueUrl=url, ReceiptHandle=second["ReceiptHandle"])
    assert bodies(await sqs.receive(url)) == ["c", "d"]


@in_both_protocols
async def test_only_the_delay_of_a_fifo_queue_is_retroactive(harness, sqs):
    fifo = await fifo_queue(sqs, "a", DelaySeconds="900")
    standard = await sqs.create("q", DelaySeconds="900")
    await send(sqs, standard, "a")

    async def visible_after_setting(url, delay_s):
        await sqs("SetQueueAttributes", QueueUrl=url, Attributes={"DelaySeconds": str(delay_s)})
        return int((await sqs.attributes(url))["ApproximateNumberOfMessages"])

    assert await visible_after_setting(standard, 0) == 0
    project = harness.service.project("own")
    await asyncio.gather(
        *(queue_engine.send(project, "q.fifo", "b", group="g") for _ in range(REMOVALS_MAX))
    )
    assert await visible_after_setting(fifo, 0) == REMOVALS_MAX + 1
    assert await visible_after_setting(fifo, 60) == 0
    await asyncio.sleep(60)
    assert bodies(await sqs.receive(fifo, MaxNumberOfMessages=1)) == ["a"]


@in_both_protocols
async def test_a_fifo_dead_letter_has_its_message_id_as_deduplication_id(harness, sqs):
    dead = await sqs.create("dead.fifo")
    url = await fifo_queue(sqs, "a", RedrivePolicy=redrive_policy("dead.fifo"))
    (message,) = await sqs.receive(url, VisibilityTimeout=0)
    assert await sqs.receive(url) == []
    (letter,) = await sqs.receive(dead)
    assert letter["Attributes"]["MessageDeduplicationId"] == message["MessageId"]


@in_both_protocols
async def test_the_trace_header_is_the_default_of_the_system_attribute(harness, sqs):
    url = await sqs.create("q")
    sqs.headers["X-Amzn-Trace-Id"] = "Root=header"
    system = {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=attribute"}}
    await sqs("SendMessage", QueueUrl=url, MessageBody="a")
    await sqs("SendMessageBatch", QueueUrl=url, Entries=[{"Id": "b", "MessageBody": "b"}])
    await sqs("SendMessage", QueueUrl=url, MessageBody="c", MessageSystemAttributes=system)
    traces = [message["Attributes"]["AWSTraceHeader"] for message in await sqs.receive(url)]
    assert traces == ["Root=header", "Root=header", "Root=attribute"]


@in_both_protocols
async def test_an_attribute_name_may_have_letters_outside_ascii(harness, sqs):
    url, value = await sqs.create("q"), {"DataType": "String", "StringValue": "x"}
    message = {"QueueUrl": url, "MessageBody": "a"}
    await sqs("SendMessage", **message, MessageAttributes={"h\u00f6he": value})
    (received,) = await sqs.receive(url, MessageAttributeNames=["All"])
    assert received["MessageAttributes"] == {"h\u00f6he": value}
    for name in ("a\u00a7", "\u00f6" * 129):
        code = await sqs.error("SendMessage", **message, MessageAttributes={name: value})
        assert code == "InvalidParameterValue"


def test_creating_a_topic_again_accepts_some_of_its_tags(harness):
    tags = [{"Key": "a", "Value": "1"}, {"Key": "b", "Value": "2"}]
    arn = harness.sns.create_topic(Name="t", Tags=tags)["TopicArn"]
    assert harness.sns.create_topic(Name="t", Tags=tags[1:])["TopicArn"] == arn
    assert harness.sns.list_tags_for_resource(ResourceArn=arn)["Tags"] == tags
    with pytest.raises(ClientError, match="different tags"):
        harness.sns.create_topic(Name="t", Tags=[{"Key": "a", "Value": "2"}])


def test_attributes_are_filtered_but_not_delivered_with_a_message_structure(harness):
    arn = harness.sns.create_topic(Name="t")["TopicArn"]
    policy = {"order.price": [{"anything-but": [100, 500]}]}
    harness.subscribe(arn, harness.queue("q"), FilterPolicy=policy, RawMessageDelivery="true")

    def publish(prices, **message):
        attributes = {"order.price": {"DataType": "Number.Array", "StringValue": prices}}
        harness.sns.publish(TopicArn=arn, MessageAttributes=attributes, **message)

    publish("[100]", Message="rejected")
    publish("[100, 50]", Message="text")
    publish("[50]", Message=json.dumps({"default": "structured"}), MessageStructure="json")
    delivered = [(payload.body, list(payload.attributes)) for payload in harness.drain("q")]
    assert delivered == [("text", ["order.price"]), ("structured", [])]
    with pytest.raises(ClientError, match="not an array of numbers"):
        publish('["a"]', Message="invalid")
