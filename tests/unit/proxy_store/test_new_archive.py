"""Tests that an acknowledged archive setting applies to all proxies immediately."""

from __future__ import annotations

from core.real import RealEnv
from proxy.archive_names import ARCHIVE
from proxy.archiving_store import ArchivingStore
from proxy.notification.rules import ATTRIBUTE as NOTIFICATION
from store.containers import CACHE_S
from store.record import Draft, ListQuery
from tests.unit.proxy_store.cloud import A, C, Cloud, object_name, on_cloud, pieces


def test_proxies_with_a_cached_container_archive_immediately() -> None:
    async def scenario(cloud: Cloud) -> None:
        here, other = (
            ArchivingStore(cloud.store_of(number), RealEnv(), propagation_s=CACHE_S)
            for number in range(2)
        )

        async def put(body: bytes) -> None:
            await other.put_object(object_name("o"), pieces(body), lambda _: Draft("", {}))

        await here.create_container(A, "old", policy=None, change={})
        await put(b"1")
        await here.update_container(A, C, {ARCHIVE: "stack/old"})
        await put(b"2")
        assert len((await here.list_objects(A, "old", ListQuery())).rows) == 1

    on_cloud(scenario)


def test_proxies_with_a_cached_container_see_notification_rules_immediately() -> None:
    async def scenario(cloud: Cloud) -> None:
        here = ArchivingStore(cloud.store_of(0), RealEnv(), propagation_s=CACHE_S)
        other = cloud.store_of(1)
        await other.container_attributes(A, C)
        await here.update_container(A, C, {NOTIFICATION: "[]"})
        assert NOTIFICATION in await other.container_attributes(A, C)

    on_cloud(scenario)
