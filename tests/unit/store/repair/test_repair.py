"""Tests for repair on real disks: missed or lost data is restored, handoffs drain."""

from __future__ import annotations

import asyncio
import hashlib
import shutil
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path

import pytest

from objectd import maintenance_wire, wire
from objectd.index import rows
from store.container.containers import OBJECTS
from store.layout import layout_of
from store.record import ObjectName
from store.repair.agent import PassResult, heal, run_repair_pass
from store.repair.throttle import Throttle
from tests.support.local_cluster import LocalCluster, wait_for_replies
from tests.unit.store.repair.replicas import (
    ACCOUNT,
    CONTAINERS,
    UNLIMITED_BYTES_S,
    body_of,
    create_containers,
    draft,
    drop,
    pieces,
    repair,
    replicas_match,
    wait_for_all_replicas,
)

SIZES = (10, 5000, 20_000, 300_000, 5_000_000)


async def store_all(cluster: LocalCluster, containers: Iterable[str] = CONTAINERS) -> None:
    for container in containers:
        for size in SIZES:
            object_name = ObjectName(ACCOUNT, container, f"o{size}")
            await cluster.store.put_object(object_name, pieces(body_of(container, size)), draft)


async def read_all(cluster: LocalCluster) -> None:
    for container in CONTAINERS:
        for size in SIZES:
            stored = await cluster.store.get_object(ObjectName(ACCOUNT, container, f"o{size}"))
            parts = [bytes(piece) async for piece in cluster.store.read(stored)]
            assert hashlib.md5(b"".join(parts)).hexdigest() == stored.record.etag


def assert_replicas_match(cluster: LocalCluster) -> None:
    assert replicas_match(cluster)


def run(root: Path, scenario: Callable[[LocalCluster], Awaitable[None]]) -> None:
    async def body() -> None:
        async with LocalCluster(root) as cluster:
            await create_containers(cluster)
            await scenario(cluster)

    asyncio.run(body())


@pytest.mark.parametrize("number", range(4))
def test_restarted_device_receives_missed_writes(tmp_path: Path, number: int) -> None:
    """Repair copies missed registers and pieces and drains the handoffs.

    The next pass finds no work.
    """

    async def scenario(cluster: LocalCluster) -> None:
        await cluster.stop(number)
        await store_all(cluster)
        await cluster.start(number)
        first = await repair(cluster)
        assert first.complete
        assert first.registers + first.blobs > 0
        assert await repair(cluster) == PassResult(0, 0, 0, complete=True)
        assert_replicas_match(cluster)
        for other in range(4):
            if other != number:
                await cluster.stop(other)
                await read_all(cluster)
                await cluster.start(other)
                assert await cluster.cluster.wait_up(5)

    run(tmp_path, scenario)


def test_wiped_device_is_refilled(tmp_path: Path) -> None:
    """Repair restores every register, replica and fragment to an empty replacement disk."""

    async def scenario(cluster: LocalCluster) -> None:
        await store_all(cluster)
        before = cluster.servers[2].devices[2].status()
        await cluster.stop(2)
        shutil.rmtree(cluster.root / "d2")
        await cluster.start(2)
        result = await repair(cluster)
        assert result.complete
        after = cluster.servers[2].devices[2].status()
        # Its last accepts may have arrived after `before` was read.
        assert after.blob_count >= before.blob_count
        assert after.register_count >= before.register_count
        assert_replicas_match(cluster)
        assert await repair(cluster) == PassResult(0, 0, 0, complete=True)
        await cluster.stop(0)
        await read_all(cluster)

    run(tmp_path, scenario)


@pytest.mark.parametrize("container", CONTAINERS)
def test_sweep_begun_on_one_device_does_not_block_its_repair(
    tmp_path: Path, container: str
) -> None:
    """A sweep was interrupted before reaching the peers, and stalls while one is down.

    The device lags in one range and is a replica of it for any range ID, so the first copy from
    each peer is rejected. With more ranges, a peer could learn of the sweep before it is queried,
    and one pass would be enough.
    """

    async def scenario(cluster: LocalCluster) -> None:
        range_id = (await cluster.store._containers.read(ACCOUNT, container)).range_id(OBJECTS)
        lagging = cluster.epoch.primaries(cluster.epoch.partition(range_id), 3)[0].id
        await cluster.stop(lagging)
        await store_all(cluster, [container])
        await cluster.start(lagging)
        assert await cluster.cluster.wait_up(5)
        target = next(
            candidate for candidate in cluster.cluster.targets if candidate.device == lagging
        )
        begin = wire.encode(maintenance_wire.SweepCall(1))
        assert (await target.link.request(wire.BEGIN_SWEEP, lagging, begin)).status == wire.OK
        assert (await repair(cluster)).registers
        assert (await repair(cluster)).registers
        assert await repair(cluster) == PassResult(0, 0, 0, complete=True)
        assert_replicas_match(cluster)

    run(tmp_path, scenario)


def test_missed_deletion_is_not_undone_by_repair(tmp_path: Path) -> None:
    """Repair propagates the tombstone, never the deleted record."""

    async def scenario(cluster: LocalCluster) -> None:
        await store_all(cluster)
        await cluster.stop(1)
        for container in CONTAINERS:
            await cluster.store.delete_object(ObjectName(ACCOUNT, container, "o10"))
        await cluster.start(1)
        await repair(cluster)
        assert_replicas_match(cluster)
        for container in CONTAINERS:
            info = await cluster.store.count_container(ACCOUNT, container)
            assert info.object_count == len(SIZES) - 1

    run(tmp_path, scenario)


def test_unreachable_peer_leaves_the_pass_incomplete(tmp_path: Path) -> None:
    """The pass reports that it could not compare everything, and drops no data."""

    async def scenario(cluster: LocalCluster) -> None:
        await store_all(cluster)
        await cluster.stop(3)
        result = await run_repair_pass(cluster.cluster, cluster.store, Throttle(UNLIMITED_BYTES_S))
        assert not result.complete
        await cluster.start(3)
        assert await cluster.cluster.wait_up(5)
        await read_all(cluster)

    run(tmp_path, scenario)


def test_moved_fragment_is_copied_and_lost_fragment_is_rebuilt(
    tmp_path: Path,
) -> None:
    """A copy reads one piece, and a rebuild reads k pieces once, as counted in calls."""

    async def scenario(cluster: LocalCluster) -> None:
        body = body_of("coded", 3_000_000)
        object_name = ObjectName(ACCOUNT, "coded", "o")
        stored = await cluster.store.put_object(object_name, pieces(body), draft)
        await wait_for_replies(cluster.cluster)
        [extent] = stored.record.manifest
        policy = cluster.cluster.policies[extent.policy]
        primaries = cluster.cluster.blob_targets(extent.blob, policy)
        handoff = next(target for target in cluster.cluster.targets if target not in primaries)
        # Move fragment 0 to another device, as after a ring change.
        await cluster.store.blobs.copy_piece(extent, 0, [primaries[0]], handoff)
        await drop(primaries[0], extent.blob, 0)
        before = blob_read_count(cluster)
        result = await repair(cluster)
        assert (result.blobs, result.handoffs) == (1, 1)
        assert blob_read_count(cluster) - before == 1
        # With two data fragments and one parity fragment, one fragment may be lost.
        await drop(primaries[1], extent.blob, 1)
        before = blob_read_count(cluster)
        result = await repair(cluster)
        assert (result.blobs, result.handoffs) == (1, 0)
        assert blob_read_count(cluster) - before == policy.data
        assert await repair(cluster) == PassResult(0, 0, 0, complete=True)

    run(tmp_path, scenario)


def blob_read_count(cluster: LocalCluster) -> int:
    return sum(server.calls.get(wire.GET_BLOB, 0) for server in cluster.servers.values())


@pytest.mark.parametrize("container", CONTAINERS)
def test_corruption_found_by_a_read_is_repaired_immediately(tmp_path: Path, container: str) -> None:
    """The device reports the damaged piece, and the agent heals it without a full pass."""

    async def scenario(cluster: LocalCluster) -> None:
        body = body_of(container, 300_000)
        object_name = ObjectName(ACCOUNT, container, "o")
        stored = await cluster.store.put_object(object_name, pieces(body), draft)
        await wait_for_replies(cluster.cluster)
        [extent] = stored.record.manifest
        policy = cluster.cluster.policies[extent.policy]
        layout = layout_of(policy, extent.blob_size)
        first = next(cluster.store.blobs._candidates(policy, extent.blob, layout)).device
        if policy.kind == "erasure":
            first = cluster.cluster.blob_targets(extent.blob, policy)[0].device
        for path in (cluster.root / f"d{first}" / "log").iterdir():
            corrupt_blob(path, extent.blob)
        parts = [bytes(piece) async for piece in cluster.store.read(stored)]
        assert b"".join(parts) == body
        device = cluster.servers[first].devices[first]
        assert device.status().damaged == 1
        assert await heal(cluster.cluster, cluster.store, Throttle(UNLIMITED_BYTES_S)) == (1, 0)
        assert device.status().damaged == 0
        assert await repair(cluster) == PassResult(0, 0, 0, complete=True)

    run(tmp_path, scenario)


def corrupt_blob(path: Path, blob: bytes) -> None:
    """Flip one byte of the body that follows the blob ID in the file."""
    data = bytearray(path.read_bytes())
    at = data.find(blob)
    if at >= 0:
        data[at + 3000] ^= 0xFF
        path.write_bytes(bytes(data))


def test_corrupt_register_is_restored(tmp_path: Path) -> None:
    """Reads use the other replicas, and healing restores the register from a majority."""

    async def scenario(cluster: LocalCluster) -> None:
        body = body_of("plain", 5000)
        object_name = ObjectName(ACCOUNT, "plain", "o")
        await cluster.store.put_object(object_name, pieces(body), draft)
        await wait_for_replies(cluster.cluster)
        path = next(
            segment
            for segment in sorted(cluster.root.glob("d*/log/*.seg"))
            if body[:100] in segment.read_bytes()
        )
        data = bytearray(path.read_bytes())
        data[data.find(body[:100]) + 2000] ^= 0x01
        path.write_bytes(bytes(data))
        number = int(path.parent.parent.name[1:])
        device = cluster.servers[number].devices[number]
        for _ in range(20):  # Reads rotate among the replicas.
            stored = await cluster.store.get_object(object_name)
            parts = [bytes(piece) async for piece in cluster.store.read(stored)]
            assert b"".join(parts) == body
            if device.status().damaged:
                break
        assert device.status().damaged == 1
        assert await heal(cluster.cluster, cluster.store, Throttle(UNLIMITED_BYTES_S)) == (1, 0)
        assert device.status().damaged == 0
        assert await repair(cluster) == PassResult(0, 0, 0, complete=True)
        assert_replicas_match(cluster)

    run(tmp_path, scenario)


def test_damage_is_cleared_when_no_other_replica_has_the_register(tmp_path: Path) -> None:
    """No copy exists of a tombstone that all peers purged, or of a value never chosen."""

    async def scenario(cluster: LocalCluster) -> None:
        object_name = ObjectName(ACCOUNT, "plain", "o")
        await cluster.store.put_object(object_name, pieces(b"x"), draft)
        await cluster.store.delete_object(object_name)
        await wait_for_all_replicas(cluster)
        devices = [server.devices[number] for number, server in cluster.servers.items()]
        holders = {
            device.identity.device: (device, key, value)
            for device in devices
            for key, value in device.index.scan(rows.REGISTER_TABLE, b"S")
            if rows.peek_flags(value) & wire.TOMBSTONE
        }
        (first, key, value), *others = holders.values()
        range_id, name = key[1 : 1 + wire.RANGE_BYTES], key[1 + wire.RANGE_BYTES :]
        for device, _, _ in others:
            forgotten = asyncio.get_running_loop().create_future()
            device.reclaim.write_forget(
                range_id, [(name, rows.peek_ballot(value))], forgotten.set_result
            )
            assert await forgotten is None
        first.damage.report_register(range_id, name, rows.unpack_register(value))
        assert first.status().damaged == 1
        assert await heal(cluster.cluster, cluster.store, Throttle(UNLIMITED_BYTES_S)) == (1, 0)
        assert first.status().damaged == 0
        await wait_for_all_replicas(cluster)
        assert await repair(cluster) == PassResult(0, 0, 0, complete=True)
        assert_replicas_match(cluster)

    run(tmp_path, scenario)
