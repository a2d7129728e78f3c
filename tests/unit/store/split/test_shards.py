"""Tests of sharded containers: when they split, and that clients notice nothing."""

from __future__ import annotations

import asyncio
import itertools
import random

import pytest

from core.errors import Conflict, PreconditionFailed
from core.limits import GIB, MIB
from objectd import wire
from objectd.index import rows
from objectd.split_wire import Load
from proxy import expirer
from sim.workload import require_absent
from store import shards
from store.history.versions import ATTRIBUTE, ENABLED
from store.record import PARTS, UPLOADS, Draft, ListQuery
from store.shards import ShardLimits
from tests.unit.store.cloud import A, C, Cloud, now_s, object_name, on_cloud, pieces
from tests.unit.store.store_operations import shard_count

SMALL = ShardLimits(rows=4, lease_s=3.0)
LONG = "a/" + "x" * 600
NAMES = ["".join(parts) for size in (1, 2, 3) for parts in itertools.product("a/é", repeat=size)]
NAMES += [LONG + suffix for suffix in ("1", "2", "/3", "4", "5", "6")]


def test_every_listing_equals_that_of_an_unsplit_container() -> None:
    async def scenario(cloud: Cloud) -> None:
        rng = random.Random(1)
        plain = cloud.store_of(1)
        plain.records.monitor = None
        for name in rng.sample(NAMES, len(NAMES)):
            await cloud.put(name, b"x")
            await cloud.put(name, b"x", "coded", plain)
            await asyncio.sleep(0.3)
        assert await shard_count(cloud) >= 8
        for name in sorted(NAMES)[20:30]:  # Some shards become empty.
            await cloud.store.delete_object(object_name(name))
            await plain.delete_object(object_name(name, "coded"))
        bounds = ["", "", *NAMES]
        for _ in range(400):
            query = ListQuery(
                rng.choice(["", "", "a", "a/", "/", "é", LONG]),
                rng.choice(["", "/", "é"]),
                rng.choice(bounds) * rng.randrange(2),
                rng.choice(bounds) * rng.randrange(2),
                rng.choice([0, 1, 2, 3, 5, 100]),
                reverse=rng.random() < 0.3,
            )
            pages = [await cloud.store.list_objects(A, name, query) for name in (C, "coded")]
            sharded, unsplit = (([row.name for row in page.rows], page.truncated) for page in pages)
            assert sharded == unsplit, query
        listed = (await cloud.store.list_containers(A, ListQuery())).rows
        assert [row.info.object_count for row in listed] == [len(NAMES) - 10] * 2

    on_cloud(scenario, shard_limits=SMALL)


def test_no_write_fails_or_repeats_during_splits() -> None:
    async def scenario(cloud: Cloud) -> None:
        async def create(writer: int) -> None:
            store = cloud.store_of(writer % 2)
            for number in range(15):
                where = object_name(f"{number * 7 % 15:02}-{writer}")
                draft = Draft("a/b", {})
                await store.put_object(
                    where, pieces(b"x"), lambda _, d=draft: d, check=require_absent
                )
                part = where._replace(space=PARTS)
                await store.put_object(part, pieces(b"x"), lambda _, d=draft: d)
                await store.discard_objects(A, C, [part.name], space=PARTS)

        await asyncio.gather(*(cloud.as_proxy(n % 2, lambda n=n: create(n)) for n in range(6)))
        assert await shard_count(cloud) > 4
        assert (await cloud.store.count_container(A, C)).object_count == 90
        assert not (await cloud.store.list_objects(A, C, ListQuery(), space=PARTS)).rows
        with pytest.raises(PreconditionFailed):
            await cloud.store.put_bytes(
                object_name("00-0"), b"x", Draft("a/b", {}, etag="e"), check=require_absent
            )
        with pytest.raises(Conflict):
            await cloud.store.delete_container(A, C)

    on_cloud(scenario, shard_limits=SMALL)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_no_versioned_write_fails_during_splits(seed: int) -> None:
    """A split also interrupts the writes of version pages, although those are not sharded."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.store.update_container(A, C, {ATTRIBUTE: ENABLED})

        async def write(writer: int) -> None:
            store = cloud.store_of(writer % 2)
            store.pages.page_entries = 2
            for number in range(12):
                await cloud.put(f"key{writer}", b"x", store=store)
                await cloud.put(f"z{number}-{writer}", b"x", store=store)

        await asyncio.gather(*(cloud.as_proxy(n % 2, lambda n=n: write(n)) for n in range(6)))
        assert await shard_count(cloud) > 2
        assert len((await cloud.store.list_versions(A, C, ListQuery(prefix="key"))).rows) == 72

    on_cloud(scenario, seed, shard_limits=SMALL)


def test_objects_and_uploads_of_a_sharded_container_expire() -> None:
    async def scenario(cloud: Cloud) -> None:
        draft = Draft("a/b", {}, now_s(cloud) + 30)
        for where in [*map(object_name, "abcdefgh"), object_name("u")._replace(space=UPLOADS)]:
            await cloud.store.put_object(where, pieces(b"x"), lambda _: draft)
            await asyncio.sleep(1)
        assert await shard_count(cloud) > 1
        await asyncio.sleep(30)
        links = cloud.cluster.proxies[0]._links
        for target in links.targets:
            await expirer.expire_device(links, cloud.store, target, now_s(cloud))
        assert not (await cloud.store.list_objects(A, C, ListQuery(), space=UPLOADS)).rows
        await cloud.store.delete_container(A, C)

    on_cloud(scenario, shard_limits=SMALL)


def test_split_container_keeps_storing_bodies_inline() -> None:
    async def scenario(cloud: Cloud) -> None:
        for name in "abcdefghijkl":
            assert (await cloud.put(name, name.encode() * 1000)).inline
            await asyncio.sleep(1)
        assert await shard_count(cloud) > 2
        assert await cloud.get("a") == b"a" * 1000

    on_cloud(scenario, shard_limits=SMALL)


def test_oversized_range_stops_storing_bodies_inline() -> None:
    async def scenario(cloud: Cloud) -> None:
        stored = [await cloud.put(f"o{number}", bytes(1000)) for number in range(70)]
        assert (bool(stored[0].inline), bool(stored[-1].inline)) == (True, False)
        assert await cloud.get("o69") == bytes(1000)
        assert await shard_count(cloud) == 1

    on_cloud(scenario, shard_limits=ShardLimits(inline_bytes=50_000))


def test_purge_of_a_retired_range_resumes_after_a_restart() -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", b"x")
        (range_id,) = (await cloud.store._containers.read(A, C)).object_ranges
        target = cloud.cluster.proxies[0]._links.index_replicas(range_id).targets[0]
        node = cloud.cluster.nodes[target.device]
        node.server._retired.purge_if_retired = lambda *_: None
        await cloud.store._containers.fence(range_id, wire.RETIRED_STAGE)
        await asyncio.sleep(1)
        assert node.device().stats(range_id).stored_count == 1
        cloud.kill(target.device)
        node.start()
        await asyncio.sleep(1)
        assert node.device().stats(range_id).stored_count == 0

    on_cloud(scenario)


@pytest.mark.parametrize(
    ("load", "count", "is_inline"),
    [
        (Load(49_999, 20 * MIB, 100 * GIB), 1, True),
        (Load(50_000, 20 * MIB, 100 * GIB), 2, True),
        (Load(500_000, 200 * MIB, 100 * GIB), 20, True),
        (Load(30, 300 * MIB, 100 * GIB), 2, True),
        (Load(1, 300 * MIB, 100 * GIB), 1, True),
        (Load(60_000, 512 * MIB, 100 * GIB), 4, False),
        (Load(500, 4 * MIB, 20 * MIB), 1, False),
        (Load(5000, 4 * MIB, 6 * MIB), 2, False),
    ],
)
def test_decisions_consider_rows_bytes_and_free_space(
    load: Load, count: int, *, is_inline: bool
) -> None:
    assert shards.child_count(load, ShardLimits()) == count
    assert shards.may_inline(load, ShardLimits()) == is_inline


def test_children_avoid_full_silent_and_occupied_devices() -> None:
    candidates = {b"full": [0], b"silent": [1], b"occupied": [2], b"x": [3], b"y": [4]}
    free_bytes = {0: MIB, 2: GIB, 3: GIB, 4: GIB}
    parent = 20 * MIB
    assert shards.choose_children(candidates, free_bytes, [2], parent, 2) == [b"x", b"y"]
    assert shards.choose_children(candidates, free_bytes, [], parent, 4) == []


def test_statistics_row_of_data_format_2_is_readable() -> None:
    row = rows.StatsRow(3, 40, stored_count=5, record_bytes=900)
    old = rows.with_sum(rows.without_sum(rows.pack_stats(row))[:-8])
    assert rows.unpack_stats(old) == row._replace(record_bytes=0)
