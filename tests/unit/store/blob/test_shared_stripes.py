"""Tests of stripes passed to local replicas through shared memory.

Every replica gets the full data, and memory is not reused while it may be read.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from pathlib import Path

from core.real import RealEnv
from core.rpc.frame import Frame
from core.rpc.link import FrameServer, Link, ServerConnection
from core.shared_memory import open_memory
from objectd import wire
from store.contract import Draft, ObjectName
from store.shared_memory import BUFFERS_MAX, SHARED_BYTES_MIN, SharedBufferPool
from tests.support.local_cluster import KEY, LocalCluster

BODY = random.Random(5).randbytes(9_000_000)
PUT = wire.PutBlob(b"b" * 16, 0, b"r" * 16, SHARED_BYTES_MIN, b"")


class NoSharedMemoryEnv(RealEnv):
    """Environment that cannot open shared memory, as with separate containers."""

    def open_memory(self, handle: str) -> None:
        del handle


async def round_trip_object(local: LocalCluster) -> bool:
    """Store a three-stripe object and return True if it reads back intact."""

    async def pieces() -> AsyncIterator[bytes]:
        yield BODY

    await local.store.create_container("A", "c", policy="replicated-3", change={})
    stored = await local.store.put_object(
        ObjectName("A", "c", "o"), pieces(), lambda _: Draft("", {})
    )
    return (
        b"".join([bytes(piece) async for piece in local.store.read(stored, 0, len(BODY))]) == BODY
    )


def test_replicas_read_stripes_from_shared_memory_if_possible(tmp_path: Path) -> None:
    """A replica that cannot open the memory reports this once and then uses the socket."""

    async def scenario(env: RealEnv, root: Path) -> tuple[set[str], int]:
        root.mkdir()
        async with LocalCluster(root, env=env) as local:
            assert await round_trip_object(local)
            return (
                local.cluster.shared_buffers.unsupported,
                local.cluster.shared_buffers.buffer_count,
            )

    unsupported, buffer_count = asyncio.run(scenario(RealEnv(), tmp_path / "seen"))
    assert not unsupported
    assert 1 <= buffer_count <= 3
    unsupported, _ = asyncio.run(scenario(NoSharedMemoryEnv(), tmp_path / "unseen"))
    assert len(unsupported) >= 3


def test_shared_buffer_is_not_reused_while_a_replica_may_read_it(tmp_path: Path) -> None:
    """A replica that replied is done with it, but one that disconnected may still read it."""
    address = f"unix:{tmp_path}/s"

    def handle(connection: ServerConnection, call: Frame) -> None:
        if call.device:
            connection.reply(call, wire.OK)
        else:
            connection.abort()

    async def scenario() -> None:
        env = RealEnv()
        server = FrameServer(env, KEY, handle)
        await server.listen(address)
        link = Link(env, address, KEY)
        pool = SharedBufferPool(env)
        try:
            for device, expected_count in ((1, 1), (1, 1), (0, 0), (1, 1)):
                assert await link.wait_up(5)
                buffer = pool.acquire(PUT, BODY[:SHARED_BYTES_MIN], [link])
                assert buffer is not None
                mapping = open_memory(wire.decode_put_blob(buffer.head).memory)
                assert await buffer.send_put(link, device) is not None
                buffer.end()
                assert pool.buffer_count == expected_count
                assert mapping is not None
                pool.close()
                assert bytes(mapping[:SHARED_BYTES_MIN]) == (
                    bytes(SHARED_BYTES_MIN) if device else BODY[:SHARED_BYTES_MIN]
                )
        finally:
            link.close()
            server.close()

    asyncio.run(scenario())


def test_number_of_shared_buffers_is_limited(tmp_path: Path) -> None:
    """Excess stripes, small stripes and those for remote devices go through sockets."""

    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:
            links, pool = (
                [target.bulk for target in local.cluster.targets],
                local.cluster.shared_buffers,
            )
            remote_links = [
                Link(local.env, "tcp:127.0.0.1:1", KEY),
                Link(local.env, f"unix:{tmp_path}/x", KEY),
            ]
            assert pool.acquire(PUT, BODY[:SHARED_BYTES_MIN], remote_links) is None
            assert pool.acquire(PUT, BODY[: SHARED_BYTES_MIN - 1], links) is None
            buffers = [
                pool.acquire(PUT, BODY[:SHARED_BYTES_MIN], links) for _ in range(BUFFERS_MAX)
            ]
            assert pool.acquire(PUT, BODY[:SHARED_BYTES_MIN], links) is None
            for buffer in buffers:
                assert buffer is not None
                buffer.end()
            assert pool.buffer_count == BUFFERS_MAX
            pool.close()
            assert pool.buffer_count == 0

    asyncio.run(scenario())
