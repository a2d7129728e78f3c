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
from tests.support.http_servers import each_server, new_server  # noqa: F401 - a fixture

VISIT = b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"
TRICKLE = b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 500000\r\n\r\n{"
MOST = 40


@dataclass(eq=False)
class Seat:
    """A fake connection that has only an origin and a deadline."""

    origin: str
    waits_until: float = math.inf

    def due(self) -> float:
        return self.waits_until

    def abort(self) -> None:
        """Do nothing, because there is no real connection."""


def arrive(table: Admission[Seat], seat: Seat, now: float = 0.0) -> bool:
    """Try to admit a connection and return True on success. Discard it otherwise."""
    stays = table.admit(seat, now)
    if not stays:
        table.discard(seat)
    return stays


def test_busy_addresses_leave_capacity_for_others() -> None:
    """Neither one address nor six can take all connections with active requests."""
    table = Admission[Seat](1000)
    assert sum(arrive(table, Seat("crowd")) for _ in range(2000)) == 500
    for n in range(5):
        for _ in range(2000):
            arrive(table, Seat(f"crowd {n}"))
    assert arrive(table, Seat("customer"), PAUSE_S / 2)


def test_idle_connections_of_largest_origin_are_evicted() -> None:
    """Those with the earliest deadline are evicted first. Other clients keep theirs."""
    table = Admission[Seat](1000)
    customers = [Seat(f"customer {n}", 1.0) for n in range(50)]
    crowd = [Seat("crowd", 100.0 + n) for n in range(475)]
    for seat in customers + crowd:
        assert arrive(table, seat)
    for n in range(200):
        assert arrive(table, Seat("crowd", 2000.0 + n))
    assert set(customers) <= set(table)
    assert crowd[0] not in set(table)
    assert crowd[-1] in set(table)


def test_flood_from_many_ipv6_networks_does_not_block_clients() -> None:
    """An attacker with a large prefix counts once per /64, and is still evicted."""
    table = Admission[Seat](1000)
    for n in range(5000):
        assert arrive(table, Seat(origin_of(f"2001:db8:0:{n:x}::1"), 1.0 + n))
    assert arrive(table, Seat("customer"))
    assert origin_of("2001:db8::1") == origin_of("2001:db8::ffff:1") != origin_of("2001:db8:0:1::1")
    assert origin_of("::ffff:192.0.2.1") == origin_of("192.0.2.1") == "192.0.2.1"


@contextlib.asynccontextmanager
async def serving(handler: Handler) -> AsyncIterator[tuple[Listener, int]]:
    """Yield a server with a small connection limit, and its port."""
    server = new_server(handler, MOST)
    port = await server.listen("127.0.0.1", 0)
    try:
        yield server, port
    finally:
        await server.stop(0.05)


def run(work: Callable[[], Awaitable[None]]) -> None:
    """Run a test on uvloop, the event loop used in production."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(asyncio.wait_for(work(), 20))


async def connect_and_send(
    port: int, message: bytes, source: str
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect from the given source address and send a message."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(source, 0))
    writer.write(message)
    return reader, writer


async def until(true: Callable[[], bool]) -> None:
    """Wait until a condition is true."""
    while not true():
        await asyncio.sleep(0.001)


async def reads(request: Request) -> Response:
    """Read the request body and echo it."""
    return Response(200, [], await request.body.read_all(limits.MIB))


@pytest.mark.parametrize("source", ["127.0.0.2", "127.0.0.3"])
def test_slow_request_bodies_do_not_lock_out_clients(source: str) -> None:
    """Unfinished requests fill all connections.

    A new client is still served, even from the same address.
    """

    async def work() -> None:
        async with serving(reads) as (server, port):
            slow_clients = [
                await connect_and_send(port, TRICKLE, "127.0.0.2") for _ in range(2 * MOST)
            ]
            await until(lambda: len(server.connections) <= MOST)
            reader, writer = await connect_and_send(port, VISIT, source)
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
            for _, stream in [*slow_clients, (reader, writer)]:
                stream.close()

    run(work)


def test_active_requests_do_not_lock_out_other_addresses() -> None:
    """An address that uses its full share gets 503, while another address is served."""

    async def work() -> None:
        gate = asyncio.Event()

        async def handler(request: Request) -> Response:
            if request.peer == "127.0.0.2":
                await gate.wait()
            return Response(200)

        async with serving(handler) as (server, port):
            busy_clients = [
                await connect_and_send(port, VISIT, "127.0.0.2") for _ in range(MOST // 2)
            ]
            await until(
                lambda: (
                    sum(connection.busy for connection in server.connections) == len(busy_clients)
                )
            )
            late, late_writer = await connect_and_send(port, VISIT, "127.0.0.2")
            assert (await late.readline()).startswith(b"HTTP/1.1 503")
            reader, writer = await connect_and_send(port, VISIT, "127.0.0.3")
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
            gate.set()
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
                return await reads(request)
            except BodyTruncated as error:
                errors.append(error.message)
                raise

        async with serving(handler) as (server, port):
            loop = asyncio.get_running_loop()
            reader, writer = await connect_and_send(port, TRICKLE, "127.0.0.2")
            await until(lambda: any(candidate.busy for candidate in server.connections))
            (connection,) = server.connections
            await until(lambda: connection.due() < math.inf)  # The handler now waits for the body.
            began = loop.time()
            connection.sweep(began + limits.BODY_GRACE_S - 1)
            assert connection.due() < began + limits.BODY_GRACE_S + 1
            writer.write(b"x" * 100_000)  # Equivalent to 100 seconds at 1 KB/s.
            await until(lambda: began + 199 + limits.BODY_GRACE_S < connection.due() < math.inf)
            connection.sweep(began + 100 + limits.BODY_GRACE_S)
            assert errors == []
            connection.sweep(began + 210 + limits.BODY_GRACE_S)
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
            for more in (b"", b"Connection: close\r\n"):
                _, writer = await connect_and_send(port, VISIT[:-2] + more + b"\r\n", "127.0.0.2")
                await until(
                    lambda: any(
                        candidate.due() < math.inf and candidate.busy
                        for candidate in server.connections
                    )
                )
                (connection,) = server.connections
                connection.sweep(asyncio.get_running_loop().time() + limits.BODY_TIMEOUT_S + 1)
                await until(lambda: not len(server.connections))
                writer.close()

    run(work)


def test_reader_may_pause_for_hours() -> None:
    """A paused media player still receives the rest of its response."""

    async def work() -> None:
        async def handler(request: Request) -> Response:
            return Response(200, [], b"x" * 32 * limits.MIB)

        async with serving(handler) as (server, port):
            reader, writer = await connect_and_send(
                port, VISIT[:-2] + b"Connection: close\r\n\r\n", "127.0.0.2"
            )
            await until(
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


async def vanish(port: int, method: str) -> None:
    """Send a request and reset the connection, like a killed client."""
    _, writer = await connect_and_send(
        port,
        f"{method} / HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\n{{}}".encode(),
        "127.0.0.2",
    )
    await asyncio.sleep(0.02)
    link = writer.get_extra_info("socket")
    link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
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
        gate, ended = asyncio.Event(), asyncio.Event()
        steps: list[str] = []

        async def act() -> None:
            steps.append("first")
            try:
                await gate.wait()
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
            await vanish(port, method)
            if finished:
                await asyncio.sleep(0.02)
                assert [connection.busy for connection in server.connections] == [True]
                stopping = asyncio.create_task(server.stop())
                await asyncio.sleep(0.02)
                assert not stopping.done()
                gate.set()
                await stopping
            await ended.wait()
            await until(lambda: not len(server.connections))
            assert steps == (["first", "second"] if finished else ["first"])

    run(work)


async def pipeline_and_vanish(port: int, count: int) -> None:
    """Send pipelined requests and reset the connection while they are being served."""
    _, writer = await connect_and_send(port, VISIT * count, "127.0.0.2")
    link = writer.get_extra_info("socket")
    link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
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
            for _ in range(2 * MOST):
                await pipeline_and_vanish(port, count)
            await until(lambda: not len(server.connections))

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
            for requests in range(10 * MOST):
                link = socket.create_connection(("127.0.0.1", port))
                link.sendall(VISIT.replace(b"GET", method.encode()) * (1 + requests % 3))
                for _ in range(requests % 7):
                    await asyncio.sleep(0)
                link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                link.close()
            await until(lambda: not len(server.connections))
            reader, writer = await connect_and_send(port, VISIT, "127.0.0.1")
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
            writer.close()

    run(work)
