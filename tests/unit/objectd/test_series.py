"""Tests for series promises, which cover all names that a writer will add."""

from __future__ import annotations

import asyncio

from core.ballot import clock_of
from objectd import wire
from objectd.index import rows
from tests.support.virtual_time import World, run
from tests.unit.objectd.node import RANGE, Node, ballot, body_parts


def on_node(scenario) -> None:
    async def main(world: World) -> None:
        await scenario(await Node(world).start())

    run(main)


async def prepare_series(node: Node, first: bytes, clock: int) -> int:
    """Prepare all "log/" names from `first` on, and return the status."""
    call = wire.PrepareSeries(RANGE, first, b"log0", ballot(clock))
    frame = await node.call(wire.PREPARE_SERIES, call)
    if frame.status == wire.REFUSED:
        assert wire.decode_rejection(frame.head).ballot >= ballot(clock)
    return frame.status


def test_series_is_promised_only_if_none_of_its_names_exists() -> None:
    """Names outside the series may exist. A tombstone counts as an existing name."""

    async def scenario(node: Node) -> None:
        await node.accept(b"log/1", ballot(5), body_parts(1))
        await node.accept(b"map/1", ballot(5), body_parts(1))
        assert await prepare_series(node, b"log/1", 10) == wire.REFUSED
        assert await prepare_series(node, b"log/2", 10) == wire.OK
        assert (await node.accept(b"log/2", ballot(10), body_parts(2))).status == wire.OK
        assert (await node.accept(b"log/3", ballot(10), body_parts(3))).status == wire.OK
        assert (
            await prepare_series(node, b"log/4", 10) == wire.REFUSED
        )  # A ballot is promised only once, to one proposer.
        tombstone = await node.accept(b"log/9", ballot(11), body_parts(1), flags=wire.TOMBSTONE)
        assert tombstone.status == wire.OK
        assert await prepare_series(node, b"log/4", 12) == wire.REFUSED

    on_node(scenario)


def test_promised_series_rejects_lower_ballots_on_every_name() -> None:
    """This includes an accept that was prepared earlier.

    A higher ballot is promised and then blocks the series writer.
    """

    async def scenario(node: Node) -> None:
        assert (await node.prepare(b"log/5", ballot(8))).status == wire.OK
        assert await prepare_series(node, b"log/2", 10) == wire.OK
        assert (await node.accept(b"log/5", ballot(8), body_parts(1))).status == wire.REFUSED
        assert (await node.prepare(b"log/3", ballot(9))).status == wire.REFUSED
        assert (await node.prepare(b"log/3", ballot(11))).status == wire.OK
        assert (await node.accept(b"log/3", ballot(10), body_parts(1))).status == wire.REFUSED
        assert (await node.accept(b"log/2", ballot(10), body_parts(1))).status == wire.OK

    on_node(scenario)


def test_series_waits_for_an_in_flight_accept_in_its_range() -> None:
    """A record that is still being written counts as existing."""

    async def scenario(node: Node) -> None:
        accepted, status = await asyncio.gather(
            node.accept(b"log/7", ballot(5), body_parts(1)), prepare_series(node, b"log/2", 10)
        )
        assert (accepted.status, status) == (wire.OK, wire.REFUSED)

    on_node(scenario)


def test_old_series_ballot_is_rejected_after_a_restart() -> None:
    """The promise was only in memory, and the previously synced ceiling replaces it."""

    async def scenario(node: Node) -> None:
        assert await prepare_series(node, b"log/2", 10) == wire.OK
        await node.restart(power_loss=True)
        rejected = await node.accept(b"log/2", ballot(10), body_parts(1))
        assert rejected.status == wire.REFUSED
        floor = clock_of(wire.decode_rejection(rejected.head).ballot)
        assert await prepare_series(node, b"log/2", floor + 1) == wire.OK

    on_node(scenario)


def test_series_rejects_names_too_long_to_be_ordered() -> None:
    """The index truncates such names."""

    async def scenario(node: Node) -> None:
        assert await prepare_series(node, b"log/" + b"x" * rows.NAME_TRUNCATE_BYTES, 10) == wire.BAD

    on_node(scenario)
