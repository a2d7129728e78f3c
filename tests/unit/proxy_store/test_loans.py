"""Stripes in shared memory: whole at every replica, and never changed while somebody may read them."""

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
from store.shared_memory import LENT_BYTES_MIN, LOANS_MAX, Loans
from tests.support.local_cluster import KEY, LocalCluster

BODY = random.Random(5).randbytes(9_000_000)
PUT = wire.PutBlob(b"b" * 16, 0, b"r" * 16, LENT_BYTES_MIN, b"")


class BlindEnv(RealEnv):
    """Of processes that see nobody else's memory, as in containers of their own."""

    def open_memory(self, handle: str) -> None:
        del handle


async def stored_and_read(local: LocalCluster) -> bool:
    """An object of three stripes comes back."""

    async def pieces() -> AsyncIterator[bytes]:
        yield BODY

    await local.store.create_container("A", "c", policy="replicated-3", change={})
    found = await local.store.put_object(
        ObjectName("A", "c", "o"), pieces(), lambda _: Draft("", {})
    )
    return b"".join([bytes(one) async for one in local.store.read(found, 0, len(BODY))]) == BODY


def test_replicas_read_stripes_from_memory_if_they_can(tmp_path: Path) -> None:
    """Where they cannot, they say so once and are sent the bytes from then on."""

    async def work(env: RealEnv, root: Path) -> tuple[set[str], int]:
        root.mkdir()
        async with LocalCluster(root, env=env) as local:
            assert await stored_and_read(local)
            return local.cluster.loans.blind, local.cluster.loans.held

    blind, held = asyncio.run(work(RealEnv(), tmp_path / "seen"))
    assert not blind
    assert 1 <= held <= 3
    blind, _ = asyncio.run(work(BlindEnv(), tmp_path / "unseen"))
    assert len(blind) >= 3


def test_memory_is_not_used_again_while_somebody_may_read_it(tmp_path: Path) -> None:
    """Who answers is done with it; who goes away without a word may still be writing from it."""
    address = f"unix:{tmp_path}/s"

    def handle(connection: ServerConnection, call: Frame) -> None:
        if call.device:
            connection.reply(call, wire.OK)
        else:
            connection.abort()

    async def work() -> None:
        env = RealEnv()
        server = FrameServer(env, KEY, handle)
        await server.listen(address)
        link = Link(env, address, KEY)
        loans = Loans(env)
        try:
            for device, held in ((1, 1), (1, 1), (0, 0), (1, 1)):
                assert await link.wait_up(5)
                loan = loans.lend(PUT, BODY[:LENT_BYTES_MIN], [link])
                assert loan is not None
                seen = open_memory(wire.decode_put_blob(loan.head).memory)
                assert await loan.ask(link, device) is not None
                loan.end()
                assert loans.held == held
                assert seen is not None
                loans.close()
                assert bytes(seen[:LENT_BYTES_MIN]) == (
                    bytes(LENT_BYTES_MIN) if device else BODY[:LENT_BYTES_MIN]
                )
        finally:
            link.close()
            server.close()

    asyncio.run(work())


def test_only_so_much_is_lent_at_a_time(tmp_path: Path) -> None:
    """The rest goes through sockets, and so does what is small and what nobody here could read."""

    async def work() -> None:
        async with LocalCluster(tmp_path) as local:
            links, loans = [one.bulk for one in local.cluster.targets], local.cluster.loans
            away = [
                Link(local.env, "tcp:127.0.0.1:1", KEY),
                Link(local.env, f"unix:{tmp_path}/x", KEY),
            ]
            assert loans.lend(PUT, BODY[:LENT_BYTES_MIN], away) is None
            assert loans.lend(PUT, BODY[: LENT_BYTES_MIN - 1], links) is None
            lent = [loans.lend(PUT, BODY[:LENT_BYTES_MIN], links) for _ in range(LOANS_MAX)]
            assert loans.lend(PUT, BODY[:LENT_BYTES_MIN], links) is None
            for one in lent:
                assert one is not None
                one.end()
            assert loans.held == LOANS_MAX
            loans.close()
            assert loans.held == 0

    asyncio.run(work())
