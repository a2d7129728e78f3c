"""A download takes as long as it takes, whatever becomes of the object and of whoever replaced it."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from core.errors import Corrupt, Unavailable
from core.limits import STRIPE_BYTES
from proxy import expirer
from store.reader_leases import READING_RANGE
from store.record import ListQuery, Summary
from tests.unit.proxy_store.cloud import Cloud, now_s, on_cloud, where

BODY = bytes(2 * STRIPE_BYTES)
DELAY_S = 5.0  # of the simulated proxies


def held(cloud: Cloud) -> int:
    """Pieces on all devices."""
    return sum(node.device().blob_count for node in cloud.cluster.nodes)


async def notes(cloud: Cloud) -> int:
    """What is noted about readers."""
    page = await cloud.store._ranges.page(READING_RANGE, 0, ListQuery(limit=100), Summary)
    return len(page.rows)


async def read_slowly(cloud: Cloud, proxy: int, pause_s: float) -> bytes:
    """Read an object through a proxy, with a long pause after the first piece."""
    store = cloud.store_of(proxy)
    stream = store.read(await store.get_object(where("o")))
    async with contextlib.aclosing(stream):  # type: ignore[type-var]
        first = await anext(aiter(stream))
        await asyncio.sleep(pause_s)
        return bytes(first) + b"".join([bytes(piece) async for piece in stream])


def test_a_replaced_body_stays_while_somebody_reads_it() -> None:
    """Through another proxy, for many times as long as replaced blobs wait; then it goes, and so does the note."""

    async def work(cloud: Cloud) -> None:
        await cloud.put("o", BODY)
        reading = asyncio.create_task(read_slowly(cloud, 1, 20 * DELAY_S))
        await asyncio.sleep(0.1)
        await cloud.put("o", b"new")
        await asyncio.sleep(10 * DELAY_S)
        assert held(cloud) == 6
        assert await reading == BODY
        await asyncio.sleep(3 * DELAY_S)
        assert (held(cloud), await notes(cloud)) == (0, 0)

    on_cloud(work)


@pytest.mark.parametrize("told", [False, True])
def test_also_when_the_proxy_that_replaced_it_is_gone(told: bool) -> None:
    """Stopped, it has written down what it owes; killed, the sweep finds it. Neither takes it from the reader."""

    async def work(cloud: Cloud) -> None:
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
        assert held(cloud) == 6
        assert await reading == BODY
        for _ in range(3):
            await asyncio.sleep(DELAY_S)
            await other.sweep()
        assert held(cloud) == 0

    on_cloud(work)


def test_what_was_written_down_together_is_waited_for_one_by_one() -> None:
    """A proxy that ends writes many bodies into one record: that of the reader stays, the others go."""

    async def work(cloud: Cloud) -> None:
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
        assert held(cloud) == 6
        assert await reading == BODY

    on_cloud(work)


def test_a_reader_that_died_holds_nothing_for_long() -> None:
    """Its note says the same word for ever."""

    async def work(cloud: Cloud) -> None:
        await cloud.put("o", BODY)
        reading = cloud.as_proxy(1, lambda: read_slowly(cloud, 1, 20 * DELAY_S))
        await asyncio.sleep(DELAY_S)
        assert await notes(cloud) == 1
        await cloud.put("o", b"new")
        cloud.cluster.proxies[1].kill()
        await asyncio.sleep(4 * DELAY_S)
        assert reading.cancelled()
        assert (held(cloud), await notes(cloud)) == (0, 0)

    on_cloud(work)


def test_a_stream_that_nobody_reads_holds_its_body_until_it_is_forgotten() -> None:
    """As the next segment of a large object, which is opened while the one before it is sent."""

    async def work(cloud: Cloud) -> None:
        found = await cloud.put("o", BODY)
        streams = [cloud.store.read(found), cloud.store.read(found)]
        await cloud.put("o", b"new")
        await asyncio.sleep(4 * DELAY_S)
        assert b"".join([bytes(piece) async for piece in streams.pop()]) == BODY
        streams.clear()
        await asyncio.sleep(3 * DELAY_S)
        with pytest.raises((Corrupt, Unavailable)):
            await anext(aiter(cloud.store.read(found)))
        assert (held(cloud), await notes(cloud)) == (0, 0)

    on_cloud(work)
