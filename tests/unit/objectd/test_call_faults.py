"""Calls to a device whose index is damaged, or whose disk fails."""

from __future__ import annotations

import asyncio
import dataclasses
import errno
import itertools
from collections.abc import Iterator
from functools import partial

import pytest

from core.ballot import mark_on_all_replicas
from core.checksum import block_sums
from core.errors import Corrupt
from objectd import device as device_module
from objectd import read_wire, wire
from objectd.index import hidden_counts, listing
from objectd.index.interface import BAD_ROW
from objectd.index.memory import MemoryIndex
from objectd.log.record import FENCE
from objectd.log.writer import segment_path
from objectd.rpc import ring as ring_calls
from ring.build import build
from ring.file import encode_epoch
from sim.disk import SimDisk, SimFile
from tests.support.failing import failing
from tests.support.virtual_time import World, run
from tests.unit.objectd.node import DRAFT, RANGE, Node, ballot, body_parts, epoch_since_zero

BLOB, DATA, ANY = b"b" * 16, b"the data of a blob", wire.ANY_CONFIG
PARTS = body_parts(1, meta_bytes=9000)
EIO = OSError(errno.EIO, "injected")
PARTITION = epoch_since_zero().partition(RANGE)
WITHOUT_DEVICE = build(dataclasses.replace(DRAFT, devices=DRAFT.devices[1:]), None).epoch
ACCEPT, BODY = Node.accept_call(b"name", ballot(9, stage=1), PARTS)

Call = tuple[int, object, bytes]
WRITES: dict[str, Call] = {
    "prepare": (wire.PREPARE, wire.Prepare(RANGE, b"name", ballot(9, stage=1), wire.WANT_ALL), b""),
    "series": (wire.PREPARE_SERIES, wire.PrepareSeries(RANGE, b"x", b"y", ballot(9)), b""),
    "accept": (wire.ACCEPT, ACCEPT, BODY),
    "accept-all": (wire.ACCEPT_ALL, wire.AcceptAll([wire.encode(ACCEPT)]), BODY),
    "retire": (wire.FENCE, wire.Fence(RANGE, wire.RETIRED_STAGE, ANY), b""),
    "scan": (wire.SCAN, (RANGE, 1, ANY, b"", 9), b""),
    "read-many": (wire.READ_MANY, (RANGE, 1, ANY, 0, [b"name", b"absent"]), b""),
    "pending": (wire.PENDING_CHANGES, (9, b"", RANGE, 1, ANY), b""),
    "put": (wire.PUT_CACHED_BLOB, wire.PutBlob(BLOB, 1, RANGE, 18, block_sums(DATA)), DATA),
    "drop": (wire.DROP_BLOBS, wire.DropBlobs([BLOB]), b""),
    "drop-ranges": (wire.DROP_RANGES, (PARTITION, 1), b""),
}
READS: dict[str, Call] = {
    "list": (wire.LIST, wire.ListCall(RANGE, 0, ANY, b"", b"", b"", b"", 9, reverse=False), b""),
    "load": (wire.RANGE_LOAD, (RANGE,), b""),
    "get": (wire.GET_BLOB, wire.GetBlob(BLOB, 0, 0, 9), b""),
    "references": (wire.REFERENCES, (0, False, b""), b""),
}


class DecayingIndex(MemoryIndex):
    """An index that is damaged after `reads_left` more reads."""

    reads_left = 1 << 30

    def _count_read(self) -> None:
        self.reads_left -= 1
        if self.reads_left < 0:
            raise Corrupt(BAD_ROW, "injected")

    def get(self, key: bytes) -> bytes | None:
        self._count_read()
        return super().get(key)

    def scan(
        self, start: bytes, end: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        self._count_read()
        return super().scan(start, end, reverse=reverse)


@pytest.fixture(autouse=True)
def _scans_take_several_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing.Pager.step, "__defaults__", (2,))
    monkeypatch.setattr(hidden_counts.HiddenCounts.step, "__defaults__", (2,))
    monkeypatch.setattr(ring_calls, "is_member", lambda *_: False)  # Permits DROP_RANGES.


async def filled_node(world: World) -> Node:
    node = await Node(world, DecayingIndex()).start()
    await node.accept(b"name", ballot(1), PARTS, flags=wire.LIVE | wire.HAS_BLOBS)
    for name in (b"a", b"b", b"c", b"d"):
        await node.accept(name, ballot(1), (b"", b""), flags=wire.TOMBSTONE)
    await node.put_blob(BLOB, DATA)
    return node


async def status_of(node: Node, call: Call) -> int:
    return (await asyncio.wait_for(node.call(*call), 60)).status


@pytest.mark.parametrize("name", WRITES | READS)
def test_index_damage_at_any_step_gets_a_reply_and_a_rebuild(name: str) -> None:
    call = (WRITES | READS)[name]

    async def reaches_damage(reads: int, world: World) -> bool:
        node = await filled_node(world)
        node.index.reads_left = reads
        status = await status_of(node, call)
        await asyncio.sleep(1)
        if node.index.reads_left >= 0:
            assert status == wire.OK
            return False
        assert status in {wire.OK, wire.FAILED}
        if status == wire.OK:  # The write was durable first, so a later call reports the damage.
            assert await status_of(node, READS["get"]) == wire.FAILED
        assert node.index.distrusted
        await node.restart()
        assert await status_of(node, call) in {wire.OK, wire.REFUSED}
        return True

    assert next(n for n in itertools.count() if not run(partial(reaches_damage, n))) > 0


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC])
@pytest.mark.parametrize("name", WRITES)
def test_failed_write_is_reported_and_loses_nothing(name: str, number: int) -> None:
    async def main(world: World) -> None:
        node = await filled_node(world)
        node.disk_state.write_errno = number
        assert await status_of(node, WRITES[name]) in {wire.FAILED, wire.FULL}
        node.disk_state.write_errno = 0
        if number == errno.EIO:
            await node.restart(power_loss=True)
        assert (await node.read(b"name")).body == BODY
        assert (await node.get_blob(BLOB)).body == DATA
        assert await status_of(node, WRITES[name]) == wire.OK

    run(main)


def test_damaged_row_does_not_hide_an_acknowledged_write_of_the_same_group() -> None:
    """The scan resumes after its fence is written, and before the accept is indexed."""

    async def main(world: World) -> None:
        node = await filled_node(world)
        with failing(node.index, "scan", Corrupt(BAD_ROW, "injected")):
            calls = status_of(node, WRITES["scan"]), status_of(node, WRITES["accept"])
            assert list(await asyncio.gather(*calls)) == [wire.FAILED, wire.OK]
        assert (await node.read(b"name", stage=1)).status == wire.FAILED
        await node.restart()
        state = wire.decode_replica_state((await node.read(b"name", stage=1)).head)
        assert state.ballot == ACCEPT.ballot

    run(main)


def test_repeated_fence_finishes_a_purge_that_ran_out_of_space() -> None:
    async def main(world: World) -> None:
        node = await filled_node(world)
        with failing(SimFile, "append_synced", OSError(errno.ENOSPC, "injected"), call=2):
            assert await status_of(node, WRITES["retire"]) == wire.OK
            await asyncio.sleep(1)
        assert node.device.register_count == 5
        assert await status_of(node, WRITES["retire"]) == wire.OK
        await asyncio.sleep(1)
        assert node.device.register_count == 0

    run(main)


def test_index_damage_at_admission_stops_only_the_device() -> None:
    async def main(world: World) -> None:
        node = await filled_node(world)
        node.index.reads_left = 0
        node.server.serve(node.device)
        assert node.device.broken

    run(main)


@pytest.mark.parametrize("call", [WRITES["read-many"], READS["references"]], ids=["many", "sweep"])
@pytest.mark.parametrize("unreadable", [False, True])
def test_damaged_record_is_never_sent(call: Call, unreadable: bool) -> None:
    async def main(world: World) -> None:
        node = await filled_node(world)
        if unreadable:
            node.disk_state.unreadable[segment_path(1)] = range(4096)
        else:
            node.flip(PARTS[1])
        assert await status_of(node, call) in {wire.CORRUPT, wire.FAILED}

    run(main)


def test_blob_with_a_damaged_head_has_no_location(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimDisk, "shared_path", lambda _, path: path)

    async def main(world: World) -> None:
        node, call = await filled_node(world), (wire.LOCATE_BLOB, (BLOB, 0), b"")
        assert await status_of(node, call) == wire.OK
        node.flip(BLOB)
        assert await status_of(node, call) == wire.ABSENT

    run(main)


def test_rolled_back_device_that_cannot_store_its_doubt_stops_voting() -> None:
    async def main(world: World) -> None:
        node, floor = await filled_node(world), mark_on_all_replicas(ballot(5))
        node.disk_state.write_errno = errno.ENOSPC
        assert await status_of(node, (wire.FLOOR, (RANGE, ANY, floor, floor), b"")) == wire.FAILED
        assert (await node.read(b"name")).status == wire.FAILED

    run(main)


def test_device_stays_in_doubt_until_the_end_of_its_resync_is_stored() -> None:
    async def main(world: World) -> None:
        node = await filled_node(world)
        node.device.begin_doubt()
        doubt = node.device.state.doubt
        assert await status_of(node, (wire.RELEARNED, (doubt - 1,), b"")) == wire.REFUSED
        node.disk_state.write_errno = errno.ENOSPC
        assert await status_of(node, (wire.RELEARNED, (doubt,), b"")) == wire.FULL
        assert node.device.state.doubt == doubt

    run(main)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_device_that_cannot_store_its_state_is_not_served(
    is_replaced: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ring_calls, "_is_unexpectedly_empty", lambda *_: is_replaced)

    async def main(world: World) -> None:
        with failing(device_module, "save_state", EIO):
            node = await Node(world).start()
        assert (await node.read(b"name")).status == wire.FAILED
        assert node.device.log.failed is not None

    run(main)


def test_ring_is_installed_only_if_it_is_intact_and_stored() -> None:
    async def main(world: World) -> None:
        node, epoch = await Node(world).start(), build(DRAFT, WITHOUT_DEVICE).epoch
        ring = encode_epoch(epoch)
        assert await status_of(node, (wire.PUSH_RING, None, ring[:-1])) == wire.BAD
        with failing(node.server.ring.placement, "_persist", EIO):
            assert await status_of(node, (wire.PUSH_RING, None, ring)) == wire.FAILED
        assert node.server.frames.epoch == 1
        assert await status_of(node, (wire.PUSH_RING, None, ring)) == wire.OK
        assert node.server.frames.epoch == epoch.number

    run(main)


def test_index_damage_on_one_device_does_not_block_a_ring_change() -> None:
    async def main(world: World) -> None:
        node, epoch = await filled_node(world), build(DRAFT, WITHOUT_DEVICE).epoch
        node.index.reads_left = 0
        assert await status_of(node, (wire.PUSH_RING, None, encode_epoch(epoch))) == wire.OK
        assert (node.index.distrusted, node.server.devices) == (True, {})

    run(main)


VOTES: list[Call] = [
    WRITES["prepare"],
    WRITES["series"],
    (wire.READ, wire.Read(RANGE, b"name", 0, wire.WANT_ALL, 0), b""),
    (wire.LIST, wire.ListCall(RANGE, 0, 0, b"", b"", b"", b"", 9, reverse=False), b""),
    (wire.STATS, wire.StatsCall([RANGE], [0]), b""),
    (wire.PENDING_CHANGES, (9, b"", RANGE, 0, 0), b""),
]


def test_device_in_doubt_rejects_every_vote() -> None:
    async def main(world: World) -> None:
        node = await filled_node(world)
        node.device.begin_doubt()
        assert {await status_of(node, call) for call in VOTES} == {wire.FAILED}

    run(main)


def test_batched_read_for_an_older_ring_gets_no_vote() -> None:
    async def main(world: World) -> None:
        node = await filled_node(world)
        node.saved_epoch = build(DRAFT, None).epoch  # Its ranges have config 1.
        await node.restart()
        reads = [wire.Read(RANGE, b"name", 0, wire.WANT_BALLOT, config) for config in (0, 1)]
        votes = read_wire.decode_votes((await node.call(wire.READ_BATCH, reads)).body)
        assert votes == [None, node.device.register(RANGE, b"name").ballot]

    run(main)


def test_calls_for_an_older_ring_write_nothing() -> None:
    async def main(world: World) -> None:
        node = await filled_node(world)
        node.saved_epoch = build(DRAFT, None).epoch  # Its ranges have config 1.
        await node.restart()
        calls = [
            *VOTES,
            WRITES["accept"],
            WRITES["accept-all"],
            (wire.FENCE, (RANGE, 1, 0), b""),
            (wire.FLOOR, (RANGE, 0, ballot(5)), b""),
            (wire.RECLAIM, (RANGE, 0, [(b"a", ballot(1))]), b""),
            (wire.DROP_PIECES, ([(BLOB, 0)],), b""),
        ]
        position = node.device.log.position
        assert {await status_of(node, call) for call in calls} == {wire.OLD_RING}
        assert await status_of(node, (wire.DROP_RANGES, (PARTITION, 2), b"")) == wire.NEW_RING
        assert node.device.log.position == position

    run(main)


def test_series_is_not_promised_below_a_floor_or_a_fence() -> None:
    async def main(world: World) -> None:
        node = await filled_node(world)
        await node.call(wire.FLOOR, (RANGE, ANY, ballot(10)))
        assert await status_of(node, WRITES["series"]) == wire.REFUSED
        await node.call(wire.FENCE, (RANGE, 1, ANY))
        assert await status_of(node, WRITES["series"]) == wire.STALE

    run(main)


def test_malformed_head_is_rejected_after_the_fence_is_written() -> None:
    async def main(world: World) -> None:
        node = await filled_node(world)
        call = (wire.ACCEPT_ALL, wire.AcceptAll([wire.encode(ACCEPT), b"junk"]), BODY)
        assert await status_of(node, call) == wire.BAD

    run(main)


def test_failing_callback_keeps_no_other_record_out_of_the_index() -> None:
    async def main(world: World) -> None:
        device, stage = (await filled_node(world)).device, (1).to_bytes(4, "big")
        indexed = world.loop.create_future()
        device.write(FENCE, b"x" * 16, stage, (), lambda _: [].pop())
        device.write(FENCE, b"y" * 16, stage, (), indexed.set_result)
        assert await asyncio.wait_for(indexed, 60) is None
        assert "empty list" in str(world.loop.failures.pop())

    run(main)
