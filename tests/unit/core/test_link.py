"""Tests of internal RPC links: reconnection, failure reporting and cleanup."""

from __future__ import annotations

import asyncio

import pytest

from core import limits
from core.real import RealEnv
from core.rpc import frame as framing
from core.rpc import frame_protocol, link
from core.rpc.frame import Frame
from core.rpc.link import LOST, FrameServer, Link, ServerConnection, short_path
from tests.support.virtual_time import World, run

KEY = b"the key of this installation...."
ADDRESS = "tcp:o0:7000"


def echo(connection: ServerConnection, call: Frame) -> None:
    connection.reply(call, 0, call.head, call.body)


async def serve(world: World, handler=echo, key: bytes = KEY) -> FrameServer:
    server = FrameServer(world.env(), key, handler)
    await server.listen(ADDRESS)
    return server


def test_calls_of_any_size_are_answered() -> None:
    """The head and body survive fragmentation, below and above every buffer size."""

    async def work(world: World) -> None:
        await serve(world)
        client = Link(world.env(), ADDRESS, KEY)
        assert await client.wait_up(5)
        for size in (0, 1, 16_383, 65_536, 131_072, limits.FRAME_BYTES_MAX):
            body = bytes(size)
            reply = await client.request(7, 3, b"head", body)
            assert (reply.status, reply.head, bytes(reply.body)) == (0, b"head", body)
        client.close()

    run(work)


def test_pipelined_calls_each_get_their_own_answer() -> None:
    """Replies may arrive in any order, and each reaches its caller once."""
    pending: list[tuple[ServerConnection, Frame]] = []

    def backwards(connection: ServerConnection, call: Frame) -> None:
        pending.append((connection, call))
        if len(pending) == 50:
            for peer, frame in reversed(pending):
                peer.reply(frame, 0, frame.head)

    async def work(world: World) -> list[bytes]:
        await serve(world, backwards)
        client = Link(world.env(), ADDRESS, KEY)
        assert await client.wait_up(5)
        replies = await asyncio.gather(*(client.request(1, 0, b"%d" % n) for n in range(50)))
        return [reply.head for reply in replies]

    assert run(work) == [b"%d" % n for n in range(50)]


def test_lost_connection_fails_all_calls_and_reconnects() -> None:
    """No call may wait for a reply that can never arrive."""

    async def work(world: World) -> None:
        server = await serve(world, lambda *_: None)
        client = Link(world.env(), ADDRESS, KEY)
        assert await client.wait_up(5)
        calls = [asyncio.ensure_future(client.request(1, 0, b"")) for _ in range(10)]
        await asyncio.sleep(0.1)
        for connection in list(server.connections):
            connection.abort()
        assert {frame.status for frame in await asyncio.gather(*calls)} == {LOST}
        assert client._pending == {}
        assert await client.wait_up(5)

    run(work)


def test_all_waiters_are_woken_when_the_link_connects() -> None:
    """They wake immediately instead of at their timeouts."""

    async def work(world: World) -> float:
        client, start_s = Link(world.env(), ADDRESS, KEY), world.loop.now
        waiting = [asyncio.ensure_future(client.wait_up(60)) for _ in range(3)]
        await asyncio.sleep(1)
        await serve(world)
        assert all(await asyncio.gather(*waiting))
        return world.loop.now - start_s

    assert run(work) < 5


def test_a_dead_peer_is_reported_without_waiting() -> None:
    """With no listener, a call returns LOST immediately and the link keeps retrying."""

    async def work(world: World) -> float:
        client = Link(world.env(), ADDRESS, KEY)
        start_s = world.loop.now
        assert (await client.request(1, 0, b"")).status == LOST
        assert world.loop.now == start_s
        await asyncio.sleep(30)
        await serve(world)
        assert await client.wait_up(2)
        return (await client.request(1, 0, b"")).status

    assert run(work) == 0


def test_unresponsive_peer_uses_only_one_connection() -> None:
    """With a paused peer, each attempt closes its connection before the next starts."""

    async def work(world: World) -> int:
        await world.loop.create_server(asyncio.Protocol, "o0", 7000)
        client = Link(world.env(), ADDRESS, KEY)
        client.start()
        await asyncio.sleep(600)
        return len(world.net._transports)

    assert run(work) <= 2


def test_reconnects_back_off_when_the_peer_resets() -> None:
    """The delay between attempts grows regardless of how they fail."""
    attempts: list[float] = []

    class Rude(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            attempts.append(asyncio.get_running_loop().time())
            transport.abort()  # type: ignore[attr-defined]

    async def work(world: World) -> None:
        await world.loop.create_server(Rude, "o0", 7000)
        Link(world.env(), ADDRESS, KEY).start()
        await asyncio.sleep(60)

    run(work)
    assert 60 < len(attempts) < 200


def test_unauthenticated_client_is_disconnected() -> None:
    """A client that is silent after the greeting is dropped, and an authenticated one stays."""

    async def work(world: World) -> int:
        server = await serve(world)
        await world.loop.create_connection(asyncio.Protocol, "o0", 7000)
        client = Link(world.env(), ADDRESS, KEY)
        assert await client.wait_up(5)
        assert len(server.connections) == 2
        await asyncio.sleep(link.HANDSHAKE_TIMEOUT_S + 1)
        assert client.up
        return len(server.connections)

    assert run(work) == 1


def test_the_wrong_key_never_connects() -> None:
    """Neither side communicates with a peer that lacks the key."""

    async def work(world: World) -> bool:
        calls: list[Frame] = []
        await serve(world, lambda _, call: calls.append(call), key=b"another key")
        client = Link(world.env(), ADDRESS, KEY)
        up = await client.wait_up(20)
        assert calls == []
        return up

    assert run(work) is False


def test_nothing_is_read_after_a_wrong_proof() -> None:
    """A valid proof and a call are ignored if they follow a wrong proof in one packet."""
    calls: list[Frame] = []

    class Sly(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            self.transport = transport

        def data_received(self, data: bytes) -> None:
            nonce = framing.read_hello(data)
            good = framing.client_proof(KEY, nonce, bytes(32))
            call = Frame(1, 1, 0, 0, 0, b"", b"")
            header = framing.encode_header(call)
            self.transport.write(bytes(64) + good + header)  # type: ignore[attr-defined]

    async def work(world: World) -> None:
        await serve(world, lambda _, call: calls.append(call))
        await world.loop.create_connection(Sly, "o0", 7000)
        await asyncio.sleep(1)

    run(work)
    assert calls == []


def test_congested_link_fails_calls_instead_of_queueing() -> None:
    """A peer that stops reading cannot make the link buffer more than its limit."""

    async def work(world: World) -> int:
        await serve(world)
        client = Link(world.env(), ADDRESS, KEY)
        assert await client.wait_up(5)
        world.net.block("harness", "harness")
        replies: list[int] = []
        for _ in range(100):
            client.call(1, 0, b"", bytes(limits.MIB), lambda frame: replies.append(frame.status))
        assert set(replies) == {LOST}
        return 100 - len(replies)

    assert run(work) <= frame_protocol.CLOGGED_BYTES // limits.MIB + 1


def test_cancelled_call_leaves_no_pending_entry() -> None:
    """CASPaxos rounds that end early cancel their remaining calls."""

    async def work(world: World) -> None:
        await serve(world, lambda *_: None)
        client = Link(world.env(), ADDRESS, KEY)
        assert await client.wait_up(5)
        number = client.call(1, 0, b"", b"", lambda _: None)
        client.abandon(number)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.request(1, 0, b""), 1)
        assert client._pending == {}

    run(work)


def test_one_way_calls_are_sent_with_the_next_call_or_after_a_delay() -> None:
    """They are sent in order, and their replies are discarded."""
    received: list[tuple[bytes, float]] = []

    async def work(world: World) -> None:
        loop = asyncio.get_running_loop()

        def hear(connection: ServerConnection, call: Frame) -> None:
            received.append((call.head, loop.time()))
            connection.reply(call, 0)

        await serve(world, hear)
        client = Link(world.env(), ADDRESS, KEY)
        client.notify(1, 0, b"lost", b"")
        assert await client.wait_up(5)
        client.notify(1, 0, b"told", b"x")
        client.notify(1, 0, b"too", b"y")
        await client.request(1, 0, b"asked")
        assert [head for head, _ in received] == [b"told", b"too", b"asked"]
        start_s = loop.time()
        client.notify(1, 0, b"alone", b"")
        await asyncio.sleep(1)
        head, at = received[-1]
        assert head == b"alone"
        assert at - start_s >= frame_protocol.DEFERRED_SEND_S
        client.close()

    run(work)


def test_unix_socket_works_in_a_deep_directory(tmp_path) -> None:
    """sun_path holds only 108 bytes, and a data directory's path may be longer."""
    deep = tmp_path / ("d" * 100) / ("e" * 100)
    deep.mkdir(parents=True)
    address = f"unix:{deep}/objectd.sock"

    async def work() -> int:
        env = RealEnv()
        server = FrameServer(env, KEY, echo)
        await server.listen(address)
        client = Link(env, address, KEY)
        assert await client.wait_up(5)
        status = (await client.request(1, 0, b"x")).status
        client.close()
        server.close()
        return status

    assert asyncio.run(work()) == 0
    with short_path(str(deep / "x.sock")) as path:
        assert len(path.encode()) <= link.UNIX_PATH_BYTES_MAX
