"""Tests that the scrub finds bit rot, isolates it and reports it to repair."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Iterator
from typing import Any

import pytest

from core.checksum import block_sums
from core.limits import MIB
from objectd import maintenance_wire, wire
from objectd.index import rows
from objectd.log import record as records
from objectd.maintenance import compact
from objectd.maintenance.scrub import POSITION_FILE, Scrub
from tests.model.device_state import check_tallies
from tests.support.virtual_time import World, run
from tests.unit.objectd.node import RANGE, Node, ballot, body_parts

SEGMENT = "log/00000001.seg"


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    logging.getLogger("ringstack.objectd").setLevel(logging.CRITICAL)
    yield
    logging.getLogger("ringstack.objectd").setLevel(logging.NOTSET)


def on_node(scenario: Any) -> None:
    async def main(world: World) -> None:
        await scenario(await Node(world).start())

    run(main)


BLOBS = [bytes([number]) * 16 for number in range(1, 7)]
NAMES = [b"name%d" % number for number in range(6)]


def data_of(blob: bytes) -> bytes:
    return random.Random(blob).randbytes(100_000)


async def fill(node: Node) -> None:
    """Write alternating blobs and registers, with a fence and a drop in between."""
    for number, (blob, name) in enumerate(zip(BLOBS, NAMES, strict=True)):
        assert await node.put_blob(blob, data_of(blob)) == wire.OK
        assert (
            await node.accept(name, ballot(5), body_parts(number, inline_bytes=300))
        ).status == 0
        if number == 2:
            await node.call(wire.FENCE, wire.Fence(b"f" * 16, 3, wire.ANY_CONFIG))
            await node.put_blob(b"x" * 16, b"short lived")
            await node.call(wire.DROP_BLOBS, wire.DropBlobs([b"x" * 16]))


def record_layouts(node: Node) -> list[tuple[int, int, int, int]]:
    """Return (kind, offset, prefix bytes, total) for each record in the first segment."""
    return [
        (
            0 if record.key[:16] == b"x" * 16 else record.header.kind,
            record.position.offset,
            records.HEADER_BYTES + record.header.key_bytes + record.header.head_bytes,
            record.position.length,
        )
        for record in node.device.log.walk_verified(1)
    ]


async def readable_items(node: Node) -> tuple[set[bytes], set[bytes]]:
    """Return the readable blobs and registers, asserting that their bytes are correct."""
    blobs, names = set(), set()
    for blob in BLOBS:
        frame = await node.get_blob(blob)
        assert frame.status in {wire.OK, wire.CORRUPT, wire.ABSENT}
        if frame.status == wire.OK:
            assert bytes(frame.body) == data_of(blob)
            blobs.add(blob)
    for number, name in enumerate(NAMES):
        frame = await node.read(name)
        assert frame.status in {wire.OK, wire.CORRUPT}
        if frame.status == wire.OK:
            assert bytes(frame.body) == b"".join(body_parts(number, inline_bytes=300))
            names.add(name)
    return blobs, names


def test_healthy_device_is_scrubbed_without_findings() -> None:
    """The round is counted, and the count survives a restart."""

    async def scenario(node: Node) -> None:
        await fill(node)
        scrub = Scrub(node.device)
        assert await scrub.run_round() == 0
        status = node.device.status()
        assert (status.scrub_rounds, status.damaged) == (1, 0)
        await node.restart()
        Scrub(node.device)
        assert node.device.status().scrub_rounds == 1

    on_node(scenario)


@pytest.mark.parametrize("where", ["magic", "lengths", "checksum", "key", "head", "body"])
def test_rot_is_handled_in_every_part_of_every_record_kind(where: str) -> None:
    """Only the damaged record is lost, and no wrong data is ever served."""

    async def scenario(node: Node) -> None:
        await fill(node)
        segment_data = node.disk_state.files[SEGMENT]
        original = bytes(segment_data)
        marks = {0, records.GROUP, records.FENCE, records.DROP, records.CEILING}
        for kind, offset, prefix_bytes, total in record_layouts(node):
            at = {
                "magic": offset,
                "lengths": offset + 8,
                "checksum": offset + 40,
                "key": offset + records.HEADER_BYTES,
                "head": offset + prefix_bytes - 1,
                "body": offset + total - 1,
            }[where]
            if at >= offset + total:
                continue
            segment_data[at] ^= 0x10
            damage_count = await Scrub(node.device).run_round()
            blobs, names = await readable_items(node)
            check_tallies(node.device)
            damages = node.device.damage.unrepaired(99)
            lost = (len(BLOBS) - len(blobs), len(NAMES) - len(names))
            if kind == records.BLOB:
                assert (damage_count, lost) == (1, (1, 0))
            elif kind == records.REGISTER:
                assert (damage_count, lost) == (1, (0, 1))
            else:  # The record is obsolete, or the index has its content.
                assert kind in marks
                assert (damage_count, lost) == (0, (0, 0))
                assert 1 in node.device.damage.broken_segments or kind in {0, records.GROUP}
            assert (len(damages.pieces), len(damages.registers)) == lost
            assert all(node.device.has_intact_piece(blob, 0) == (blob in blobs) for blob in BLOBS)
            segment_data[:] = original
            await repair_damage(node, damages)
            node.disk_state.files = {SEGMENT: segment_data}
            del segment_data[len(original) :]
            await node.restart(power_loss=True)

    on_node(scenario)


def test_damaged_register_is_reported_again_after_a_restart() -> None:
    """Only repair can replace the register, so a new process must report it too."""

    async def scenario(node: Node) -> None:
        await fill(node)
        ends = [at + size for kind, at, _, size in record_layouts(node) if kind == records.REGISTER]
        node.disk_state.files[SEGMENT][ends[-1] - 1] ^= 0x10
        await Scrub(node.device).run_round()
        damages = node.device.damage.unrepaired(9)
        assert len(damages.registers) == 1
        # This stops the next process from reading that record again.
        node.device.commit_index()
        await node.restart(power_loss=False)
        await Scrub(node.device).run_round()
        assert node.device.damage.unrepaired(9) == damages

    on_node(scenario)


async def repair_damage(node: Node, damages: maintenance_wire.Damages) -> None:
    """Replace the damaged items as repair would, and assert that none remain."""
    for piece in damages.pieces:
        data = data_of(piece.blob)
        head = wire.PutBlob(piece.blob, piece.fragment, RANGE, len(data), block_sums(data))
        assert (await node.call(wire.PUT_BLOB, head, data)).status == wire.OK
    for register in damages.registers:
        number = NAMES.index(register.name)
        parts = body_parts(number, inline_bytes=300)
        assert (await node.accept(register.name, ballot(5), parts)).status == wire.OK
    assert node.device.damage.unrepaired(9) == maintenance_wire.Damages([], [])
    assert node.device.status().damaged == 0


def test_broken_segment_is_salvaged_and_replaced() -> None:
    """A corrupt fence has its stage rewritten, so that an index rebuild still finds it."""

    async def scenario(node: Node) -> None:
        await fill(node)
        node.device.log.roll()
        await node.put_blob(b"y" * 16, b"begins the next segment")
        broken = [offset for kind, offset, _, _ in record_layouts(node) if kind == records.FENCE]
        blob_at = [offset for kind, offset, _, _ in record_layouts(node) if kind == records.BLOB][4]
        node.disk_state.files[SEGMENT][broken[0]] ^= 1
        node.disk_state.files[SEGMENT][blob_at + 5000] ^= 1
        assert await Scrub(node.device).run_round() == 1
        damages = node.device.damage.unrepaired(9)
        assert await compact.compact_once(node.device) == 1
        assert 1 in node.device.log.segments
        assert await compact.compact_once(node.device) is None
        await repair_damage(node, damages)
        assert await compact.compact_once(node.device) == 1
        assert 1 not in node.device.log.segments
        await node.restart(power_loss=True)
        assert await readable_items(node) == (set(BLOBS), set(NAMES))
        assert node.device.stats(b"f" * 16).stage == 3
        assert await Scrub(node.device).run_round() == 0

    on_node(scenario)


def test_reclaimed_name_stays_deleted_when_its_forget_record_rots() -> None:
    """A rebuild must not resurrect the older version that is in an older segment."""

    async def scenario(node: Node) -> None:
        device = node.device
        await node.accept(b"gone", ballot(5), body_parts(1))
        await node.accept(b"kept", ballot(5), body_parts(2))
        device.log.roll()
        await node.accept(b"gone", ballot(6), (b"", b"nil", b""), flags=wire.TOMBSTONE)
        done: asyncio.Future[OSError | None] = asyncio.get_running_loop().create_future()
        device.reclaim.write_forget(RANGE, [(b"gone", ballot(6))], done.set_result)
        assert await done is None
        device.log.roll()
        await node.put_blob(b"y" * 16, b"begins the next segment")
        assert device.register(RANGE, b"gone") is None
        [at] = [
            record.position.offset
            for record in device.log.walk_verified(2)
            if record.header.kind == records.FORGET
        ]
        node.disk_state.files["log/00000002.seg"][at + 20] ^= 1
        await Scrub(device).run_round()
        assert device.damage.broken_segments == {2}
        assert await compact.compact_once(device) == 2
        assert device.log.segments[0] > 2
        await node.restart(power_loss=True)
        assert node.device.register(RANGE, b"gone") is None
        assert bytes((await node.read(b"kept")).body) == b"".join(body_parts(2))

    on_node(scenario)


@pytest.mark.parametrize("met_by", ["read", "prepare", "accept", "list", "scrub"])
def test_corrupt_index_is_rebuilt(met_by: str) -> None:
    """Index rows are verified on use, so no wrong byte is served."""

    async def scenario(node: Node) -> None:
        await fill(node)
        index = node.device.index
        [(key, value)] = [
            (key, value) for key, value in index.scan(b"R", b"S") if key.endswith(NAMES[2])
        ]
        for at in (3, 20, 90, len(value) - 1):
            corrupted = bytearray(value)
            corrupted[at] ^= 4
            node.device.index.put(key, bytes(corrupted))
            if met_by == "read":
                assert (await node.read(NAMES[2], wire.WANT_META)).status == wire.FAILED
            elif met_by == "prepare":
                assert (await node.prepare(NAMES[2], ballot(10**18))).status == wire.FAILED
            elif met_by == "accept":
                frame = await node.accept(NAMES[2], ballot(10**18), body_parts(9))
                assert frame.status == wire.FAILED
            elif met_by == "list":
                with pytest.raises(AssertionError):
                    await node.names()
            else:
                assert await Scrub(node.device).run_round() == 1
            assert not node.device.status().writable
            assert (await node.read(NAMES[3])).status == wire.OK
            await node.restart()
            assert node.device.recovered_records > 0
            assert await readable_items(node) == (set(BLOBS), set(NAMES))
            check_tallies(node.device)

    on_node(scenario)


@pytest.mark.parametrize("table", [b"B", b"S", b"P", b"Q", b"G", b"M"])
def test_corruption_is_detected_in_every_index_table(table: bytes) -> None:
    """This includes blob locations, range promises and the indexed log position."""

    async def scenario(node: Node) -> None:
        await fill(node)
        node.device.commit_index()
        for key, value in list(node.index.scan(table, rows.after_table(table))):
            node.index.put(key, value[:3] + bytes([value[3] ^ 4]) + value[4:])
            if table == b"B" and key[5:21] == BLOBS[0]:
                assert (await node.get_blob(BLOBS[0])).status == wire.FAILED
            elif table == b"B":
                assert (await node.put_blob(key[5:21], data_of(key[5:21]))) == wire.FAILED
            else:
                assert await Scrub(node.device).run_round() == 1
            assert not node.device.status().writable
            await node.restart()
            assert await readable_items(node) == (set(BLOBS), set(NAMES))
            check_tallies(node.device)

    on_node(scenario)


def test_requested_round_starts_at_once_and_finds_damage() -> None:
    async def scenario(node: Node) -> None:
        await node.put_blob(b"b" * 16, b"needle" * 100)
        scrub = Scrub(node.device)
        await scrub.run_round()
        task = asyncio.create_task(scrub.run())
        node.flip(b"needle" * 100)
        await asyncio.sleep(10)
        assert node.device.status().damaged == 0
        scrub.begin(MIB)
        await asyncio.sleep(10)
        assert node.device.status().damaged == 1
        task.cancel()

    on_node(scenario)


def test_scrub_respects_its_rate_and_resumes_its_position() -> None:
    """The rate is lower while clients are busy, and a restart does not reset the round."""

    async def scenario(node: Node) -> None:
        for number in range(8):
            await node.put_blob(b"%016d" % number, bytes(MIB))
        loop = node.world.loop
        started_s = loop.now
        await Scrub(node.device, rate_bytes_s=2 * MIB).run_round()
        assert 3.5 < loop.now - started_s < 5
        calls = iter(range(0, 10**9, 1000))
        started_s = loop.now
        await Scrub(node.device, rate_bytes_s=2 * MIB, client_calls=lambda: next(calls)).run_round()
        assert loop.now - started_s > 12
        node.disk.write_file(
            POSITION_FILE, b'{"segment":1,"offset":%d}' % (record_layouts(node)[-2][1])
        )
        started_s = loop.now
        await Scrub(node.device, rate_bytes_s=2 * MIB).run_round()
        assert loop.now - started_s < 1.5

    on_node(scenario)
