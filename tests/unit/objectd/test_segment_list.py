"""Tests that distinguish compacted segments from those lost by the file system."""

from __future__ import annotations

import errno
from itertools import product

import pytest

from core.checksummed_json import with_sum
from core.errors import Corrupt
from objectd import wire
from objectd.device import Device
from objectd.index.memory import MemoryIndex
from objectd.log import record as records
from objectd.log.hints import hint_path
from objectd.log.segment_list import PATH, missing_regions, write_list
from objectd.log.writer import segment_path
from objectd.maintenance import compact
from objectd.maintenance.scrub import Scrub
from objectd.state import load_state
from sim.disk import SimDisk
from tests.unit.objectd.compaction import BIG, drop, seal
from tests.unit.objectd.node import IDENTITY, Node, ballot, body_parts, on_node


@pytest.mark.parametrize("power_loss", [True, False])
def test_lost_segment_puts_the_device_in_doubt(power_loss: bool) -> None:
    """Without an index, only the segment list reveals the loss. An index has dangling rows."""

    async def scenario(node: Node) -> None:
        assert (await node.accept(b"first", ballot(5), body_parts(1))).status == wire.OK
        await seal(node)
        node.device.write_segment_list()
        node.device.commit_index()
        del node.disk_state.files["log/00000001.seg"]
        if not power_loss:
            with pytest.raises(Corrupt, match="some of the log is missing"):
                await node.restart()
        await node.restart(power_loss=power_loss)
        assert node.device.register_count == 1
        assert node.device.state.doubt
        await node.device.end_doubt()
        await node.restart(power_loss=True)
        assert not node.device.state.doubt

    on_node(scenario)


def test_compacted_segment_is_not_reported_as_lost() -> None:
    """The segment is removed from the list before it is deleted."""

    async def scenario(node: Node) -> None:
        await node.put_blob(b"d" * 16, BIG + BIG)
        await seal(node)
        node.device.write_segment_list()
        await drop(node, b"d" * 16)
        assert await compact.compact_once(node.device) == 1
        await node.restart(power_loss=True)
        assert not node.device.state.doubt

    on_node(scenario)


def test_compaction_does_not_delete_segments_of_a_replacement_disk() -> None:
    """Segments have the same names on every disk."""

    async def scenario(node: Node) -> None:
        await node.put_blob(b"d" * 16, BIG + BIG)
        await seal(node)
        await drop(node, b"d" * 16)
        # The replacement disk lacks this segment.
        del node.disk_state.files[f"log/{node.device.log.active:08}.seg"]
        with pytest.raises(OSError, match="moved or replaced"):
            await compact.compact_once(node.device)
        assert "log/00000001.seg" in node.disk_state.files

    on_node(scenario)


async def seal_three_segments(node: Node) -> None:
    """Seal segments 1 to 3 with one register each, writing the list during the second."""
    for number in range(3):
        assert (await node.accept(b"%d" % number, ballot(5), body_parts(1))).status == wire.OK
        if number == 1:
            node.device.write_segment_list()
        await seal(node)


@pytest.mark.parametrize(
    ("segment", "left_bytes"),
    [*product((1, 2, 3), (None, 0, 100)), *product((1, 2), [records.mark_bytes(1)])],
)
def test_missing_or_truncated_segment_is_detected(segment: int, left_bytes: int | None) -> None:
    """Truncation at a record boundary leaves no trace in the segment.

    Segments started after the list was written must not be missing either.
    """

    async def scenario(node: Node) -> None:
        await seal_three_segments(node)
        path = segment_path(segment)
        if left_bytes is None:
            del node.disk_state.files[path]
        else:
            del node.disk_state.files[path][left_bytes:]
        await node.restart(power_loss=True)
        assert node.device.state.doubt
        await node.device.end_doubt()
        await Scrub(node.device).run_round()
        await compact.run_maintenance(node.device)
        await node.restart(power_loss=True)
        assert not node.device.state.doubt

    on_node(scenario)


def test_lost_segment_is_detected_after_interrupted_openings() -> None:
    """Reading a long log takes minutes, so an opening can be interrupted."""

    async def scenario(node: Node) -> None:
        await seal_three_segments(node)
        del node.disk_state.files[segment_path(1)]
        for _ in range(3):
            load_state(node.disk, bytes)
        await node.restart(power_loss=True)
        assert node.device.state.doubt

    on_node(scenario)


@pytest.mark.parametrize(
    ("told", "lost"), [(with_sum(b'{"opened":1,"segments":[1,2]}'), [1]), (bytes(90), [0])]
)
def test_old_format_list_is_used_and_damaged_list_counts_as_loss(
    told: bytes, lost: list[int]
) -> None:
    """The fault that damaged the list may also have destroyed a segment."""

    async def scenario(node: Node) -> None:
        node.disk.write_file(PATH, told)
        assert [position.segment for position in missing_regions(node.disk, {2: 100, 4: 0})] == lost

    on_node(scenario)


def test_segment_list_of_a_large_disk_is_readable() -> None:
    """The list describes 10 TB of segments."""

    async def scenario(node: Node) -> None:
        sizes = dict.fromkeys(range(1, 40_000), 256 << 20)
        write_list(node.disk, sizes, max(sizes))
        assert missing_regions(node.disk, sizes) == []

    on_node(scenario)


def test_index_from_before_a_compaction_is_rebuilt() -> None:
    """A restored index would list dropped blobs whose drop records are gone too."""

    async def scenario(node: Node) -> None:
        await node.put_blob(b"d" * 16, BIG + BIG)
        await seal(node)
        node.device.commit_index()
        older = node.index.crash()
        await drop(node, b"d" * 16)
        await node.put_blob(b"e" * 16, BIG + BIG)
        await drop(node, b"e" * 16)
        await seal(node)
        while await compact.compact_once(node.device):
            pass
        node.index = older
        with pytest.raises(Corrupt, match="some of the log"):
            await node.restart()
        await node.restart()
        assert node.device.blob(b"d" * 16, 0) is None

    on_node(scenario)


class FullDisk(SimDisk):
    def write_file(self, path: str, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "no space left on device")


def test_full_disk_keeps_its_list_until_a_segment_is_removed() -> None:
    """Compaction frees the space, so it must not depend on having any."""

    async def scenario(node: Node) -> None:
        await seal_three_segments(node)
        node.device.disk = FullDisk(node.disk_state)
        node.device.write_segment_list()
        assert [position.segment for position in missing_regions(node.disk, {2: 999})] == [1]
        node.device.write_segment_list(without=1)
        assert missing_regions(node.disk, {2: 999}) == []

    on_node(scenario)


def test_index_reveals_a_lost_segment_if_the_list_is_missing() -> None:
    """The index is the last evidence of the loss, and is about to be rebuilt."""

    async def scenario(node: Node) -> None:
        await seal_three_segments(node)
        node.device.commit_index()
        del node.disk_state.files[segment_path(1)], node.disk_state.files[PATH]
        with pytest.raises(Corrupt, match="some of the log"):
            await node.restart()
        await node.restart()
        assert node.device.state.doubt

    on_node(scenario)


def test_segment_sealed_after_a_torn_group_is_intact() -> None:
    """Its last mark lists records that were never acknowledged."""

    async def scenario(node: Node) -> None:
        assert (await node.accept(b"first", ballot(5), body_parts(1))).status == wire.OK
        node.disk_state.files[segment_path(1)][node.device.log.position[1] :] = records.encode_mark(
            node.device.state.log_key, *node.device.log.position, [200, 200]
        )
        await node.restart(power_loss=True)
        await seal(node)
        await Scrub(node.device).run_round()
        assert not node.device.damage.broken_segments
        await node.restart(power_loss=True)
        assert not node.device.state.doubt

    on_node(scenario)


@pytest.mark.parametrize(("bad", "doubt"), [(PATH, True), (hint_path(1), False)])
def test_bad_sector_in_auxiliary_file_does_not_prevent_opening(bad: str, doubt: bool) -> None:
    """A hint is optional, but an unreadable segment list puts the device in doubt."""

    class Bad(SimDisk):
        def read_file(self, path: str) -> bytes | None:
            if path == bad:
                raise OSError(errno.EIO, "a sector cannot be read")
            return super().read_file(path)

    async def work(node: Node) -> None:
        await seal_three_segments(node)
        device = Device(node.device.env, Bad(node.disk_state), MemoryIndex(), IDENTITY)
        assert device.register_count == node.device.register_count
        assert bool(device.state.doubt) == doubt

    on_node(work)
