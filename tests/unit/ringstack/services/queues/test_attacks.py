"""Attacks on the queue service by untrusted callers. See THREAT_MODEL.md."""

from __future__ import annotations

import asyncio
import functools
import json
from unittest import mock
from urllib.parse import urlencode

import msgspec
from msgspec.structs import replace

from core.auth.access_rules import AccessRule
from core.http.message import Body, Request, Response
from core.observability.audit import AUDIT, result_of
from core.rpc import queue_relay
from core.rpc import queue_wire as wire
from core.rpc.queue_client import QueueClient
from core.rpc.queue_events import POST_PATH, Document, SignedUrl
from core.timestamps import format_seconds
from ringstack.apid.operate.activity_text import phrase_of
from ringstack.services.queues.aws.authorization import Resource, Source, may_deliver
from ringstack.services.queues.engine import messages, queues
from ringstack.services.queues.main import create_apis
from ringstack.services.queues.peers import Peers
from ringstack.services.queues.server import QueueServer
from ringstack.services.queues.sqs import wire as sqs_wire
from ringstack.services.queues.storage.project import READ_BYTES_PER_S
from tests.support import virtual_time
from tests.support.queues.queue_engine import create_queue, receive, send
from tests.unit.ringstack.services.queues.zaqar_harness import CLIENT, QUEUE, ZaqarHarness, caller

OWNER_ACCOUNT, OTHER_ACCOUNT = "1" * 12, "2" * 12
TOPIC = f"arn:aws:sns:here:{OWNER_ACCOUNT}:t"
SUBSCRIPTIONS = f"{QUEUE}/subscriptions"
HOOK = {"subscriber": "https://example.com/hook"}


class Daemon(ZaqarHarness):
    """All APIs behind the daemon's dispatcher. `call` still reaches Zaqar directly."""

    def restart(self, **settings) -> None:
        self.service = self.ring.daemon(**settings)
        self.project = self.service.project("p")
        apis = create_apis(self.service, self.authenticator, "here")
        self.api = apis[wire.ZAQAR]
        self.server = QueueServer(self.service, apis, Peers("a", None))

    async def send(self, api, method, path, body="", token="member", peer="192.0.2.1", **headers):
        fields = {"x_auth_token": token, "client_id": CLIENT, **headers}
        raw = {k.replace("_", "-").encode(): text.encode() for k, text in fields.items() if text}
        head = wire.CallHead(api, method, path, "", raw, peer=peer, request_id="id")
        reply, data = await self.server.handle(head, body.encode())
        return reply.status, data.decode()

    def sqs(self, action, token="member", **parameters):
        body = json.dumps(parameters)
        return self.send(wire.SQS, "POST", "/", body, token, x_amz_target=f"AmazonSQS.{action}")

    def sns(self, action, token="member", **form):
        return self.send(wire.SNS, "POST", "/", urlencode({"Action": action, **form}), token)

    async def post_internally(self, document: Document) -> int:
        return (await self.server.call_internal(POST_PATH, msgspec.json.encode(document))).status

    async def set_policy(self, text: str) -> None:
        await self.project.run(
            lambda t: queues.update(t, replace(queues.get(t, "q"), attributes={"Policy": text}))
        )


def with_daemon(test):
    def wrapper() -> None:
        async def run(world) -> None:
            await test(Daemon(world))

        virtual_time.run(run)

    return wrapper


def policy(action: str, effect: str = "Allow", **fields) -> str:
    statement = {"Effect": effect, "Principal": "*", "Action": action, "Resource": "*", **fields}
    return json.dumps({"Statement": [statement]})


def test_grant_to_a_bucket_does_not_cover_a_foreign_bucket_of_the_same_name():
    def allowed(account: str, **keys: str) -> bool:
        keys = {"aws:SourceArn": "arn:aws:s3:::uploads"} | {f"aws:{k}": v for k, v in keys.items()}
        attributes = {"Policy": policy("sqs:SendMessage", Condition={"StringEquals": keys})}
        source = Source("s3.amazonaws.com", "arn:aws:s3:::uploads", "", account)
        resource = Resource(f"arn:aws:sqs:here:{OWNER_ACCOUNT}:q", "p", attributes)
        return may_deliver(source, "sqs:SendMessage", resource)

    assert allowed(OWNER_ACCOUNT)
    assert not allowed(OTHER_ACCOUNT)
    assert allowed(OTHER_ACCOUNT, SourceAccount=OTHER_ACCOUNT)


@with_daemon
async def test_policy_denies_a_signed_url_on_every_path(harness):
    url = await harness.share(paths=["messages", "subscriptions"], methods=["POST", "DELETE"])
    paths, methods = (tuple(url[name].split(",")) for name in ("url_paths", "url_methods"))
    signed = SignedUrl(paths, methods, url["url_expires"], url["url_signature"])
    alarm = Document("p", "q", {}, signed_url=signed)
    assert await harness.post_internally(alarm) == 200
    await harness.set_policy(policy("sqs:*", "Deny"))
    assert await harness.post_internally(alarm) == 403
    assert await harness.post_internally(Document("p", "q", {})) == 403
    assert await harness.status("DELETE", f"{SUBSCRIPTIONS}/id", **url) == 403


@with_daemon
async def test_subscription_ends_with_the_signed_url_that_created_it(harness):
    expires = format_seconds(harness.ring.env.wall_us() + 100_000_000)
    url = await harness.share(paths=["subscriptions"], methods=["POST"], expires=expires)
    assert await harness.status("POST", SUBSCRIPTIONS, HOOK | {"ttl": 10**9}, **url) == 201
    await asyncio.sleep(101)
    assert (await harness.call("GET", SUBSCRIPTIONS)).body["subscriptions"] == []


@with_daemon
async def test_access_rules_limit_the_urls_and_dead_letters_of_a_token(harness):
    for methods, status in ((["POST"], 200), (["GET"], 403), (["DELETE"], 403)):
        scope = {"methods": methods}
        assert await harness.status("POST", f"{QUEUE}/share", scope, token="limited") == status
    rules = [AccessRule("messaging", "PUT", QUEUE)]
    harness.authenticator.callers["narrow"] = caller("p", "member")._replace(access_rules=rules)
    assert await harness.status("DELETE", QUEUE) == 204
    assert await harness.status("PUT", QUEUE, {"_dead_letter_queue": "x"}, token="narrow") == 403


@with_daemon
async def test_reader_does_not_get_the_credentials_of_a_subscriber(harness):
    options = {"post_headers": {"Authorization": "Bearer secret"}}
    await harness.call("POST", SUBSCRIPTIONS, HOOK | {"options": options})
    for token, is_shown in (("member", True), ("reader", False)):
        listing = await harness.call("GET", SUBSCRIPTIONS, token=token)
        assert ("secret" in str(listing.body)) == is_shown


@with_daemon
async def test_subscriptions_of_an_alarm_can_be_listed(harness):
    await harness.post_internally(
        Document("p", "q", {}, subscribers=(HOOK["subscriber"],), subscription_ttl_s=99)
    )
    assert (await harness.call("GET", SUBSCRIPTIONS)).body["subscriptions"][0]["ttl"] == 99


@with_daemon
async def test_another_project_cannot_obtain_or_replace_a_subscription(harness):
    await harness.sns("CreateTopic", Name="t")
    grant = {"AttributeName": "Policy", "AttributeValue": policy("sns:Subscribe")}
    await harness.sns("SetTopicAttributes", TopicArn=TOPIC, **grant)
    form = {"TopicArn": TOPIC, "Protocol": "https", "Endpoint": HOOK["subscriber"]}
    assert (await harness.sns("Subscribe", **form))[0] == 200
    assert (await harness.sns("Subscribe", "stranger", **form))[0] == 403


@with_daemon
async def test_policy_validation_reveals_no_principals_without_permission(harness):
    harness.authenticator.absent.add("3" * 12)
    await harness.sqs("CreateQueue", QueueName="q")
    attributes = {"Policy": policy("sqs:*", Principal={"AWS": "3" * 12})}
    for action, parameters in {
        "CreateQueue": {"QueueName": "q", "Attributes": attributes},
        "SetQueueAttributes": {"QueueUrl": "q", "Attributes": attributes},
        "AddPermission": {
            "QueueUrl": "q", "Label": "l", "AWSAccountIds": ["3" * 12], "Actions": ["*"]
        },
    }.items():  # fmt: skip
        assert (await harness.sqs(action, "reader", **parameters))[0] == 403
        assert (await harness.sqs(action, **parameters))[0] == 400


class CpuClock:
    """A replacement for `Env.cpu_s`, which only `spend` advances."""

    def __init__(self, harness: Daemon) -> None:
        self.used_s = 0.0
        harness.ring.env.cpu_s = lambda: self.used_s

    def spend(self, seconds: float) -> None:
        self.used_s += seconds


@with_daemon
async def test_costly_operations_leave_half_of_the_time_to_other_projects(harness):
    clock, loop, times_s = CpuClock(harness), asyncio.get_running_loop(), []

    def costly(_) -> None:
        clock.spend(0.5)
        times_s.append(loop.time())

    flood = asyncio.gather(*(harness.project.run(costly) for _ in range(4)))
    assert (await harness.sqs("ListQueues", "stranger"))[0] == 200
    assert len(times_s) == 1
    await flood
    assert times_s[-1] - times_s[0] >= 1.5


@with_daemon
async def test_costly_requests_are_throttled_before_they_are_parsed(harness):
    clock, parse = CpuClock(harness), sqs_wire.parse_request
    with mock.patch.object(sqs_wire, "parse_request", lambda *a: clock.spend(0.6) or parse(*a)):
        replies = await asyncio.gather(*(harness.sqs("ListQueues") for _ in range(5)))
    assert ["RequestThrottled" in body for _, body in replies] == [False] + [True] * 4
    assert clock.used_s == 0.6
    assert (await harness.sqs("ListQueues", "stranger"))[0] == 200
    await asyncio.sleep(1)
    assert (await harness.sqs("ListQueues"))[0] == 200


@with_daemon
async def test_large_form_is_not_parsed_before_authentication(harness):
    body = "Action=Unsubscribe&x=" + "%ff" * 10_000
    for token in ("", "forged"):
        assert (await harness.send(wire.SNS, "POST", "/", body, token))[0] in {401, 403}


@with_daemon
async def test_forged_signatures_do_not_throttle_the_holders_of_signed_urls(harness):
    url = await harness.share()
    harness.restart(requests_per_s=2)
    request = wire.ZAQAR, "GET", f"{QUEUE}/messages"
    forged = url | {"url_signature": "0", "peer": "192.0.2.66"}
    assert [(await harness.send(*request, **forged))[0] for _ in range(3)] == [404, 404, 503]
    statuses = [(await harness.send(*request, peer=f"192.0.2.{n}", **url))[0] for n in range(3)]
    assert statuses == [200, 200, 503]


@with_daemon
async def test_long_names_and_deep_values_are_rejected_briefly(harness):
    for status, body in (
        await harness.sqs("GetQueueUrl", "swift", QueueName="x" * 10_000),
        await harness.sns("CreateTopic", "swift", Name="x" * 10_000),
    ):
        assert (status, len(body) < 1000) == (400, True)
    deep = functools.reduce(lambda inner, _: [inner], range(10_000), [])
    assert sqs_wire.invalid_parameter("DelaySeconds", deep, "").status == 400


@with_daemon
async def test_receive_attempts_count_against_a_quota(harness):
    harness.restart(messages=3)
    await create_queue(harness.project, "q.fifo", fifo=True)
    await send(harness.project, "q.fifo", "body", group="g")
    options = {"QueueUrl": "q.fifo", "VisibilityTimeout": 0}
    replies = [
        await harness.sqs("ReceiveMessage", ReceiveRequestAttemptId=n, **options) for n in "abcd"
    ]
    assert [status for status, _ in replies] == [200, 200, 200, 403]


@with_daemon
async def test_large_reads_of_a_project_are_spread_over_time(harness):
    await create_queue(harness.project, "q")
    await send(harness.project, "q", "x" * 2**19)
    batch, loop = [(await receive(harness.project, "q"))[0].message], asyncio.get_running_loop()
    started_s = loop.time()
    await asyncio.gather(*(harness.project.payloads(batch) for _ in range(9)))
    assert loop.time() - started_s >= 2**22 / READ_BYTES_PER_S


@with_daemon
async def test_one_publication_evaluates_few_large_queue_policies(harness):
    await harness.sns("CreateTopic", Name="t")
    attributes = {"Policy": policy("sqs:*", Sid="x" * 20_000)}
    for number in range(20):
        await create_queue(harness.project, f"q{number}", attributes=attributes)
        endpoint = f"arn:aws:sqs:here:{OWNER_ACCOUNT}:q{number}"
        raw = {"Attributes.entry.1.key": "RawMessageDelivery", "Attributes.entry.1.value": "true"}
        await harness.sns("Subscribe", TopicArn=TOPIC, Protocol="sqs", Endpoint=endpoint, **raw)
    assert (await harness.sns("Publish", TopicArn=TOPIC, Message="m"))[0] == 200
    indexes = harness.project.log.state.indexes
    assert 0 < sum(len(indexes[f"q{number}"]) for number in range(20)) < 20
    assert harness.project.log.state.message_count == 20  # The delivery worker handles the rest.


def test_relay_bounds_the_unauthenticated_bodies_of_each_address(monkeypatch):
    monkeypatch.setattr(queue_relay, "BUFFERED_BYTES_MAX", 2**20)

    async def attack(_) -> None:
        client, is_answered = QueueClient(None), asyncio.Event()

        async def answer(*_) -> Response:
            await is_answered.wait()
            return Response(200)

        def upload(peer: str, size: int):
            request = Request("POST", "/", "", {})
            request.peer, request.body = peer, Body(None, size)
            request.body.feed(bytes(size))
            request.body.finish()
            return queue_relay.relay(client, wire.SQS, "", request)

        client.relay = answer
        asyncio.get_running_loop().call_later(1, is_answered.set)
        flood = [upload("attacker", 2**18) for _ in range(3)]
        replies = await asyncio.gather(*flood, upload("attacker", 100), upload("other", 2**18))
        assert [reply.status for reply in replies] == [200, 200, 503, 200, 200]
        assert not client.buffered_bytes

    virtual_time.run(attack)


@with_daemon
async def test_woken_polls_share_the_time_slice(harness):
    clock, numbers = CpuClock(harness), []
    await create_queue(harness.project, "q")

    def costly(transaction) -> list:
        if received := messages.receive(transaction, queues.get(transaction, "q"), 1, 0):
            clock.spend(0.5)
            numbers.append(transaction.number)
        return received

    polls = asyncio.gather(*(harness.project.poll(costly, "q", 20) for _ in range(3)))
    await asyncio.sleep(1)
    await send(harness.project, "q", "body")
    assert all(await polls)
    assert len(set(numbers)) == 3


@with_daemon
async def test_changes_have_audit_events_even_if_the_client_hangs_up(harness):
    summaries = []

    def record(request, operation, status, _) -> None:
        assert request.context["actor"].user_id == "u"
        summary = phrase_of(operation._asdict()).summary({}, succeeded=True)
        summaries.append((summary, result_of(status)))

    with mock.patch.object(AUDIT, "record_request", record):
        await harness.sqs("CreateQueue", QueueName="q")
        await harness.sqs("SendMessage", QueueUrl="q", MessageBody="m")
        await harness.sqs("PurgeQueue", "stranger", QueueUrl=f"http://host/{OWNER_ACCOUNT}/q")
        await harness.sns("CreateTopic", Name="t")
        await harness.sns("Publish", TopicArn=TOPIC, Message="m")
        await harness.send(wire.ZAQAR, "POST", f"{QUEUE}/claims")
        await harness.send(wire.ZAQAR, "PUT", "/v2/queues/z")
        abandoned = asyncio.create_task(harness.sqs("DeleteQueue", QueueUrl="q"))
        await asyncio.sleep(0)
        abandoned.cancel()
        await asyncio.wait([abandoned])
    assert summaries == [
        ("Created queue q", "success"),
        ("Ran PurgeQueue q", "denied"),
        ("Created topic t", "success"),
        ("Updated queue z", "success"),
        ("Deleted queue q", "interrupted"),
    ]
