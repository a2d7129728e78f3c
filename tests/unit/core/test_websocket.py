"""WebSockets of the control plane, with a client that others have written."""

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
    """Do some work beside a server that talks so to everybody; `work` gets its address."""

    async def answer(request: Request) -> Response:
        if not websocket.is_offered(request):
            return Response(200, (), b"plain")
        return WebSocketUpgrade(talk, "binary")

    async def run() -> None:
        server = ApiServer(answer)
        port = await server.listen("127.0.0.1", 0)
        async with asyncio.timeout(20):
            await work(f"127.0.0.1:{port}")
        await server.stop(0.05)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(run())


async def echo(client: WebSocket) -> None:
    async for data in client:
        await client.send(data.upper())


def test_both_ends_hear_each_other() -> None:
    """Long messages, pieces of one, questions whether anybody is there; the subprotocol is one that was offered."""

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


def test_who_talks_hears_that_the_client_has_gone() -> None:
    """By a farewell or without one."""
    ended = asyncio.Event()

    async def listen(client: WebSocket) -> None:
        try:
            async for _ in client:
                pass
        finally:
            ended.set()

    async def work(at: str) -> None:
        for leave in (lambda one: one.close(), lambda one: one.transport.abort()):
            ended.clear()
            client = await connect(f"ws://{at}/")
            await client.send(b"x")
            if (closing := leave(client)) is not None:
                await closing
            await ended.wait()

    on_server(listen, work)


def test_the_server_says_why_it_ends() -> None:
    async def refuse(client: WebSocket) -> None:
        await client.close(websocket.REFUSED, "not you")

    async def work(at: str) -> None:
        async with connect(f"ws://{at}/") as client:
            with pytest.raises(websockets.ConnectionClosed) as caught:
                await client.recv()
        assert (caught.value.rcvd.code, caught.value.rcvd.reason) == (1008, "not you")

    on_server(refuse, work)


def test_a_handshake_that_is_none_is_refused() -> None:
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
def test_a_stranger_writes_nothing_into_the_log(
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


def test_a_client_that_stops_reading_and_goes_leaves_nothing() -> None:
    """What still waited for it is given up with it."""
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


def test_many_small_messages_leave_others_their_turn() -> None:
    """A quarter of a megabyte of empty ones held up all APIs for half a second."""
    turns, heard = [0], list[int]()

    async def listen(client: WebSocket) -> None:
        async for _ in client:
            heard.append(turns[0])

    async def work(at: str) -> None:
        async with connect(f"ws://{at}/") as client:
            client.transport.write(b"\x82\x80\0\0\0\0" * 10_000)
            while len(heard) < 10_000:
                await asyncio.sleep(0)
                turns[0] += 1

    on_server(listen, work)
    assert len(set(heard)) > 1000
