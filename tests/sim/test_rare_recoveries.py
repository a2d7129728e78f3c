"""Recovery paths of the store that need a coincidence which random faults rarely produce."""

from __future__ import annotations

import asyncio
import copy

import pytest

from core.errors import Stale, Unavailable
from objectd.rollback_marker import MarkerValues
from store.record import ListQuery
from store.repair.resync import Resync
from store.split.copy import RangeCopy
from tests.unit.store.cloud import A, C, Cloud, object_name, on_cloud


def test_resync_is_repeated_after_a_ring_change(monkeypatch: pytest.MonkeyPatch) -> None:
    run = Resync.run

    async def work(cloud: Cloud) -> None:
        proxy, device = cloud.cluster.proxies[0], cloud.cluster.nodes[0].device()

        async def run_and_change_ring(resync: Resync) -> bool:
            assert await run(resync)
            epoch = copy.copy(proxy.links.epoch)
            epoch.number, epoch.encoded = epoch.number + 1, None
            return proxy.links.install(epoch)

        device.begin_doubt()
        await proxy.repair()
        await asyncio.sleep(21)
        with monkeypatch.context() as patch:
            patch.setattr(Resync, "run", run_and_change_ring)
            await proxy.repair()
        assert device.state.doubt
        await proxy.repair()
        assert not device.state.doubt

    on_cloud(work, nodes=3)


def test_split_revives_no_name_from_a_restored_replica() -> None:
    async def work(cloud: Cloud) -> None:
        restored = cloud.cluster.nodes[0]
        for name in "abcde":
            await cloud.put(name, b"x")
        await asyncio.sleep(1)
        old_disk = restored.disk_state.copy()
        await cloud.store.delete_object(object_name("e"))
        [parent] = (await cloud.store._containers.read(A, C)).object_ranges
        for _ in range(2):
            await asyncio.sleep(1)
            await cloud.cluster.proxies[0].reclaim(0)
        assert restored.device().register(parent, b"e") is None
        restored.restore_copy(old_disk)
        restored._open_count, restored._marker_values = 0, MarkerValues()  # The whole machine.
        restored.start()
        await asyncio.sleep(1)
        cloud.kill(1)
        with pytest.raises(Unavailable):
            await RangeCopy(cloud.cluster.proxies[0].links, (A, C), parent).survey(0)
        with pytest.raises(Unavailable):
            await cloud.store.splitter.split(A, C, parent, 2)
        cloud.cluster.nodes[1].start()
        await asyncio.sleep(70)
        page = await cloud.store.list_objects(A, C, ListQuery())
        assert [row.name for row in page.rows] == list("abcd")

    on_cloud(work, nodes=3)


def test_container_that_keeps_changing_is_reported_as_contended(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def work(cloud: Cloud) -> None:
        containers = cloud.store._containers

        async def meet_a_fence(*_: object) -> None:
            raise Stale((await containers.read(A, C)).record.stage + 1)

        with pytest.raises(Unavailable, match="modified concurrently"):
            await containers.with_handle(A, C, meet_a_fence)
        monkeypatch.setattr(containers, "_delete_fenced", meet_a_fence)
        with pytest.raises(Unavailable, match="modified concurrently"):
            await cloud.store.delete_container(A, C)
        await cloud.put("o", b"x")
        assert await cloud.get("o") == b"x"

    on_cloud(work)
