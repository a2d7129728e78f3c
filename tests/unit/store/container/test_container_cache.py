"""Tests that no request uses an outdated container record, or the successor of its container."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator
from functools import partial

import pytest

from core.errors import NotFound
from store.container import container_cache, container_pins
from store.record import Draft, ListQuery
from store.round import mark_slow
from tests.unit.store.cloud import A, C, Cloud, object_name, on_cloud
from tests.unit.store.store_operations import result_or_error

CHANGES = {
    "update": lambda store: store.update_container(A, C, {"any": "new"}),
    "removal": lambda store: store.update_container(A, C, {"any": None}),
    "merge": lambda store: store.create_container(A, C, policy=None, change={"any": "new"}),
    "deletion": lambda store: store.delete_container(A, C),
}
OPERATIONS = {
    "get": lambda store: store.get_object(object_name("secret")),
    "list": lambda store: store.list_objects(A, C, ListQuery()),
    "list versions": lambda store: store.list_versions(A, C, ListQuery()),
    "put": lambda store: store.put_bytes(object_name("secret"), b"", Draft("", {}, etag="e")),
    "update": lambda store: store.update_object(object_name("secret"), lambda _: Draft("", {})),
    "delete": lambda store: store.delete_object(object_name("secret")),
    "count": lambda store: store.count_container(A, C),
    "read settings": lambda store: store.get_container(A, C),
    "change settings": CHANGES["update"],
    "merge settings": CHANGES["merge"],
    "delete container": CHANGES["deletion"],
}


@pytest.mark.parametrize("name", CHANGES)
def test_acknowledged_change_applies_to_a_busy_proxy(name: str) -> None:
    async def scenario(cloud: Cloud) -> None:
        other = cloud.store_of(1)
        await cloud.store.update_container(A, C, {"any": "old"})
        cloud.store._containers._is_shared = True
        assert await other.container_attributes(A, C) == {"any": "old"}
        await CHANGES[name](cloud.store)
        assert await result_or_error(other.container_attributes(A, C)) != {"any": "old"}

    on_cloud(scenario)


def test_slow_read_does_not_extend_the_age_of_a_record() -> None:
    async def scenario(_: Cloud) -> None:
        cache = container_cache.ContainerCache(
            lambda *_: asyncio.sleep(container_cache.CACHE_S * 1.1, "old")
        )
        assert await cache.read(A, C) == "old"
        assert cache.peek(A, C) is None

    on_cloud(scenario)


def test_record_in_constant_use_never_expires() -> None:
    async def scenario(cloud: Cloud) -> None:
        await cloud.store.container_attributes(A, C)
        for _ in range(100):
            await asyncio.sleep(0.02)
            assert cloud.store._containers.peek(A, C) is not None

    on_cloud(scenario)


async def replace_container(cloud: Cloud) -> None:
    await cloud.store.delete_container(A, C)
    await cloud.store.create_container(A, C, policy=None, change={})
    await cloud.put("secret", b"private")


@pytest.mark.parametrize("delay_s", [0, 2])
@pytest.mark.parametrize("name", OPERATIONS)
def test_request_cannot_reach_the_successor_of_its_container(name: str, delay_s: int) -> None:
    async def scenario(cloud: Cloud) -> None:
        authorized, replaced = asyncio.Event(), asyncio.Event()

        async def request() -> object:
            container_pins.begin()
            await cloud.store_of(1).container_attributes(A, C)
            authorized.set()
            await replaced.wait()
            return await result_or_error(OPERATIONS[name](cloud.store_of(1)))

        running = cloud.as_proxy(1, request)
        await authorized.wait()
        await replace_container(cloud)
        await asyncio.sleep(delay_s)
        replaced.set()
        assert (await running).code == "NoSuchContainer"
        assert await cloud.get("secret") == b"private"
        assert (await cloud.store.get_container(A, C)).attributes == {}

    on_cloud(scenario)


@pytest.mark.parametrize("size", [10, 300_000])
def test_upload_cannot_end_in_the_successor_of_its_container(size: int) -> None:
    async def scenario(cloud: Cloud) -> None:
        async def body() -> AsyncIterator[bytes]:
            yield bytes(size)
            await cloud.as_proxy(0, replace)

        async def replace() -> None:
            container_pins.release()
            await replace_container(cloud)

        container_pins.begin()
        with pytest.raises(NotFound):
            await cloud.store_of(1).put_object(
                object_name("secret"), body(), lambda _: Draft("", {})
            )
        container_pins.release()
        assert await cloud.get("secret") == b"private"

    on_cloud(scenario)


@pytest.mark.parametrize("roles", list(itertools.permutations(range(3))))
def test_deletion_sees_a_write_that_a_slow_replica_is_still_storing(roles) -> None:
    """The write reaches a fast and a slow replica before the fence, and misses the third one."""

    async def scenario(cloud: Cloud) -> None:
        writer, containers = cloud.store_of(1), cloud.store._containers
        range_id = (await containers.read(A, C)).range_id("objects")
        targets = writer._cluster.index_replicas(range_id).targets
        fast, slow, missed = (cloud.cluster.nodes[targets[role].device] for role in roles)
        fence_all, writes = containers._fence_all, []

        async def write_then_fence(*arguments: object) -> None:
            containers._fence_all = fence_all
            await writer.container_attributes(A, C)
            cloud.cluster.net.block("p1", missed.name)
            slow.disk_state.faults = slow.disk_state.faults._replace(disk_s=1.0)
            put = partial(cloud.put, "o", b"x", store=writer)
            writes.append(cloud.as_proxy(1, lambda: result_or_error(put())))
            while fast.device().register(range_id, b"o") is None:
                await asyncio.sleep(0.001)
            await fence_all(*arguments)
            mark_slow(cloud.store._cluster.placement.targets[fast.number], cloud.loop.time())

        containers._fence_all = write_then_fence
        deleted = await result_or_error(cloud.store.delete_container(A, C))
        assert isinstance(await writes[0], Exception) or isinstance(deleted, Exception)

    on_cloud(scenario)
