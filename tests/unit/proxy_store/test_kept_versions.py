"""What becomes of older versions whose record is long or whose time has come, whoever changes them at the same moment."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import time
from collections.abc import Awaitable
from typing import Any

import pytest

from core.errors import Full, NotFound, Refused
from objectd.device import FULL_RESERVE_BYTES
from proxy import expirer
from store import object_lock, versions
from store.names import PART_LOOK_S
from store.propose import QuorumValue
from store.record import VERSIONS, Draft, ListQuery, ObjectName, ObjectRecord, StoredObject
from tests.unit.proxy_store.cloud import A, C, Cloud, now_s, on_cloud, pieces, where

K = where("o")
LONG = {f"meta:{number}": "y" * 600 for number in range(12)}


async def put(
    cloud: Cloud, data: bytes, *, lives_s: int = 0, attributes: dict[str, str] | None = None
) -> bytes:
    """Store a version; returns its id."""
    draft = Draft("a/b", attributes or {}, now_s(cloud) + lives_s if lives_s else 0)
    return (await cloud.store.put_object(K, pieces(data), lambda _: draft)).record.version_id


async def versioning(cloud: Cloud, state: str = "enabled") -> None:
    await cloud.store.update_container(A, C, {"versioning": state})


async def body(cloud: Cloud, found: StoredObject) -> bytes:
    return b"".join([bytes(piece) async for piece in cloud.store.read(found)])


async def expire(cloud: Cloud, later_s: int = 0) -> None:
    links = cloud.cluster.proxies[0]._links
    assert links is not None
    for target in links.targets:
        await expirer.expire_device(links, cloud.store, target, now_s(cloud) + later_s)


def test_a_long_version_outlives_the_time_of_its_name() -> None:
    """What lies aside of it, too."""

    async def work(cloud: Cloud) -> None:
        await versioning(cloud)
        old = await put(cloud, b"1" * 20_000, lives_s=10, attributes=LONG)
        await put(cloud, b"2")
        await asyncio.sleep(11)
        for later_s in (0, 2 * PART_LOOK_S):
            await expire(cloud, later_s)
            found = await cloud.store.get_object(K, version_id=old)
            assert await body(cloud, found) == b"1" * 20_000
            assert found.record.attributes == LONG

    on_cloud(work)


def test_an_old_version_whose_time_has_come_can_be_had_and_copied() -> None:
    """It is listed, so it is there: under the id that it was given, or as the null version."""

    async def work(cloud: Cloud) -> None:
        await put(cloud, b"0" * 20_000, lives_s=10)
        await versioning(cloud)
        await put(cloud, b"1" * 20_000, lives_s=10)
        await put(cloud, b"2")
        await asyncio.sleep(11)
        await expire(cloud)
        rows = (await cloud.store.list_versions(A, C, ListQuery())).rows
        ids = [row.summary.version_id for row in rows if row.summary is not None]
        assert len(ids) == 3
        for number, version_id in enumerate(reversed(ids[1:])):
            found = await cloud.store.get_object(K, version_id=version_id)
            await cloud.store.copy_object(found, where("copy"), Draft("", {}))
            assert await cloud.get("copy") == b"%d" % number * 20_000

    on_cloud(work)


def test_long_metadata_can_be_taken_from_an_old_version() -> None:
    """Such as a list of those who may read it. It stays away when the version is the newest again."""

    async def work(cloud: Cloud) -> None:
        await versioning(cloud)
        old = await put(cloud, b"1" * 20_000, attributes=LONG)
        new = await put(cloud, b"2")
        left = {**LONG, "meta:5": "z" * 700}
        del left["meta:3"]

        def change(record: ObjectRecord) -> Draft:
            assert record.attributes == LONG
            return Draft(record.content_type, left, etag=record.etag, parts=record.parts)

        changed = await cloud.store.update_object(K, change, touch=False, version_id=old)
        assert (changed.record.version_id, changed.record.attributes) == (old, left)
        found = await cloud.store.get_object(K, version_id=old)
        assert found.record.attributes == left
        await cloud.store.delete_version(K, new)
        found = await cloud.store.get_object(K)
        assert found.record.attributes == left
        assert await body(cloud, found) == b"1" * 20_000

    on_cloud(work)


def test_a_version_is_removed_while_the_one_before_it_goes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever deletes all versions at once is told that each has gone, so each has."""

    async def work(cloud: Cloud) -> None:
        await versioning(cloud)
        ids = [await put(cloud, b"%d" % n * 20_000, attributes=LONG) for n in range(3)]
        fetch = cloud.store._fetch

        async def late(*arguments: Any) -> None:
            monkeypatch.undo()
            await cloud.store_of(1).delete_version(K, ids[1])
            await fetch(*arguments)

        monkeypatch.setattr(cloud.store, "_fetch", late)
        await cloud.store.delete_version(K, ids[2])
        rows = (await cloud.store.list_versions(A, C, ListQuery())).rows
        assert [row.summary and row.summary.version_id for row in rows] == ids[:1]
        assert await cloud.get("o") == b"0" * 20_000

    on_cloud(work)


def test_a_version_is_found_while_it_becomes_the_newest(monkeypatch: pytest.MonkeyPatch) -> None:
    """What lay aside of it is part of its record then."""

    async def work(cloud: Cloud) -> None:
        await versioning(cloud)
        old, new = [await put(cloud, b"%d" % n * 20_000, attributes=LONG) for n in range(2)]
        get = cloud.store.get_object

        async def late(name: ObjectName, **options: Any) -> StoredObject:
            if name.space == VERSIONS:
                monkeypatch.undo()
                await cloud.store_of(1).delete_version(K, new)
            return await get(name, **options)

        monkeypatch.setattr(cloud.store, "get_object", late)
        found = await get(K, version_id=old)
        assert found.record.attributes == LONG
        with pytest.raises(NotFound):
            await get(K, version_id=new)

    on_cloud(work)


def test_long_metadata_of_empty_objects_lie_aside_as_well() -> None:
    """Who reads the newest version does not fetch those of all others."""

    async def work(cloud: Cloud) -> None:
        await versioning(cloud)
        ids = [await put(cloud, b"", attributes=LONG) for _ in range(5)]
        versions = (await cloud.store.get_object(K)).record.versions
        assert versions is not None
        assert len(versions.older) < 4 * 600
        for version_id in ids:
            found = await cloud.store.get_object(K, version_id=version_id)
            assert found.record.attributes == LONG

    on_cloud(work)


def test_a_default_retention_is_known_to_every_proxy_at_once() -> None:
    """Though they remember what a container is like."""

    async def work(cloud: Cloud) -> None:
        async def put_elsewhere() -> dict[str, str]:
            found = await cloud.store_of(1).put_object(K, pieces(b"1"), lambda _: Draft("", {}))
            return found.record.attributes

        await versioning(cloud)
        assert not await put_elsewhere()
        wanted = object_lock.BucketLock(object_lock.COMPLIANCE, days=1)
        change = {object_lock.BUCKET: object_lock.bucket_attribute(wanted)}
        await cloud.store.update_container(A, C, change)
        assert object_lock.is_locked(await put_elsewhere(), now_s(cloud) * 1_000_000)

    on_cloud(work)


def test_versions_can_be_removed_when_there_is_no_room() -> None:
    """Whatever their number: their record is long, and is written anew for each."""

    async def work(cloud: Cloud) -> None:
        await versioning(cloud)
        ids = [await put(cloud, b"1" * 20_000) for _ in range(50)]
        for number in range(4):
            cloud.fill(number, leave_bytes=FULL_RESERVE_BYTES // 4)
        with pytest.raises(Full):
            await put(cloud, b"2" * 20_000)
        for version_id in reversed(ids):
            await cloud.store.delete_version(K, version_id)

    on_cloud(work)


def test_a_clock_that_leaps_ends_no_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither by removal, nor by a shorter retention, nor by a new null version; once it has stayed there, it is believed."""

    async def work(cloud: Cloud) -> None:
        def shorter(record: ObjectRecord) -> Draft:
            return Draft("", {}, etag=record.etag)

        async def refused(attempt: Awaitable[object]) -> None:
            with pytest.raises(Refused) as caught:
                await attempt
            assert caught.value.code == "ObjectLocked"

        store, env = cloud.store, cloud.cluster.proxies[0].env
        await store.time.now_us()
        wall_us = env.wall_us
        await versioning(cloud)
        await versioning(cloud, "suspended")
        locked = object_lock.retention(object_lock.COMPLIANCE, wall_us() + 20 * object_lock.DAY_US)
        assert await put(cloud, b"1", attributes=locked) == b""
        monkeypatch.setattr(type(env), "wall_us", lambda _: wall_us() + 30 * object_lock.DAY_US)
        await refused(store.delete_version(K, b""))
        await refused(store.update_object(K, shorter))
        await refused(put(cloud, b"2"))
        await refused(store.delete_object(K))
        await asyncio.sleep(3700)
        await store.delete_version(K, b"")

    on_cloud(work)


@pytest.mark.parametrize("state", ["enabled", "suspended"])
@pytest.mark.parametrize("deletes", [False, True])
def test_nothing_locked_is_taken_for_expired(
    monkeypatch: pytest.MonkeyPatch, state: str, *, deletes: bool
) -> None:
    """A null version has an end of its own and a retention, and the clock of a proxy leaps beyond both."""

    async def work(cloud: Cloud) -> None:
        store, env = cloud.store, cloud.cluster.proxies[0].env
        await store.time.now_us()
        wall_us = env.wall_us
        locked = object_lock.retention(object_lock.COMPLIANCE, wall_us() + 20 * object_lock.DAY_US)
        await put(cloud, b"1" * 20_000, lives_s=86_400, attributes=locked)
        await versioning(cloud, state)
        monkeypatch.setattr(type(env), "wall_us", lambda _: wall_us() + 30 * object_lock.DAY_US)
        with contextlib.suppress(Refused):  # a new null version cannot take its place
            await (store.delete_object(K) if deletes else put(cloud, b"2"))
        await store.prune_versions(K, lambda found: found)
        monkeypatch.setattr(type(env), "wall_us", lambda _: wall_us())
        found = await store.get_object(K, version_id=b"")
        assert await body(cloud, found) == b"1" * 20_000

    on_cloud(work)


def test_one_of_fifty_thousand_versions_goes_at_once() -> None:
    """All clients of a proxy wait for it: half a second of processor time, half a minute if each version were copied for each."""
    one = ObjectRecord(1, 1, "e" * 32, "", {}, (), 0)
    record = versions.joined([one] * 50_000)
    assert record is not None
    began_s = time.process_time()
    left = versions.joined(versions.history(record)[1:])
    assert time.process_time() - began_s < 5
    assert left is not None
    assert left.versions is not None
    assert left.versions.older_count == 49_998


def test_what_was_read_for_a_version_does_not_outlive_it() -> None:
    """Each has the whole record, which would stay until the collector comes: it counts objects, not their bytes."""

    async def work(cloud: Cloud) -> None:
        await versioning(cloud)
        gc.collect()
        gc.disable()
        try:
            for _ in range(20):
                await put(cloud, b"1")
            assert sum(isinstance(one, QuorumValue) for one in gc.get_objects()) < 5
        finally:
            gc.enable()

    on_cloud(work)


def test_what_a_slow_clock_writes_is_retained_as_long(monkeypatch: pytest.MonkeyPatch) -> None:
    """A battery is dead, and nobody has told the machine the time yet: the cluster knows it."""

    async def work(cloud: Cloud) -> None:
        store, env = cloud.store, cloud.cluster.proxies[0].env
        await store.time.now_us()
        rule = object_lock.bucket_attribute(object_lock.BucketLock(object_lock.COMPLIANCE, days=20))
        await store.update_container(A, C, {"versioning": "enabled", object_lock.BUCKET: rule})
        wall_us = env.wall_us
        monkeypatch.setattr(type(env), "wall_us", lambda _: wall_us() - 30 * object_lock.DAY_US)
        version_id = await put(cloud, b"1")
        monkeypatch.setattr(type(env), "wall_us", lambda _: wall_us())
        with pytest.raises(Refused) as caught:
            await cloud.store_of(1).delete_version(K, version_id)
        assert caught.value.code == "ObjectLocked"

    on_cloud(work)


def test_a_page_of_versions_that_have_gone_is_followed_by_the_next() -> None:
    """An empty page that says that there is more names no place to go on from."""

    async def work(cloud: Cloud) -> None:
        await versioning(cloud)
        for name in "abc":
            for _ in range(2):
                await cloud.put(name, b"x")
        wanted = ListQuery(limit=1)
        looking = asyncio.ensure_future(cloud.store.list_versions(A, C, wanted))
        while not looking.done():
            await cloud.store.prune_versions(where("a"), lambda found: found)
        page = await looking
        assert page.rows

    on_cloud(work)
