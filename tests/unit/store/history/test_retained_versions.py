"""Tests of older versions with long records, expiry, locks and concurrent changes."""

from __future__ import annotations

import asyncio
import contextlib
import gc
from collections.abc import Awaitable
from typing import Any

import pytest

from core.errors import Full, NotFound, Refused
from objectd.device import FULL_RESERVE_BYTES
from store import object_lock
from store.history import versions
from store.names import PART_CHECK_S
from store.record import VERSIONS, Draft, ListQuery, ObjectName, ObjectRecord, StoredObject
from store.register.propose import QuorumValue
from tests.support.plugins.cost_limit import CostLimit
from tests.unit.store.cloud import A, C, Cloud, now_s, object_name, on_cloud, pieces
from tests.unit.store.store_operations import expire

K = object_name("o")
LONG_METADATA = {f"meta:{number}": "y" * 600 for number in range(12)}


async def put(
    cloud: Cloud, data: bytes, *, lives_s: int = 0, attributes: dict[str, str] | None = None
) -> bytes:
    """Store a version and return its ID."""
    draft = Draft("a/b", attributes or {}, now_s(cloud) + lives_s if lives_s else 0)
    return (await cloud.store.put_object(K, pieces(data), lambda _: draft)).record.version_id


async def set_versioning(cloud: Cloud, state: str = "enabled") -> None:
    await cloud.store.update_container(A, C, {"versioning": state})


async def read_body(cloud: Cloud, stored: StoredObject) -> bytes:
    return b"".join([bytes(piece) async for piece in cloud.store.read(stored)])


def test_long_version_survives_its_expiry_time() -> None:
    """Its separately stored metadata survives too."""

    async def scenario(cloud: Cloud) -> None:
        await set_versioning(cloud)
        old = await put(cloud, b"1" * 20_000, lives_s=10, attributes=LONG_METADATA)
        await put(cloud, b"2")
        await asyncio.sleep(11)
        for later_s in (0, 2 * PART_CHECK_S):
            await expire(cloud, later_s)
            stored = await cloud.store.get_object(K, version_id=old)
            assert await read_body(cloud, stored) == b"1" * 20_000
            assert stored.record.attributes == LONG_METADATA

    on_cloud(scenario)


def test_expired_old_version_can_be_read_and_copied() -> None:
    """A listed version must be readable, whether it has an ID or is the null version."""

    async def scenario(cloud: Cloud) -> None:
        await put(cloud, b"0" * 20_000, lives_s=10)
        await set_versioning(cloud)
        await put(cloud, b"1" * 20_000, lives_s=10)
        await put(cloud, b"2")
        await asyncio.sleep(11)
        await expire(cloud)
        rows = (await cloud.store.list_versions(A, C, ListQuery())).rows
        ids = [row.summary.version_id for row in rows if row.summary is not None]
        assert len(ids) == 3
        for number, version_id in enumerate(reversed(ids[1:])):
            stored = await cloud.store.get_object(K, version_id=version_id)
            await cloud.store.copy_object(stored, object_name("copy"), Draft("", {}))
            assert await cloud.get("copy") == b"%d" % number * 20_000

    on_cloud(scenario)


def test_long_metadata_can_be_removed_from_an_old_version() -> None:
    """An ACL is one example. The change persists when the version becomes current again."""

    async def scenario(cloud: Cloud) -> None:
        await set_versioning(cloud)
        old = await put(cloud, b"1" * 20_000, attributes=LONG_METADATA)
        new = await put(cloud, b"2")
        remaining = {**LONG_METADATA, "meta:5": "z" * 700}
        del remaining["meta:3"]

        def change(record: ObjectRecord) -> Draft:
            assert record.attributes == LONG_METADATA
            return Draft(record.content_type, remaining, etag=record.etag, parts=record.parts)

        changed = await cloud.store.update_object(K, change, touch=False, version_id=old)
        assert (changed.record.version_id, changed.record.attributes) == (old, remaining)
        stored = await cloud.store.get_object(K, version_id=old)
        assert stored.record.attributes == remaining
        await cloud.store.delete_version(K, new)
        stored = await cloud.store.get_object(K)
        assert stored.record.attributes == remaining
        assert await read_body(cloud, stored) == b"1" * 20_000

    on_cloud(scenario)


def test_adjacent_versions_can_be_deleted_concurrently(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every acknowledged delete must take effect when all versions are deleted at once."""

    async def scenario(cloud: Cloud) -> None:
        await set_versioning(cloud)
        ids = [await put(cloud, b"%d" % n * 20_000, attributes=LONG_METADATA) for n in range(3)]
        fetch = cloud.store.records._load_overflow

        async def late(*arguments: Any) -> None:
            monkeypatch.undo()
            await cloud.store_of(1).delete_version(K, ids[1])
            await fetch(*arguments)

        monkeypatch.setattr(cloud.store.records, "_load_overflow", late)
        await cloud.store.delete_version(K, ids[2])
        rows = (await cloud.store.list_versions(A, C, ListQuery())).rows
        assert [row.summary and row.summary.version_id for row in rows] == ids[:1]
        assert await cloud.get("o") == b"0" * 20_000

    on_cloud(scenario)


def test_version_can_be_read_while_it_becomes_current(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its separately stored metadata moves back into the record during the read."""

    async def scenario(cloud: Cloud) -> None:
        await set_versioning(cloud)
        old, new = [
            await put(cloud, b"%d" % n * 20_000, attributes=LONG_METADATA) for n in range(2)
        ]
        get = cloud.store.get_object

        async def late(name: ObjectName, **options: Any) -> StoredObject:
            if name.space == VERSIONS:
                monkeypatch.undo()
                await cloud.store_of(1).delete_version(K, new)
            return await get(name, **options)

        monkeypatch.setattr(cloud.store.records, "get_object", late)
        stored = await get(K, version_id=old)
        assert stored.record.attributes == LONG_METADATA
        with pytest.raises(NotFound):
            await get(K, version_id=new)

    on_cloud(scenario)


def test_long_metadata_of_empty_versions_is_stored_separately() -> None:
    """Reading the newest version must not fetch the metadata of all older ones."""

    async def scenario(cloud: Cloud) -> None:
        await set_versioning(cloud)
        ids = [await put(cloud, b"", attributes=LONG_METADATA) for _ in range(5)]
        versions = (await cloud.store.get_object(K)).record.versions
        assert versions is not None
        assert len(versions.older) < 4 * 600
        for version_id in ids:
            stored = await cloud.store.get_object(K, version_id=version_id)
            assert stored.record.attributes == LONG_METADATA

    on_cloud(scenario)


def test_default_retention_applies_on_every_proxy_immediately() -> None:
    """This must hold although proxies cache container attributes."""

    async def scenario(cloud: Cloud) -> None:
        async def put_elsewhere() -> dict[str, str]:
            stored = await cloud.store_of(1).put_object(K, pieces(b"1"), lambda _: Draft("", {}))
            return stored.record.attributes

        await set_versioning(cloud)
        assert not await put_elsewhere()
        bucket_lock = object_lock.BucketLock(object_lock.COMPLIANCE, days=1)
        change = {object_lock.BUCKET: object_lock.bucket_attribute(bucket_lock)}
        await cloud.store.update_container(A, C, change)
        assert object_lock.is_locked(await put_elsewhere(), now_s(cloud) * 1_000_000)

    on_cloud(scenario)


def test_versions_can_be_deleted_on_a_full_cluster() -> None:
    """Each deletion rewrites the long record, which must work for any number of versions."""

    async def scenario(cloud: Cloud) -> None:
        await set_versioning(cloud)
        ids = [await put(cloud, b"1" * 20_000) for _ in range(50)]
        for number in range(4):
            cloud.fill(number, leave_bytes=FULL_RESERVE_BYTES // 4)
        with pytest.raises(Full):
            await put(cloud, b"2" * 20_000)
        for version_id in reversed(ids):
            await cloud.store.delete_version(K, version_id)

    on_cloud(scenario)


def test_clock_jump_does_not_end_an_object_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Deletes, shorter retention and new null versions all fail.

    A lasting clock change is eventually accepted.
    """

    async def scenario(cloud: Cloud) -> None:
        def shorter(record: ObjectRecord) -> Draft:
            return Draft("", {}, etag=record.etag)

        async def refused(attempt: Awaitable[object]) -> None:
            with pytest.raises(Refused) as caught:
                await attempt
            assert caught.value.code == "ObjectLocked"

        store, env = cloud.store, cloud.cluster.proxies[0].env
        await store.time.now_us()
        wall_us = env.wall_us
        await set_versioning(cloud)
        await set_versioning(cloud, "suspended")
        locked = object_lock.retention(object_lock.COMPLIANCE, wall_us() + 20 * object_lock.DAY_US)
        assert await put(cloud, b"1", attributes=locked) == b""
        monkeypatch.setattr(type(env), "wall_us", lambda _: wall_us() + 30 * object_lock.DAY_US)
        await refused(store.delete_version(K, b""))
        await refused(store.update_object(K, shorter))
        await refused(put(cloud, b"2"))
        await refused(store.delete_object(K))
        await asyncio.sleep(3700)
        await store.delete_version(K, b"")

    on_cloud(scenario)


@pytest.mark.parametrize("state", ["enabled", "suspended"])
@pytest.mark.parametrize("deletes", [False, True])
def test_locked_version_is_never_treated_as_expired(
    monkeypatch: pytest.MonkeyPatch, state: str, *, deletes: bool
) -> None:
    """A null version has an expiry and a retention, and a proxy's clock jumps past both."""

    async def scenario(cloud: Cloud) -> None:
        store, env = cloud.store, cloud.cluster.proxies[0].env
        await store.time.now_us()
        wall_us = env.wall_us
        locked = object_lock.retention(object_lock.COMPLIANCE, wall_us() + 20 * object_lock.DAY_US)
        await put(cloud, b"1" * 20_000, lives_s=86_400, attributes=locked)
        await set_versioning(cloud, state)
        monkeypatch.setattr(type(env), "wall_us", lambda _: wall_us() + 30 * object_lock.DAY_US)
        # A new null version cannot replace the locked one.
        with contextlib.suppress(Refused):
            await (store.delete_object(K) if deletes else put(cloud, b"2"))
        await store.prune_versions(K, lambda candidates: candidates)
        monkeypatch.setattr(type(env), "wall_us", lambda _: wall_us())
        stored = await store.get_object(K, version_id=b"")
        assert await read_body(cloud, stored) == b"1" * 20_000

    on_cloud(scenario)


def test_removing_one_of_50000_versions_has_bounded_cost(cost: CostLimit) -> None:
    """Removal blocks the proxy for about 0.5 s of CPU, or 30 s if copying were quadratic."""
    version = ObjectRecord(1, 1, "e" * 32, "", {}, (), 0)
    record = versions.combine([version] * 50_000)
    with cost.at_most(calls=1_000_000, cpu_s=5):
        remaining = versions.combine(versions.history(record)[1:])
    assert remaining.versions is not None
    assert remaining.versions.older_count == 49_998


def test_quorum_reads_are_freed_without_garbage_collection() -> None:
    """Each read holds the whole record.

    The collector counts objects, not bytes, so it would run too late.
    """

    async def scenario(cloud: Cloud) -> None:
        await set_versioning(cloud)
        gc.collect()
        gc.disable()
        try:
            for _ in range(20):
                await put(cloud, b"1")
            assert sum(isinstance(instance, QuorumValue) for instance in gc.get_objects()) < 5
        finally:
            gc.enable()

    on_cloud(scenario)


def test_slow_clock_does_not_shorten_default_retention(monkeypatch: pytest.MonkeyPatch) -> None:
    """The machine's clock is a month behind, so the cluster time must be used."""

    async def scenario(cloud: Cloud) -> None:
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

    on_cloud(scenario)


def test_version_listing_skips_pages_of_deleted_versions() -> None:
    """An empty truncated page would give the client no marker to continue from."""

    async def scenario(cloud: Cloud) -> None:
        await set_versioning(cloud)
        for name in "abc":
            for _ in range(2):
                await cloud.put(name, b"x")
        query = ListQuery(limit=1)
        listing = asyncio.ensure_future(cloud.store.list_versions(A, C, query))
        while not listing.done():
            await cloud.store.prune_versions(object_name("a"), lambda candidates: candidates)
        page = await listing
        assert page.rows

    on_cloud(scenario)
