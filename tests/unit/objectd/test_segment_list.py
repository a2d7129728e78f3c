"""Segments that are gone: removed by compaction, or lost by the file system."""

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
from objectd.log.segment_list import PATH, lost_places, write_list
from objectd.log.writer import segment_path
from objectd.maintenance import compact
from objectd.maintenance.scrub import Scrub
from objectd.state import load_state
from sim.disk import SimDisk
from tests.unit.objectd.node import IDENTITY, Node, ballot, body_parts
from tests.unit.objectd.test_compact import BIG, drop, seal
from tests.unit.objectd.test_server import on_node


@pytest.mark.parametrize("power_loss", [True, False])
def test_what_was_in_a_lost_segment_is_learned_again(power_loss: bool) -> None:
    """Without an index nothing else tells that there was more; with one, its rows lead nowhere."""

    async def work(node: Node) -> None:
        assert (await node.accept(b"first", ballot(5), body_parts(1))).status == wire.OK
        await seal(node)
        node.device.list_segments()
        node.device.commit_index()
        del node.platter.files["log/00000001.seg"]
        if not power_loss:
            with pytest.raises(Corrupt, match="some of the log is missing"):
                await node.restart()
        await node.restart(power_loss=power_loss)
        assert node.device.register_count == 1
        assert node.device.state.doubt
        await node.device.end_doubt()
        await node.restart(power_loss=True)
        assert not node.device.state.doubt

    on_node(work)


def test_a_segment_that_was_compacted_is_not_missed() -> None:
    """It is off the list before it goes."""

    async def work(node: Node) -> None:
        await node.put_blob(b"d" * 16, BIG + BIG)
        await seal(node)
        node.device.list_segments()
        await drop(node, b"d" * 16)
        assert await compact.compact_once(node.device) == 1
        await node.restart(power_loss=True)
        assert not node.device.state.doubt

    on_node(work)


def test_a_segment_of_the_disk_that_took_its_place_stays() -> None:
    """Segments have the same names on every disk."""

    async def work(node: Node) -> None:
        await node.put_blob(b"d" * 16, BIG + BIG)
        await seal(node)
        await drop(node, b"d" * 16)
        del node.platter.files[f"log/{node.device.log.active:08}.seg"]  # the other one has none
        with pytest.raises(OSError, match="moved or replaced"):
            await compact.compact_once(node.device)
        assert "log/00000001.seg" in node.platter.files

    on_node(work)


async def sealed_three(node: Node) -> None:
    """Segments 1 to 3 hold a register each, and the list was written while the second was."""
    for number in range(3):
        assert (await node.accept(b"%d" % number, ballot(5), body_parts(1))).status == wire.OK
        if number == 1:
            node.device.list_segments()
        await seal(node)


@pytest.mark.parametrize(
    ("segment", "left_bytes"),
    [*product((1, 2, 3), (None, 0, 100)), *product((1, 2), [records.mark_bytes(1)])],
)
def test_a_segment_that_is_gone_or_cut_short_is_missed(
    segment: int, left_bytes: int | None
) -> None:
    """Where a record ends nothing in it tells of more; and of those begun since the list was written none may be missing."""

    async def work(node: Node) -> None:
        await sealed_three(node)
        path = segment_path(segment)
        if left_bytes is None:
            del node.platter.files[path]
        else:
            del node.platter.files[path][left_bytes:]
        await node.restart(power_loss=True)
        assert node.device.state.doubt
        await node.device.end_doubt()
        await Scrub(node.device).round()
        await compact.upkeep(node.device)
        await node.restart(power_loss=True)
        assert not node.device.state.doubt

    on_node(work)


def test_a_lost_segment_is_missed_however_often_an_opening_was_cut_short() -> None:
    """To read a long log takes minutes."""

    async def work(node: Node) -> None:
        await sealed_three(node)
        del node.platter.files[segment_path(1)]
        for _ in range(3):
            load_state(node.disk, bytes)
        await node.restart(power_loss=True)
        assert node.device.state.doubt

    on_node(work)


@pytest.mark.parametrize(
    ("told", "lost"), [(with_sum(b'{"opened":1,"segments":[1,2]}'), [1]), (bytes(90), [0])]
)
def test_a_list_of_an_earlier_release_counts_and_a_damaged_one_is_a_loss(
    told: bytes, lost: list[int]
) -> None:
    """What has taken the list may have taken a segment."""

    async def work(node: Node) -> None:
        node.disk.write_file(PATH, told)
        assert [place.segment for place in lost_places(node.disk, {2: 100, 4: 0})] == lost

    on_node(work)


def test_the_list_of_a_large_disk_is_read() -> None:
    """10 TB."""

    async def work(node: Node) -> None:
        sizes = dict.fromkeys(range(1, 40_000), 256 << 20)
        write_list(node.disk, sizes, max(sizes))
        assert lost_places(node.disk, sizes) == []

    on_node(work)


def test_an_index_from_before_a_compaction_is_made_again() -> None:
    """Put back from a copy, it would name what has been dropped since, and the record of that is gone as well."""

    async def work(node: Node) -> None:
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

    on_node(work)


class Full(SimDisk):
    def write_file(self, path: str, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "no space left on device")


def test_a_full_disk_keeps_its_list_until_a_segment_has_to_go() -> None:
    """Compaction is what makes room there, and must not wait for any."""

    async def work(node: Node) -> None:
        await sealed_three(node)
        node.device.disk = Full(node.platter)
        node.device.list_segments()
        assert [place.segment for place in lost_places(node.disk, {2: 999})] == [1]
        node.device.list_segments(without=1)
        assert lost_places(node.disk, {2: 999}) == []

    on_node(work)


def test_without_a_list_the_index_tells_of_a_lost_segment() -> None:
    """It is the last that does, and is about to be made again."""

    async def work(node: Node) -> None:
        await sealed_three(node)
        node.device.commit_index()
        del node.platter.files[segment_path(1)], node.platter.files[PATH]
        with pytest.raises(Corrupt, match="some of the log"):
            await node.restart()
        await node.restart()
        assert node.device.state.doubt

    on_node(work)


def test_a_segment_that_was_sealed_behind_a_torn_group_is_whole() -> None:
    """Its last mark tells of records that were never acknowledged."""

    async def work(node: Node) -> None:
        assert (await node.accept(b"first", ballot(5), body_parts(1))).status == wire.OK
        node.platter.files[segment_path(1)][node.device.log.position[1] :] = records.encode_mark(
            node.device.state.log_key, *node.device.log.position, [200, 200]
        )
        await node.restart(power_loss=True)
        await seal(node)
        await Scrub(node.device).round()
        assert not node.device.damage.broken_segments
        await node.restart(power_loss=True)
        assert not node.device.state.doubt

    on_node(work)


@pytest.mark.parametrize(("bad", "doubt"), [(PATH, True), (hint_path(1), False)])
def test_a_bad_sector_beside_the_log_keeps_no_device_from_opening(bad: str, doubt: bool) -> None:
    """A hint is not needed; without the list nobody knows what is missing."""

    class Bad(SimDisk):
        def read_file(self, path: str) -> bytes | None:
            if path == bad:
                raise OSError(errno.EIO, "a sector cannot be read")
            return super().read_file(path)

    async def work(node: Node) -> None:
        await sealed_three(node)
        device = Device(node.device.env, Bad(node.platter), MemoryIndex(), IDENTITY)
        assert device.register_count == node.device.register_count
        assert bool(device.state.doubt) == doubt

    on_node(work)
