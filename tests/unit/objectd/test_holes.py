"""Tests that a full disk reclaims dead blobs in place by punching holes."""

from __future__ import annotations

import asyncio

import pytest

from core.limits import MIB
from objectd import wire
from objectd.device import FULL_RESERVE_BYTES
from objectd.maintenance import compact
from objectd.maintenance.hole_punch import punch_dead_blobs
from objectd.maintenance.scrub import Scrub
from objectd.maintenance.verify import verify_device
from tests.unit.objectd.compaction import drop, seal
from tests.unit.objectd.node import Node, ballot, body_parts, on_node

COUNT = 80


def blob(number: int) -> bytes:
    return b"%016d" % number


def data(number: int) -> bytes:
    return blob(number) * (MIB // 16)


async def assert_only_odd_blobs_exist(node: Node) -> None:
    """Assert that the odd-numbered blobs exist and the others do not."""
    for number in range(COUNT):
        frame = await node.get_blob(blob(number))
        if number % 2:
            assert bytes(frame.body) == data(number)
        else:
            assert frame.status == wire.ABSENT


async def fill_and_drop_even_blobs(node: Node) -> None:
    """Fill the disk and drop every second blob, so that no segment can be copied."""
    for number in range(COUNT):
        assert await node.put_blob(blob(number), data(number)) == wire.OK
    node.disk_state.capacity_bytes = node.disk_state.used_bytes() + FULL_RESERVE_BYTES
    node.device.status()
    assert await node.put_blob(b"z" * 16, data(0)) == wire.FULL
    await drop(node, *map(blob, range(0, COUNT, 2)))


def test_dead_blobs_between_live_ones_free_space_immediately() -> None:
    """No live data is copied. Writes resume, and the data survives any restart."""

    async def scenario(node: Node) -> None:
        await fill_and_drop_even_blobs(node)
        before = node.disk_state.used_bytes()
        while await compact.compact_once(node.device) is not None:
            pass
        assert before - node.disk_state.used_bytes() > (COUNT // 2 - 1) * MIB
        assert await node.put_blob(b"z" * 16, data(0)) == wire.OK
        await assert_only_odd_blobs_exist(node)
        for power_loss in (False, True):
            await node.restart(power_loss=power_loss)
            await assert_only_odd_blobs_exist(node)
            assert list(verify_device(node.device, deep=True)) == []
            assert not node.device.state.doubt

    on_node(scenario)


def test_holes_are_not_treated_as_damage() -> None:
    """This applies to both the scrub and compaction, which later removes the segment."""

    async def scenario(node: Node) -> None:
        await fill_and_drop_even_blobs(node)
        await seal(node)
        assert await punch_dead_blobs(node.device) == COUNT // 2 * MIB
        assert await punch_dead_blobs(node.device) == 0
        assert await Scrub(node.device, rate_bytes_s=1e12).run_round() == 0
        assert not node.device.damage.broken_segments
        node.disk_state.capacity_bytes = 1 << 30
        await compact.compact_segment(node.device, 1)
        assert node.device.log.segments[0] == 2
        await assert_only_odd_blobs_exist(node)

    on_node(scenario)


def test_blobs_missing_from_a_damaged_index_are_not_punched() -> None:
    """A misdirected index page makes live blobs look dead, although the log has them."""

    async def scenario(node: Node) -> None:
        for number in range(4):
            assert await node.put_blob(blob(number), data(number)) == wire.OK
        await seal(node)
        await drop(node, blob(0), blob(2))
        node.index.delete(node.device.blob_key(blob(1), 0))
        node.disk_state.capacity_bytes = node.disk_state.used_bytes() + FULL_RESERVE_BYTES
        assert await compact.compact_once(node.device) is None
        assert node.device.broken  # The device will be reopened with a rebuilt index.
        await node.restart(power_loss=True)
        for number in (1, 3):
            assert bytes((await node.get_blob(blob(number))).body) == data(number)

    on_node(scenario)


def test_last_durable_segment_gets_no_holes() -> None:
    """The next segment's directory entry is not durable yet.

    Without it, a hole in the last group would look like a torn write.
    """

    async def scenario(node: Node) -> None:
        parts = body_parts(1)
        dropped = node.call(wire.DROP_BLOBS, wire.DropBlobs([blob(0)]))
        await asyncio.gather(
            node.put_blob(b"z" * 16, b"keeps the others waiting: they are one group"),
            node.put_blob(blob(0), data(0)),
            dropped,
            node.accept(b"kept", ballot(5), parts),
        )
        node.device.log.roll()
        node.disk_state.capacity_bytes = node.disk_state.used_bytes()
        # This fails because the disk is full.
        await node.call(wire.FENCE, wire.Fence(b"f" * 16, 3, wire.ANY_CONFIG))
        await punch_dead_blobs(node.device)
        assert not node.disk_state.files.pop("log/00000002.seg")
        await node.restart(power_loss=True)
        assert bytes((await node.read(b"kept")).body) == b"".join(parts)

    on_node(scenario)


def test_drop_not_yet_in_the_index_survives_compaction() -> None:
    """On a full disk the index is not committed, so a restart needs all later records."""

    async def scenario(node: Node) -> None:
        await node.put_blob(b"a" * 16, data(1))
        await seal(node)
        node.device.commit_index()
        node.disk_state.capacity_bytes = node.disk_state.used_bytes() + MIB
        await drop(node, b"a" * 16)
        await seal(node)
        for _ in range(2):
            await compact.compact_segment(node.device, node.device.log.segments[0])
            await seal(node)
        await node.restart()
        assert (await node.get_blob(b"a" * 16)).status == wire.ABSENT
        assert node.device.blob_count == 0

    on_node(scenario)


@pytest.mark.parametrize(
    ("left_bytes", "new", "changed"),
    [
        (FULL_RESERVE_BYTES, wire.OK, wire.OK),
        (FULL_RESERVE_BYTES // 2, wire.FULL, wire.OK),
        (2 * MIB, wire.FULL, wire.FULL),
    ],
)
def test_last_free_space_is_reserved_for_deletions(left_bytes: int, new: int, changed: int) -> None:
    """A larger reserve is kept for updates, which small new records could otherwise use up."""

    async def scenario(node: Node) -> None:
        await node.accept(b"there", ballot(5), body_parts(1))
        node.disk_state.capacity_bytes = node.disk_state.used_bytes() + left_bytes
        node.device.status()
        assert (await node.accept(b"new", ballot(5), body_parts(2))).status == new
        assert (await node.accept(b"there", ballot(6), body_parts(3))).status == changed
        deletion = await node.accept(b"there", ballot(7), body_parts(1), flags=0)
        assert deletion.status == wire.OK

    on_node(scenario)
