"""Tests of the SQS API in both protocols, through botocore's serializers and in virtual time."""

from __future__ import annotations

import asyncio
import hashlib
import json
import re
from pathlib import Path

from botocore.auth import SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from core.auth.identity import Identity as Verified
from core.auth.key_scope import scope_policy
from core.aws.caller import AccessKey, Identity, caller_of
from ringstack.services.queues.aws.authorization import Resource, Source, may_deliver
from ringstack.services.queues.aws.message_attributes import attributes_md5
from ringstack.services.queues.engine.payload import Attribute
from ringstack.services.queues.sqs.api import OPERATIONS
from tests.support import virtual_time
from tests.support.queues.sqs_harness import (
    HOST,
    SECRET,
    SqsClient,
    SqsHarness,
    received,
    service_model,
)
from tests.unit.ringstack.services.queues.sqs_requests import (
    ARN,
    OTHER,
    OWNER,
    bodies,
    in_both_protocols,
    redrive_policy,
)

INVALID, DENIED, ABSENT = "InvalidParameterValue", "AccessDenied", "NonExistentQueue"


def policy(*statements):
    defaults = {"Effect": "Allow", "Action": "sqs:SendMessage", "Resource": "*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [defaults | s for s in statements]})


def test_every_operation_and_parameter_of_botocore_is_built_and_documented():
    model = service_model("json")
    expected = {n: set(model.operation_model(n).input_shape.members) for n in model.operation_names}
    assert {name: names for name, (_, names) in OPERATIONS.items()} == expected
    page = (Path(__file__).parents[5] / "docs/reference/conformance-sqs.md").read_text()
    assert set(expected) <= set(re.findall(r"\w+", page))


def test_attribute_digest_follows_the_documented_encoding():
    attributes = {"b": Attribute("Binary", b"\xff"), "a": Attribute("String.x", b"hi")}
    encoded = b"\0\0\0\1a\0\0\0\x08String.x\1\0\0\0\2hi\0\0\0\1b\0\0\0\6Binary\2\0\0\0\1\xff"
    assert attributes_md5(attributes) == hashlib.md5(encoded).hexdigest()


@in_both_protocols
async def test_queues_are_created_listed_tagged_and_deleted(harness, sqs):
    url = (await sqs("CreateQueue", QueueName="a", tags={"team": "x"}))["QueueUrl"]
    assert url == f"http://{HOST}/{OWNER}/a" == await sqs.create("a", VisibilityTimeout="30")
    differing = {"QueueName": "a", "Attributes": {"DelaySeconds": "1"}}
    assert await sqs.error("CreateQueue", **differing) == "QueueAlreadyExists"
    for name in ("a.fifo", "~a", "a" * 81):
        assert await sqs.error("CreateQueue", QueueName=name) == INVALID
    urls = [url, await sqs.create("ab"), await sqs.create("b")]
    first = await sqs("ListQueues", MaxResults=2)
    second = await sqs("ListQueues", MaxResults=2, NextToken=first["NextToken"])
    assert (first["QueueUrls"], second) == (urls[:2], {"QueueUrls": urls[2:]})
    assert await sqs("ListQueues", QueueNamePrefix="c") == {}
    await sqs("TagQueue", QueueUrl=url, Tags={"empty": "", "k": "v"})
    await sqs("UntagQueue", QueueUrl=url, TagKeys=["team"])
    assert await sqs("ListQueueTags", QueueUrl=url) == {"Tags": {"empty": "", "k": "v"}}
    assert (
        await sqs.error("TagQueue", QueueUrl=url, Tags={str(n): "" for n in range(49)}) == INVALID
    )
    assert await sqs("GetQueueUrl", QueueName="a") == {"QueueUrl": url}
    await sqs("DeleteQueue", QueueUrl=f"https://elsewhere/sqs/{OWNER}/a")
    assert await sqs.error("GetQueueUrl", QueueName="a") == ABSENT
    assert await sqs.error("PurgeQueue", QueueUrl="http://x/y/z") == ABSENT


@in_both_protocols
async def test_attributes_are_validated(harness, sqs):
    defaults = {"KmsMasterKeyId": "", "KmsDataKeyReusePeriodSeconds": "300", "Policy": ""}
    url = await sqs.create("q", **defaults, RedrivePolicy="", SqsManagedSseEnabled="true")
    await sqs.create("dead.fifo")
    await sqs.create("closed", RedriveAllowPolicy='{"redrivePermission": "denyAll"}')
    for name, value, code in [
        ("Colour", "red", "InvalidAttributeName"),
        ("QueueArn", "x", "InvalidAttributeName"),
        ("ContentBasedDeduplication", "true", "InvalidAttributeName"),
        ("ContentBasedDeduplication", "false", "InvalidAttributeName"),
        ("FifoQueue", "true", "InvalidAttributeName"),
        ("FifoQueue", "false", "InvalidAttributeName"),
        ("DelaySeconds", "901", "InvalidAttributeValue"),
        ("MaximumMessageSize", "1023", "InvalidAttributeValue"),
        ("KmsMasterKeyId", "alias/aws/sqs", "InvalidAttributeValue"),
        ("Policy", policy({"Principal": "*", "Action": "s3:GetObject"}), "InvalidAttributeValue"),
        ("RedrivePolicy", "[", INVALID),
        ("RedrivePolicy", redrive_policy("missing"), INVALID),
        ("RedrivePolicy", redrive_policy("dead.fifo"), INVALID),
        ("RedrivePolicy", redrive_policy("closed"), INVALID),
        ("RedriveAllowPolicy", '{"redrivePermission": "byQueue"}', INVALID),
    ]:
        assert await sqs.error("SetQueueAttributes", QueueUrl=url, Attributes={name: value}) == code
    await sqs("SetQueueAttributes", QueueUrl=url, Attributes={"DelaySeconds": "5"})
    values = await sqs.attributes(url)
    assert (values["DelaySeconds"], values["QueueArn"]) == ("5", ARN + "q")
    assert not {"Policy", "KmsMasterKeyId", "FifoQueue"} & values.keys()


@in_both_protocols
async def test_message_life_cycle(harness, sqs):
    url, body = await sqs.create("q"), " <a>&\r\n\u00e9\U0001f600+%20 "
    attributes = {
        "app.text": {"DataType": "String", "StringValue": "a\rb"},
        "app.blob": {"DataType": "Binary.gif", "BinaryValue": b"\0\xff"},
        "count": {"DataType": "Number", "StringValue": "-1.5e3"},
    }
    sent = await sqs(
        "SendMessage",
        QueueUrl=url,
        MessageBody=body,
        MessageAttributes=attributes,
        MessageSystemAttributes={"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1"}},
        MessageGroupId="tenant",
        DelaySeconds=5,
    )
    assert await sqs.receive(url) == []
    (first,) = await sqs.receive(url, WaitTimeSeconds=6, MessageAttributeNames=["All"])
    assert (first["Body"], first["MessageAttributes"]) == (body, attributes)
    assert first["MD5OfBody"] == sent["MD5OfMessageBody"] == hashlib.md5(body.encode()).hexdigest()
    assert first["MD5OfMessageAttributes"] == sent["MD5OfMessageAttributes"]
    expected = {"SenderId": "alice", "AWSTraceHeader": "Root=1", "MessageGroupId": "tenant"}
    assert expected.items() <= first["Attributes"].items()
    assert (await sqs.attributes(url))["ApproximateNumberOfMessagesNotVisible"] == "1"
    change = {"QueueUrl": url, "ReceiptHandle": first["ReceiptHandle"], "VisibilityTimeout": 0}
    await sqs("ChangeMessageVisibility", **change)
    await sqs("ChangeMessageVisibility", **change | {"VisibilityTimeout": 5})
    assert await sqs.receive(url) == []
    await sqs("ChangeMessageVisibility", **change)
    (second,) = await sqs.receive(url, MessageAttributeNames=["app.*"])
    assert second["MessageAttributes"].keys() == {"app.text", "app.blob"}
    assert second["Attributes"]["ApproximateReceiveCount"] == "2"
    forged = {"QueueUrl": url, "ReceiptHandle": "A" * 48}
    assert await sqs.error("DeleteMessage", **forged) == "ReceiptHandleIsInvalid"
    await sqs("DeleteMessage", QueueUrl=url, ReceiptHandle=second["ReceiptHandle"])
    assert await sqs.error("ChangeMessageVisibility", **change) == INVALID


@in_both_protocols
async def test_receive_waits_as_long_as_the_queue_specifies(harness, sqs):
    url = await sqs.create("q", ReceiveMessageWaitTimeSeconds="20")
    waiting = asyncio.create_task(sqs.receive(url))
    await asyncio.sleep(15)
    assert await sqs.receive(url, WaitTimeSeconds=0) == []
    await sqs("SendMessage", QueueUrl=url, MessageBody="late")
    assert bodies(await waiting) == ["late"]


@in_both_protocols
async def test_invalid_messages_are_rejected(harness, sqs):
    url = await sqs.create("q", MaximumMessageSize="1024")

    def attribute(name, data_type, value):
        return {"MessageAttributes": {name: {"DataType": data_type, "StringValue": value}}}

    for options, code in [
        ({"MessageBody": ""}, "MissingParameter"),
        ({"MessageBody": "\0"}, "InvalidMessageContents"),
        ({"MessageBody": "\u00e9" * 513}, INVALID),
        ({"DelaySeconds": 901}, INVALID),
        ({"MessageDeduplicationId": "d"}, INVALID),
        ({"MessageGroupId": "a b"}, INVALID),
        (attribute("a", "String", "x" * 1024), INVALID),
        (attribute("AWS.a", "String", "x"), INVALID),
        (attribute("a..b", "String", "x"), INVALID),
        (attribute("a", "String", ""), INVALID),
        (attribute("a", "Number", "NaN"), INVALID),
        (attribute("a", "Binary", "x"), INVALID),
        (attribute("a", "Text", "x"), INVALID),
    ]:
        assert (
            await sqs.error("SendMessage", **{"QueueUrl": url, "MessageBody": "x"} | options)
            == code
        )
    assert await sqs.error("ReceiveMessage", QueueUrl=url, MaxNumberOfMessages=11) == INVALID
    assert await sqs.receive(url) == []


@in_both_protocols
async def test_batch_entries_fail_alone(harness, sqs):
    harness.start(messages=2)
    url = await sqs.create("q")
    for ids, code in [
        ([], "EmptyBatchRequest"),
        ("abcdefghijk", "TooManyEntriesInBatchRequest"),
        ("aa", "BatchEntryIdsNotDistinct"),
        ("a!", "InvalidBatchEntryId"),
    ]:
        entries = [{"Id": name, "MessageBody": "x"} for name in ids]
        assert await sqs.error("SendMessageBatch", QueueUrl=url, Entries=entries) == code
    large = [{"Id": name, "MessageBody": "x" * 600_000} for name in "ab"]
    assert await sqs.error("SendMessageBatch", QueueUrl=url, Entries=large) == "BatchRequestTooLong"
    entries = [{"Id": str(n), "MessageBody": body} for n, body in enumerate("a\0bc")]
    result = await sqs("SendMessageBatch", QueueUrl=url, Entries=entries)
    assert [entry["Id"] for entry in result["Successful"]] == ["0", "2"]
    assert [entry["Code"] for entry in result["Failed"]] == ["InvalidMessageContents", "OverLimit"]
    handles = [
        {"Id": m["Body"], "ReceiptHandle": m["ReceiptHandle"]} for m in await sqs.receive(url)
    ]
    changes = [entry | {"VisibilityTimeout": 0} for entry in handles]
    result = await sqs("ChangeMessageVisibilityBatch", QueueUrl=url, Entries=changes)
    assert result["Successful"] == [{"Id": "a"}, {"Id": "b"}]
    forged = {"Id": "b", "ReceiptHandle": "forged"}
    result = await sqs("DeleteMessageBatch", QueueUrl=url, Entries=[handles[0], forged])
    assert (result["Successful"], result["Failed"][0]["SenderFault"]) == ([{"Id": "a"}], True)
    assert bodies(await sqs.receive(url, VisibilityTimeout=0)) == ["b"]
    await sqs("PurgeQueue", QueueUrl=url)
    assert await sqs.receive(url) == []


@in_both_protocols
async def test_errors_that_depend_on_the_queue_type(harness, sqs):
    url, fifo = await sqs.create("q"), await sqs.create("q.fifo", VisibilityTimeout="0")
    for queue, value, code in [(url, "true", "Name"), (fifo, "false", "Value")]:
        change = {"QueueUrl": queue, "Attributes": {"FifoQueue": value}}
        assert await sqs.error("SetQueueAttributes", **change) == f"InvalidAttribute{code}"
    message = {"MessageBody": "x", "MessageDeduplicationId": "d"}
    entries = [{"Id": "a", **message}]
    assert await sqs.error("SendMessageBatch", QueueUrl=fifo, Entries=entries) == INVALID
    await sqs("SendMessage", QueueUrl=fifo, MessageGroupId="g", **message)
    (expired,) = await sqs.receive(fifo)
    change = {"QueueUrl": fifo, "ReceiptHandle": expired["ReceiptHandle"], "VisibilityTimeout": 5}
    assert await sqs.error("ChangeMessageVisibility", **change) == "MessageNotInflight"


@in_both_protocols
async def test_fifo_queue_orders_and_deduplicates(harness, sqs):
    url = await sqs.create("q.fifo")
    message = {"QueueUrl": url, "MessageBody": "x"}
    assert await sqs.error("SendMessage", **message) == "MissingParameter"
    assert await sqs.error("SendMessage", **message, MessageGroupId="g") == INVALID
    settings = {"ContentBasedDeduplication": "true", "DeduplicationScope": "messageGroup"}
    await sqs("SetQueueAttributes", QueueUrl=url, Attributes=settings)
    assert await sqs.error("SendMessage", **message, MessageGroupId="g", DelaySeconds=1) == INVALID
    sent = [
        await sqs("SendMessage", QueueUrl=url, MessageBody=body, MessageGroupId=group)
        for group, body in ("g1", "g2", "g1", "h1")
    ]
    assert sent[0] == sent[2]
    assert sent[0]["SequenceNumber"] < sent[1]["SequenceNumber"] < sent[3]["SequenceNumber"]
    attempt = {"MaxNumberOfMessages": 1, "ReceiveRequestAttemptId": "first"}
    (first,) = await sqs.receive(url, **attempt)
    assert await sqs.receive(url, **attempt) == [first]
    assert first["Attributes"]["MessageDeduplicationId"] == hashlib.sha256(b"1").hexdigest()
    assert [m["Attributes"]["MessageGroupId"] for m in await sqs.receive(url)] == ["h"]
    await sqs("DeleteMessage", QueueUrl=url, ReceiptHandle=first["ReceiptHandle"])
    assert bodies(await sqs.receive(url)) == ["2"]


async def fill_dead_letter_queue(sqs):
    dead = await sqs.create("dead")
    url = await sqs.create("q", RedrivePolicy=redrive_policy("dead", "1"), VisibilityTimeout="0")
    entries = [{"Id": str(n), "MessageBody": str(n)} for n in range(10)]
    await sqs("SendMessageBatch", QueueUrl=url, Entries=entries)
    assert [len(await sqs.receive(url)) for _ in range(2)] == [10, 0]
    return url, dead


async def progress(sqs):
    (task,) = (await sqs("ListMessageMoveTasks", SourceArn=ARN + "dead"))["Results"]
    return task["Status"], task["ApproximateNumberOfMessagesMoved"]


@in_both_protocols
async def test_move_task_keeps_its_rate_and_resumes_after_a_restart(harness, sqs):
    url, dead = await fill_dead_letter_queue(sqs)
    assert await sqs("ListDeadLetterSourceQueues", QueueUrl=dead) == {"queueUrls": [url]}
    letters = await sqs.receive(dead, VisibilityTimeout=0)
    assert letters[0]["Attributes"]["DeadLetterQueueSourceArn"] == ARN + "q"
    assert await sqs.error("StartMessageMoveTask", SourceArn=ARN + "q") == INVALID
    await sqs("StartMessageMoveTask", SourceArn=ARN + "dead", MaxNumberOfMessagesPerSecond=2)
    assert await sqs.error("StartMessageMoveTask", SourceArn=ARN + "dead") == INVALID
    await asyncio.sleep(1.5)
    harness.service.close()
    harness.start()
    await harness.service.maintain()
    await asyncio.sleep(0.1)
    assert await progress(sqs) == ("RUNNING", 4)
    await asyncio.sleep(3)
    assert await progress(sqs) == ("COMPLETED", 10)
    assert bodies(await sqs.receive(url)) == list("0123456789")


@in_both_protocols
async def test_move_task_is_cancelled_or_fails(harness, sqs):
    await fill_dead_letter_queue(sqs)
    target = await sqs.create("target")
    move = {"SourceArn": ARN + "dead", "DestinationArn": ARN + "target"}
    handle = await sqs("StartMessageMoveTask", **move, MaxNumberOfMessagesPerSecond=1)
    await asyncio.sleep(0.5)
    assert await sqs("CancelMessageMoveTask", **handle) == {"ApproximateNumberOfMessagesMoved": 1}
    await asyncio.sleep(5)
    assert await progress(sqs) == ("CANCELLED", 1)
    await sqs("StartMessageMoveTask", **move, MaxNumberOfMessagesPerSecond=1)
    await asyncio.sleep(0.5)
    await sqs("DeleteQueue", QueueUrl=target)
    await asyncio.sleep(1)
    assert await progress(sqs) == ("FAILED", 1)
    assert await sqs.error("StartMessageMoveTask", **move) == "ResourceNotFoundException"
    no_send = policy({"Action": "sqs:*", "Resource": ARN + "dead"})
    limited = harness.client(policies=((no_send,),))
    assert await limited.error("StartMessageMoveTask", SourceArn=ARN + "dead") == DENIED


@in_both_protocols
async def test_another_project_needs_a_grant(harness, sqs):
    url, stranger = await sqs.create("q"), harness.client("other")
    for address in (url, url + "-missing"):
        assert await stranger.error("SendMessage", QueueUrl=address, MessageBody="x") == DENIED
    assert (
        await stranger.error("GetQueueUrl", QueueName="q", QueueOwnerAWSAccountId=OWNER) == ABSENT
    )
    grant = {"QueueUrl": url, "Label": "share", "AWSAccountIds": [OTHER], "Actions": ["*"]}
    await sqs("AddPermission", **grant)
    assert await sqs.error("AddPermission", **grant) == INVALID
    assert "PolicyPrincipalIds" not in await sqs.attributes(url)
    await stranger("SendMessage", QueueUrl=url, MessageBody="x")
    assert await stranger.error("DeleteQueue", QueueUrl=url) == DENIED
    assert await harness.client("other", policies=((),)).error("PurgeQueue", QueueUrl=url) == DENIED
    await sqs("RemovePermission", QueueUrl=url, Label="share")
    assert "Policy" not in await sqs.attributes(url)
    assert await stranger.error("ReceiveMessage", QueueUrl=url) == DENIED


@in_both_protocols
async def test_roles_identity_policies_and_queue_policies_combine(harness, sqs):
    deny_bob = {"Effect": "Deny", "Principal": {"AWS": f"arn:aws:iam::{OWNER}:user/bob"}}
    private = await sqs.create("private")
    public = await sqs.create("public", Policy=policy({"Principal": "*"}, deny_bob))
    scoped, reader = (scope_policy("own", None, may_write=True),), harness.client(operator=False)
    for client, expected in [
        (reader, [DENIED, DENIED]),
        (harness.client(user="bob"), ["", DENIED]),
        (harness.client("other"), [DENIED, ""]),
        (harness.client("other", admin=True), [DENIED, ""]),
        (harness.client(policies=((),)), [DENIED, ""]),
        (harness.client(policies=(scoped, scoped)), [DENIED, DENIED]),
        (harness.client(policies=((policy({"Resource": "arn:aws:sqs:*:*:priv*"}),),)), ["", ""]),
        (harness.client(policies=((policy({"Resource": "arn:aws:s3:::*"}),),)), [DENIED, ""]),
        (harness.client(policies=((policy({}, {"Effect": "Deny"}),),)), [DENIED, DENIED]),
    ]:
        urls = (private, public)
        assert [
            await client.error("SendMessage", QueueUrl=u, MessageBody="x") for u in urls
        ] == expected
    assert (await reader.attributes(private))["ApproximateNumberOfMessages"] == "2"


def test_service_delivers_to_another_project_only_with_a_matching_grant():
    source = Source("sns.amazonaws.com", f"arn:aws:sns:local:{OTHER}:news", "other", OTHER)

    def allowed(project_id, **statement):
        defaults = {"Principal": {"Service": "sns.amazonaws.com"}}
        attributes = {"Policy": policy(defaults | statement)} if statement else {}
        return may_deliver(source, "sqs:SendMessage", Resource(ARN + "q", project_id, attributes))

    assert allowed("other")
    assert not allowed("other", Effect="Deny")
    assert not allowed("own")
    assert allowed("own", Condition={"ArnLike": {"aws:SourceArn": "arn:aws:sns:*:*:news"}})
    assert not allowed("own", Condition={"StringEquals": {"aws:SourceAccount": OWNER}})
    assert not allowed("own", Principal={"Service": "s3.amazonaws.com"})


@in_both_protocols
async def test_keys_are_verified_and_projects_are_throttled(harness, sqs):
    identity = Identity("alice", "AUTH_own")
    harness.authenticator.keys["session/token"] = AccessKey(
        SECRET, identity, harness.env.wall_us() + 10**6
    )
    session = SqsClient(harness, Credentials("session", SECRET, "token"))
    assert await session.error("ListQueues") == ""
    await asyncio.sleep(2)
    assert await session.error("ListQueues") == "ExpiredToken"
    for access, code in (("key0", "SignatureDoesNotMatch"), ("session", "InvalidClientTokenId")):
        assert await SqsClient(harness, Credentials(access, "wrong")).error("ListQueues") == code
    harness.start(requests_per_s=1)
    assert [await sqs.error("ListQueues") for _ in range(2)] == ["", "RequestThrottled"]
    assert await harness.client("other").error("ListQueues") == ""


def test_presigned_urls_tokens_and_malformed_requests():
    async def scenario(world):
        harness = SqsHarness(world.env())
        sqs = harness.client()
        url = await sqs.create("q")

        async def status(request, body=b""):
            return (await harness.api.handle(request, body)).status

        def with_token(token, action="ListQueues"):
            headers = {"X-Auth-Token": token, "X-Amz-Target": f"AmazonSQS.{action}"}
            return received("POST", "/", headers)

        send = f"{url}?Action=SendMessage&MessageBody=a%20b"
        signer = SigV4QueryAuth(sqs.credentials, "sqs", "any", expires=60)
        presigned = harness.sign(AWSRequest("GET", send), signer)
        assert [await status(presigned), await status(presigned, b"DelaySeconds=9")] == [200, 403]
        assert bodies(await sqs.receive(url)) == ["a b"]
        presigned.headers[b"x-amz-target"] = b"AmazonSQS.DeleteQueue"
        assert await status(presigned) == 400
        del presigned.headers[b"x-amz-target"]
        await asyncio.sleep(62)
        for_s3 = harness.sign(AWSRequest("GET", send), SigV4Auth(sqs.credentials, "s3", "any"))
        assert [await status(r) for r in (presigned, for_s3, received("GET", send, {}))] == [
            403
        ] * 3
        callers = harness.authenticator.callers
        for role in ("member", "reader", "swiftoperator"):
            callers[role] = caller_of(Verified(user_id="u", project_id="own", roles=(role,)))
        callers["rules"] = callers["member"]._replace(access_rules_allow=lambda *_: True)
        statuses = [await status(with_token(token)) for token in (*callers, "forged")]
        assert statuses == [200, 200, 403, 403, 401]
        for body in (b"[", b"[]", b"\xff", b'{"X": 1}', b'{"MaxResults": true}', b'{"a":' * 5000):
            assert await status(with_token("member"), body) == 400
        assert await status(with_token("member", "Fly")) == 400

    virtual_time.run(scenario)
