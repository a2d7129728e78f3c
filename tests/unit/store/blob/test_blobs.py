"""Tests of blobs on stopped, paused, full and corrupt devices.

Failures may add latency but must never return wrong data.
"""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import pytest

from core.errors import Corrupt, Full, Unavailable
from core.limits import MIB, STRIPE_BYTES
from objectd import wire
from objectd.device import FULL_RESERVE_BYTES
from store.blob.hedged_read import HEDGE_S
from store.device_health import FULL_FOR_S
from store.record import Draft, ObjectName
from tests.support.local_cluster import LocalCluster
from tests.unit.store.cloud import Cloud, object_name, on_cloud, pieces

DATA = random.Random(5).randbytes(STRIPE_BYTES + 300_000)
CONTAINERS = ("photos", "coded")


def blob_ids(stored) -> list[bytes]:
    return [extent.blob for extent in stored.record.manifest]


@pytest.mark.parametrize("container", CONTAINERS)
def test_stopped_node_is_invisible_to_clients(container: str) -> None:
    """Pieces go to handoffs, and every body is readable with any one node down."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("before", DATA, container)
        for number in range(4):
            cloud.kill(number)
            assert await cloud.get("before", container) == DATA
            stored = await cloud.put(f"during {number}", DATA, container)
            assert await cloud.get(f"during {number}", container) == DATA
            await asyncio.sleep(2)
            assert all(len(cloud.copies(blob)) == 3 for blob in blob_ids(stored))
            cloud.cluster.nodes[number].start()
            await asyncio.sleep(2)

    on_cloud(scenario)


@pytest.mark.parametrize("container", CONTAINERS)
def test_paused_node_delays_only_the_first_read(container: str) -> None:
    """Its connections stay open, so only a timeout reveals it. Later reads try it last."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", DATA, container)
        _, normal_s = await cloud.timed(cloud.get("o", container))
        for number in range(4):
            cloud.pause(number)
            body, first_s = await cloud.timed(cloud.get("o", container))
            assert body == DATA
            assert first_s < normal_s + 4 * HEDGE_S
            body, again_s = await cloud.timed(cloud.get("o", container))
            assert body == DATA
            assert again_s < normal_s + 0.2
            cloud.resume()
            await asyncio.sleep(10)

    on_cloud(scenario)


def test_paused_node_barely_slows_small_objects() -> None:
    """Register operations should hedge only occasionally, not on two of every three calls."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", b"small")
        for number in range(4):
            cloud.pause(number)
            await cloud.get("o")
            started_s = cloud.loop.now
            for count in range(20):
                await cloud.put(f"o{count}", b"small")
                assert await cloud.get(f"o{count}") == b"small"
            assert cloud.loop.now - started_s < 1.0
            cloud.resume()
            await asyncio.sleep(5)

    on_cloud(scenario)


@pytest.mark.parametrize("container", CONTAINERS)
def test_paused_node_does_not_cause_unbounded_buffering(container: str) -> None:
    """Pieces that the node does not accept go to a handoff instead of staying queued."""

    async def scenario(cloud: Cloud) -> None:
        cloud.pause(3)
        for number in range(16):
            stored = await cloud.put(f"o{number}", bytes(2 * STRIPE_BYTES), container)
        waiting = [t for t in cloud.cluster.net._transports if t._peer_node == "o3"]
        assert sum(transport.get_write_buffer_size() for transport in waiting) < 40 * MIB
        await asyncio.sleep(3)
        performing = [
            task
            for tasks in cloud.loop.tasks_of.values()
            for task in tasks
            if "_perform" in repr(task)
        ]
        assert len(performing) < 12
        assert all(len(cloud.copies(blob)) >= 3 for blob in blob_ids(stored))

    on_cloud(scenario)


def test_full_device_uses_a_handoff_and_full_cluster_raises() -> None:
    """If too few devices have free space, writes raise Full while reads continue."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("before", DATA)
        cloud.fill(0, leave_bytes=FULL_RESERVE_BYTES)
        stored = await cloud.put("one full", DATA)
        assert all(0 not in cloud.copies(blob) for blob in blob_ids(stored))
        assert all(len(cloud.copies(blob)) >= 2 for blob in blob_ids(stored))
        for number in (1, 2, 3):
            cloud.fill(number, leave_bytes=FULL_RESERVE_BYTES)
        for container in CONTAINERS:
            with pytest.raises(Full):
                await cloud.put("all full", DATA, container)
        with pytest.raises(Full):
            await cloud.put("inline", bytes(5000))
        assert await cloud.get("before") == DATA
        assert await cloud.get("one full") == DATA
        await cloud.store.delete_object(object_name("before"))
        for node in cloud.cluster.nodes:
            node.disk_state.capacity_bytes = 1 << 30
        await cloud.put("room again", DATA)
        assert await cloud.get("room again") == DATA

    on_cloud(scenario)


def test_full_device_is_skipped_until_it_has_space() -> None:
    """The device is retried occasionally and used again once it has free space."""

    async def scenario(cloud: Cloud) -> None:
        cloud.fill(0, leave_bytes=FULL_RESERVE_BYTES)
        server = cloud.cluster.nodes[0].server
        assert server is not None

        def put_count() -> int:
            return server.calls.get(wire.PUT_BLOB, 0)

        for number in range(20):
            await cloud.put(f"o{number}", bytes(STRIPE_BYTES))
        assert 1 <= put_count() <= 3
        cloud.cluster.nodes[0].disk_state.capacity_bytes = 1 << 30
        await asyncio.sleep(FULL_FOR_S + 1)
        before = put_count()
        for number in range(8):
            await cloud.put(f"p{number}", bytes(STRIPE_BYTES))
        assert put_count() >= before + 4

    on_cloud(scenario)


def test_rejected_body_leaves_no_blobs() -> None:
    """Pieces stored before the rejection are deleted."""

    async def scenario(cloud: Cloud) -> None:
        def refuse(_):
            raise Corrupt("BadDigest", "not what was announced")

        with pytest.raises(Corrupt):
            await cloud.store.put_object(object_name("o"), pieces(DATA), refuse)
        for number in (1, 2, 3):
            cloud.fill(number, leave_bytes=FULL_RESERVE_BYTES)
        with pytest.raises(Full):
            await cloud.put("o", DATA)
        await asyncio.sleep(5)
        blob_count = sum(node.device().blob_count for node in cloud.cluster.nodes)
        assert blob_count == 0

    on_cloud(scenario)


@pytest.mark.parametrize(("container", "bearable"), [("photos", 2), ("coded", 1)])
def test_corrupt_pieces_are_never_returned(container: str, bearable: int) -> None:
    """Reads succeed while enough good pieces remain, and raise Corrupt afterwards."""

    async def scenario(cloud: Cloud) -> None:
        body = b"".join(random.Random(n).randbytes(1000) for n in range(100))
        stored = await cloud.put("o", body, container)
        [blob] = blob_ids(stored)
        holders = cloud.copies(blob)
        assert len(holders) == 3
        for count, number in enumerate(holders, start=1):
            for n in range(0, 100, 7):
                cloud.corrupt(number, random.Random(n).randbytes(1000))
                cloud.corrupt(number, random.Random(n).randbytes(1000)[:16])
            for data in cloud.cluster.nodes[number].disk_state.segments():
                at = data.find(blob)
                data[at + 2000] ^= 0xFF
            if count <= bearable:
                assert await cloud.get("o", container) == body
            else:
                with pytest.raises(Corrupt):
                    await cloud.get("o", container)

    on_cloud(scenario)


@pytest.mark.parametrize("container", CONTAINERS)
def test_too_few_nodes_are_reported_quickly(container: str) -> None:
    """Requests fail with Unavailable instead of hanging, and recover with the nodes."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", DATA, container)
        for number in (0, 1, 2):
            cloud.kill(number)
        _, took_s = await cloud.timed(
            asyncio.gather(cloud.get("o", container), return_exceptions=True)
        )
        assert took_s < 5
        with pytest.raises(Unavailable):
            await cloud.put("p", DATA, container)
        for number in (0, 1, 2):
            cloud.cluster.nodes[number].start()
        await asyncio.sleep(3)
        assert await cloud.get("o", container) == DATA

    on_cloud(scenario)


def test_bytes_flipped_on_real_disks_never_reach_a_client(tmp_path: Path) -> None:
    """One device's segment files are corrupted repeatedly, including across a restart."""
    rng = random.Random(11)
    sizes = (0, 100, 8192, 9000, 70_000, 1_000_000, STRIPE_BYTES + 5)
    bodies = {f"o{size}": random.Random(size).randbytes(size) for size in sizes}

    async def read_all(local: LocalCluster) -> None:
        for policy in ("replicated-3", "erasure-2-1", "zfec-2-1"):
            for name, body in bodies.items():
                stored = await local.store.get_object(ObjectName("A", policy, name))
                got = b"".join([bytes(piece) async for piece in local.store.read(stored)])
                assert got == body, (policy, name)

    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:
            for policy in ("replicated-3", "erasure-2-1", "zfec-2-1"):
                await local.store.create_container("A", policy, policy=policy, change={})
                for name, body in bodies.items():
                    target = ObjectName("A", policy, name)
                    await local.store.put_object(target, pieces(body), lambda _: Draft("", {}))
            for _ in range(5):
                for path in (tmp_path / "d2" / "log").glob("*.seg"):
                    with path.open("r+b") as file:
                        for _ in range(40):
                            at = rng.randrange(path.stat().st_size)
                            file.seek(at)
                            byte = file.read(1)[0]
                            file.seek(at)
                            file.write(bytes((byte ^ 1 << rng.randrange(8),)))
                await read_all(local)
            await local.stop(2)
            await local.start(2)
            await read_all(local)

    asyncio.run(scenario())
