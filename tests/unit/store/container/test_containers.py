"""Tests of container deletion racing with writes, other deletes and proxy crashes."""

from __future__ import annotations

import asyncio

import pytest

from core.ballot import ZERO
from core.errors import Conflict, NotFound, RingstackError, Stale
from store.container.containers import ContainerHandle
from store.purge import DELETED_RANGE
from store.record import UPLOADS, Draft, ListQuery, ObjectName
from store.register.register_types import Decide, MutationResult, Register
from tests.unit.store.cloud import A, C, Cloud, object_name, on_cloud, pieces
from tests.unit.store.store_operations import result_or_error


@pytest.mark.parametrize("size", [10, 20_000])
def test_acknowledged_put_survives_a_racing_container_delete(size: int) -> None:
    """Either the PUT fails with NotFound, or the container survives with the object."""
    outcomes = set()
    for seed in range(60):

        async def scenario(cloud: Cloud, seed: int = seed) -> str:
            other = cloud.store_of(1)
            await other.get_container(A, C)  # Cache the container in the second proxy.
            await asyncio.sleep(seed % 7 * 0.0004)
            delete = asyncio.ensure_future(result_or_error(cloud.store.delete_container(A, C)))
            await asyncio.sleep(seed * 0.0004)
            put = await result_or_error(cloud.put("o", bytes(size), store=other))
            deleted = await delete
            if isinstance(put, NotFound):
                assert deleted is None
                return "deleted"
            if isinstance(put, RingstackError):
                return "open"
            assert isinstance(deleted, Conflict), deleted
            assert await cloud.get("o") == bytes(size)
            assert (await cloud.store.count_container(A, C)).object_count == 1
            return "kept"

        outcomes.add(on_cloud(scenario, seed))
    assert {"deleted", "kept"} <= outcomes


def test_container_fenced_by_a_dead_deleter_is_still_counted() -> None:
    """The container and its account totals stay unchanged, even while replicas differ."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", b"four")
        containers = cloud.store._containers
        handle = await containers.read(A, C)
        range_id, stage = handle.range_id("objects"), handle.record.stage
        await containers.fence(range_id, stage + 1)
        assert await cloud.store.ranges._count(range_id, stage) == (1, 4)

    on_cloud(scenario)


def test_purge_intent_of_a_later_deletion_is_preserved() -> None:
    """The first deleter died early.

    While its purge intent is checked, a second deleter removes the container and dies too.
    """

    async def scenario(cloud: Cloud) -> None:
        store, other = cloud.store, cloud.store_of(1)
        record = ObjectName(A, C, "left", UPLOADS)
        await store.put_object(record, pieces(b"x"), lambda _: Draft("a/b", {}))
        handle = await store._containers.read(A, C)
        name, read = handle.record.incarnation.hex().encode(), store._containers.read
        await store.purge.record_intent(A, C, handle, 0)
        other.purge.begin = lambda handle: None  # type: ignore[method-assign]

        async def late(account: str, container: str) -> ContainerHandle:
            stale_handle = await read(account, container)
            await other.delete_container(account, container)
            return stale_handle

        store._containers.read = late  # type: ignore[method-assign]
        await store.purge.resume(name)
        assert (await store.registers.read(Register(DELETED_RANGE, name, 0))).exists

    on_cloud(scenario)


def test_at_least_one_concurrent_delete_succeeds() -> None:
    """The others get an error, and the container ends up deleted."""
    for seed in range(10):

        async def scenario(cloud: Cloud) -> None:
            deletes = [cloud.store_of(n % 2).delete_container(A, C) for n in range(4)]
            results = await asyncio.gather(*(result_or_error(delete) for delete in deletes))
            assert results.count(None) >= 1
            assert all(result is None or isinstance(result, RingstackError) for result in results)
            with pytest.raises(NotFound):
                await cloud.store.get_container(A, C)

        on_cloud(scenario, seed)


def test_deleter_crash_at_any_step_leaves_a_usable_container() -> None:
    """The container is fenced or deleted. In both cases later operations succeed."""
    surviving_count = deleted_count = 0
    for step in range(24):

        async def scenario(cloud: Cloud, step: int = step) -> bool:
            await cloud.put("o", b"x")
            await cloud.store.delete_object(object_name("o"))
            cloud.as_proxy(1, lambda: cloud.store_of(1).delete_container(A, C))
            await asyncio.sleep(step * 0.0008)
            cloud.cluster.proxies[1].kill()
            result = await result_or_error(cloud.put("after", b"y"))
            if isinstance(result, NotFound):
                assert await cloud.store.create_container(A, C, policy=None, change={})
                await cloud.put("after", b"y")
                assert await cloud.get("after") == b"y"
                return False
            assert not isinstance(result, Stale), "a fence was not lifted"
            assert await cloud.get("after") == b"y"
            rows = (await cloud.store.list_objects(A, C, ListQuery())).rows
            assert [row.name for row in rows] == ["after"]
            await cloud.store.delete_object(object_name("after"))
            await cloud.store.delete_container(A, C)
            return True

        if on_cloud(scenario, step):
            surviving_count += 1
        else:
            deleted_count += 1
    assert surviving_count
    assert deleted_count


def test_recreated_container_shares_nothing_with_the_old_one() -> None:
    """A proxy that cached the old container finds the new one, without the old names."""

    async def scenario(cloud: Cloud) -> None:
        other = cloud.store_of(1)
        await cloud.put("old", b"x", store=other)
        await other.delete_object(object_name("old"))
        await cloud.store.delete_container(A, C)
        await cloud.store.create_container(A, C, policy=None, change={})
        await cloud.put("new", b"y", store=other)
        for store in (cloud.store, other):
            rows = (await store.list_objects(A, C, ListQuery())).rows
            assert [row.name for row in rows] == ["new"]
            with pytest.raises(NotFound):
                await store.get_object(object_name("old"))

    on_cloud(scenario)


def test_deleted_container_is_immediately_gone_for_every_proxy() -> None:
    """Its record may stay cached for a second, but the fence reveals the deletion."""

    async def scenario(cloud: Cloud) -> None:
        other = cloud.store_of(1)
        assert (await other.list_objects(A, C, ListQuery())).rows == []
        await cloud.store.delete_container(A, C)
        for call in (
            other.list_objects(A, C, ListQuery()),
            other.get_object(object_name("o")),
            cloud.put("o", b"x", store=other),
            other.delete_object(object_name("o")),
            other.get_container(A, C),
        ):
            with pytest.raises(NotFound) as caught:
                await call
            assert caught.value.code == "NoSuchContainer"

    on_cloud(scenario)


def test_deleting_a_non_empty_container_does_not_fence_it() -> None:
    """The emptiness check comes first, so a mistaken delete disturbs no other client."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", b"x")
        with pytest.raises(Conflict):
            await cloud.store.delete_container(A, C)
        assert (await cloud.store.get_container(A, C)).stage == 0

    on_cloud(scenario)


def test_create_succeeds_if_deleted_before_it_is_acknowledged() -> None:
    """The first attempt took effect unacknowledged, and the retry finds it deleted."""

    async def scenario(cloud: Cloud) -> None:
        registers = cloud.store.registers
        mutate = registers.mutate

        async def slow(register: Register, decide: Decide) -> MutationResult:
            await mutate(register, decide)
            await cloud.store_of(1).delete_container(A, "new")
            return MutationResult(await registers.read(register), ZERO, None, certain=False)

        registers.mutate = slow  # type: ignore[method-assign, assignment]
        assert await cloud.store.create_container(A, "new", policy=None, change={})

    on_cloud(scenario)
