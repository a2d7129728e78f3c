"""Connection floods must not lock out other clients or leave changes half done."""

from __future__ import annotations

import asyncio
import contextlib
import math
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

import pytest
import uvloop

from blockd.nbd.server import HANDSHAKES_MAX, NbdServer, tls_settings
from core import limits
from core.http.admission import PAUSE_S, Admission, origin_of
from core.http.listener import Listener
from core.http.server import BodyTruncated, Handler, Request, Response
from tests.support.servers.http_servers import each_server, new_server  # noqa: F401 - a fixture

GET_REQUEST = b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"
UNFINISHED_POST = b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 500000\r\n\r\n{"
CONNECTIONS_MAX = 40


@dataclass(eq=False)
class FakeConnection:
    """A fake connection that has only an origin and a deadline."""

    origin: str
    waits_until: float = math.inf

    def due(self) -> float:
        return self.waits_until

    def abort(self) -> None:
        """Do nothing, because there is no real connection."""


def try_admit(
    table: Admission[FakeConnection], connection: FakeConnection, now: float = 0.0
) -> bool:
    """Try to admit a connection and return True on success. Discard it otherwise."""
    admitted = table.admit(connection, now)
    if not admitted:
        table.discard(connection)
    return admitted


def test_busy_addresses_leave_capacity_for_others() -> None:
    """Neither one address nor six can take all connections with active requests."""
    table = Admission[FakeConnection](1000)
    assert sum(try_admit(table, FakeConnection("crowd")) for _ in range(2000)) == 500
    for n in range(5):
        for _ in range(2000):
            try_admit(table, FakeConnection(f"crowd {n}"))
    assert try_admit(table, FakeConnection("customer"), PAUSE_S / 2)


def test_idle_connections_of_largest_origin_are_evicted() -> None:
    """Those with the earliest deadline are evicted first. Other clients keep theirs."""
    table = Admission[FakeConnection](1000)
    customers = [FakeConnection(f"customer {n}", 1.0) for n in range(50)]
    flood = [FakeConnection("crowd", 100.0 + n) for n in range(475)]
    for connection in customers + flood:
        assert try_admit(table, connection)
    for n in range(200):
        assert try_admit(table, FakeConnection("crowd", 2000.0 + n))
    assert set(customers) <= set(table)
    assert flood[0] not in set(table)
    assert flood[-1] in set(table)


def test_flood_from_many_ipv6_networks_does_not_block_clients() -> None:
    """An attacker with a large prefix counts once per /64, and is still evicted."""
    table = Admission[FakeConnection](1000)
    for n in range(5000):
        assert try_admit(table, FakeConnection(origin_of(f"2001:db8:0:{n:x}::1"), 1.0 + n))
    assert try_admit(table, FakeConnection("customer"))
    assert origin_of("2001:db8::1") == origin_of("2001:db8::ffff:1") != origin_of("2001:db8:0:1::1")
    assert origin_of("::ffff:192.0.2.1") == origin_of("192.0.2.1") == "192.0.2.1"


@contextlib.asynccontextmanager
async def serving(handler: Handler) -> AsyncIterator[tuple[Listener, int]]:
    """Yield a server with a small connection limit, and its port."""
    server = new_server(handler, CONNECTIONS_MAX)
    port = await server.listen("127.0.0.1", 0)
    try:
        yield server, port
    finally:
        await server.stop(0.05)


def run(work: Callable[[], Awaitable[None]]) -> None:
    """Run a test on uvloop, the event loop used in production."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(asyncio.wait_for(work(), 60))


async def connect_and_send(
    port: int, message: bytes, source: str
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect from the given source address and send a message."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(source, 0))
    writer.write(message)
    return reader, writer


async def wait_until(condition: Callable[[], bool]) -> None:
    """Wait until a condition is true."""
    while not condition():
        await asyncio.sleep(0.001)


async def echo_body(request: Request) -> Response:
    """Read the request body and echo it."""
    return Response(200, [], await request.body.read_all(limits.MIB))


@pytest.mark.parametrize("source", ["127.0.0.2", "127.0.0.3"])
def test_slow_request_bodies_do_not_lock_out_clients(source: str) -> None:
    """Unfinished requests fill all connections.

    A new client is still served, even from the same address.
    """

    async def work() -> None:
        async with serving(echo_body) as (server, port):
            slow_clients = [
                await connect_and_send(port, UNFINISHED_POST, "127.0.0.2")
                for _ in range(2 * CONNECTIONS_MAX)
            ]
            await wait_until(lambda: len(server.connections) <= CONNECTIONS_MAX)
            reader, writer = await connect_and_send(port, GET_REQUEST, source)
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
            for _, stream in [*slow_clients, (reader, writer)]:
                stream.close()

    run(work)


def test_active_requests_do_not_lock_out_other_addresses() -> None:
    """An address that uses its full share gets 503, while another address is served."""

    async def work() -> None:
        release = asyncio.Event()

        async def handler(request: Request) -> Response:
            if request.peer == "127.0.0.2":
                await release.wait()
            return Response(200)

        async with serving(handler) as (server, port):
            busy_clients = [
                await connect_and_send(port, GET_REQUEST, "127.0.0.2")
                for _ in range(CONNECTIONS_MAX // 2)
            ]
            await wait_until(
                lambda: (
                    sum(connection.busy for connection in server.connections) == len(busy_clients)
                )
            )
            late, late_writer = await connect_and_send(port, GET_REQUEST, "127.0.0.2")
            assert (await late.readline()).startswith(b"HTTP/1.1 503")
            reader, writer = await connect_and_send(port, GET_REQUEST, "127.0.0.3")
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
            release.set()
            for stream, _ in busy_clients:
                assert (await stream.readline()).startswith(b"HTTP/1.1 200")
            for _, stream in [*busy_clients, (late, late_writer), (reader, writer)]:
                stream.close()

    run(work)


def test_request_body_must_arrive_at_minimum_rate() -> None:
    """An occasional byte does not keep a connection open, but a steady 1 KB/s does."""

    async def work() -> None:
        errors: list[str] = []

        async def handler(request: Request) -> Response:
            try:
                return await echo_body(request)
            except BodyTruncated as error:
                errors.append(error.message)
                raise

        async with serving(handler) as (server, port):
            loop = asyncio.get_running_loop()
            reader, writer = await connect_and_send(port, UNFINISHED_POST, "127.0.0.2")
            await wait_until(lambda: any(candidate.busy for candidate in server.connections))
            (connection,) = server.connections
            await wait_until(
                lambda: connection.due() < math.inf
            )  # The handler now waits for the body.
            started = loop.time()
            connection.sweep(started + limits.BODY_GRACE_S - 1)
            assert connection.due() < started + limits.BODY_GRACE_S + 1
            writer.write(b"x" * 100_000)  # Equivalent to 100 seconds at 1 KB/s.
            await wait_until(
                lambda: started + 199 + limits.BODY_GRACE_S < connection.due() < math.inf
            )
            connection.sweep(started + 100 + limits.BODY_GRACE_S)
            assert errors == []
            connection.sweep(started + 210 + limits.BODY_GRACE_S)
            assert await reader.read() == b""
            assert errors == ["the client sends the body too slowly"]
            writer.close()

    run(work)


def test_client_that_never_reads_is_disconnected() -> None:
    """This also applies after the last byte of the response has been written."""

    async def work() -> None:
        async def handler(request: Request) -> Response:
            return Response(200, [], b"x" * 32 * limits.MIB)

        async with serving(handler) as (server, port):
            for extra_header in (b"", b"Connection: close\r\n"):
                _, writer = await connect_and_send(
                    port, GET_REQUEST[:-2] + extra_header + b"\r\n", "127.0.0.2"
                )
                await wait_until(
                    lambda: any(
                        candidate.due() < math.inf and candidate.busy
                        for candidate in server.connections
                    )
                )
                (connection,) = server.connections
                connection.sweep(asyncio.get_running_loop().time() + limits.BODY_TIMEOUT_S + 1)
                await wait_until(lambda: not len(server.connections))
                writer.close()

    run(work)


def test_reader_may_pause_for_hours() -> None:
    """A paused media player still receives the rest of its response."""

    async def work() -> None:
        async def handler(request: Request) -> Response:
            return Response(200, [], b"x" * 32 * limits.MIB)

        async with serving(handler) as (server, port):
            reader, writer = await connect_and_send(
                port, GET_REQUEST[:-2] + b"Connection: close\r\n\r\n", "127.0.0.2"
            )
            await wait_until(
                lambda: any(
                    candidate.due() < math.inf and candidate.busy
                    for candidate in server.connections
                )
            )
            (connection,) = server.connections
            connection.sweep(asyncio.get_running_loop().time() + 4 * 3600)
            assert len(await reader.read()) > 32 * limits.MIB
            writer.close()

    run(work)


async def send_and_reset(port: int, method: str) -> None:
    """Send a request and reset the connection, like a killed client."""
    _, writer = await connect_and_send(
        port,
        f"{method} / HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\n{{}}".encode(),
        "127.0.0.2",
    )
    await asyncio.sleep(0.02)
    raw_socket = writer.get_extra_info("socket")
    raw_socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize(("method", "finished"), [("POST", True), ("DELETE", True), ("GET", False)])
def test_mutating_request_finishes_after_client_disconnects(
    method: str, finished: bool, streams: bool
) -> None:
    """A fully received mutating request runs to completion, even in a streamed body.

    Only read requests are cancelled. Until it finishes, the request counts as a connection, and a
    stopping server waits for it.
    """

    async def work() -> None:
        release, ended = asyncio.Event(), asyncio.Event()
        steps: list[str] = []

        async def act() -> None:
            steps.append("first")
            try:
                await release.wait()
                steps.append("second")
            finally:
                ended.set()

        async def acting() -> AsyncIterator[bytes]:
            yield b" "
            await act()
            yield b"done"

        async def handler(request: Request) -> Response:
            if not streams:
                await act()
            return Response(200, [], acting() if streams else b"")

        async with serving(handler) as (server, port):
            await send_and_reset(port, method)
            if finished:
                await asyncio.sleep(0.02)
                assert [connection.busy for connection in server.connections] == [True]
                stopping = asyncio.create_task(server.stop())
                await asyncio.sleep(0.02)
                assert not stopping.done()
                release.set()
                await stopping
            await ended.wait()
            await wait_until(lambda: not len(server.connections))
            assert steps == (["first", "second"] if finished else ["first"])

    run(work)


async def pipeline_and_reset(port: int, count: int) -> None:
    """Send pipelined requests and reset the connection while they are being served."""
    _, writer = await connect_and_send(port, GET_REQUEST * count, "127.0.0.2")
    raw_socket = writer.get_extra_info("socket")
    raw_socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    await asyncio.sleep(0)
    writer.transport.abort()


@pytest.mark.parametrize("count", [2, limits.PIPELINED_REQUESTS_MAX + 1])
def test_pipelining_client_that_resets_leaks_no_slot(count: int) -> None:
    """The client disconnects before its requests have started."""

    async def work() -> None:
        async def handler(request: Request) -> Response:
            await asyncio.sleep(0)
            return Response(200, [], b"x")

        async with serving(handler) as (server, port):
            for _ in range(2 * CONNECTIONS_MAX):
                await pipeline_and_reset(port, count)
            await wait_until(lambda: not len(server.connections))

    run(work)


def test_stalled_nbd_handshakes_do_not_lock_out_hosts(tmp_path: Path) -> None:
    """About 500 connections never finish the handshake, but a new client is greeted."""

    async def work() -> None:
        server = NbdServer(tmp_path)
        port = await server.listen("127.0.0.1", 0, tls_settings(None))
        connections = [
            await connect_and_send(port, b"", "127.0.0.2") for _ in range(2 * HANDSHAKES_MAX)
        ]
        for source in ("127.0.0.3", "127.0.0.2"):
            reader, writer = await connect_and_send(port, b"", source)
            assert await reader.readexactly(8) == b"NBDMAGIC"
            connections.append((reader, writer))
        assert len(server.handshakes) <= HANDSHAKES_MAX
        for _, stream in connections:
            stream.close()
        await server.close()

    run(work)


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_connection_reset_at_any_point_frees_its_slot(method: str) -> None:
    """This includes requests that have not started yet."""

    async def work() -> None:
        async def handler(request: Request) -> Response:
            del request
            await asyncio.sleep(0)
            return Response(200)

        async with serving(handler) as (server, port):
            for requests in range(10 * CONNECTIONS_MAX):
                raw_socket = socket.create_connection(("127.0.0.1", port))
                raw_socket.sendall(
                    GET_REQUEST.replace(b"GET", method.encode()) * (1 + requests % 3)
                )
                for _ in range(requests % 7):
                    await asyncio.sleep(0)
                raw_socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                raw_socket.close()
            await wait_until(lambda: not len(server.connections))
            reader, writer = await connect_and_send(port, GET_REQUEST, "127.0.0.1")
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
            writer.close()

    run(work)
