"""Tests of the reaper's delayed blob deletion and its bounded queue."""

from __future__ import annotations

import asyncio

from core.limits import STRIPE_BYTES
from proxy import expirer
from store import names
from store.objects import reaper
from store.objects.reaper import Reaper
from store.record import Draft, Extent, ObjectRecord
from tests.support.virtual_time import World, run
from tests.unit.store.cloud import Cloud, now_s, object_name, on_cloud


class FakeBlobStore:
    """Fake blob store that records which blobs were dropped and when."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.blobs: list[tuple[float, bytes, int]] = []
        self.touched = 0

    def drop(self, blobs) -> None:
        self.blobs += [(self.loop.time(), blob, policy) for blob, policy in blobs]

    async def touch(self, extents) -> int:
        self.touched += len(extents)
        await asyncio.sleep(0.01)
        return 1


class FakeRegisters:
    """Fake registers that collect the records written to them."""

    def __init__(self) -> None:
        self.records: list[ObjectRecord] = []

    async def mutate(self, register, decide) -> None:
        assert register.range_id == reaper.RETIRED_RANGE
        self.records.append(names.decode_object(decide(None).record))


def record(*numbers: int, shared: bool = False) -> ObjectRecord:
    extents = tuple(Extent(b"%016d" % n, n % 3, 9, 0, 9) for n in numbers)
    return ObjectRecord(1, 9, "e", "a/b", {}, extents, 9, 0, shared)


def test_blobs_are_dropped_only_after_the_delay() -> None:
    """Each blob is dropped with its policy. Shared and inline records drop nothing."""

    async def scenario(world: World) -> None:
        blob_store = FakeBlobStore(world.loop)
        blob_reaper = Reaper(world.env(), blob_store, FakeRegisters(), 900.0)  # type: ignore[arg-type]
        started_s = world.loop.time()
        blob_reaper.retire(record(1, 2))
        blob_reaper.retire(record(7, shared=True))
        blob_reaper.retire(record())
        await asyncio.sleep(600)
        blob_reaper.retire(record(3))
        await asyncio.sleep(299)
        assert blob_store.blobs == []
        await asyncio.sleep(1000)
        times = {blob: at - started_s for at, blob, _ in blob_store.blobs}
        assert times.keys() == {b"%016d" % n for n in (1, 2, 3)}
        assert 900 <= times[b"%016d" % 1] < 902
        assert 1500 <= times[b"%016d" % 3] < 1502
        assert {(blob, policy) for _, blob, policy in blob_store.blobs} == {
            (b"%016d" % n, n % 3) for n in (1, 2, 3)
        }
        assert blob_reaper.queued_bytes == 0

    run(scenario)


def test_queue_is_bounded_and_never_drops_blobs_early() -> None:
    """Beyond the limit, the oldest entries are stored with their earliest deletion time."""
    per_record = 20_000

    async def scenario(world: World) -> None:
        blob_store, registers = FakeBlobStore(world.loop), FakeRegisters()
        blob_reaper = Reaper(world.env(), blob_store, registers, 900.0)  # type: ignore[arg-type]
        started_s = world.env().wall_us() / 1e6
        for number in range(60):
            start = number * per_record
            blob_reaper.retire(record(*range(start, start + per_record)))
            assert blob_reaper.queued_bytes <= reaper.QUEUE_BYTES_MAX
            await asyncio.sleep(1)
        assert registers.records
        assert blob_store.blobs == []
        assert all(900 <= stored.expires_s - started_s <= 962 for stored in registers.records)
        await asyncio.sleep(2000)
        stored_blobs = {blob.blob for stored in registers.records for blob in stored.blobs()}
        assert len(stored_blobs | {blob for _, blob, _ in blob_store.blobs}) == 60 * per_record
        assert blob_reaper.queued_bytes == 0

    run(scenario)


def test_large_object_is_dropped_in_batches() -> None:
    """A huge object takes a few bytes in the queue, and its stripes are dropped over seconds."""

    async def scenario(world: World) -> None:
        blob_store = FakeBlobStore(world.loop)
        blob_reaper = Reaper(world.env(), blob_store, FakeRegisters(), 5.0)  # type: ignore[arg-type]
        size = 10_500 * STRIPE_BYTES
        extents = (Extent(b"f" * 16, 1, size, 0, size),)
        blob_reaper.retire(ObjectRecord(1, size, "e", "a/b", {}, extents, size))
        assert blob_reaper.queued_bytes < 100
        await asyncio.sleep(20)
        assert len({blob for _, blob, _ in blob_store.blobs}) == 10_500
        assert blob_store.blobs[-1][0] - blob_store.blobs[0][0] >= 1.0

    run(scenario)


def test_exiting_proxy_does_not_drop_blobs_early() -> None:
    """It stores its queue, and another proxy's expirer drops the blobs when they are due."""

    async def scenario(cloud: Cloud) -> None:
        def piece_count() -> int:
            return sum(node.device().blob_count for node in cloud.cluster.nodes)

        body = bytes(STRIPE_BYTES + 5)
        stored = await cloud.put("o", body)
        await cloud.put("o", b"new")
        await cloud.store.reaper.flush(2.0)
        cloud.cluster.proxies[0].kill()
        assert piece_count() == 6
        other = cloud.store_of(1)
        assert b"".join([bytes(piece) async for piece in other.read(stored)]) == body
        links = cloud.cluster.proxies[1]._links
        assert links is not None
        await asyncio.sleep(2)
        for wait_s, left in ((5, 6), (1, 0)):
            for target in links.targets:
                await expirer.expire_device(links, other, target, now_s(cloud))
            await asyncio.sleep(wait_s)
            assert piece_count() == left

    on_cloud(scenario)


def test_overwritten_and_deleted_bodies_free_their_space() -> None:
    """Space is freed after the delay, except for blobs that a copy shares."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("a", bytes(20_000))
        await cloud.put("b", bytes(30_000))
        stored = await cloud.store.get_object(object_name("b"))
        await cloud.store.copy_object(stored, object_name("copy"), Draft("a/b", {}))
        await cloud.put("a", bytes(25_000))
        await cloud.store.delete_object(object_name("b"))
        piece_count = sum(node.device().blob_count for node in cloud.cluster.nodes)
        assert piece_count == 9
        await asyncio.sleep(10)
        assert sum(node.device().blob_count for node in cloud.cluster.nodes) == 6
        assert await cloud.get("copy") == bytes(30_000)
        assert await cloud.get("a") == bytes(25_000)

    on_cloud(scenario)
