"""Tests that the expirer removes only expired objects from listings, stats and disks."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from core.errors import NotFound
from objectd import wire
from proxy import expirer
from store import names
from store.container.containers import account_range_id
from store.record import Draft, ListQuery, ObjectName
from tests.unit.store.cloud import A, C, Cloud, now_s, object_name, on_cloud, pieces


async def put(cloud: Cloud, name: str, data: bytes, *, lives_s: int) -> None:
    env = cloud.cluster.proxies[0]._links.env  # type: ignore[union-attr]
    expires_s = env.wall_us() // 1_000_000 + lives_s if lives_s else 0
    draft = Draft("a/b", {}, expires_s)
    await cloud.store.put_object(object_name(name), pieces(data), lambda _: draft)


async def expire(cloud: Cloud) -> int:
    """Run the expirer once on every reachable device and return the deletion count."""
    links = cloud.cluster.proxies[0]._links
    assert links is not None
    count = 0
    for target in links.targets:
        if target.link.up:
            count += await expirer.expire_device(links, cloud.store, target, now_s(cloud))
    return count


def test_expired_objects_are_deleted_with_their_blobs() -> None:
    """Before the expirer runs, expired objects are unreadable but still counted.

    Unexpired objects are untouched.
    """

    async def scenario(cloud: Cloud) -> None:
        long_name = "n" * 1000
        await put(cloud, "small", b"x", lives_s=10)
        await put(cloud, long_name, bytes(20_000), lives_s=10)
        await put(cloud, "later", b"y", lives_s=1000)
        await put(cloud, "ever", b"z", lives_s=0)
        assert await expire(cloud) == 0
        await asyncio.sleep(11)
        try:
            await cloud.get("small")
        except NotFound:
            pass
        else:
            raise AssertionError("an expired object was delivered")
        assert (await cloud.store.count_container(A, C)).object_count == 4
        assert await expire(cloud) == 2
        assert await expire(cloud) == 0
        rows = (await cloud.store.list_objects(A, C, ListQuery())).rows
        assert [row.name for row in rows] == ["ever", "later"]
        assert (await cloud.store.count_container(A, C)).object_count == 2
        await asyncio.sleep(10)
        assert sum(node.device().blob_count for node in cloud.cluster.nodes) == 0

    on_cloud(scenario)


@pytest.mark.parametrize("size", [1, 20_000])
def test_version_survives_expiry_in_a_versioned_container(size: int) -> None:
    """Expiry adds a delete marker above the version, as a delete does."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.store.update_container(A, C, {"versioning": "enabled"})
        await put(cloud, "o", bytes(size), lives_s=10)
        version_id = (await cloud.store.get_object(object_name("o"))).record.version_id
        await asyncio.sleep(11)
        for count in (1, 0):
            with pytest.raises(NotFound):
                await cloud.get("o")
            stored = await cloud.store.get_object(object_name("o"), version_id=version_id)
            assert b"".join([bytes(piece) async for piece in cloud.store.read(stored)]) == bytes(
                size
            )
            assert await expire(cloud) == count
        page = await cloud.store.list_versions(A, C, ListQuery())
        marker, version = (row.summary for row in page.rows)
        assert marker is not None
        assert version is not None
        assert (marker.marker, version.version_id) == (True, version_id)
        await cloud.store.delete_version(object_name("o"), marker.version_id)
        assert await cloud.get("o") == bytes(size)
        assert await expire(cloud) == 0

    on_cloud(scenario)


@pytest.mark.parametrize("size", [1, 20_000])
@pytest.mark.parametrize("set_by", ["put", "post"])
@pytest.mark.parametrize("overwritten", [False, True])
def test_expiry_keeps_the_null_version_while_versioning_is_enabled(
    size: int, set_by: str, overwritten: bool
) -> None:
    """The object predates versioning; its expiry may have been set before or afterwards."""

    async def scenario(cloud: Cloud) -> None:
        await put(cloud, "o", bytes(size), lives_s=10 if set_by == "put" else 0)
        await cloud.store.update_container(A, C, {"versioning": "enabled"})
        if set_by == "post":
            draft = Draft("a/b", {}, now_s(cloud) + 10)
            await cloud.store.update_object(object_name("o"), lambda _: draft)
        await asyncio.sleep(11)
        await cloud.store.get_object(object_name("o"), version_id=b"")
        if overwritten:
            await put(cloud, "o", b"new", lives_s=0)
        assert await expire(cloud) == (0 if overwritten else 1)
        await asyncio.sleep(60)
        stored = await cloud.store.get_object(object_name("o"), version_id=b"")
        assert b"".join([bytes(piece) async for piece in cloud.store.read(stored)]) == bytes(size)
        rows = (await cloud.store.list_versions(A, C, ListQuery())).rows
        assert [row.summary.marker for row in rows if row.summary] == [not overwritten, False]

    on_cloud(scenario)


@pytest.mark.parametrize("is_versioned", [False, True])
def test_an_expiry_from_an_earlier_release_respects_versioning(
    is_versioned: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Earlier releases did not store the container's name in an expiring record."""
    encode = names.encode_object

    async def scenario(cloud: Cloud) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(
                names, "encode_object", lambda record: encode(replace(record, expires_in=None))
            )
            await put(cloud, "o", b"only copy", lives_s=10)
        assert (await cloud.store.get_object(object_name("o"))).record.expires_in is None
        if is_versioned:
            await cloud.store.update_container(A, C, {"versioning": "enabled"})
        await asyncio.sleep(11)
        assert await expire(cloud) == 1
        rows = (await cloud.store.list_versions(A, C, ListQuery())).rows
        assert [row.summary.marker for row in rows] == ([True, False] if is_versioned else [])

    on_cloud(scenario)


def test_stale_expiry_does_not_delete_a_newer_object() -> None:
    """A device that missed the overwrite still has the old expiry, so a majority decides."""

    async def scenario(cloud: Cloud) -> None:
        await put(cloud, "o", b"old", lives_s=10)
        for number in range(4):
            cloud.pause(number)
            await put(cloud, "o", b"new", lives_s=0)
            cloud.resume()
            await asyncio.sleep(11)
            assert await expire(cloud) == 0
            assert await cloud.get("o") == b"new"
            await put(cloud, "o", b"old", lives_s=10)

    on_cloud(scenario)


def test_a_device_that_missed_a_fence_does_not_hold_up_expiry() -> None:
    """Its rows have an older container stage, so they are deleted at the majority's stage."""

    async def scenario(cloud: Cloud) -> None:
        await put(cloud, "a", b"x", lives_s=10)
        await put(cloud, "b", b"x", lives_s=10)
        record = await cloud.store.get_container(A, C)
        handle = await cloud.store._containers.read(A, C)
        range_id = handle.range_id("objects")
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        replicas = links.index_replicas(range_id).targets
        for target in replicas[1:]:
            head = wire.encode(wire.Fence(range_id, record.stage + 1, wire.ANY_CONFIG))
            assert (await target.link.request(wire.FENCE, target.device, head)).status == wire.OK
        await asyncio.sleep(11)
        assert await expirer.expire_device(links, cloud.store, replicas[0], now_s(cloud)) == 2
        assert (await cloud.store.list_objects(A, C, ListQuery())).rows == []

    on_cloud(scenario)


def test_names_without_a_quorum_do_not_block_other_expiries() -> None:
    """One container has lost two of three replicas. Objects in other containers still expire."""

    async def scenario(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        down = {0, 1}
        by_has_quorum: dict[bool, str] = {}
        # Expiry reads the container's versioning state, so the account has to stay available.
        account = next(
            name
            for name in (f"a{number}" for number in range(40))
            if not down <= {t.device for t in links.index_replicas(account_range_id(name)).targets}
        )
        for number in range(40):
            name = f"c{number}"
            await cloud.store.create_container(account, name, policy=None, change={})
            handle = await cloud.store._containers.read(account, name)
            replicas = links.index_replicas(handle.range_id("objects")).targets
            by_has_quorum.setdefault(len(down & {target.device for target in replicas}) < 2, name)
        for lives_s, name in ((10, by_has_quorum[False]), (11, by_has_quorum[True])):
            expires_s = links.env.wall_us() // 1_000_000 + lives_s
            draft = Draft("a/b", {}, expires_s)
            await cloud.store.put_object(
                ObjectName(account, name, "o"), pieces(b"x"), lambda _, d=draft: d
            )
        for number in down:
            cloud.kill(number)
        await asyncio.sleep(12)
        assert await expire(cloud) == 1

    on_cloud(scenario)


def test_background_expirer_survives_node_failures() -> None:
    """It continues while one node is down and another is paused, and catches up later."""

    async def scenario(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        cloud.as_proxy(0, lambda: expirer.run_forever(links, cloud.store))
        for number in range(20):
            await put(cloud, f"o{number}", b"x", lives_s=10)
        cloud.kill(1)
        await asyncio.sleep(30)
        cloud.cluster.nodes[1].start()
        cloud.pause(2)
        await asyncio.sleep(20)
        cloud.resume()
        await asyncio.sleep(20)
        assert (await cloud.store.list_objects(A, C, ListQuery())).rows == []

    on_cloud(scenario)


@pytest.mark.parametrize("from_the_start", [False, True])
def test_clock_that_is_ahead_expires_only_due_objects(*, from_the_start: bool) -> None:
    """The clock jumps or is wrong at startup, and the cluster time overrides it."""
    day_us = 86_400 * 1_000_000

    async def scenario(cloud: Cloud) -> None:
        await put(cloud, "o", b"x", lives_s=1000)
        await put(cloud, "soon", b"x", lives_s=40)
        first, other = cloud.cluster.proxies
        links = first._links
        assert links is not None
        cloud.as_proxy(0, lambda: expirer.run_forever(links, cloud.store))
        await asyncio.sleep(20)
        if from_the_start:
            first.kill()
            first._skew_us = day_us
            first.start()
            skewed_links = first._links
            assert skewed_links is not None
            assert await skewed_links.wait_up(5)
            cloud.as_proxy(0, lambda: expirer.run_forever(skewed_links, cloud.store))
        else:
            first.env.skew_us = day_us
        await asyncio.sleep(60)
        rows = (await cloud.store_of(1).list_objects(A, C, ListQuery())).rows
        assert [row.name for row in rows] == ["o"]
        assert await cloud.get("o", store=other.store) == b"x"

    on_cloud(scenario)
