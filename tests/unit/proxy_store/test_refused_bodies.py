"""Tests that failed uploads free their memory without garbage collection.

Clients retry often, and the garbage collector runs rarely.
"""

from __future__ import annotations

import asyncio
import gc
import tracemalloc
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest

from core.errors import RingstackError
from core.limits import MIB, STRIPE_BYTES
from store.record import Draft
from tests.unit.proxy_store.cloud import Cloud, on_cloud, where

TIMES = 4
LEFT_BYTES_MAX = STRIPE_BYTES // 2


def full(cloud: Cloud) -> None:
    for number in range(4):
        cloud.fill(number)


def lost(cloud: Cloud) -> None:
    for number in range(3):
        cloud.kill(number)


def silent(cloud: Cloud) -> None:
    for number in range(3):
        cloud.pause(number)


async def body() -> AsyncIterator[bytes]:
    for _ in range(2 * STRIPE_BYTES // MIB + 1):
        yield bytes(bytearray(MIB))


async def put(cloud: Cloud, container: str) -> None:
    await cloud.store.put_object(where("o", container), body(), lambda _: Draft("a/b", {}))


async def left_bytes(work: Callable[[], Awaitable[None]]) -> int:
    """Return the memory growth from repeating `work` with garbage collection off."""
    for _ in range(2):  # Warm up one-time allocations.
        await work()
    gc.collect()
    gc.disable()
    tracemalloc.start()
    try:
        for _ in range(TIMES):
            await work()
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
        gc.enable()


@pytest.mark.parametrize("container", ["photos", "coded"])
@pytest.mark.parametrize("trouble", [full, lost, silent])
def test_body_that_cannot_be_stored_is_freed(
    container: str, trouble: Callable[[Cloud], None]
) -> None:
    """The devices are full, down or unresponsive."""

    async def work(cloud: Cloud) -> None:
        await put(cloud, container)
        trouble(cloud)

        async def refused() -> None:
            try:
                await put(cloud, container)
            except RingstackError:
                await asyncio.sleep(20)  # Let the requests in flight time out.
            else:
                raise AssertionError("it was stored")

        assert await left_bytes(refused) < LEFT_BYTES_MAX

    on_cloud(work)
