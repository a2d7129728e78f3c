"""Tests for sweep generations: snapshots, rejected records and blob stamps."""

from __future__ import annotations

import asyncio
import errno

import msgspec
import pytest

from core.limits import MIB
from objectd import maintenance_wire, wire
from objectd.maintenance import compact
from tests.unit.objectd.node import RANGE, Node, ballot, body_parts, on_node
from tests.unit.objectd.reclamation import seal

BLOB, OTHER = b"b" * 16, b"c" * 16
LIVE_WITH_BLOBS = wire.LIVE | wire.HAS_BLOBS


async def begin_sweep(node: Node, number: int) -> maintenance_wire.GenerationState:
    frame = await node.call(wire.BEGIN_SWEEP, maintenance_wire.SweepCall(number))
    assert frame.status == wire.OK
    return maintenance_wire.decode_generation(frame.head)


async def accept_with_blobs(
    node: Node, register_name: bytes, clock: int, *, basis: int, stamp: int, meta: int = 20
) -> int:
    parts = body_parts(clock, meta_bytes=meta, inline_bytes=0)
    head, body = node.accept_call(register_name, ballot(clock), parts, flags=LIVE_WITH_BLOBS)
    call = msgspec.structs.replace(head, basis=basis, stamp=stamp)
    return (await node.call(wire.ACCEPT, call, body)).status


async def list_references(node: Node, number: int) -> list[bytes] | int:
    """Return the metadata of all blob-referencing records, or the error status."""
    metas: list[bytes] = []
    for replaced in (False, True):
        after = b""
        while True:
            frame = await node.call(
                wire.REFERENCES, maintenance_wire.ReferencesCall(number, replaced, after)
            )
            if frame.status != wire.OK:
                return frame.status
            page = maintenance_wire.decode_references(frame.body)
            metas += [row.meta for row in page.rows]
            after = page.after
            if not after:
                break
    return sorted(metas)


def meta_of(clock: int, meta: int = 20) -> bytes:
    return body_parts(clock, meta_bytes=meta)[1]


async def blob_stamps(node: Node) -> dict[bytes, int]:
    frame = await node.call(wire.BLOBS, maintenance_wire.BlobsCall(b"", 100))
    return {row.blob: row.stamp for row in maintenance_wire.decode_blobs(frame.body)}


async def touch(node: Node, *blobs: bytes) -> list[int | None]:
    frame = await node.call(wire.TOUCH, wire.TouchCall(list(blobs)))
    assert frame.status == wire.OK
    return wire.decode_stamps(frame.body)


async def drop_below(node: Node, below: int, *blobs: bytes) -> int:
    return (await node.call(wire.DROP_BLOBS, wire.DropBlobs(list(blobs), below))).status


def test_generation_is_not_raised_on_a_full_disk() -> None:
    """Otherwise, records with blobs would be rejected for hours after space is freed."""

    async def scenario(node: Node) -> None:
        assert (await begin_sweep(node, 1)).complete
        node.disk_state.write_errno = errno.ENOSPC
        calls = [node.call(wire.BEGIN_SWEEP, maintenance_wire.SweepCall(2)) for _ in range(2)]
        assert [frame.status for frame in await asyncio.gather(*calls)] == [wire.FULL] * 2
        node.disk_state.write_errno = 0
        assert await accept_with_blobs(node, b"a", 5, basis=1, stamp=1) == wire.OK
        assert (await begin_sweep(node, 2)).number == 2
        assert await accept_with_blobs(node, b"b", 5, basis=1, stamp=1) == wire.REFUSED

    on_node(scenario)


def test_records_replaced_during_a_pass_are_still_listed() -> None:
    """This also holds after a crash, and for large records read from the log."""

    async def scenario(node: Node) -> None:
        for register_name, meta in ((b"a", 20), (b"b", 5000), (b"c", 20)):
            assert (
                await accept_with_blobs(node, register_name, 5, basis=0, stamp=0, meta=meta)
                == wire.OK
            )
        await node.accept(b"inline", ballot(5), body_parts(9))
        initial_metas = sorted([meta_of(5), meta_of(5, 5000), meta_of(5)])
        assert (await begin_sweep(node, 1)).complete
        assert await list_references(node, 1) == initial_metas
        assert await accept_with_blobs(node, b"a", 6, basis=1, stamp=1) == wire.OK
        assert await accept_with_blobs(node, b"b", 7, basis=1, stamp=1) == wire.OK
        assert await accept_with_blobs(node, b"b", 8, basis=1, stamp=1) == wire.OK
        everything = sorted([*initial_metas, meta_of(6), meta_of(7), meta_of(8)])
        assert await list_references(node, 1) == everything
        await node.restart()
        assert await list_references(node, 1) == everything
        node.device.commit_index()
        await node.restart()
        assert await list_references(node, 1) == everything
        await node.call(wire.END_SWEEP, maintenance_wire.SweepCall(1))
        assert await list_references(node, 1) == wire.ABSENT
        node.device.commit_index()
        assert not list(node.device.index.scan(b"W", b"X"))
        assert (await begin_sweep(node, 2)).complete
        assert await list_references(node, 2) == sorted([meta_of(6), meta_of(8), meta_of(5)])

    on_node(scenario)


def test_records_purged_during_a_pass_are_still_listed() -> None:
    """A range that moves away may be purged in the middle of a pass."""

    async def scenario(node: Node) -> None:
        await accept_with_blobs(node, b"a", 5, basis=0, stamp=0)
        await begin_sweep(node, 1)
        results: list[OSError | None] = []
        node.device.reclaim.write_forget(RANGE, [(b"a", ballot(5))], results.append)
        await node.device.log.wait_idle()
        assert results == [None]
        assert node.device.register(RANGE, b"a") is None
        assert await list_references(node, 1) == [meta_of(5)]

    on_node(scenario)


def test_index_rebuild_makes_the_current_generation_incomplete() -> None:
    """Replaced records may be gone from the log. The next generation is complete again."""

    async def scenario(node: Node) -> None:
        await accept_with_blobs(node, b"a", 5, basis=0, stamp=0)
        await begin_sweep(node, 1)
        await node.restart(power_loss=True)
        assert await list_references(node, 1) == wire.ABSENT
        assert not (await begin_sweep(node, 1)).complete
        assert node.device.generation.number == 1
        assert (await begin_sweep(node, 2)).complete
        assert await list_references(node, 2) == [meta_of(5)]

    on_node(scenario)


def test_segment_with_replaced_records_is_kept_until_the_pass_ends() -> None:
    """That segment may hold the only copy of their bodies."""

    async def scenario(node: Node) -> None:
        await accept_with_blobs(node, b"a", 5, basis=0, stamp=0, meta=5000)
        await node.put_blob(BLOB, b"x" * 2 * MIB)
        await seal(node)
        await begin_sweep(node, 1)
        await accept_with_blobs(node, b"a", 6, basis=1, stamp=1)
        await node.call(wire.DROP_BLOBS, wire.DropBlobs([BLOB]))
        assert await compact.compact_once(node.device) is None
        await node.restart()
        assert await compact.compact_once(node.device) is None
        assert await list_references(node, 1) == sorted([meta_of(5, 5000), meta_of(6)])
        await node.call(wire.END_SWEEP, maintenance_wire.SweepCall(1))
        assert await compact.compact_once(node.device) == 1

    on_node(scenario)


def test_records_with_old_basis_or_old_blobs_are_rejected() -> None:
    """An old basis can be retried, but old blobs cannot. Records without blobs are exempt."""

    async def scenario(node: Node) -> None:
        assert await accept_with_blobs(node, b"a", 5, basis=0, stamp=0) == wire.OK
        await begin_sweep(node, 3)
        assert await accept_with_blobs(node, b"a", 6, basis=2, stamp=3) == wire.REFUSED
        assert await accept_with_blobs(node, b"a", 6, basis=3, stamp=1) == wire.LATE
        assert await accept_with_blobs(node, b"a", 6, basis=3, stamp=2) == wire.OK
        assert await accept_with_blobs(node, b"a", 7, basis=3, stamp=wire.NOTHING_NEW) == wire.OK
        assert (await node.accept(b"a", ballot(8), body_parts(1))).status == wire.OK
        assert wire.decode_replica_state((await node.read(b"a")).head).generation == 3

    on_node(scenario)


def test_generation_applies_as_soon_as_its_write_is_queued() -> None:
    """A record that follows it in the log would be missing from the snapshot."""

    async def scenario(node: Node) -> None:
        results: list[OSError | None] = []
        node.device.generation.raise_to(1, results.append)
        assert await accept_with_blobs(node, b"a", 5, basis=0, stamp=0) == wire.REFUSED
        await node.device.log.wait_idle()
        assert results == [None]
        assert await list_references(node, 1) == []

    on_node(scenario)


def test_prepare_propagates_a_higher_generation() -> None:
    """A device that missed the start of a pass adopts the generation before promising."""

    async def scenario(node: Node) -> None:
        call = wire.Prepare(RANGE, b"n", ballot(5), wire.WANT_ALL, 4)
        replica_state = wire.decode_replica_state((await node.call(wire.PREPARE, call)).head)
        assert replica_state.generation == node.device.generation.number == 4
        await node.restart(power_loss=True)
        assert node.device.generation.number == 4

    on_node(scenario)


def test_stamp_is_the_generation_of_the_last_write_or_touch() -> None:
    """A bounded drop spares newer blobs, and those being touched or written."""

    async def scenario(node: Node) -> None:
        await node.put_blob(BLOB, b"old")
        await begin_sweep(node, 1)
        await node.put_blob(OTHER, b"newer")
        assert await blob_stamps(node) == {BLOB: 0, OTHER: 1}
        await begin_sweep(node, 2)
        assert await drop_below(node, 2, OTHER) == wire.BAD
        assert await drop_below(node, 1, OTHER) == wire.OK
        assert await touch(node, BLOB, b"x" * 16) == [2, None]
        assert await drop_below(node, 1, BLOB) == wire.OK
        assert await blob_stamps(node) == {BLOB: 2, OTHER: 1}
        await begin_sweep(node, 3)
        assert await drop_below(node, 2, BLOB, OTHER) == wire.OK
        assert await blob_stamps(node) == {BLOB: 2}
        first, second = await asyncio.gather(touch(node, BLOB), drop_below(node, 2, BLOB))
        assert (first, second) == ([3], wire.OK)
        assert await blob_stamps(node) == {BLOB: 3}
        assert await node.call(wire.DROP_BLOBS, wire.DropBlobs([BLOB]))
        assert await touch(node, BLOB) == [None]

    on_node(scenario)


@pytest.mark.parametrize("delay", range(10))
def test_touch_survives_compaction_and_index_rebuild(delay: int) -> None:
    """The touch may arrive at any step of the copy."""

    async def scenario(node: Node) -> None:
        await node.put_blob(BLOB, b"bytes")
        await seal(node)
        await begin_sweep(node, 1)

        async def late_touch() -> None:
            for _ in range(delay):
                await asyncio.sleep(0)
            assert await touch(node, BLOB) == [1]

        await asyncio.gather(late_touch(), compact.compact_segment(node.device, 1))
        await seal(node)
        for power_loss in (False, True):
            await node.restart(power_loss=power_loss)
            assert (await blob_stamps(node))[BLOB] == 1
        for segment in node.device.log.segments[:-1]:
            await compact.compact_segment(node.device, segment)
        await node.restart(power_loss=True)
        assert (await blob_stamps(node))[BLOB] == 1
        assert bytes((await node.get_blob(BLOB)).body) == b"bytes"
        assert node.device.generation.number == 1

    on_node(scenario)
