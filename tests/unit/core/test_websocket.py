"""Tests of the control plane's WebSockets against a third-party client."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest
import uvloop
import websockets
from websockets.asyncio.client import connect

from core.api.server import ApiServer
from core.http import websocket
from core.http.server import Request, Response
from core.http.websocket import WebSocket, WebSocketUpgrade


def on_server(talk: Callable[[WebSocket], Awaitable[None]], work: Callable[[str], Awaitable[None]]):
    """Run `work(address)` against a server that handles each WebSocket with `talk`."""

    async def handler(request: Request) -> Response:
        if not websocket.is_offered(request):
            return Response(200, (), b"plain")
        return WebSocketUpgrade(talk, "binary")

    async def run() -> None:
        server = ApiServer(handler)
        port = await server.listen("127.0.0.1", 0)
        async with asyncio.timeout(60):
            await work(f"127.0.0.1:{port}")
        await server.stop(0.05)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(run())


async def echo(client: WebSocket) -> None:
    async for data in client:
        await client.send(data.upper())


def test_messages_are_exchanged_in_both_directions() -> None:
    """The test covers long and fragmented messages, pings and subprotocol selection."""

    async def work(at: str) -> None:
        binary = websockets.Subprotocol("binary")
        async with connect(f"ws://{at}/", subprotocols=[binary], compression=None) as client:
            assert client.subprotocol == binary
            for message in (b"a", b"b" * 500_000, b""):
                await client.send(message)
                assert await client.recv() == message.upper()
            await client.send([b"one", b"two"])
            assert await client.recv() == b"ONETWO"
            await client.send("text")
            assert await client.recv() == b"TEXT"
            await (await client.ping())
        assert client.close_code == 1000

    on_server(echo, work)


def test_handler_ends_when_the_client_disconnects() -> None:
    """The client may send a close frame or abort the connection."""
    ended = asyncio.Event()

    async def listen(client: WebSocket) -> None:
        try:
            async for _ in client:
                pass
        finally:
            ended.set()

    async def work(at: str) -> None:
        for disconnect in (
            lambda connection: connection.close(),
            lambda connection: connection.transport.abort(),
        ):
            ended.clear()
            client = await connect(f"ws://{at}/")
            await client.send(b"x")
            if (closing := disconnect(client)) is not None:
                await closing
            await ended.wait()

    on_server(listen, work)


def test_server_sends_its_close_code_and_reason() -> None:
    async def refuse(client: WebSocket) -> None:
        await client.close(websocket.REFUSED, "not you")

    async def work(at: str) -> None:
        async with connect(f"ws://{at}/") as client:
            with pytest.raises(websockets.ConnectionClosed) as caught:
                await client.recv()
        assert (caught.value.rcvd.code, caught.value.rcvd.reason) == (1008, "not you")

    on_server(refuse, work)


def test_invalid_handshake_is_rejected() -> None:
    async def work(at: str) -> None:
        host, _, port = at.partition(":")
        for lines in ("Upgrade: websocket", "Upgrade: websocket\r\nConnection: Upgrade"):
            reader, writer = await asyncio.open_connection(host, int(port))
            writer.write(f"GET / HTTP/1.1\r\nHost: {at}\r\n{lines}\r\n\r\n".encode())
            assert (await reader.readline()).split()[1] in {b"400", b"426"}
            writer.close()

    on_server(echo, work)


@pytest.mark.parametrize(
    ("key", "version", "status"),
    [("A" * 22 + "==", "13", b"101"), ("\xff", "13", b"400"), ("A" * 22 + "==", "\xff", b"400")],
)
def test_untrusted_handshake_writes_nothing_to_the_log(
    key: str, version: str, status: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    async def work(at: str) -> None:
        host, _, port = at.partition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(
            f"GET / HTTP/1.1\r\nHost: {at}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            f"Sec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: {version}\r\n"
            "Sec-WebSocket-Protocol: words\r\n\r\n".encode("latin-1")
        )
        assert (await reader.readline())[9:12] == status
        writer.close()

    on_server(echo, work)
    assert not caplog.records


def test_handler_ends_when_a_stalled_client_disconnects() -> None:
    """Data that was still queued for the client is discarded."""
    ended = asyncio.Event()

    async def talk(client: WebSocket) -> None:
        try:
            while True:
                await client.send(bytes(100_000))
        finally:
            ended.set()

    async def work(at: str) -> None:
        client = await connect(f"ws://{at}/")
        await client.recv()
        client.transport.abort()
        await ended.wait()

    on_server(talk, work)


def test_many_small_messages_do_not_block_the_event_loop() -> None:
    """A quarter of a megabyte of empty messages used to block all APIs for half a second."""
    turns, arrival_turns = [0], list[int]()

    async def listen(client: WebSocket) -> None:
        async for _ in client:
            arrival_turns.append(turns[0])

    async def work(at: str) -> None:
        async with connect(f"ws://{at}/") as client:
            client.transport.write(b"\x82\x80\0\0\0\0" * 10_000)
            while len(arrival_turns) < 10_000:
                await asyncio.sleep(0)
                turns[0] += 1

    on_server(listen, work)
    assert len(set(arrival_turns)) > 1000
