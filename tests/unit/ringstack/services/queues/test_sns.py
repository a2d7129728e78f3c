"""Tests of the SNS API through botocore, in virtual time on an in-memory store."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from botocore import xform_name
from botocore.exceptions import ClientError
from cryptography.exceptions import InvalidSignature

from ringstack.services.queues.sns import call, fan_out
from ringstack.services.queues.sns.api import OPERATIONS
from tests.support.queues import sns_harness
from tests.support.queues.sns_harness import ACCOUNTS

PAGE = Path(__file__).parents[5] / "docs" / "reference" / "conformance-sns.md"
URL = "http://example.com/hook"
harness = sns_harness.harness


def code_of(operation, **parameters) -> str:
    with pytest.raises(ClientError) as raised:
        operation(**parameters)
    return raised.value.response["Error"]["Code"]


def create(harness, name="t", **attributes) -> str:
    return harness.sns.create_topic(Name=name, Attributes=attributes)["TopicArn"]


def text(value: str, data_type: str = "String") -> dict[str, str]:
    return {"DataType": data_type, "StringValue": value}


def test_every_operation_of_the_model_is_built_or_refused_by_name(harness):
    names, page = harness.sns.meta.service_model.operation_names, PAGE.read_text()
    assert set(names) >= OPERATIONS
    for name in names:
        assert f"`{name}`" in page
        if name not in OPERATIONS:
            with pytest.raises(ClientError, match=f"UnsupportedOperation.*: {name} is not"):
                getattr(harness.sns, xform_name(name))()


def test_topics_with_attributes_and_tags(harness):
    sns, tags = harness.sns, [{"Key": "a", "Value": ""}]
    arn = sns.create_topic(Name="t", Attributes={"DisplayName": "T"}, Tags=tags)["TopicArn"]
    assert arn == f"arn:aws:sns:here:{ACCOUNTS['p']}:t" == create(harness)
    attributes = sns.get_topic_attributes(TopicArn=arn)["Attributes"]
    assert (attributes["DisplayName"], attributes["SubscriptionsConfirmed"]) == ("T", "0")
    effective = json.loads(attributes["EffectiveDeliveryPolicy"])["http"]
    assert effective["defaultHealthyRetryPolicy"]["numRetries"] == 3

    def set_attribute(name, value):
        sns.set_topic_attributes(TopicArn=arn, AttributeName=name, AttributeValue=value)

    for name, value in [("Policy", attributes["Policy"]), ("KmsMasterKeyId", "")]:
        set_attribute(name, value)
    assert sns.get_topic_attributes(TopicArn=arn)["Attributes"] == attributes
    for name, value in [
        ("KmsMasterKeyId", "k"), ("FifoTopic", "true"), ("Policy", "{"), ("SignatureVersion", "3"),
        ("PolicyPrincipalIds", "{}"), ("DeliveryPolicy", '{"sms": {}}'),
        ("TracingConfig", "Active"),
    ]:  # fmt: skip
        assert code_of(set_attribute, name=name, value=value) == "InvalidParameter", name
    for parameters in (
        {"Name": "a b"},
        {"Name": "f.fifo"},
        {"Name": "t", "Attributes": {"DisplayName": "U"}},
        {"Name": "t", "Tags": [{"Key": "b", "Value": "c"}]},
    ):
        assert code_of(sns.create_topic, **parameters) == "InvalidParameter"
    sns.tag_resource(ResourceArn=arn, Tags=[{"Key": "b", "Value": "c"}])
    sns.untag_resource(ResourceArn=arn, TagKeys=["a"])
    assert sns.list_tags_for_resource(ResourceArn=arn)["Tags"] == [{"Key": "b", "Value": "c"}]
    harness.subscribe(arn, harness.queue("q"))
    for _ in range(2):
        sns.delete_topic(TopicArn=arn)
    assert code_of(sns.get_topic_attributes, TopicArn=arn) == "NotFound"
    assert code_of(sns.list_tags_for_resource, ResourceArn=arn) == "ResourceNotFound"
    assert harness.transact(lambda t: list(t.state.indexes)) == ["q"]


def test_paging_and_quotas(harness, monkeypatch):
    monkeypatch.setattr(call, "PAGE_SIZE", 2)
    harness.restart(topics=3, subscriptions=3)
    arns = [create(harness, name) for name in "abc"]
    subscribed = {harness.subscribe(arns[0], harness.queue(name)) for name in "abc"}

    def listed(operation, **parameters):
        pages = harness.sns.get_paginator(operation).paginate(**parameters)
        return next(iter(pages.build_full_result().values()))

    assert [topic["TopicArn"] for topic in listed("list_topics")] == arns
    for rows in (
        listed("list_subscriptions"),
        listed("list_subscriptions_by_topic", TopicArn=arns[0]),
    ):
        assert sorted(row["SubscriptionArn"] for row in rows) == sorted(subscribed)
    assert code_of(harness.sns.list_topics, NextToken="!") == "InvalidParameter"
    assert code_of(harness.sns.create_topic, Name="d") == "TopicLimitExceeded"
    assert code_of(harness.subscribe, topic=arns[1], endpoint=URL) == "SubscriptionLimitExceeded"


@pytest.mark.parametrize("version", ["1", "2"])
def test_fan_out_with_signed_envelopes_raw_delivery_and_filters(harness, version):
    arn = create(harness, SignatureVersion=version)
    harness.subscribe(arn, harness.queue("signed"))
    harness.subscribe(arn, harness.queue("raw"), RawMessageDelivery="true")
    harness.subscribe(arn, harness.queue("cheap"), FilterPolicy={"price": [{"numeric": ["<", 5]}]})
    body_filter = {"FilterPolicy": {"a": {"b": ["é"]}}, "FilterPolicyScope": "MessageBody"}
    filtered = harness.subscribe(arn, harness.queue("body"), **body_filter)
    attributes = {"price": text("7", "Number"), "b": {"DataType": "Binary", "BinaryValue": b"\0"}}
    message = '{"a": {"b": "é"}}'
    sent = harness.sns.publish(
        TopicArn=arn, Message=message, Subject="s", MessageAttributes=attributes
    )
    (envelope,) = map(json.loads, harness.bodies("signed"))
    assert (envelope["MessageId"], envelope["Message"]) == (sent["MessageId"], message)
    assert envelope["MessageAttributes"]["b"] == {"Type": "Binary", "Value": "AA=="}
    assert envelope["SignatureVersion"] == version
    harness.verify(envelope)
    with pytest.raises(InvalidSignature):
        harness.verify(envelope | {"Subject": "forged"})
    (raw,) = harness.drain("raw")
    assert (raw.body, raw.attributes["price"].value) == (message, b"7")
    assert (len(harness.drain("cheap")), len(harness.drain("body"))) == (0, 1)
    assert harness.request(envelope["UnsubscribeURL"]).status == 403

    harness.sns.set_subscription_attributes(
        SubscriptionArn=filtered, AttributeName="FilterPolicy", AttributeValue="{}"
    )
    harness.sns.publish(TopicArn=arn, Message="x", MessageAttributes={"price": text("4", "Number")})
    assert (len(harness.drain("cheap")), len(harness.drain("body"))) == (1, 1)


def test_message_structure_batches_and_invalid_messages(harness):
    arn, sns = create(harness), harness.sns
    harness.subscribe(arn, harness.queue("q"), RawMessageDelivery="true")
    harness.subscribe(arn, URL, RawMessageDelivery="true")
    structured = {"Message": '{"default": "d", "sqs": "s", "http": 1}', "MessageStructure": "json"}
    entries = [{"Id": "a", **structured}, {"Id": "b", "Message": "m"}]
    result = sns.publish_batch(TopicArn=arn, PublishBatchRequestEntries=entries)
    assert ([entry["Id"] for entry in result["Successful"]], result["Failed"]) == (["a", "b"], [])
    harness.wait()
    assert harness.bodies("q") == ["s", "m"]
    assert [request.body for request in harness.posted] == [b"d", b"m"]
    for parameters in (
        {"Message": ""},
        {"Message": "x" * 262_145},
        {"Message": "m", "Subject": "a\nb"},
        {"Message": '{"sqs": "s"}', "MessageStructure": "json"},
        {"Message": "m", "MessageDeduplicationId": "d"},
        {"Message": "m", "PhoneNumber": "+1"},
    ):
        assert code_of(sns.publish, TopicArn=arn, **parameters) == "InvalidParameter"
    bad = {"Message": "m", "MessageAttributes": {"n": text("x", "Number")}}
    assert code_of(sns.publish, TopicArn=arn, **bad) == "ParameterValueInvalid"
    for code, ids in {
        "EmptyBatchRequest": "",
        "TooManyEntriesInBatchRequest": "abcdefghijk",
        "BatchEntryIdsNotDistinct": "aa",
        "InvalidBatchEntryId": "!",
        "BatchRequestTooLong": "abcdefghij",
    }.items():
        batch = [{"Id": name, "Message": "x" * 27_000} for name in ids]
        assert code_of(sns.publish_batch, TopicArn=arn, PublishBatchRequestEntries=batch) == code


def test_a_publish_names_one_destination(harness):
    both = {"TopicArn": create(harness), "TargetArn": create(harness, "other")}
    assert code_of(harness.sns.publish, Message="m", **both) == "InvalidParameter"


def test_a_publish_over_quota_reaches_no_subscriber(harness):
    harness.restart(messages=1)
    arn = create(harness)
    for name in "ab":
        harness.subscribe(arn, harness.queue(name))
    assert code_of(harness.sns.publish, TopicArn=arn, Message="m") == "OverQuota"
    assert harness.transact(lambda t: t.state.message_count) == 0


@pytest.mark.parametrize("direct_chars_max", [10**6, 0])
def test_fifo_topics_deduplicate_and_keep_order(harness, monkeypatch, direct_chars_max):
    monkeypatch.setattr(fan_out, "DIRECT_CHARS_MAX", direct_chars_max)
    arn = create(harness, "t.fifo", FifoTopic="true", ContentBasedDeduplication="true")
    harness.subscribe(arn, harness.queue("q.fifo"))
    entries = [{"Id": str(n), "Message": m, "MessageGroupId": "g"} for n, m in enumerate("abac")]
    sent = harness.sns.publish_batch(TopicArn=arn, PublishBatchRequestEntries=entries)["Successful"]
    harness.sns.publish(TopicArn=arn, Message="d", MessageGroupId="g")
    assert sent[0] | {"Id": "2"} == sent[2]
    harness.wait()
    envelopes = [json.loads(body) for body in harness.bodies("q.fifo")]
    assert [envelope["Message"] for envelope in envelopes] == list("abcd")
    assert envelopes[1]["SequenceNumber"] == sent[1]["SequenceNumber"] > sent[0]["SequenceNumber"]
    assert code_of(harness.sns.publish, TopicArn=arn, Message="m") == "InvalidParameter"
    assert code_of(harness.subscribe, topic=arn, endpoint=URL) == "InvalidParameter"


def test_confirmation_cancellation_and_expiry(harness):
    arn, sns = create(harness), harness.sns
    request = {"TopicArn": arn, "Protocol": "http", "Endpoint": URL}
    assert sns.subscribe(**request)["SubscriptionArn"] == "pending confirmation"
    sns.publish(TopicArn=arn, Message="too early")
    harness.wait()
    (confirmation,) = harness.posted
    assert confirmation.headers["x-amz-sns-message-type"] == "SubscriptionConfirmation"
    harness.verify(confirmation.json)
    url = confirmation.json["SubscribeURL"]
    assert [harness.request(target).status for target in (url[:-2], url + "é", url)] == [
        400,
        400,
        200,
    ]
    sns.publish(TopicArn=arn, Message="m")
    harness.wait()
    assert harness.request(harness.posted[-1].json["UnsubscribeURL"]).status == 200
    harness.wait()
    assert sns.list_subscriptions()["Subscriptions"][0]["SubscriptionArn"] == "Deleted"
    farewell = harness.posted[-1].json
    assert farewell["Type"] == "UnsubscribeConfirmation"
    restored = sns.confirm_subscription(
        TopicArn=arn, Token=farewell["Token"], AuthenticateOnUnsubscribe="true"
    )["SubscriptionArn"]
    assert harness.request(harness.posted[-2].json["UnsubscribeURL"]).status == 403
    assert sns.subscribe(**request)["SubscriptionArn"] == restored
    sns.unsubscribe(SubscriptionArn=restored)
    assert code_of(sns.get_subscription_attributes, SubscriptionArn=restored) == "NotFound"

    sns.subscribe(**request)
    harness.wait(48 * 3600)
    assert harness.request(harness.posted[-1].json["SubscribeURL"]).status == 400
    harness.run(harness.service.maintain())
    assert harness.transact(lambda t: len(t.state.queues)) == 0


def test_permissions(harness):
    arn, queue = create(harness), harness.queue("q")
    subscription = harness.subscribe(arn, queue)
    stranger, reader = harness.client("other"), harness.client(role="reader")
    assert reader.get_subscription_attributes(SubscriptionArn=subscription)
    for client in (stranger, reader):
        assert code_of(client.publish, TopicArn=arn, Message="m") == "AuthorizationError"
        assert code_of(client.delete_topic, TopicArn=arn + "x") == "AuthorizationError"
        assert code_of(client.unsubscribe, SubscriptionArn=subscription) == "AuthorizationError"
    assert harness.request(f"http://c/sns/?Action=DeleteTopic&TopicArn={arn}").status == 403

    grant = {"AWSAccountId": [ACCOUNTS["other"]], "ActionName": ["Publish", "Subscribe"]}
    harness.sns.add_permission(TopicArn=arn, Label="l", **grant)
    stranger.publish(TopicArn=arn, Message="m")
    assert len(harness.drain("q")) == 1
    # A subscription must not give access to a queue that the caller cannot send to.
    statement = {"Effect": "Allow", "Action": "sns:*", "Resource": "*"}
    only_sns = harness.client(policy={"Version": "2012-10-17", "Statement": [statement]})
    private = harness.queue("private")
    for client in (stranger, only_sns):
        code = code_of(harness.subscribe, topic=arn, endpoint=private, client=client)
        assert code == "AuthorizationError"
    redrive = {"RedrivePolicy": {"deadLetterTargetArn": private}, "client": only_sns}
    assert code_of(harness.subscribe, topic=arn, endpoint=URL, **redrive) == "AuthorizationError"
    harness.sns.remove_permission(TopicArn=arn, Label="l")
    assert code_of(stranger.publish, TopicArn=arn, Message="m") == "AuthorizationError"


def test_delivery_to_another_project_needs_its_policy_and_confirmation(harness):
    arn = create(harness)
    statement = {
        "Effect": "Allow",
        "Principal": {"Service": "sns.amazonaws.com"},
        "Action": "sqs:SendMessage",
        "Resource": "*",
        "Condition": {"ArnEquals": {"aws:SourceArn": arn}},
    }
    policy = {"Policy": json.dumps({"Version": "2012-10-17", "Statement": [statement]})}
    harness.subscribe(
        arn, harness.queue("open", "other", attributes=policy), RawMessageDelivery="true"
    )
    harness.subscribe(arn, harness.queue("closed", "other"))
    harness.wait()
    (confirmation,) = map(json.loads, harness.bodies("open", "other"))
    harness.client("other").confirm_subscription(TopicArn=arn, Token=confirmation["Token"])
    harness.sns.publish(TopicArn=arn, Message="m", MessageAttributes={"a": text("b")})
    harness.wait()
    (payload,) = harness.drain("open", "other")
    assert (payload.body, payload.attributes["a"].value) == ("m", b"b")
    assert harness.drain("closed", "other") == []
    assert harness.transact(lambda t: t.state.message_count) == 0
