"""Tests that the pages of version histories do not prevent deletions on full devices."""

from __future__ import annotations

from objectd.device import FULL_RESERVE_BYTES
from sim.version_pages import FAR_FUTURE_US, check_pages
from store import names
from store.history import versions
from store.record import VERSIONS, Draft, ListQuery
from tests.unit.store.cloud import A, C, Cloud, object_name, on_cloud, pieces

KEY = object_name("o")


async def write_page(cloud: Cloud) -> None:
    """Write a history whose null version is in a page. All its records are large."""
    await cloud.put("o", b"x" * 100_000)
    await cloud.store.update_container(A, C, {"versioning": "enabled"})
    draft = Draft("", {"meta:long": "v" * 3000})
    for _ in range(45):
        await cloud.store.put_object(KEY, pieces(b""), lambda _: draft)


def fill(cloud: Cloud) -> None:
    for number in range(len(cloud.cluster.nodes)):
        cloud.fill(number, leave_bytes=FULL_RESERVE_BYTES // 4)


def test_marker_replaces_a_null_version_in_a_page() -> None:
    async def scenario(cloud: Cloud) -> None:
        await write_page(cloud)
        await cloud.store.update_container(A, C, {"versioning": "suspended"})
        fill(cloud)
        await cloud.store.delete_object(KEY)
        assert (await cloud.store.count_container(A, C)).bytes_used == 0

    on_cloud(scenario)


def test_page_check_postpones_used_pages_and_deletes_orphans() -> None:
    async def scenario(cloud: Cloud) -> None:
        store = cloud.store
        await write_page(cloud)
        [used] = (await store.list_objects(A, C, ListQuery(), space=VERSIONS)).rows
        newest = versions.without_history((await store.get_object(KEY)).record)
        orphan = names.object_entry(versions.page_record(KEY, [newest], 0), b"")
        await store.records.mutate(KEY._replace(name="0" * 32, space=VERSIONS), lambda _: orphan)
        fill(cloud)
        await check_pages(store, A, C)
        assert (await store.list_objects(A, C, ListQuery(), space=VERSIONS)).rows == [used]
        register = (await store._containers.read(A, C)).register(used.name.encode(), VERSIONS)
        assert not await store.purge.check_part(register, FAR_FUTURE_US)

    on_cloud(scenario)
