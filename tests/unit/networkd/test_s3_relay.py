"""The relay of guests' S3 requests, against a real HTTP server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from core.http.client import Client
from core.http.listener import close_body
from core.http.server import HttpServer, Request, Response
from networkd.agent import s3_relay
from networkd.agent.s3_relay import S3Relay

SIGNED = "AWS4-HMAC-SHA256 Credential=ASIAABC/20260101/RegionOne/s3/aws4_request, Signature=0"
BODY = bytes(range(256)) * 4096


async def echo(request: Request) -> Response:
    body = await request.body.read_all(len(BODY))

    async def chunks() -> AsyncIterator[bytes]:
        yield body

    headers = [("X-Source", request.header("x-forwarded-for") or "")]
    return Response(200, headers, chunks() if request.query == "chunked" else body)


@pytest.mark.parametrize(
    ("authorization", "path", "status"),
    [
        (SIGNED, "/bucket/key", 200),
        (SIGNED, "/bucket/key?chunked", 200),
        (SIGNED.replace("/s3/", "/iam/"), "/", 403),
        (SIGNED + "/sqs/aws4_request", "/", 403),
        (SIGNED.replace("ASIA", "AKIA"), "/bucket/key", 403),
    ],
)
def test_only_s3_requests_with_temporary_keys_are_relayed(
    authorization: str, path: str, status: int
) -> None:
    async def run() -> None:
        store = HttpServer(echo)
        relay = S3Relay("127.0.0.1", await store.listen("127.0.0.1", 0))
        agent = HttpServer(lambda request: relay.handle("port", request))
        client = Client(f"http://127.0.0.1:{await agent.listen('127.0.0.1', 0)}")
        headers = {"Authorization": authorization, "X-Forwarded-For": "192.0.2.1"}
        try:
            reply = await client.call("PUT", path, BODY if status == 200 else b"", headers=headers)
        finally:
            await agent.stop()
            await store.stop()
        assert (reply.status, relay._requests_by_port.total()) == (status, 0)
        if status == 200:
            assert (reply.body, reply.headers["x-source"]) == (BODY, "169.254.169.254")

    asyncio.run(run())


def test_one_project_cannot_hold_all_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3_relay, "CONCURRENT_MAX", 4)

    async def run() -> list[int]:
        store = HttpServer(echo)
        relay = S3Relay("127.0.0.1", await store.listen("127.0.0.1", 0))
        relay.project_of = lambda port_id: port_id[0]
        responses = []
        for port_id in ("a1", "a2", "a3", "b1"):
            request = Request("GET", "/b", "", {b"host": b"s3", b"authorization": SIGNED.encode()})
            request.body.finish()
            responses.append(await relay.handle(port_id, request))
        for response in responses:
            await close_body(response.body)
        await store.stop()
        return [response.status for response in responses]

    assert asyncio.run(run()) == [200, 200, 503, 200]
