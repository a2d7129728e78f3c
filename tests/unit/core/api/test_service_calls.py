"""Tests of calls between services: service tokens and the HTTP client's timeouts."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from core.auth import keyring as keys
from core.auth.authenticator import Authenticator
from core.auth.keyring import Keyring
from core.auth.revocation import RevocationList
from core.auth.service_token import PROJECT_ID, ServiceIdentity
from core.errors import Unavailable
from core.http.client import Client, Reply
from core.http.server import HttpServer, Request, Response
from tests.support.services.identity_harness import FakeClockEnv


def test_service_token_verifies_and_is_renewed(tmp_path: Path) -> None:
    """The token verifies like any other and has its own project.

    It is replaced before it expires.
    """
    env = FakeClockEnv()
    keys.create(tmp_path, env)
    keyring = Keyring(tmp_path)
    identity = ServiceIdentity(env, keyring)
    with pytest.raises(Unavailable):
        identity.token()
    keyring.load()
    first = identity.token()
    verifier = Authenticator(env, keyring, RevocationList())
    caller = verifier.verify(first)
    assert caller.project_id == PROJECT_ID
    assert {"service", "admin"} <= set(caller.roles)
    assert identity.token() == first
    env.advance(301)
    second = identity.token()
    assert second != first
    # Requests in progress can still use the old token.
    assert verifier.verify(first) == caller
    keys.rotate(tmp_path, env)
    keyring.load()
    assert identity.token() != second


def exchange(
    handler: Callable[[Request], Awaitable[Response]], method: str, path: str, body: object = None
) -> Reply:
    """Start a local server with `handler` and make one call to it."""

    async def both() -> Reply:
        server = HttpServer(handler)
        port = await server.listen("127.0.0.1", 0)
        try:
            return await Client(f"http://127.0.0.1:{port}/api").call(method, path, body)
        finally:
            await server.stop(0.1)

    return asyncio.run(both())


def test_request_and_response_bodies_are_transferred() -> None:
    """Bodies may be JSON or bytes, sized or chunked. Any status is returned as a reply."""

    async def echo(request: Request) -> Response:
        data = await request.body.read_all(1 << 22)

        async def pieces():
            yield data[:10]
            yield data[10:]

        if request.method == "PUT":
            return Response(201, [("X-Path", request.path)], pieces())
        return Response(404, [], data)

    reply = exchange(echo, "PUT", "/one?x=1", b"z" * 1_000_000)
    assert (reply.status, reply.headers["x-path"], len(reply.body)) == (201, "/api/one", 1_000_000)
    reply = exchange(echo, "POST", "/two", {"a": 1})
    assert (reply.status, reply.json()) == (404, {"a": 1})
    assert exchange(echo, "HEAD", "/three").body == b""
    assert exchange(echo, "DELETE", "/four").json() is None


def test_response_headers_may_arrive_in_pieces() -> None:
    """The client waits for all headers and decodes UTF-8 values."""

    async def both() -> Reply:
        async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n")
            # Run iterations of the event loop that client and server share.
            for _ in range(20):
                await asyncio.sleep(0)
            writer.write("X-Town: Köln\r\n\r\n".encode())
            writer.close()

        server = await asyncio.start_server(talk, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        reply = await Client(f"http://127.0.0.1:{port}").call("HEAD", "/")
        server.close()
        return reply

    assert asyncio.run(both()).headers["x-town"] == "Köln"


@pytest.mark.parametrize(
    "said",
    [
        b"",
        b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf",
        b"nonsense\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nab",
    ],
)
def test_incomplete_response_raises_unavailable(said: bytes) -> None:
    """The error is the same as when no server is listening."""

    async def both() -> None:
        async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readuntil(b"\r\n\r\n")
            writer.write(said)
            writer.close()

        server = await asyncio.start_server(talk, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        client = Client(f"http://127.0.0.1:{port}")
        with pytest.raises(Unavailable):
            await client.call("GET", "/")
        server.close()
        await server.wait_closed()
        with pytest.raises(Unavailable):
            await client.call("GET", "/")

    asyncio.run(both())


def test_call_times_out_without_a_response() -> None:

    async def both() -> None:
        writers: list[asyncio.StreamWriter] = []

        async def silence(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writers.append(writer)
            await reader.read()

        server = await asyncio.start_server(silence, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(Unavailable):
            await Client(f"http://127.0.0.1:{port}").call("GET", "/", timeout_s=0.05)
        for writer in writers:
            writer.close()
        server.close()
        await server.wait_closed()

    asyncio.run(both())
