"""Strangers who connect, and what they leave to others: room for connections, and no change half done."""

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

from blockd.nbd.server import WAITING_MAX, NbdServer, tls_of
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
    """A connection of which only the origin and the patience matter."""

    origin: str
    waits_until: float = math.inf

    def due(self) -> float:
        """As a connection tells it."""
        return self.waits_until

    def abort(self) -> None:
        """Nothing is connected."""


def arrive(table: Admission[Seat], seat: Seat, now: float = 0.0) -> bool:
    """Whether a connection stays; who is refused is closed."""
    stays = table.admit(seat, now)
    if not stays:
        table.discard(seat)
    return stays


def test_a_crowd_at_work_leaves_room_for_others() -> None:
    """An address whose requests are all being answered cannot take every connection; nor can six of them."""
    table = Admission[Seat](1000)
    assert sum(arrive(table, Seat("crowd")) for _ in range(2000)) == 500
    for n in range(5):
        for _ in range(2000):
            arrive(table, Seat(f"crowd {n}"))
    assert arrive(table, Seat("customer"), PAUSE_S / 2)


def test_who_waits_for_its_client_makes_way() -> None:
    """Of the address that holds most, those go that are due first; customers keep theirs."""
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


def test_one_connection_from_each_of_many_networks_closes_no_door() -> None:
    """A stranger with a whole IPv6 prefix counts by its networks, and still makes way."""
    table = Admission[Seat](1000)
    for n in range(5000):
        assert arrive(table, Seat(origin_of(f"2001:db8:0:{n:x}::1"), 1.0 + n))
    assert arrive(table, Seat("customer"))
    assert origin_of("2001:db8::1") == origin_of("2001:db8::ffff:1") != origin_of("2001:db8:0:1::1")
    assert origin_of("::ffff:192.0.2.1") == origin_of("192.0.2.1") == "192.0.2.1"


@contextlib.asynccontextmanager
async def serving(handler: Handler) -> AsyncIterator[tuple[Listener, int]]:
    """A small server, and its port."""
    server = new_server(handler, MOST)
    port = await server.listen("127.0.0.1", 0)
    try:
        yield server, port
    finally:
        await server.stop(0.05)


def run(work: Callable[[], Awaitable[None]]) -> None:
    """Run in the loop of production."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(asyncio.wait_for(work(), 20))


async def ask(
    port: int, message: bytes, source: str
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect from an address and send something."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(source, 0))
    writer.write(message)
    return reader, writer


async def until(true: Callable[[], bool]) -> None:
    """Let the loop go on until something is so."""
    while not true():
        await asyncio.sleep(0.001)


async def reads(request: Request) -> Response:
    """Take the body and answer."""
    return Response(200, [], await request.body.read_all(limits.MIB))


@pytest.mark.parametrize("source", ["127.0.0.2", "127.0.0.3"])
def test_trickling_bodies_do_not_keep_visitors_out(source: str) -> None:
    """All connections are taken by log-ins that never end: a visitor is served, from the same address too."""

    async def work() -> None:
        async with serving(reads) as (server, port):
            held = [await ask(port, TRICKLE, "127.0.0.2") for _ in range(2 * MOST)]
            await until(lambda: len(server.connections) <= MOST)
            reader, writer = await ask(port, VISIT, source)
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
            for _, one in [*held, (reader, writer)]:
                one.close()

    run(work)


def test_requests_at_work_do_not_keep_others_out() -> None:
    """An address has all its share at work: it is refused more, another one is served."""

    async def work() -> None:
        gate = asyncio.Event()

        async def handler(request: Request) -> Response:
            if request.peer == "127.0.0.2":
                await gate.wait()
            return Response(200)

        async with serving(handler) as (server, port):
            held = [await ask(port, VISIT, "127.0.0.2") for _ in range(MOST // 2)]
            await until(lambda: sum(one.busy for one in server.connections) == len(held))
            late, late_writer = await ask(port, VISIT, "127.0.0.2")
            assert (await late.readline()).startswith(b"HTTP/1.1 503")
            reader, writer = await ask(port, VISIT, "127.0.0.3")
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
            gate.set()
            for one, _ in held:
                assert (await one.readline()).startswith(b"HTTP/1.1 200")
            for _, one in [*held, (late, late_writer), (reader, writer)]:
                one.close()

    run(work)


def test_a_body_must_come_at_a_least_rate() -> None:
    """One byte now and then does not keep a connection; a slow line of 1 KB/s does, for hours."""

    async def work() -> None:
        seen: list[str] = []

        async def handler(request: Request) -> Response:
            try:
                return await reads(request)
            except BodyTruncated as error:
                seen.append(error.message)
                raise

        async with serving(handler) as (server, port):
            loop = asyncio.get_running_loop()
            reader, writer = await ask(port, TRICKLE, "127.0.0.2")
            await until(lambda: any(one.busy for one in server.connections))
            (one,) = server.connections
            await until(lambda: one.due() < math.inf)  # The handler now waits for the body.
            began = loop.time()
            one.sweep(began + limits.BODY_GRACE_S - 1)
            assert one.due() < began + limits.BODY_GRACE_S + 1
            writer.write(b"x" * 100_000)  # as if it had come in the meantime, at 1 KB/s
            await until(lambda: began + 199 + limits.BODY_GRACE_S < one.due() < math.inf)
            one.sweep(began + 100 + limits.BODY_GRACE_S)
            assert seen == []
            one.sweep(began + 210 + limits.BODY_GRACE_S)
            assert await reader.read() == b""
            assert seen == ["the client sends the body too slowly"]
            writer.close()

    run(work)


def test_an_answer_that_nobody_takes_does_not_keep_a_connection() -> None:
    """A client that asks for much, reads nothing and stays is cut off, also after the last byte was written."""

    async def work() -> None:
        async def handler(request: Request) -> Response:
            return Response(200, [], b"x" * 32 * limits.MIB)

        async with serving(handler) as (server, port):
            for more in (b"", b"Connection: close\r\n"):
                _, writer = await ask(port, VISIT[:-2] + more + b"\r\n", "127.0.0.2")
                await until(
                    lambda: any(one.due() < math.inf and one.busy for one in server.connections)
                )
                (one,) = server.connections
                one.sweep(asyncio.get_running_loop().time() + limits.BODY_TIMEOUT_S + 1)
                await until(lambda: not len(server.connections))
                writer.close()

    run(work)


def test_a_reader_may_pause_for_hours() -> None:
    """A player that was stopped gets the rest of what it asked for."""

    async def work() -> None:
        async def handler(request: Request) -> Response:
            return Response(200, [], b"x" * 32 * limits.MIB)

        async with serving(handler) as (server, port):
            reader, writer = await ask(port, VISIT[:-2] + b"Connection: close\r\n\r\n", "127.0.0.2")
            await until(
                lambda: any(one.due() < math.inf and one.busy for one in server.connections)
            )
            (one,) = server.connections
            one.sweep(asyncio.get_running_loop().time() + 4 * 3600)
            assert len(await reader.read()) > 32 * limits.MIB
            writer.close()

    run(work)


async def vanish(port: int, method: str) -> None:
    """Ask something and reset the connection, as a killed client does."""
    _, writer = await ask(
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
def test_a_change_is_finished_though_its_client_has_gone(
    method: str, finished: bool, streams: bool
) -> None:
    """What has arrived whole is done whole, in the answer's body too; only reading ends with the client. Until then it counts
    as a connection, and a server that stops waits for it."""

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
                assert [one.busy for one in server.connections] == [True]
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
    """Ask several things at once and reset the connection while they are answered."""
    _, writer = await ask(port, VISIT * count, "127.0.0.2")
    link = writer.get_extra_info("socket")
    link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    await asyncio.sleep(0)
    writer.transport.abort()


@pytest.mark.parametrize("count", [2, limits.PIPELINED_REQUESTS_MAX + 1])
def test_no_place_is_kept_for_who_has_gone(count: int) -> None:
    """A request whose client goes before anybody has looked at it leaves no connection that counts for ever."""

    async def work() -> None:
        async def handler(request: Request) -> Response:
            await asyncio.sleep(0)
            return Response(200, [], b"x")

        async with serving(handler) as (server, port):
            for _ in range(2 * MOST):
                await pipeline_and_vanish(port, count)
            await until(lambda: not len(server.connections))

    run(work)


def test_strangers_who_dawdle_keep_no_host_from_its_disk(tmp_path: Path) -> None:
    """Half a thousand connections that never finish their NBD handshake: the next one is greeted, and stays."""

    async def work() -> None:
        server = NbdServer(tmp_path)
        port = await server.listen("127.0.0.1", 0, tls_of(None))
        held = [await ask(port, b"", "127.0.0.2") for _ in range(2 * WAITING_MAX)]
        for source in ("127.0.0.3", "127.0.0.2"):
            reader, writer = await ask(port, b"", source)
            assert await reader.readexactly(8) == b"NBDMAGIC"
            held.append((reader, writer))
        assert len(server.waiting) <= WAITING_MAX
        for _, one in held:
            one.close()
        await server.close()

    run(work)


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_whoever_resets_a_connection_leaves_its_place(method: str) -> None:
    """Wherever a request is when its client goes, one that has not begun included: nothing counts for ever."""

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
            reader, writer = await ask(port, VISIT, "127.0.0.1")
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
            writer.close()

    run(work)
