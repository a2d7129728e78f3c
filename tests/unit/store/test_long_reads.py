"""Tests that slow downloads survive an overwrite and the writer's death."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from core.errors import Corrupt, Unavailable
from core.limits import STRIPE_BYTES
from proxy import expirer
from store.objects.reader_leases import LEASE_RANGE
from store.record import ListQuery, Summary
from tests.unit.store.cloud import Cloud, now_s, object_name, on_cloud

BODY = bytes(2 * STRIPE_BYTES)
DELAY_S = 5.0  # Reap delay of the simulated proxies.


def piece_count(cloud: Cloud) -> int:
    """Count the pieces on all devices."""
    return sum(node.device().blob_count for node in cloud.cluster.nodes)


async def reader_lease_count(cloud: Cloud) -> int:
    """Count the reader leases."""
    page = await cloud.store.ranges.page(LEASE_RANGE, 0, ListQuery(limit=100), Summary)
    return len(page.rows)


async def read_slowly(cloud: Cloud, proxy: int, pause_s: float) -> bytes:
    """Read an object through a proxy, with a long pause after the first piece."""
    store = cloud.store_of(proxy)
    stream = store.read(await store.get_object(object_name("o")))
    async with contextlib.aclosing(stream):  # type: ignore[type-var]
        first = await anext(aiter(stream))
        await asyncio.sleep(pause_s)
        return bytes(first) + b"".join([bytes(piece) async for piece in stream])


def test_replaced_body_survives_while_it_is_being_read() -> None:
    """Another proxy reads for many reap delays.

    Afterwards the body and the reader lease are deleted.
    """

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", BODY)
        reading = asyncio.create_task(read_slowly(cloud, 1, 20 * DELAY_S))
        await asyncio.sleep(0.1)
        await cloud.put("o", b"new")
        await asyncio.sleep(10 * DELAY_S)
        assert piece_count(cloud) == 6
        assert await reading == BODY
        await asyncio.sleep(3 * DELAY_S)
        assert (piece_count(cloud), await reader_lease_count(cloud)) == (0, 0)

    on_cloud(scenario)


@pytest.mark.parametrize("told", [False, True])
def test_reader_is_protected_after_the_overwriting_proxy_exits(told: bool) -> None:
    """A stopped proxy records its pending deletes, and a killed one leaves them to the sweep.

    Both wait for the reader.
    """

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", BODY)
        reading = asyncio.create_task(read_slowly(cloud, 1, 20 * DELAY_S))
        await asyncio.sleep(0.1)
        await cloud.put("o", b"new")
        if told:
            await cloud.store.reaper.flush(2.0)
        cloud.cluster.proxies[0].kill()
        other = cloud.cluster.proxies[1]
        assert other._links is not None
        for _ in range(12):
            await asyncio.sleep(DELAY_S)
            for target in other._links.targets:
                await expirer.expire_device(other._links, cloud.store_of(1), target, now_s(cloud))
            assert not (await other.sweep()).problem
        assert piece_count(cloud) == 6
        assert await reading == BODY
        for _ in range(3):
            await asyncio.sleep(DELAY_S)
            await other.sweep()
        assert piece_count(cloud) == 0

    on_cloud(scenario)


def test_flushed_deletes_wait_for_readers_individually() -> None:
    """An exiting proxy records many bodies together. Only the one being read is retained."""

    async def scenario(cloud: Cloud) -> None:
        for name in ("before", "o", "after"):
            await cloud.put(name, BODY)
        reading = asyncio.create_task(read_slowly(cloud, 1, 20 * DELAY_S))
        await asyncio.sleep(0.1)
        for name in ("before", "o", "after"):
            await cloud.put(name, b"new")
        await cloud.store.reaper.flush(2.0)
        cloud.cluster.proxies[0].kill()
        links = cloud.cluster.proxies[1]._links
        assert links is not None
        for _ in range(12):
            await asyncio.sleep(DELAY_S)
            for target in links.targets:
                await expirer.expire_device(links, cloud.store_of(1), target, now_s(cloud))
        assert piece_count(cloud) == 6
        assert await reading == BODY

    on_cloud(scenario)


def test_dead_reader_does_not_retain_a_body() -> None:
    """Its reader lease is no longer renewed."""

    async def scenario(cloud: Cloud) -> None:
        await cloud.put("o", BODY)
        reading = cloud.as_proxy(1, lambda: read_slowly(cloud, 1, 20 * DELAY_S))
        await asyncio.sleep(DELAY_S)
        assert await reader_lease_count(cloud) == 1
        await cloud.put("o", b"new")
        cloud.cluster.proxies[1].kill()
        await asyncio.sleep(4 * DELAY_S)
        assert reading.cancelled()
        assert (piece_count(cloud), await reader_lease_count(cloud)) == (0, 0)

    on_cloud(scenario)


def test_unread_stream_retains_its_body_until_released() -> None:
    """A large object's next segment is opened like this while the previous one is sent."""

    async def scenario(cloud: Cloud) -> None:
        stored = await cloud.put("o", BODY)
        streams = [cloud.store.read(stored), cloud.store.read(stored)]
        await cloud.put("o", b"new")
        await asyncio.sleep(4 * DELAY_S)
        assert b"".join([bytes(piece) async for piece in streams.pop()]) == BODY
        streams.clear()
        await asyncio.sleep(3 * DELAY_S)
        with pytest.raises((Corrupt, Unavailable)):
            await anext(aiter(cloud.store.read(stored)))
        assert (piece_count(cloud), await reader_lease_count(cloud)) == (0, 0)

    on_cloud(scenario)
