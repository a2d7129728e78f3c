"""Tests for a device's inventory: partition tallies and paged listings."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import msgspec

from core.checksum import block_sums
from objectd import maintenance_wire, wire
from objectd.device import Device
from objectd.index import rows
from tests.model.device_state import check_tallies
from tests.support.virtual_time import World, run
from tests.unit.objectd.node import Node, ballot, body_parts

PARTITIONS = 4  # The test node has part power 2.


def on_node(scenario: Any) -> None:
    async def main(world: World) -> None:
        await scenario(await Node(world).start())

    run(main)


async def put(node: Node, blob: bytes, *, fragment: int = 0, policy: int = 0) -> None:
    data = blob * 10
    head = wire.PutBlob(blob, fragment, bytes(16), len(data), block_sums(data), policy)
    assert (await node.call(wire.PUT_BLOB, head, data)).status == wire.OK


async def tallies(node: Node, limit: int = 3) -> list[maintenance_wire.PiecesRow]:
    """Return all fragment tallies, fetched in pages of `limit` rows."""
    all_rows: list[maintenance_wire.PiecesRow] = []
    while True:
        call = maintenance_wire.PartitionsCall(all_rows[-1].key if all_rows else b"", limit)
        page = maintenance_wire.decode_pieces((await node.call(wire.PARTITIONS, call)).body)
        all_rows += page
        if len(page) < limit:
            return all_rows


async def range_tallies(node: Node) -> list[maintenance_wire.RangeTallyRow]:
    all_rows: list[maintenance_wire.RangeTallyRow] = []
    while True:
        call = maintenance_wire.PartitionsCall(all_rows[-1].key if all_rows else b"", 2)
        page = maintenance_wire.decode_range_tallies(
            (await node.call(wire.RANGE_PARTITIONS, call)).body
        )
        all_rows += page
        if len(page) < 2:
            return all_rows


def random_ids(count: int) -> list[bytes]:
    rng = random.Random(count)
    return [rng.randbytes(16) for _ in range(count)]


def test_fragment_tallies_match_stored_fragments() -> None:
    """Tallies are per policy, partition and fragment. The digest covers only blob IDs."""

    async def scenario(node: Node) -> None:
        for blob in random_ids(20):
            await put(node, blob, fragment=1, policy=1)
            await put(node, blob, fragment=2, policy=1)
        await put(node, bytes(16))
        rows_found = await tallies(node)
        assert [row.key for row in rows_found] == sorted(row.key for row in rows_found)
        assert {(row.policy, row.fragment) for row in rows_found} == {(1, 1), (1, 2), (0, 0)}
        by_key = {(row.policy, row.partition, row.fragment): row for row in rows_found}
        for partition in range(PARTITIONS):
            blobs = [blob for blob in random_ids(20) if node.device.partition_of(blob) == partition]
            for fragment in (1, 2):
                row = by_key[1, partition, fragment]
                assert (row.pieces, row.size_bytes) == (len(blobs), 160 * len(blobs))
                assert row.digest == rows.xor_digests(bytes(16), *map(rows.piece_digest, blobs))
        check_tallies(node.device)

    on_node(scenario)


def test_tallies_stay_correct_after_rewrite_drop_and_rebuild() -> None:
    """A power loss rebuilds the whole index. An empty tally has no row."""

    async def scenario(node: Node) -> None:
        blobs = random_ids(12)
        for blob in blobs:
            await put(node, blob)
            await put(node, blob)
        before = await tallies(node)
        assert sum(row.pieces for row in before) == 12
        await node.call(wire.DROP_BLOBS, wire.DropBlobs(blobs[:6]))
        half = await tallies(node)
        assert sum(row.pieces for row in half) == 6
        for power_loss in (False, True):
            await node.restart(power_loss=power_loss)
            assert await tallies(node) == half
            check_tallies(node.device)
        await node.call(wire.DROP_BLOBS, wire.DropBlobs(blobs))
        assert await tallies(node) == []

    on_node(scenario)


def test_range_tallies_change_with_every_record_and_fence() -> None:
    """A new ballot, tombstone or stage changes the digest. Equal contents give equal rows."""

    async def scenario(node: Node) -> None:
        device = node.device
        for number in range(30):
            await accept(device, b"%016d" % number, b"n", number + 1)
        first = await range_tallies(node)
        assert sum(row.ranges for row in first) == sum(row.registers for row in first) == 30
        for change in (
            accept(device, b"%016d" % 3, b"n", 100),
            accept(device, b"%016d" % 3, b"m", 101, flags=0),
        ):
            await change
            current = await range_tallies(node)
            assert current != first
            first = current
        fence = await node.call(wire.FENCE, wire.Fence(b"%016d" % 3, 7, wire.ANY_CONFIG))
        assert fence.status == wire.OK
        assert await range_tallies(node) != first
        await node.call(wire.FENCE, wire.Fence(b"%016d" % 77, 7, wire.ANY_CONFIG))
        current = await range_tallies(node)
        assert sum(row.ranges for row in current) == 31
        assert sum(row.registers for row in current) == 31
        await node.restart(power_loss=True)
        assert await range_tallies(node) == current
        check_tallies(node.device)

    on_node(scenario)


async def accept(
    device: Device, range_id: bytes, name: bytes, clock: int, *, flags: int = wire.LIVE
) -> None:
    head, body = Node.accept_call(name, ballot(clock), body_parts(clock), flags=flags)
    call = msgspec.structs.replace(head, range_id=range_id)
    done: asyncio.Future[OSError | None] = asyncio.get_running_loop().create_future()
    device.write_register(call, body, done.set_result)
    assert await done is None


def test_blobs_and_ranges_are_paged_by_partition() -> None:
    """Each item appears exactly once, in the same order as in an unfiltered listing."""

    async def scenario(node: Node) -> None:
        blobs = random_ids(40)
        for number, blob in enumerate(blobs):
            await put(node, blob, policy=number % 2)
            await accept(node.device, blob, b"n", 5)
        walked: list[bytes] = []
        for partition in range(PARTITIONS):
            partition_blobs = {
                blob for blob in blobs if node.device.partition_of(blob) == partition
            }
            for policy in (0, 1):
                actual = await list_blobs(node, partition, policy)
                expected = [
                    b for n, b in enumerate(blobs) if n % 2 == policy and b in partition_blobs
                ]
                assert actual == sorted(expected)
            walked += await list_blobs(node, partition, None)
            ranges = await list_ranges(node, partition)
            assert ranges == sorted(partition_blobs)
        assert walked == await list_blobs(node, None, None)
        assert len(walked) == 40
        assert await list_ranges(node, None) == walked

    on_node(scenario)


async def list_blobs(node: Node, partition: int | None, policy: int | None) -> list[bytes]:
    after, blob_ids = b"", []
    while True:
        call = maintenance_wire.BlobsCall(after, 3, partition, policy)
        page = maintenance_wire.decode_blobs((await node.call(wire.BLOBS, call)).body)
        assert all(row.size == 160 for row in page)
        blob_ids += [row.blob for row in page]
        if len(page) < 3:
            return blob_ids
        after = page[-1].blob + bytes((page[-1].fragment,))


async def list_ranges(node: Node, partition: int | None) -> list[bytes]:
    after, range_ids = b"", []
    while True:
        call = maintenance_wire.RangesCall(after, 3, partition)
        page = maintenance_wire.decode_ranges((await node.call(wire.RANGES, call)).body)
        range_ids += [row.range_id for row in page]
        if len(page) < 3:
            return range_ids
        after = page[-1].range_id
