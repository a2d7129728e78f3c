"""Tests that compaction frees space and never resurrects deleted data."""

from __future__ import annotations

import asyncio
import logging

import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.errors import Corrupt
from core.limits import MIB
from objectd import wire
from objectd.device import FULL_RESERVE_BYTES, Device
from objectd.maintenance import compact
from objectd.maintenance.compact import Candidate, choose_segment
from objectd.rpc.ring import purge_partition
from tests.support.virtual_time import World, run
from tests.unit.objectd.compaction import BIG, drop, seal
from tests.unit.objectd.node import RANGE, Node, ballot, body_parts, on_node


@given(
    st.lists(
        st.builds(
            lambda total, live: (total, min(total, live)),
            st.integers(0, 300 * MIB),
            st.integers(0, 300 * MIB),
        ),
        max_size=6,
    ),
    st.one_of(st.none(), st.integers(-MIB, 400 * MIB)),
)
def test_choose_picks_the_deadest_segment_that_fits(sizes, budget_bytes) -> None:
    """The segment must be worth copying, fit in the free space and have the lowest live share."""
    candidates = [Candidate(n, total, live) for n, (total, live) in enumerate(sizes)]
    chosen = choose_segment(candidates, ratio_max=0.6, budget_bytes=budget_bytes)
    eligible = [
        candidate
        for candidate in candidates
        if candidate.total_bytes - candidate.live_bytes >= compact.DEAD_BYTES_MIN
        and candidate.live_bytes <= 0.6 * candidate.total_bytes
        and (budget_bytes is None or candidate.live_bytes <= max(0, budget_bytes))
    ]
    if not eligible:
        assert chosen is None
        return
    best = next(candidate for candidate in eligible if candidate.segment == chosen)
    assert all(
        best.live_bytes * candidate.total_bytes <= candidate.live_bytes * best.total_bytes
        for candidate in eligible
    )


def test_mostly_dead_segment_is_copied_out_and_removed() -> None:
    """Live data stays readable at its new position, before and after a restart."""

    async def scenario(node: Node) -> None:
        parts = body_parts(1, meta_bytes=5000)
        await node.accept(b"alive", ballot(5), parts)
        await node.put_blob(b"a" * 16, b"alive")
        await node.put_blob(b"d" * 16, BIG + BIG)
        await seal(node)
        await drop(node, b"d" * 16)
        before = node.disk_state.used_bytes()
        assert await compact.compact_once(node.device) == 1
        assert await compact.compact_once(node.device) is None
        assert node.device.log.segments == [2]
        assert before - node.disk_state.used_bytes() > 2 * MIB
        for power_loss in (False, True):
            assert bytes((await node.read(b"alive")).body) == b"".join(parts)
            assert bytes((await node.get_blob(b"a" * 16)).body) == b"alive"
            assert (await node.get_blob(b"d" * 16)).status == wire.ABSENT
            await node.restart(power_loss=power_loss)

    on_node(scenario)


def test_state_records_survive_compaction() -> None:
    """The newest promise ceiling and fences are preserved."""

    async def scenario(node: Node) -> None:
        now = node.world.env().wall_us()
        await node.prepare(b"n", ballot(now))
        ceiling_us = node.device.stored_ceiling_us
        await node.call(wire.FENCE, wire.Fence(b"f" * 16, 3, wire.ANY_CONFIG))
        await node.put_blob(b"d" * 16, BIG + BIG)
        await seal(node)
        await drop(node, b"d" * 16)
        assert await compact.compact_once(node.device) == 1
        await node.restart(power_loss=True)
        assert node.device.stored_ceiling_us == ceiling_us
        assert node.device.stats(b"f" * 16).stage == 3
        assert (await node.prepare(b"n", ballot(now - 1))).status == wire.REFUSED

    on_node(scenario)


def test_blob_dropped_during_copy_stays_dropped() -> None:
    """This holds at every step of the copy, and after an index rebuild."""
    for delay in range(12):

        async def scenario(node: Node, delay: int = delay) -> None:
            await node.put_blob(b"b" * 16, b"bytes")
            await node.accept(b"alive", ballot(5), body_parts(1))
            await seal(node)

            async def late_drop() -> None:
                for _ in range(delay):
                    await asyncio.sleep(0.0002)
                await drop(node, b"b" * 16)

            await asyncio.gather(compact.compact_segment(node.device, 1), late_drop())
            assert (await node.get_blob(b"b" * 16)).status == wire.ABSENT
            await node.restart(power_loss=True)
            assert (await node.get_blob(b"b" * 16)).status == wire.ABSENT

        on_node(scenario)


def test_dropped_blob_stays_dropped_when_drop_record_is_compacted() -> None:
    """An older segment still has its bytes. A blob stored again after the drop survives."""

    async def scenario(node: Node) -> None:
        await node.put_blob(b"o" * 16, b"old")
        await node.put_blob(b"r" * 16, b"returns")
        await seal(node)
        await drop(node, b"o" * 16, b"r" * 16)
        assert await node.put_blob(b"r" * 16, b"returns") == wire.OK
        await seal(node)
        for _ in range(2):
            sealed = [n for n in node.device.log.segments[1:] if n != node.device.log.active]
            await compact.compact_segment(node.device, sealed[0])
            await seal(node)
        await node.restart(power_loss=True)
        assert node.device.log.segments[0] == 1
        assert (await node.get_blob(b"o" * 16)).status == wire.ABSENT
        assert bytes((await node.get_blob(b"r" * 16)).body) == b"returns"

    on_node(scenario)


def test_partition_purged_during_compaction_stays_purged() -> None:
    """A partition moves away at various points while one of its segments is copied."""

    async def main(world: World) -> None:
        for delay_ms in range(6):
            node = await Node(world).start()
            device = node.device
            for number in range(40):
                name = b"n%02d" % number
                assert (await node.accept(name, ballot(10), body_parts(number))).status == wire.OK
            device.log.roll()
            assert (await node.accept(b"zz", ballot(5), body_parts(1))).status == wire.OK

            async def forget(device: Device, delay_s: float) -> None:
                await asyncio.sleep(delay_s)
                await purge_partition(device, device.partition_of(RANGE))

            copying = compact.compact_segment(device, 1)
            await asyncio.gather(copying, forget(device, delay_ms / 1000), return_exceptions=True)
            await device.log.wait_idle()
            assert await node.names() == []
            node.server.frames.close()
            node.link.close()

    run(main)


def test_corrupt_blob_keeps_its_segment_until_replaced() -> None:
    """The blob is not copied and counts as missing. Other segments are still compacted."""
    logging.getLogger("ringstack.objectd").setLevel(logging.CRITICAL)

    async def scenario(node: Node) -> None:
        await node.put_blob(b"b" * 16, b"will go bad")
        await node.put_blob(b"c" * 16, BIG + BIG + BIG)
        await seal(node)
        await node.put_blob(b"e" * 16, BIG + BIG)
        await node.put_blob(b"f" * 16, b"alive" * MIB)
        await seal(node)
        await drop(node, b"c" * 16, b"e" * 16)
        node.flip(b"will go bad")
        done = []
        while (segment := await compact.compact_once(node.device, ratio_max=0.8)) is not None:
            done.append(segment)
        assert done == [1, 2]
        assert node.device.log.segments == [1, 3]
        assert (await node.get_blob(b"b" * 16)).status == wire.CORRUPT
        assert not node.device.has_intact_piece(b"b" * 16, 0)
        [lost] = node.device.damage.unrepaired(9).pieces
        assert (lost.blob, lost.total) == (b"b" * 16, 11)
        [quarantined] = node.disk.list_directory("quarantine")
        assert b"b" * 16 in (node.disk.read_file(f"quarantine/{quarantined}") or b"")
        await node.put_blob(b"b" * 16, b"will be good")
        assert await compact.compact_once(node.device, ratio_max=0.8) == 1
        assert node.device.log.segments == [3]
        assert node.device.damage.unrepaired(9).pieces == []
        assert (await node.get_blob(b"f" * 16)).status == wire.OK

    on_node(scenario)
    logging.getLogger("ringstack.objectd").setLevel(logging.NOTSET)


def test_unreadable_sector_blocks_only_its_own_segment() -> None:
    """That segment is compacted once repair has replaced the damaged blob."""

    async def scenario(node: Node) -> None:
        blobs = [b"%d" % number * 16 for number in range(3)]
        for blob in blobs:
            await node.put_blob(blob, b"alive" * 2000)
            await node.put_blob(blob[1:] + b"d", BIG + BIG)
            await seal(node)
        await drop(node, *(blob[1:] + b"d" for blob in blobs))
        row = node.device.blob(blobs[0], 0)
        assert row is not None
        start = row.position.offset + 4096
        node.disk_state.unreadable["log/00000001.seg"] = range(start, start + 4096)
        while await compact.compact_once(node.device) is not None:
            pass
        assert node.device.log.segments == [1, 4]
        assert list(node.device.damage.pieces) == [blobs[0] + b"\0"]
        await node.put_blob(blobs[0], b"alive" * 2000)
        assert await compact.compact_once(node.device) == 1
        assert node.device.log.segments == [4]

    on_node(scenario)


def test_copy_never_replaces_a_newer_record() -> None:
    """A register is written while its old record is being copied."""

    async def scenario(node: Node) -> None:
        await node.accept(b"n", ballot(5), body_parts(1))
        await seal(node)
        await asyncio.gather(
            compact.compact_segment(node.device, 1), node.accept(b"n", ballot(6), body_parts(2))
        )
        for _ in range(2):
            assert bytes((await node.read(b"n")).body) == b"".join(body_parts(2))
            await node.restart(power_loss=True)

    on_node(scenario)


def test_reads_succeed_while_their_segment_is_removed() -> None:
    """A read looks the blob up again if compaction has moved it."""

    async def scenario(node: Node) -> None:
        await node.put_blob(b"b" * 16, b"moved")
        await seal(node)
        reads = []
        for _ in range(40):
            reads.append(asyncio.ensure_future(node.get_blob(b"b" * 16)))
            if len(reads) == 10:
                reads.append(
                    asyncio.ensure_future(compact.compact_segment(node.device, 1))  # type: ignore[arg-type]
                )
            await asyncio.sleep(0.0003)
        replies = [frame for frame in await asyncio.gather(*reads) if frame is not None]
        assert {bytes(frame.body) for frame in replies} == {b"moved"}
        assert node.device.log.segments == [2]

    on_node(scenario)


def test_nearly_full_device_reclaims_space() -> None:
    """A mostly dead active segment is sealed early, and only data that fits is copied."""

    async def scenario(node: Node) -> None:
        await node.put_blob(b"a" * 16, b"alive")
        for number in range(8):
            await node.put_blob(b"%016d" % number, BIG)
        node.disk_state.capacity_bytes = node.disk_state.used_bytes() + FULL_RESERVE_BYTES
        node.device.status()
        assert await node.put_blob(b"z" * 16, BIG) == wire.FULL
        assert await compact.compact_once(node.device) is None
        await drop(node, *(b"%016d" % number for number in range(8)))
        assert await compact.compact_once(node.device) == 1
        assert await node.put_blob(b"z" * 16, BIG) == wire.OK
        assert bytes((await node.get_blob(b"a" * 16)).body) == b"alive"

    on_node(scenario)


def test_deletion_records_are_not_copied_endlessly() -> None:
    """The disk is nearly full, and the records are needed while an older segment exists."""

    async def scenario(node: Node) -> None:
        assert await node.put_blob(b"a" * 16, BIG) == wire.OK
        await seal(node)
        done: asyncio.Future[OSError | None] = asyncio.get_running_loop().create_future()
        tombstones = [(b"%01000d" % number, ballot(5)) for number in range(1100)]
        node.device.reclaim.write_forget(RANGE, tombstones, done.set_result)
        assert await done is None
        node.disk_state.capacity_bytes = node.disk_state.used_bytes() + FULL_RESERVE_BYTES
        passes = 0
        while await compact.compact_once(node.device) is not None:
            passes += 1
            assert passes < 3
        assert node.device.log.segments[0] == 1

    on_node(scenario)


def test_segment_still_in_use_is_never_removed() -> None:
    """The segment is kept even if its live byte counter is merely wrong."""

    async def scenario(node: Node) -> None:
        await node.put_blob(b"b" * 16, b"bytes")
        await seal(node)
        node.device._segment_live[1] += 1
        with pytest.raises(Corrupt, match="in use"):
            await compact.compact_segment(node.device, 1)
        assert 1 in node.device.log.segments

    on_node(scenario)


@pytest.mark.parametrize("is_far_behind", [False, True])
def test_compaction_of_small_records_pauses_unless_it_is_far_behind(
    monkeypatch: pytest.MonkeyPatch, is_far_behind: bool
) -> None:
    monkeypatch.setattr(compact, "PAUSE_FACTOR", 1e9)
    if is_far_behind:
        monkeypatch.setattr(compact, "BACKLOG_BYTES_MAX", 0)

    async def scenario(node: Node) -> None:
        for number in range(compact.BATCH_RECORDS):
            await node.accept(b"%d" % number, ballot(5), body_parts(number))
        await node.put_blob(b"d" * 16, BIG + BIG)
        await seal(node)
        await drop(node, b"d" * 16)
        compacting = asyncio.ensure_future(compact.compact_once(node.device, paced=True))
        await asyncio.wait([compacting], timeout=compact.LOW_CHECK_S)
        assert compacting.done() == is_far_behind
        assert await compacting == 1

    on_node(scenario)
