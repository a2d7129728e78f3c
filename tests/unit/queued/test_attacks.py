"""Attacks on the queue service by untrusted callers. See THREAT_MODEL.md."""

from __future__ import annotations

import asyncio
import json
from urllib.parse import urlencode

import msgspec
from msgspec.structs import replace

from core.auth.access_rules import AccessRule
from core.rpc import queue_wire as wire
from core.rpc.queue_events import POST_PATH, Document, SignedUrl
from core.timestamps import format_seconds
from queued.aws.authorization import Resource, Source, may_deliver
from queued.engine import queues
from queued.main import create_apis
from queued.peers import Peers
from queued.server import QueueServer
from tests.support import virtual_time
from tests.unit.queued.test_zaqar import CLIENT, QUEUE, Site, caller

OWN, OTHER = "1" * 12, "2" * 12
TOPIC = f"arn:aws:sns:here:{OWN}:t"
SUBSCRIPTIONS = f"{QUEUE}/subscriptions"
HOOK = {"subscriber": "https://example.com/hook"}


class Daemon(Site):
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
        resource = Resource(f"arn:aws:sqs:here:{OWN}:q", "p", attributes)
        return may_deliver(source, "sqs:SendMessage", resource)

    assert allowed(OWN)
    assert not allowed(OTHER)
    assert allowed(OTHER, SourceAccount=OTHER)


@with_daemon
async def test_policy_denies_a_signed_url_on_every_path(site):
    url = await site.share(paths=["messages", "subscriptions"], methods=["POST", "DELETE"])
    paths, methods = (tuple(url[name].split(",")) for name in ("url_paths", "url_methods"))
    signed = SignedUrl(paths, methods, url["url_expires"], url["url_signature"])
    alarm = Document("p", "q", {}, signed_url=signed)
    assert await site.post_internally(alarm) == 200
    await site.set_policy(policy("sqs:*", "Deny"))
    assert await site.post_internally(alarm) == 403
    assert await site.post_internally(Document("p", "q", {})) == 403
    assert await site.status("DELETE", f"{SUBSCRIPTIONS}/id", **url) == 403


@with_daemon
async def test_subscription_ends_with_the_signed_url_that_created_it(site):
    expires = format_seconds(site.ring.env.wall_us() + 100_000_000)
    url = await site.share(paths=["subscriptions"], methods=["POST"], expires=expires)
    assert await site.status("POST", SUBSCRIPTIONS, HOOK | {"ttl": 10**9}, **url) == 201
    await asyncio.sleep(101)
    assert (await site.call("GET", SUBSCRIPTIONS)).body["subscriptions"] == []


@with_daemon
async def test_access_rules_limit_the_urls_and_dead_letters_of_a_token(site):
    for methods, status in ((["POST"], 200), (["GET"], 403), (["DELETE"], 403)):
        scope = {"methods": methods}
        assert await site.status("POST", f"{QUEUE}/share", scope, token="limited") == status
    rules = [AccessRule("messaging", "PUT", QUEUE)]
    site.authenticator.callers["narrow"] = caller("p", "member")._replace(access_rules=rules)
    assert await site.status("DELETE", QUEUE) == 204
    assert await site.status("PUT", QUEUE, {"_dead_letter_queue": "x"}, token="narrow") == 403


@with_daemon
async def test_reader_does_not_get_the_credentials_of_a_subscriber(site):
    options = {"post_headers": {"Authorization": "Bearer secret"}}
    await site.call("POST", SUBSCRIPTIONS, HOOK | {"options": options})
    for token, is_shown in (("member", True), ("reader", False)):
        listing = await site.call("GET", SUBSCRIPTIONS, token=token)
        assert ("secret" in str(listing.body)) == is_shown


@with_daemon
async def test_subscriptions_of_an_alarm_can_be_listed(site):
    await site.post_internally(
        Document("p", "q", {}, subscribers=(HOOK["subscriber"],), subscription_ttl_s=99)
    )
    assert (await site.call("GET", SUBSCRIPTIONS)).body["subscriptions"][0]["ttl"] == 99


@with_daemon
async def test_stranger_cannot_obtain_or_replace_the_subscription_of_another(site):
    await site.sns("CreateTopic", Name="t")
    grant = {"AttributeName": "Policy", "AttributeValue": policy("sns:Subscribe")}
    await site.sns("SetTopicAttributes", TopicArn=TOPIC, **grant)
    form = {"TopicArn": TOPIC, "Protocol": "https", "Endpoint": HOOK["subscriber"]}
    assert (await site.sns("Subscribe", **form))[0] == 200
    assert (await site.sns("Subscribe", "stranger", **form))[0] == 403


@with_daemon
async def test_policy_validation_reveals_no_principals_without_permission(site):
    site.authenticator.absent.add("3" * 12)
    await site.sqs("CreateQueue", QueueName="q")
    attributes = {"Policy": policy("sqs:*", Principal={"AWS": "3" * 12})}
    for action, parameters in {
        "CreateQueue": {"QueueName": "q", "Attributes": attributes},
        "SetQueueAttributes": {"QueueUrl": "q", "Attributes": attributes},
        "AddPermission": {
            "QueueUrl": "q", "Label": "l", "AWSAccountIds": ["3" * 12], "Actions": ["*"]
        },
    }.items():  # fmt: skip
        assert (await site.sqs(action, "reader", **parameters))[0] == 403
        assert (await site.sqs(action, **parameters))[0] == 400
