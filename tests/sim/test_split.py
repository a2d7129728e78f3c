"""Scripted histories for the rules that splits and merges share.

Each history returns True if the store behaved correctly. It runs with all rules enabled, and again
with one rule disabled, which must make it return False. Both runs are made with a split and with a
merge.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from core.errors import Full
from core.jump_safe_clock import SECOND_US
from core.limits import MIB
from objectd import wire
from proxy import expirer
from sim.injection import Patch, inject
from store.record import Draft
from store.split.copy import RangeCopy
from tests.sim.split_histories import (
    HISTORIES,
    Change,
    History,
    fill,
    merge,
    parent_of,
    read,
    split,
)
from tests.unit.store.cloud import A, C, Cloud, now_s, object_name, on_cloud


@pytest.mark.parametrize("change", [split, merge])
@pytest.mark.parametrize(("mutant", "history"), HISTORIES)
def test_history_is_correct_only_with_the_rule(
    mutant: str, history: History, change: Change
) -> None:
    scenario = partial(history, change=change)
    assert on_cloud(scenario)
    assert not on_cloud(scenario, broken=frozenset({mutant}))


@pytest.mark.parametrize("change", [split, merge])
def test_expirer_removes_the_copies_of_a_dead_splitter(change: Change) -> None:
    async def scenario(cloud: Cloud) -> None:
        await fill(cloud, change)
        fenced = asyncio.Event()

        async def stall() -> None:
            fenced.set()
            await asyncio.Event().wait()

        cloud.as_proxy(0, lambda: change(cloud, after=stall))
        await fenced.wait()
        cloud.cluster.proxies[0].kill()
        survivor = cloud.store_of(1)
        children = (await survivor.get_container(A, C)).split.children
        assert await cloud.get("z", store=survivor) == b"old"

        links = cloud.cluster.proxies[1]._links
        later_s = links.env.wall_us() // SECOND_US + 200
        for target in links.targets:
            await expirer.expire_device(links, survivor, target, later_s)
        await asyncio.sleep(1)
        for child in children:
            for target in links.index_replicas(child).targets:
                stats = cloud.cluster.nodes[target.device].device().stats(child)
                assert (stats.stage, stats.stored_count) == (wire.RETIRED_STAGE, 0)
        assert await cloud.get("z", store=survivor) == b"old"

    on_cloud(scenario)


def test_expiring_copies_of_a_dead_splitter_do_not_block_the_expirer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(expirer, "BATCH_MAX", 4)

    async def scenario(cloud: Cloud) -> None:
        for number in range(10):
            draft = Draft("a/b", {}, now_s(cloud) + 10, etag="e")
            await cloud.store.put_bytes(object_name(f"o{number}"), b"x", draft)
        task = cloud.as_proxy(0, lambda: split(cloud, before=asyncio.Event().wait))
        await asyncio.sleep(100)
        task.cancel()
        links = cloud.cluster.proxies[1]._links
        for target in links.targets:
            await expirer.expire_device(links, cloud.store_of(1), target, now_s(cloud))
        assert (await cloud.store.get_container(A, C)).split is None

    on_cloud(scenario, nodes=3)


@pytest.mark.parametrize("change", [split, merge])
def test_shard_stays_usable_if_the_disks_fill_during_the_final_copy(change: Change) -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.store.update_container(A, C, {f"meta:k{n}": "v" * 200 for n in range(12)})
        await fill(cloud, change)

        async def fill_disks() -> None:
            await cloud.put("y", bytes(1500))
            for node in cloud.cluster.nodes:
                cloud.fill(node.number, leave_bytes=40 * MIB - node.device().reserved_bytes)

        assert not await change(cloud, before=fill_disks)
        assert await read(cloud, "a") == b"old"
        await cloud.store.delete_object(object_name("a"))

    on_cloud(scenario, nodes=3)


def test_room_is_checked_against_the_scanned_size() -> None:
    """The statistics of a range from data format 2 report a size of zero."""

    async def scenario(cloud: Cloud) -> None:
        for number in range(40):
            await cloud.put(f"o{number}", bytes(8000))
        parent = await parent_of(cloud)
        for node in cloud.cluster.nodes:
            device = node.device()
            device.put_stats(parent, device.stats(parent)._replace(record_bytes=0))
            cloud.fill(node.number, leave_bytes=64 * MIB + 700_000 - device.reserved_bytes)
        with pytest.raises(Full, match="room"):
            await cloud.store.splitter.split(A, C, parent, 2)

    on_cloud(scenario, nodes=3)


@pytest.mark.parametrize(("scan_s", "stage"), [(10, 1), (30, 0)])
def test_slow_split_extends_its_pause_or_does_not_fence(scan_s: int, stage: int) -> None:
    async def slow(original: Callable[..., Any], *arguments: Any) -> Any:
        scanned = await original(*arguments)
        await asyncio.sleep(scan_s)
        return scanned

    async def scenario(cloud: Cloud) -> None:
        await fill(cloud)
        links = cloud.cluster.proxies[1]._links
        cloud.as_proxy(1, lambda: expirer.run_forever(links, cloud.store_of(1)))
        task = cloud.as_proxy(0, lambda: split(cloud))
        while not task.done():
            assert await cloud.get("z", store=cloud.store_of(1)) == b"old"
            await asyncio.sleep(1)
        assert task.result() == bool(stage)
        assert (await cloud.store.get_container(A, C)).stage == stage

    with inject({"slow": [Patch(RangeCopy, "_scan", slow)]}, ["slow"]):
        on_cloud(scenario)
