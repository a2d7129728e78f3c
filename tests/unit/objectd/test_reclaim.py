"""Tests that no record at or below a range floor ever returns."""

from __future__ import annotations

import msgspec

from core.ballot import mark_on_all_replicas
from core.limits import MIB
from objectd import maintenance_wire, wire
from objectd.maintenance import compact
from tests.unit.objectd.node import RANGE, Node, ballot, body_parts, on_node
from tests.unit.objectd.reclamation import TOMBSTONE_PARTS, raise_floor, reclaim, seal

BLOB = b"b" * 16


async def write_tombstone(node: Node, name: bytes, clock: int) -> None:
    frame = await node.accept(name, ballot(clock), TOMBSTONE_PARTS, flags=wire.TOMBSTONE)
    assert frame.status == wire.OK


async def tombstones(node: Node, upto: bytes = b"\xff" * 16) -> list[tuple[bytes, bytes]]:
    frame = await node.call(
        wire.TOMBSTONES, maintenance_wire.TombstonesCall(RANGE, wire.ANY_CONFIG, b"", upto)
    )
    return maintenance_wire.decode_tombstones(frame.body).rows


async def accept_chosen(
    node: Node, name: bytes, clock: int, *, gone: bool, floor: bytes = b""
) -> int:
    """Send a chosen record, as repair does, and return the status."""
    parts = TOMBSTONE_PARTS if gone else body_parts(clock)
    flags = wire.TOMBSTONE if gone else wire.LIVE
    head, body = node.accept_call(name, ballot(clock), parts, flags=flags)
    call = msgspec.structs.replace(head, chosen=True, floor=floor)
    return (await node.call(wire.ACCEPT, call, body)).status


def test_replica_missing_a_floor_known_to_all_enters_doubt() -> None:
    """A replica that has the floor, but missed that all others have it, is not in doubt."""

    async def scenario(node: Node) -> None:
        now = node.world.env().wall_us()
        assert await raise_floor(node, ballot(now)) == wire.OK
        for clock, status in ((now - 9, wire.OK), (now, wire.OK), (now + 1, wire.FAILED)):
            floor = mark_on_all_replicas(ballot(clock))
            call = maintenance_wire.Floor(RANGE, wire.ANY_CONFIG, floor, floor)
            assert (await node.call(wire.FLOOR, call)).status == status
            assert bool(node.device.state.doubt) == (status != wire.OK)

    on_node(scenario)


def test_nothing_at_or_below_the_floor_is_promised_or_accepted() -> None:
    """The rejection includes the floor, so a proposer can retry with a higher ballot.

    The floor survives a restart and appears in replies.
    """

    async def scenario(node: Node) -> None:
        now = node.world.env().wall_us()
        assert await raise_floor(node, ballot(now)) == wire.OK
        assert await raise_floor(node, ballot(5)) == wire.OK
        for power_loss in (False, True):
            for clock in (now, now - 1):
                for frame in (
                    await node.prepare(b"n", ballot(clock)),
                    await node.accept(b"n", ballot(clock), body_parts(1)),
                ):
                    assert frame.status == wire.REFUSED
                    assert wire.decode_rejection(frame.head).ballot >= ballot(now)
            replica_state = wire.decode_replica_state((await node.read(b"n")).head)
            assert replica_state.floor == ballot(now)
            await node.restart(power_loss=power_loss)
        above = ballot(now + 10**7)
        promised = wire.decode_replica_state((await node.prepare(b"n", above)).head)
        assert promised.floor == ballot(now)
        assert (await node.accept(b"n", above, body_parts(1))).status == wire.OK
        assert wire.decode_replica_state((await node.read(b"n")).head).floor == ballot(now)

    on_node(scenario)


def test_floor_applies_as_soon_as_its_write_is_queued() -> None:
    """A later accept is rejected even before the floor is durable."""

    async def scenario(node: Node) -> None:
        results: list[OSError | None] = []
        node.device.reclaim.write_floor(RANGE, ballot(9), results.append)
        frame = await node.accept(b"n", ballot(8), body_parts(1))
        assert frame.status == wire.REFUSED
        await node.device.log.wait_idle()
        assert results == [None]

    on_node(scenario)


def test_only_exact_tombstones_below_the_floor_are_reclaimed() -> None:
    """All other requested names remain, and nothing is written for them."""

    async def scenario(node: Node) -> None:
        await node.accept(b"live", ballot(5), body_parts(1))
        await write_tombstone(node, b"dead", 5)
        await write_tombstone(node, b"newer", 7)
        # The tombstone is above the floor.
        assert await reclaim(node, (b"dead", ballot(5))) == 0
        assert await raise_floor(node, ballot(6)) == wire.OK
        position = node.device.log.position
        others = [
            (b"live", ballot(5)),
            (b"dead", ballot(4)),
            (b"newer", ballot(7)),
            (b"x", b"x" * 16),
        ]
        assert await reclaim(node, *others) == 0
        assert node.device.log.position == position
        holds = await node.call(
            wire.HOLDS,
            maintenance_wire.RowsCall(RANGE, wire.ANY_CONFIG, [*others, (b"dead", ballot(5))]),
        )
        assert maintenance_wire.decode_have(holds.body) == [False, False, True, False, True]
        assert await tombstones(node, ballot(6)) == [(b"dead", ballot(5))]
        assert await reclaim(node, (b"dead", ballot(5))) == 1
        assert await tombstones(node) == [(b"newer", ballot(7))]
        assert await node.names() == ["live"]
        stats = node.device.stats(RANGE)
        assert (stats.live_count, stats.stored_count) == (1, 2)

    on_node(scenario)


def test_late_repair_below_the_floor_is_accepted_only_for_tombstones() -> None:
    """Restoring a tombstone is harmless, but restoring the record it deleted is not."""

    async def scenario(node: Node) -> None:
        await write_tombstone(node, b"n", 5)
        await raise_floor(node, ballot(6))
        assert await reclaim(node, (b"n", ballot(5))) == 1
        assert await accept_chosen(node, b"n", 4, gone=False) == wire.REFUSED
        assert await accept_chosen(node, b"n", 5, gone=True) == wire.OK
        assert await tombstones(node) == [(b"n", ballot(5))]
        assert await reclaim(node, (b"n", ballot(5))) == 1

    on_node(scenario)


def test_record_held_by_a_majority_under_the_floor_is_accepted() -> None:
    """No tombstone deleted it before the floor rose, so a lagging replica must learn it."""

    async def scenario(node: Node) -> None:
        await raise_floor(node, ballot(6))
        assert await accept_chosen(node, b"n", 4, gone=False, floor=ballot(5)) == wire.REFUSED
        assert await accept_chosen(node, b"n", 4, gone=False, floor=ballot(6)) == wire.OK
        assert await node.names() == ["n"]

    on_node(scenario)


def test_record_under_a_reclaimed_tombstone_stays_deleted() -> None:
    """The record may be in an older segment that outlives the tombstone's segment."""

    async def scenario(node: Node) -> None:
        await node.accept(b"n", ballot(4), body_parts(4))
        await seal(node)
        await node.put_blob(BLOB, b"x" * 2 * MIB)
        await write_tombstone(node, b"n", 5)
        await seal(node)
        await raise_floor(node, ballot(6))
        assert await reclaim(node, (b"n", ballot(5))) == 1
        await node.call(wire.DROP_BLOBS, wire.DropBlobs([BLOB]))
        await seal(node)
        assert node.device.log.segments == [1, 2, 3, 4]
        # Compact the tombstone's segment, then that of the FORGET record.
        for segment in (2, 3):
            await compact.compact_segment(node.device, segment)
        for power_loss in (False, True, True):
            await node.restart(power_loss=power_loss)
            assert (await tombstones(node), "n" in await node.names()) == ([], False)
            frame = await node.accept(b"n", ballot(6), body_parts(1))
            assert frame.status == wire.REFUSED
        await seal(node)
        while sealed := node.device.log.segments[:-1]:
            await compact.compact_segment(node.device, sealed[0])
        await node.restart(power_loss=True)
        assert "n" not in await node.names()
        assert node.device.stats(RANGE).floor == ballot(6)

    on_node(scenario)


def test_tombstone_listing_is_paged() -> None:
    """There are more rows than one page scans, including long names."""

    async def scenario(node: Node) -> None:
        names = [b"%05d" % number for number in range(6000)] + [b"n" * 900, b"n" * 900 + b"x"]
        results: list[OSError | None] = []
        for name in names:
            head, body = node.accept_call(name, ballot(5), TOMBSTONE_PARTS, flags=wire.TOMBSTONE)
            node.device.write_register(head, body, results.append)
        await node.device.log.wait_idle()
        listed, after = [], b""
        pages = 0
        while pages == 0 or after:
            call = maintenance_wire.TombstonesCall(RANGE, wire.ANY_CONFIG, after, ballot(5))
            page = maintenance_wire.decode_tombstones((await node.call(wire.TOMBSTONES, call)).body)
            listed += [name for name, _ in page.rows]
            after = page.after
            pages += 1
        assert sorted(listed) == sorted(names)
        assert pages == 2

    on_node(scenario)
