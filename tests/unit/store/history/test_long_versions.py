"""Tests that a long version's separate record lives exactly as long as the version."""

from __future__ import annotations

import asyncio
from pathlib import Path

from store.cluster_store import ClusterStore
from store.names import PART_CHECK_S
from store.record import VERSIONS, Draft, ListQuery, ObjectName
from store.register.register_types import Register
from tests.support.local_cluster import LocalCluster

A, C = "AUTH_test", "photos"
K = ObjectName(A, C, "key")
LONG_METADATA = {f"meta:{number}": "y" * 600 for number in range(12)}


async def overflow_record_names(store: ClusterStore) -> list[str]:
    page = await store.list_objects(A, C, ListQuery(), space=VERSIONS)
    return [row.name for row in page.rows]


async def store_long_versions(store: ClusterStore, count: int) -> list[bytes]:
    """Store `count` versions with long metadata and return their IDs."""
    await store.create_container(A, C, policy=None, change={"versioning": "enabled"})
    body = b"x" * 9000
    return [
        (
            await store.put_bytes(K, body, Draft("", dict(LONG_METADATA), etag=str(n)))
        ).record.version_id
        for n in range(count)
    ]


def test_separate_record_is_deleted_with_its_version(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:
            ids = await store_long_versions(local.store, 3)
            assert len(await overflow_record_names(local.store)) == 2
            await local.store.delete_version(K, ids[0])
            assert len(await overflow_record_names(local.store)) == 1
            # The remaining version is now the newest.
            await local.store.delete_version(K, ids[2])
            assert await overflow_record_names(local.store) == []

    asyncio.run(scenario())


def test_purge_retains_separate_records_of_live_versions(tmp_path: Path) -> None:
    """It removes only the records left by changes that never committed."""

    async def scenario() -> None:
        async with LocalCluster(tmp_path) as local:
            store = local.store
            await store_long_versions(store, 2)
            orphan = ObjectName(A, C, "key\0stray", VERSIONS)
            await store.put_bytes(orphan, b"", Draft("", {}, etag="x", part_of=K))
            handle = await store._containers.cached(A, C)
            later_us = local.env.wall_us() + 3 * PART_CHECK_S * 1_000_000
            for name in await overflow_record_names(store):
                register = Register(handle.range_id(VERSIONS), name.encode(), handle.record.stage)
                assert await store.purge.check_part(register, later_us)
            assert len(await overflow_record_names(store)) == 1
            assert orphan.name not in await overflow_record_names(store)

    asyncio.run(scenario())
