"""Tests of shrinking containers: when their shards merge, and the cost of their listings."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

from objectd.index import listing
from objectd.split_wire import Load
from proxy import expirer
from sim.injection import Patch, inject
from sim.workload import require_absent
from store import shards
from store.history.versions import ATTRIBUTE, ENABLED
from store.record import Draft, ListQuery
from store.register.ranges import Ranges
from store.shards import PARENTS_MAX, TOMBSTONES_MAX, ShardLimits
from tests.unit.store.cloud import A, C, Cloud, now_s, object_name, on_cloud, pieces
from tests.unit.store.store_operations import shard_count

SMALL = ShardLimits(rows=4, lease_s=3.0)
NAMES = [f"log/{number:04}" for number in range(40)]


async def fill(cloud: Cloud, expires_s: int = 0) -> None:
    for name in NAMES:
        draft = Draft("a/b", {}, 0 if name == NAMES[-1] else expires_s, etag="e")
        await cloud.store.put_bytes(object_name(name), b"x", draft)
        await asyncio.sleep(0.2)
    assert await shard_count(cloud) >= 10


async def listed(cloud: Cloud, **query: Any) -> list[str]:
    return [row.name for row in (await cloud.store.list_objects(A, C, ListQuery(**query))).rows]


async def delete(cloud: Cloud) -> None:
    for name in NAMES[:-1]:
        await cloud.store.delete_object(object_name(name))


async def expire(cloud: Cloud) -> None:
    await asyncio.sleep(100)
    links = cloud.cluster.proxies[1]._links
    for target in links.targets:
        await expirer.expire_device(links, cloud.store_of(1), target, now_s(cloud))


async def delete_versions(cloud: Cloud) -> None:
    await cloud.store.update_container(A, C, {ATTRIBUTE: ENABLED})
    await delete(cloud)
    await asyncio.sleep(3)
    assert await shard_count(cloud) >= 10, "keys under a delete marker keep their shards"
    for row in (await cloud.store.list_versions(A, C, ListQuery(end_marker=NAMES[-1]))).rows:
        await cloud.store.delete_version(object_name(row.name), row.summary.version_id)


async def prune_versions(cloud: Cloud) -> None:
    await cloud.store.update_container(A, C, {ATTRIBUTE: ENABLED})
    await delete(cloud)
    for name in NAMES[:-1]:
        await cloud.store.prune_versions(object_name(name), lambda history: history)


@pytest.mark.parametrize("empty", [delete, expire, delete_versions, prune_versions])
def test_emptied_shards_merge_without_a_listing(empty: Callable[[Cloud], Awaitable[None]]) -> None:
    async def scenario(cloud: Cloud) -> None:
        await fill(cloud, now_s(cloud) + 100 if empty is expire else 0)
        await empty(cloud)
        await asyncio.sleep(3)
        assert await shard_count(cloud) == 1
        assert await listed(cloud) == NAMES[-1:]

    on_cloud(scenario, shard_limits=SMALL)


@pytest.mark.parametrize("has_versions", [False, True], ids=["objects", "versions"])
def test_listing_merges_the_empty_shards_of_an_older_release(*, has_versions: bool) -> None:
    async def scenario(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0]._links
        list_rows = cloud.store.list_versions if has_versions else cloud.store.list_objects
        links.is_format_active = lambda version: version < 6
        await fill(cloud)
        await delete(cloud)
        await list_rows(A, C, ListQuery())
        await asyncio.sleep(5)
        before = await cloud.store.get_container(A, C)
        assert len(before.shards) >= 10

        links.is_format_active = lambda _: True
        assert len((await list_rows(A, C, ListQuery(limit=1))).rows) == 1
        await asyncio.sleep(2)
        after = await cloud.store.get_container(A, C)
        assert (len(after.shards), after.stage) == (1, before.stage + 2), "one merge"
        devices = [node.device() for node in cloud.cluster.nodes]
        ranges = [shard.range_id for shard in (*before.shards, *after.shards)]
        stored = sum(
            device.stats(range_id).stored_count for device in devices for range_id in ranges
        )
        assert stored == 3, "only the replicas of one object remain, without tombstones"

    on_cloud(scenario, shard_limits=SMALL)


def test_no_write_fails_or_repeats_during_merges() -> None:
    async def scenario(cloud: Cloud) -> None:
        async def create_and_delete(writer: int) -> None:
            store = cloud.store_of(writer % 2)
            keys = [object_name(f"{number:02}-{writer}") for number in range(12)]
            for _ in range(2):
                for where in keys:
                    await store.put_object(
                        where, pieces(b"x"), lambda _: Draft("a/b", {}), check=require_absent
                    )
                for where in keys:
                    await asyncio.sleep(0.15)
                    await store.delete_object(where)

        writers = (cloud.as_proxy(n % 2, lambda n=n: create_and_delete(n)) for n in range(4))
        await asyncio.gather(*writers)
        assert (await cloud.store.get_container(A, C)).stage > 10
        assert await listed(cloud) == []
        await cloud.store.delete_container(A, C)

    on_cloud(scenario, shard_limits=SMALL)


def test_keys_under_a_delete_marker_split_and_cost_a_listing_little() -> None:
    pages = []

    def count_page(original: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        pages.append(arguments[1])
        return original(*arguments, **options)

    async def scenario(cloud: Cloud) -> None:
        await cloud.store.update_container(A, C, {ATTRIBUTE: ENABLED})
        for name in NAMES:
            await cloud.put(name, b"x")
            await cloud.store.delete_object(object_name(name))
            await asyncio.sleep(0.2)
        await cloud.put("log/0020x", b"x")
        await asyncio.sleep(2)
        assert await shard_count(cloud) >= 10
        with inject({"count": [Patch(Ranges, "page", count_page)]}, ["count"]):
            assert await listed(cloud) == await listed(cloud, reverse=True) == ["log/0020x"]
        assert len(pages) <= 2 * 5, "the empty shards are checked in batches"

    on_cloud(scenario, shard_limits=SMALL)


@pytest.mark.parametrize("versioning", [{}, {ATTRIBUTE: ENABLED}], ids=["tombstones", "markers"])
def test_deleted_names_are_scanned_only_once(versioning: dict[str, str]) -> None:
    """The range is written between the listings, so that no cached page is valid."""
    scanned = []

    def count_rows(original: Callable[..., Any], *arguments: Any, **options: Any) -> Iterator[Any]:
        for row in original(*arguments, **options):
            scanned.append(row)
            yield row

    async def scenario(cloud: Cloud) -> None:
        await cloud.store.update_container(A, C, versioning)
        for number in range(150):
            await cloud.put(f"log/{number:04}", b"x")
            await cloud.store.delete_object(object_name(f"log/{number:04}"))
        for limit in (1, 2, 3):  # Listings rotate over the replicas.
            assert await listed(cloud, limit=limit) == []
        await cloud.put("log/0075", b"x")
        await asyncio.sleep(1)
        with inject({"count": [Patch(listing, "_scan_in_name_order", count_rows)]}, ["count"]):
            assert await listed(cloud, prefix="log/", delimiter="/") == ["log/0075"]
        assert 0 < len(scanned) < 150, "two replicas together scan less than the range"
        versions = (await cloud.store.list_versions(A, C, ListQuery())).rows
        assert len(versions) == (301 if versioning else 1)

    on_cloud(scenario)


@pytest.mark.parametrize(
    ("rows", "position", "run"),
    [
        ([50, 50], 0, range(1)),  # The children of a split stay apart.
        ([25, 25], 0, range(2)),
        ([51, 0, 0], 0, range(0)),
        ([51, 0, 0, 0, 51], 2, range(1, 4)),
        ([40, 0, 0, 0, 20, 20], 1, range(1, 6)),
        ([0] * 2000, 0, range(PARENTS_MAX)),
    ],
)
def test_run_is_half_as_large_as_a_shard_that_splits(
    rows: list[int], position: int, run: range
) -> None:
    loads = {number: Load(count, 0, 0) for number, count in enumerate(rows)}
    assert shards.merge_run(loads, position, ShardLimits(rows=100)) == run


@pytest.mark.parametrize(
    "load", [Load(1, 200, 0), Load(0, 0, 0, tombstones=TOMBSTONES_MAX // 2)], ids=str
)
def test_run_is_also_limited_by_bytes_and_tombstones(load: Load) -> None:
    limits = ShardLimits(record_bytes=1000)
    assert shards.merge_run(dict.fromkeys(range(9), load), 0, limits) == range(2)
