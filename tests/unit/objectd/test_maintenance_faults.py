"""Disk errors and damage in the log writer, the scrub, compaction and the offline check."""

from __future__ import annotations

import asyncio
import errno
from pathlib import Path

import msgspec
import pytest

from core.errors import Corrupt
from objectd import rollback_marker, wire
from objectd.index import rows
from objectd.index.interface import BAD_ROW
from objectd.log import record as records
from objectd.log.writer import Log, segment_path
from objectd.maintenance import compact, hint_files
from objectd.maintenance.scrub import POSITION_FILE, Scrub
from objectd.maintenance.verify import verify_device
from sim.disk import SimDisk, SimFile
from tests.support.failing import failing
from tests.support.virtual_time import World, run
from tests.unit.objectd.node import RANGE, Node, ballot, body_parts

EIO, ENOSPC = OSError(errno.EIO, "injected"), OSError(errno.ENOSPC, "injected")
BLOBS = [bytes([letter]) * 16 for letter in b"ABC"]
NAME, DATA = b"the name of a register", bytes(range(1, 251)) * 40


async def sealed_node(world: World) -> Node:
    """Return a node with a register and three blobs in segment 1, and two more segments."""
    node = await Node(world).start()
    await node.accept(NAME, ballot(1), body_parts(1))
    for blob in BLOBS:
        await node.put_blob(blob, DATA)
    for name in (b"second", b"third"):
        node.device.log.roll()
        await node.accept(name, ballot(1), body_parts(2))
    return node


def erase(node: Node, needle: bytes) -> None:
    segment = node.disk_state.files[segment_path(1)]
    segment[:] = segment.replace(needle, bytes(len(needle)), 1)


def test_failed_immediate_write_stops_the_log() -> None:
    async def main(world: World) -> None:
        node = await Node(world).start()
        head, body = node.accept_call(NAME, ballot(1), body_parts(1))
        with failing(SimFile, "append_now", EIO):
            reply = await node.call(wire.ACCEPT, msgspec.structs.replace(head, alone=True), body)
        assert (reply.status, await node.put_blob(BLOBS[0], DATA)) == (wire.FAILED, wire.FAILED)

    run(main)


def test_partial_write_that_cannot_be_truncated_stops_the_log() -> None:
    async def main(world: World) -> None:
        node = await Node(world).start()
        with failing(SimFile, "append_synced", ENOSPC), failing(SimFile, "truncate", EIO):
            assert await node.put_blob(BLOBS[0], DATA) == wire.FULL
        assert await node.put_blob(BLOBS[0], DATA) == wire.FAILED

    run(main)


def test_log_that_fails_to_open_closes_its_files(monkeypatch: pytest.MonkeyPatch) -> None:
    disk, closed = run(sealed_node).disk, list[str]()
    monkeypatch.setattr(SimFile, "close", lambda file: closed.append(file._path))
    with failing(disk, "open_append", EIO, call=3), pytest.raises(OSError, match="injected"):
        Log(disk, bytes(16))
    assert closed == [segment_path(1), segment_path(2)]


@pytest.mark.parametrize("log_is_readable", [True, False])
def test_failed_index_commit_replays_the_log_or_stops_the_device(log_is_readable: bool) -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        node.index.full, node.disk.unplugged = True, not log_is_readable
        node.device.commit_index()
        assert node.device.broken != log_is_readable
        if not log_is_readable:
            await node.restart()
        assert (await node.get_blob(BLOBS[0])).body == DATA

    run(main)


def test_recovery_resumes_after_two_damaged_marks() -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        for _ in range(4):  # Two marks and their records.
            erase(node, records.MAGIC)
        await node.restart(power_loss=True)
        statuses = [(await node.get_blob(blob)).status for blob in BLOBS]
        assert statuses == [wire.ABSENT, wire.OK, wire.OK]
        assert node.device.state.doubt

    run(main)


def test_records_with_damaged_keys_are_reported_and_their_neighbors_are_not() -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        erase(node, NAME)
        erase(node, BLOBS[1])
        assert [kind for kind, _ in verify_device(node.device, deep=True)] == ["log", "bad", "bad"]
        assert await hint_files.write_missing(node.device) == 0
        assert await Scrub(node.device).run_round() == 2
        assert list(node.device.damage.pieces) == [BLOBS[1] + b"\0"]
        assert node.device.damage.broken_segments == {1}

    run(main)


def test_salvage_skips_an_unreadable_record_and_keeps_the_sweep_state() -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        await node.call(wire.BEGIN_SWEEP, (2,))
        await node.call(wire.TOUCH, wire.TouchCall(BLOBS))
        await node.call(wire.FLOOR, (RANGE, wire.ANY_CONFIG, ballot(5)))
        node.device.log.roll()
        await node.accept(b"fourth", ballot(9), body_parts(2))
        node.disk_state.unreadable[segment_path(1)] = range(5000, 5001)
        node.device.damage.broken_segments |= {1, 3}
        await compact.run_maintenance(node.device)
        assert list(node.device.damage.pieces) == [BLOBS[0] + b"\0"]
        assert {1, 3} <= set(node.device.log.segments)
        await node.put_blob(BLOBS[0], DATA)  # Repair replaces the piece.
        await asyncio.sleep(compact.SALVAGE_RETRY_S)
        await compact.run_maintenance(node.device)
        await node.restart(power_loss=True)
        device = node.device
        assert (device.log.segments, device.state.doubt) == ([4], 0)
        assert (device.generation.number, device.stats(RANGE).floor) == (2, ballot(5))
        assert [row.stamp for blob in BLOBS for _, row in device.pieces(blob)] == [2, 2, 2]

    run(main)


@pytest.mark.parametrize("salvage", [False, True])
@pytest.mark.parametrize(
    ("method", "number"), [("append_synced", errno.ENOSPC), ("read", errno.ENOMEM)]
)
def test_compaction_is_repeated_after_an_error(
    salvage: bool, method: str, number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compact, "DEAD_BYTES_MIN", len(DATA))

    async def main(world: World) -> None:
        node = await sealed_node(world)
        await node.call(wire.DROP_BLOBS, wire.DropBlobs(BLOBS[1:]))
        node.device.damage.broken_segments |= {1} if salvage else set()
        task = asyncio.create_task(compact.run_forever([node.device]))
        with failing(SimFile, method, OSError(number, "injected")):
            await asyncio.sleep(compact.CHECK_S + 1)
        assert 1 in node.device.log.segments
        await asyncio.sleep(compact.CHECK_S)
        assert 1 not in node.device.log.segments
        assert (await node.get_blob(BLOBS[0])).body == DATA
        assert task.cancel()

    run(main)


def test_index_damage_during_compaction_keeps_the_segment() -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        node.device.damage.broken_segments.add(1)
        with failing(node.index, "scan", Corrupt(BAD_ROW, "injected")):
            assert await compact.compact_once(node.device) is None
        assert (node.device.broken, node.device.log.segments) == (True, [1, 2, 3])

    run(main)


def test_scrub_skips_a_segment_that_was_compacted_during_its_round() -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        scrubbing = asyncio.create_task(Scrub(node.device, rate_bytes_s=1000).run_round())
        await asyncio.sleep(1)
        await compact.compact_segment(node.device, 2)
        assert (await scrubbing, node.device.damage.broken_segments) == (0, set())

    run(main)


def test_scrub_fails_a_device_that_has_disappeared() -> None:
    async def main(world: World) -> None:
        node, error = await sealed_node(world), OSError(errno.ENODEV, "injected")
        with failing(SimFile, "read_now", error):
            await Scrub(node.device).run()
        assert node.device.log.failed is error

    run(main)


def test_scrub_works_without_its_position_file() -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        node.disk_state.files[POSITION_FILE] = bytearray(b"{damaged")
        node.flip(DATA)
        with failing(SimDisk, "write_file", ENOSPC):
            node.disk_state.write_errno = errno.ENOSPC
            assert await Scrub(node.device).run_round() == 1

    run(main)


@pytest.mark.parametrize("error", [EIO, ENOSPC])
def test_rollback_marker_is_written_again_after_an_error(error: OSError, tmp_path: Path) -> None:
    async def main(world: World) -> None:
        device = (await sealed_node(world)).device
        marker = rollback_marker.RollbackMarker(device, tmp_path / "device")
        task = asyncio.create_task(marker.run())
        with failing(rollback_marker, "write_durably", error, call=2):
            await asyncio.sleep(2.5 * rollback_marker.UPDATE_INTERVAL_S)
        assert marker._read() == rollback_marker.marker_values(device)
        assert task.cancel()

    run(main)


def test_compaction_corrects_a_flipped_bit_in_a_key() -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        node.flip(BLOBS[0])
        assert await hint_files.write_missing(node.device) == 0
        await compact.compact_segment(node.device, 1)
        assert (await node.get_blob(BLOBS[0])).body == DATA

    run(main)


def test_compaction_salvages_a_segment_that_it_cannot_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compact, "DEAD_BYTES_MIN", len(DATA))

    async def main(world: World) -> None:
        node = await sealed_node(world)
        await node.call(wire.DROP_BLOBS, wire.DropBlobs(BLOBS[1:]))
        await node.accept(NAME, ballot(2), body_parts(2))
        erase(node, NAME)
        await compact.run_maintenance(node.device)
        assert node.device.damage.broken_segments == {1}
        await asyncio.sleep(compact.SALVAGE_RETRY_S)
        await compact.run_maintenance(node.device)
        assert 1 not in node.device.log.segments
        assert (await node.get_blob(BLOBS[0])).body == DATA

    run(main)


def test_active_segment_is_salvaged_once_it_is_sealed_and_space_is_free() -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        node.device.damage.broken_segments.add(3)
        assert await compact.compact_once(node.device) is None
        await node.accept(b"fourth", ballot(1), body_parts(2))
        for capacity_bytes, segments in ((1 << 20, [1, 2, 3, 4]), (1 << 30, [4])):
            node.disk_state.capacity_bytes = capacity_bytes
            await compact.compact_once(node.device)
            assert node.device.log.segments == segments
            await asyncio.sleep(compact.SALVAGE_RETRY_S)

    run(main)


def test_read_follows_a_blob_that_compaction_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main(world: World) -> None:
        async def read_after_compaction(file: SimFile, offset: int, length: int) -> bytes:
            monkeypatch.undo()
            await compact.compact_segment(node.device, 1)
            return await file.read(offset, length)

        node = await sealed_node(world)
        monkeypatch.setattr(SimFile, "read_cached", lambda *_: None)
        monkeypatch.setattr(SimFile, "read", read_after_compaction)
        assert (await node.get_blob(BLOBS[0])).body == DATA
        assert (node.device.log.segments, node.device.damage.pieces) == ([2, 3], {})

    run(main)


def test_hint_does_not_preserve_a_damaged_register() -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        node.flip(body_parts(1)[1])
        assert await hint_files.write_missing(node.device) == 1
        await node.restart(power_loss=True)
        assert (await node.read(NAME, wire.WANT_META)).status == wire.CORRUPT

    run(main)


def test_index_of_another_log_is_rebuilt() -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        node.index = (await Node(world).start()).index
        with pytest.raises(Corrupt, match="another log"):
            await node.restart()
        await node.restart()
        assert (await node.get_blob(BLOBS[0])).body == DATA

    run(main)


@pytest.mark.parametrize("call", [1, 2], ids=["state", "segment-list"])
def test_device_does_not_open_after_a_write_error(call: int) -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        with failing(SimDisk, "write_file", EIO, call=call), pytest.raises(OSError, match="inject"):
            await node.restart()

    run(main)


def test_device_with_a_large_unreadable_area_does_not_open() -> None:
    async def main(world: World) -> None:
        node = await Node(world).start()
        await node.put_blob(BLOBS[0], DATA * 30)
        node.disk_state.unreadable[segment_path(1)] = range(1 << 20)
        with pytest.raises(OSError, match="cannot be read"):
            await node.restart(power_loss=True)

    run(main)


def test_offline_check_reports_lost_and_misdirected_index_rows() -> None:
    async def main(world: World) -> None:
        node = await sealed_node(world)
        for table in (rows.BLOB_TABLE, rows.REGISTER_TABLE):
            (first, value), (second, _), _ = node.index.scan(table, rows.after_table(table))
            node.index.delete(first)
            node.index.put(second, value)
        report = "\n".join(text for _, text in verify_device(node.device, deep=True))
        assert report.count("points at another record") == 2
        for text in ("3 registers", "3 pieces", "statistics", "partition table", "live bytes"):
            assert text in report

    run(main)
