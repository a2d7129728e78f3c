"""One promise for all names that a writer will add: when it is given, and what it stands in the way of."""

from __future__ import annotations

import asyncio

from core.ballot import clock_of
from objectd import wire
from objectd.index import rows
from tests.support.virtual_time import World, run
from tests.unit.objectd.node import RANGE, Node, ballot, body_parts


def on_node(work) -> None:
    async def main(world: World) -> None:
        await work(await Node(world).start())

    run(main)


async def series(node: Node, first: bytes, clock: int) -> int:
    """Status of a prepare of every name from `first` on that begins with "log/"."""
    call = wire.PrepareSeries(RANGE, first, b"log0", ballot(clock))
    frame = await node.call(wire.PREPARE_SERIES, call)
    if frame.status == wire.REFUSED:
        assert wire.decode_refusal(frame.head).ballot >= ballot(clock)
    return frame.status


def test_a_series_is_promised_while_none_of_its_names_is_held() -> None:
    """What is before it or beside it may be there; a tombstone counts as held."""

    async def work(node: Node) -> None:
        await node.accept(b"log/1", ballot(5), body_parts(1))
        await node.accept(b"map/1", ballot(5), body_parts(1))
        assert await series(node, b"log/1", 10) == wire.REFUSED
        assert await series(node, b"log/2", 10) == wire.OK
        assert (await node.accept(b"log/2", ballot(10), body_parts(2))).status == wire.OK
        assert (await node.accept(b"log/3", ballot(10), body_parts(3))).status == wire.OK
        assert (
            await series(node, b"log/4", 10) == wire.REFUSED
        )  # a ballot is for one proposer, once
        gone = await node.accept(b"log/9", ballot(11), body_parts(1), flags=wire.GONE)
        assert gone.status == wire.OK
        assert await series(node, b"log/4", 12) == wire.REFUSED

    on_node(work)


def test_a_promised_series_refuses_what_is_lower_on_each_name() -> None:
    """Also an accept that was prepared before; somebody higher is let in, and then in the way of the writer."""

    async def work(node: Node) -> None:
        assert (await node.prepare(b"log/5", ballot(8))).status == wire.OK
        assert await series(node, b"log/2", 10) == wire.OK
        assert (await node.accept(b"log/5", ballot(8), body_parts(1))).status == wire.REFUSED
        assert (await node.prepare(b"log/3", ballot(9))).status == wire.REFUSED
        assert (await node.prepare(b"log/3", ballot(11))).status == wire.OK
        assert (await node.accept(b"log/3", ballot(10), body_parts(1))).status == wire.REFUSED
        assert (await node.accept(b"log/2", ballot(10), body_parts(1))).status == wire.OK

    on_node(work)


def test_a_series_waits_for_an_accept_among_its_names() -> None:
    """What is on its way to the disk is there as soon as it is decided."""

    async def work(node: Node) -> None:
        accepted, status = await asyncio.gather(
            node.accept(b"log/7", ballot(5), body_parts(1)), series(node, b"log/2", 10)
        )
        assert (accepted.status, status) == (wire.OK, wire.REFUSED)

    on_node(work)


def test_after_a_restart_the_old_ballot_of_a_series_is_refused() -> None:
    """The promise was in memory only: the ceiling, on disk before it was given, stands for it."""

    async def work(node: Node) -> None:
        assert await series(node, b"log/2", 10) == wire.OK
        await node.restart(power_loss=True)
        refused = await node.accept(b"log/2", ballot(10), body_parts(1))
        assert refused.status == wire.REFUSED
        floor = clock_of(wire.decode_refusal(refused.head).ballot)
        assert await series(node, b"log/2", floor + 1) == wire.OK

    on_node(work)


def test_names_too_long_to_be_in_order_are_no_series() -> None:
    """The index cuts them."""

    async def work(node: Node) -> None:
        assert await series(node, b"log/" + b"x" * rows.NAME_CUT_BYTES, 10) == wire.BAD

    on_node(work)
