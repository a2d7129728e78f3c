"""On a nearly full cluster, shared blobs are freed promptly and transfers are not interrupted."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from core.limits import STRIPE_BYTES
from objectd.device import FULL_RESERVE_BYTES
from store.record import Draft
from store.sweep import agent
from tests.unit.store.cloud import Cloud, object_name, on_cloud
from tests.unit.store.store_operations import BODY, piece_count, store_with_real_delays

PROMPT_S = 80
SLOW_S = 200


@contextlib.asynccontextmanager
async def garbage_collector(cloud: Cloud, *, is_low: bool = True) -> AsyncIterator[None]:
    if is_low:
        cloud.fill(0, leave_bytes=FULL_RESERVE_BYTES)
    cluster = cloud.cluster.proxies[1]._links
    task = asyncio.create_task(agent.run_forever(cluster, lambda: True))
    try:
        yield
    finally:
        task.cancel()


async def store_and_rename(cloud: Cloud) -> None:
    source = await cloud.put("uploaded", BODY)
    await cloud.store.copy_object(source, object_name("renamed"), Draft("a/b", {}))
    await cloud.store.delete_object(object_name("uploaded"))


@pytest.mark.parametrize("is_low", [False, True])
def test_deleting_a_renamed_object_frees_its_blobs_when_space_is_low(is_low: bool) -> None:
    async def scenario(cloud: Cloud) -> None:
        await store_and_rename(cloud)
        async with garbage_collector(cloud, is_low=is_low):
            await asyncio.sleep(SLOW_S)
            assert await cloud.get("renamed") == BODY
            await cloud.store.delete_object(object_name("renamed"))
            await asyncio.sleep(PROMPT_S)
            assert piece_count(cloud) == (0 if is_low else 6)

    on_cloud(scenario)


def test_a_slow_upload_survives_many_passes() -> None:
    async def slow_body() -> AsyncIterator[bytes]:
        for _ in range(2):
            yield bytes(STRIPE_BYTES)
            await asyncio.sleep(SLOW_S)

    async def scenario(cloud: Cloud) -> None:
        async with garbage_collector(cloud):
            store = store_with_real_delays(cloud, 0)
            await store.put_object(object_name("slow"), slow_body(), lambda _: Draft("a/b", {}))
            await asyncio.sleep(SLOW_S)
            assert await cloud.get("slow") == BODY

    on_cloud(scenario)


@pytest.mark.parametrize("start_s", range(60, 85, 4))
def test_a_download_outlives_the_deletion_of_a_shared_object(start_s: int) -> None:
    """The download starts at different points of the pass, including just before it begins."""

    async def scenario(cloud: Cloud) -> None:
        await store_and_rename(cloud)
        async with garbage_collector(cloud):
            await asyncio.sleep(start_s)
            store = store_with_real_delays(cloud, 0)
            async with contextlib.aclosing(
                store.read(await store.get_object(object_name("renamed")))
            ) as stream:
                await store.delete_object(object_name("renamed"))
                await asyncio.sleep(SLOW_S)
                assert b"".join([bytes(piece) async for piece in stream]) == BODY
            await asyncio.sleep(PROMPT_S)
            assert piece_count(cloud) == 0

    on_cloud(scenario)
