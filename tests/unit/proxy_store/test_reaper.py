"""Blobs of replaced versions go when nobody can be reading them, and a flood cannot fill the memory."""

from __future__ import annotations

import asyncio

from core.limits import STRIPE_BYTES
from proxy import expirer
from store import names, reaper
from store.reaper import Reaper
from store.record import Draft, Extent, ObjectRecord
from tests.support.virtual_time import World, run
from tests.unit.proxy_store.cloud import Cloud, now_s, on_cloud, where


class Drops:
    """Remembers what was dropped, and when."""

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


class Written:
    """Registers that remember the records that they were given."""

    def __init__(self) -> None:
        self.records: list[ObjectRecord] = []

    async def mutate(self, register, decide) -> None:
        assert register.range_id == reaper.RETIRED_RANGE
        self.records.append(names.decode_object(decide(None).record))


def record(*numbers: int, shared: bool = False) -> ObjectRecord:
    extents = tuple(Extent(b"%016d" % n, n % 3, 9, 0, 9) for n in numbers)
    return ObjectRecord(1, 9, "e", "a/b", {}, extents, 9, 0, shared)


def test_blobs_go_after_the_delay_and_not_before() -> None:
    """Each with its policy; shared and inline records have none to give."""

    async def work(world: World) -> None:
        drops = Drops(world.loop)
        made = Reaper(world.env(), drops, Written(), 900.0)  # type: ignore[arg-type]
        began = world.loop.time()
        made.retire(record(1, 2))
        made.retire(record(7, shared=True))
        made.retire(record())
        await asyncio.sleep(600)
        made.retire(record(3))
        await asyncio.sleep(299)
        assert drops.blobs == []
        await asyncio.sleep(1000)
        times = {blob: at - began for at, blob, _ in drops.blobs}
        assert times.keys() == {b"%016d" % n for n in (1, 2, 3)}
        assert 900 <= times[b"%016d" % 1] < 902
        assert 1500 <= times[b"%016d" % 3] < 1502
        assert {(blob, policy) for _, blob, policy in drops.blobs} == {
            (b"%016d" % n, n % 3) for n in (1, 2, 3)
        }
        assert made.queued_bytes == 0

    run(work)


def test_a_flood_is_bounded_and_takes_nothing_before_its_time() -> None:
    """Beyond the limit the oldest are written down, with the time at which they may go."""
    per_record = 20_000

    async def work(world: World) -> None:
        drops, written = Drops(world.loop), Written()
        made = Reaper(world.env(), drops, written, 900.0)  # type: ignore[arg-type]
        began_s = world.env().wall_us() / 1e6
        for number in range(60):
            start = number * per_record
            made.retire(record(*range(start, start + per_record)))
            assert made.queued_bytes <= reaper.QUEUE_BYTES_MAX
            await asyncio.sleep(1)
        assert written.records
        assert drops.blobs == []
        assert all(900 <= one.expires_s - began_s <= 962 for one in written.records)
        await asyncio.sleep(2000)
        named = {blob.blob for one in written.records for blob in one.blobs()}
        assert len(named | {blob for _, blob, _ in drops.blobs}) == 60 * per_record
        assert made.queued_bytes == 0

    run(work)


def test_a_large_object_goes_a_batch_at_a_time() -> None:
    """Terabytes are a few bytes in the queue, and their stripes are dropped over seconds."""

    async def work(world: World) -> None:
        drops = Drops(world.loop)
        made = Reaper(world.env(), drops, Written(), 5.0)  # type: ignore[arg-type]
        size = 10_500 * STRIPE_BYTES
        extents = (Extent(b"f" * 16, 1, size, 0, size),)
        made.retire(ObjectRecord(1, size, "e", "a/b", {}, extents, size))
        assert made.queued_bytes < 100
        await asyncio.sleep(20)
        assert len({blob for _, blob, _ in drops.blobs}) == 10_500
        assert drops.blobs[-1][0] - drops.blobs[0][0] >= 1.0

    run(work)


def test_a_proxy_that_ends_takes_no_blobs_from_readers_of_others() -> None:
    """It writes down what waits; the expirer of another one drops it when the time has come, and not before."""

    async def work(cloud: Cloud) -> None:
        def held() -> int:
            return sum(node.device().blob_count for node in cloud.cluster.nodes)

        body = bytes(STRIPE_BYTES + 5)
        found = await cloud.put("o", body)
        await cloud.put("o", b"new")
        await cloud.store.reaper.flush(2.0)
        cloud.cluster.proxies[0].kill()
        assert held() == 6
        other = cloud.store_of(1)
        assert b"".join([bytes(one) async for one in other.read(found)]) == body
        links = cloud.cluster.proxies[1]._links
        assert links is not None
        await asyncio.sleep(2)
        for wait_s, left in ((5, 6), (1, 0)):
            for target in links.targets:
                await expirer.expire_device(links, other, target, now_s(cloud))
            await asyncio.sleep(wait_s)
            assert held() == left

    on_cloud(work)


def test_overwritten_and_deleted_bodies_give_their_space_back() -> None:
    """After the delay; what a copy shares stays."""

    async def work(cloud: Cloud) -> None:
        await cloud.put("a", bytes(20_000))
        await cloud.put("b", bytes(30_000))
        found = await cloud.store.get_object(where("b"))
        await cloud.store.copy_object(found, where("copy"), Draft("a/b", {}))
        await cloud.put("a", bytes(25_000))
        await cloud.store.delete_object(where("b"))
        held = sum(node.device().blob_count for node in cloud.cluster.nodes)
        assert held == 9
        await asyncio.sleep(10)
        assert sum(node.device().blob_count for node in cloud.cluster.nodes) == 6
        assert await cloud.get("copy") == bytes(30_000)
        assert await cloud.get("a") == bytes(25_000)

    on_cloud(work)
