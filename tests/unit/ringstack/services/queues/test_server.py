"""Tests of the path from a public port to the daemon that owns a project, over real sockets."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import msgspec
import pytest

from core import limits
from core.api.server import ApiServer
from core.errors import Unavailable
from core.http.message import Request, Response
from core.http.server import HttpServer
from core.observability.request_scope import ACTOR, Actor, set_current_actor
from core.real import RealEnv
from core.rpc import queue_wire as wire
from core.rpc.link import FrameServer, Link
from core.rpc.membership import Member
from core.rpc.queue_client import NotSent, QueueClient
from core.rpc.queue_relay import relay
from core.rpc.queue_server import QueueCalls
from proxy.queue_routing import queue_api_of
from ringstack.services.queues import peers, usage
from ringstack.services.queues.server import QueueServer
from store.shared_log import entry_name
from tests.support.queues.queue_engine import QueueRing, create_queue, send

KEY = b"k" * 32
PROJECT = "p"
OWNER, OTHER = peers.ranking(PROJECT, ["a", "b"])
MEMBERS = [Member(name, "", 1, 1) for name in (OWNER, OTHER)]


class Node:
    """A daemon whose SQS API returns the node's name, or waits forever at the path `/wait`."""

    def __init__(self, name: str, ring: QueueRing, directory: Path) -> None:
        self.name, self._env, self._directory = name, ring.env, directory
        self.waiting, self.cancelled = asyncio.Event(), asyncio.Event()
        self.peers = peers.Peers(name, lambda member: self.connect(member.name))
        self.peers.set_members(MEMBERS)
        self.service = ring.daemon()
        self.service.owner_of = self.peers.owner_of
        self.calls = QueueCalls(QueueServer(self.service, {wire.SQS: self}, self.peers).handle)
        self.frames = FrameServer(ring.env, KEY, self.calls.handle)
        self.client = self.connect(name)

    def connect(self, name: str) -> QueueClient:
        return QueueClient(Link(self._env, f"unix:{self._directory}/{name}", KEY))

    async def handle(self, request: Request, body: bytes) -> Response:
        self.service.project_for(request, PROJECT)
        set_current_actor(Actor("token", "alice"))
        if request.path == "/wait":
            self.waiting.set()
            try:
                await asyncio.Future()
            finally:
                self.cancelled.set()
        return Response(200, [("Node", self.name), ("Peer", request.peer)], body)

    def request(self, path: str = "/", body: bytes = b""):
        return self.client.relay(wire.SQS, Request("POST", path, "", {}), body)

    def close(self) -> None:
        for part in (self.client, self.peers, self.frames, self.service):
            part.close()


@contextlib.asynccontextmanager
async def cluster(directory: Path) -> AsyncIterator[list[Node]]:
    """Yield the owner of PROJECT and another node."""
    ring = QueueRing(RealEnv())
    nodes = [Node(name, ring, directory) for name in (OWNER, OTHER)]
    try:
        async with asyncio.timeout(30):
            for node in nodes:
                await node.frames.listen(f"unix:{directory}/{node.name}")
            yield nodes
    finally:
        for node in nodes:
            node.close()
        await asyncio.sleep(0)


def on_cluster(test):
    def wrapper(tmp_path: Path) -> None:
        async def run() -> None:
            async with cluster(tmp_path) as nodes:
                await test(*nodes)

        asyncio.run(run())

    return wrapper


@on_cluster
async def test_request_reaches_the_owner_and_headers_cannot_prevent_that(owner, other):
    headers = {b"serve_locally": b"1", b"is_forwarded": b"1", b"x-ringstack-origin": b"http x h /"}
    request = Request("POST", "/", "", headers)
    request.peer = "192.0.2.1"
    response = await other.client.relay(wire.SQS, request, b"body")
    assert dict(response.headers) == {"Node": owner.name, "Peer": "192.0.2.1"}
    assert (response.body, request.context[ACTOR].user) == (b"body", "alice")


@on_cluster
async def test_burst_of_large_requests_does_not_clog_the_link(owner, other):
    await other.request()
    body = bytes(2**20)
    responses = await asyncio.gather(*(other.request(body=body) for _ in range(40)))
    assert {dict(response.headers)["Node"] for response in responses} == {owner.name}


@on_cluster
async def test_forwarded_call_is_not_forwarded_again(owner, other):
    head = msgspec.structs.replace(wire.CallHead(wire.SQS, "POST", "/"), is_forwarded=True)
    reply, _ = await other.client.exchange(head, b"")
    assert dict(reply.headers)["Node"] == other.name


@on_cluster
async def test_request_is_served_locally_while_the_owner_stops(owner, other):
    await owner.calls.drain(0)
    assert dict((await other.request()).headers)["Node"] == other.name
    assert other.peers.owner_of(PROJECT) == ""


@on_cluster
async def test_request_with_an_unknown_outcome_is_not_repeated(owner, other):
    call = asyncio.create_task(other.request("/wait"))
    await owner.waiting.wait()
    owner.frames.close()
    with pytest.raises(Unavailable) as error:
        await call
    assert not isinstance(error.value, NotSent)
    assert not other.waiting.is_set()


@on_cluster
async def test_death_of_the_relay_cancels_its_calls(owner, other):
    call = asyncio.create_task(other.request("/wait"))
    await owner.waiting.wait()
    other.client.close()
    await owner.cancelled.wait()
    await asyncio.gather(call, return_exceptions=True)


@pytest.mark.parametrize("server_class", [HttpServer, ApiServer])
def test_client_that_hangs_up_cancels_its_long_poll_on_the_owner(tmp_path, server_class):
    async def run() -> None:
        async with cluster(tmp_path) as (owner, other):
            server = server_class(partial(relay, other.client, wire.SQS, ""))
            _, writer = await asyncio.open_connection("127.0.0.1", await server.listen("127.0.0.1"))
            writer.write(b"POST /wait HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\n{}")
            await owner.waiting.wait()
            writer.close()
            await owner.cancelled.wait()
            await server.stop(0)

    asyncio.run(run())


def test_response_may_exceed_a_frame(tmp_path):
    data = bytes(range(256)) * (limits.FRAME_BYTES_MAX // 256 + 1)

    async def handler(_head, _body):
        return wire.ReplyHead(200, [], len(data)), data

    async def run() -> None:
        async with cluster(tmp_path) as (owner, _):
            owner.frames.handler = QueueCalls(handler).handle
            assert (await owner.request()).body == data

    asyncio.run(run())


@on_cluster
async def test_relay_reports_its_errors_in_the_protocol_of_the_client(owner, other):
    await owner.calls.drain(0)

    async def error(api, headers, size=0):
        request = Request("POST", "/", "", headers)
        request.body.length = size
        request.body.finish()
        return await relay(owner.client, api, "", request)

    response = await error(wire.SQS, {b"x-amz-target": b"AmazonSQS.SendMessage"})
    assert response.status == 503
    assert dict(response.headers)["x-amzn-query-error"] == "ServiceUnavailable;Receiver"
    assert "Retry-After" in dict(response.headers)
    assert "description" in json.loads((await error(wire.ZAQAR, {})).body)
    response = await error(wire.SNS, {}, wire.BODY_BYTES_MAX + 1)
    assert (response.status, b"<Code>InvalidParameter</Code>" in response.body) == (400, True)


@on_cluster
async def test_usage_quotas_and_deletion_of_a_project(owner, other):
    project = owner.service.project(PROJECT)
    await create_queue(project, "jobs")
    await send(project, "jobs", "first")
    await send(project, "jobs", "second", delay_s=900)

    async def call(method, body=None):
        return json.loads((await other.client.call(f"/usage/{PROJECT}", body, method=method)).body)

    document = await call("PUT", {"queues": 1})
    assert document["quotas"]["queues"] == {"limit": 1, "in_use": 1}
    assert [(row["name"], row["visible"], row["delayed"]) for row in document["queues"]] == [
        ("jobs", 1, 1)
    ]
    depths = [sample.value for sample in usage.samples(owner.service) if sample.labels]
    assert depths == [1, 0, 1]
    assert (await call("PUT", {"queues": None}))["quotas"]["queues"]["limit"] == 1000
    document = await call("DELETE")
    assert not any(quota["in_use"] for quota in document["quotas"].values())
    assert await owner.service.stored_projects() == []
    assert await call("DELETE") == document


@on_cluster
async def test_deletion_removes_a_damaged_log(owner, other):
    project = owner.service.project(PROJECT)
    await create_queue(project, "jobs")
    await owner.service.backend.objects.add(PROJECT, entry_name(project.log.last + 1), b"x", "data")
    assert (await other.client.call(f"/usage/{PROJECT}", None, method="DELETE")).status == 200
    await owner.service.maintain()
    assert await owner.service.stored_projects() == []


SCOPE = "AWS4-HMAC-SHA256 Credential=K/20260101/us-east-1/{}/aws4_request, SignedHeaders=host"


@pytest.mark.parametrize(
    ("target", "authorization", "api"),
    [
        ("/", SCOPE.format("sqs"), "sqs"),
        ("/111122223333/jobs?Action=ReceiveMessage", SCOPE.format("sqs"), "sqs"),
        ("/", SCOPE.format("sns"), "sns"),
        ("/sqs/aws4_request", SCOPE.format("s3"), ""),
        ("/?Action=Unsubscribe&SubscriptionArn=a", SCOPE.format("s3"), ""),
        ("/1/q?X-Amz-Credential=K%2F20260101%2Fr%2Fsqs%2Faws4_request", "", "sqs"),
        ("/b?X-Amz-Credential=K%2F20260101%2Fr%2Fs3%2Faws4_request&a=/sqs/aws4_request", "", ""),
        ("/?Action=ConfirmSubscription&TopicArn=a&Token=t", "", "sns"),
        ("/bucket?Action=Unsubscribe&SubscriptionArn=a", "", ""),
        ("/SimpleNotificationService-1.pem", "", "sns"),
        ("/bucket/SimpleNotificationService-1.pem", "", ""),
    ],
)
def test_object_port_routes_by_credential_scope(target, authorization, api):
    path, _, query = target.partition("?")
    headers = {b"authorization": authorization.encode()} if authorization else {}
    assert queue_api_of(Request("GET", path, query, headers)) == api


def test_object_port_routes_unsigned_json_requests_to_sqs():
    assert queue_api_of(Request("POST", "/", "", {b"x-amz-target": b"AmazonSQS.X"})) == "sqs"
