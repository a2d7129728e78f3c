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
from tests.unit.store.cloud import Cloud, object_name, on_cloud

REPEATS = 4
LEAKED_BYTES_MAX = STRIPE_BYTES // 2


def fill_devices(cloud: Cloud) -> None:
    for number in range(4):
        cloud.fill(number)


def kill_nodes(cloud: Cloud) -> None:
    for number in range(3):
        cloud.kill(number)


def pause_nodes(cloud: Cloud) -> None:
    for number in range(3):
        cloud.pause(number)


async def body() -> AsyncIterator[bytes]:
    for _ in range(2 * STRIPE_BYTES // MIB + 1):
        yield bytes(bytearray(MIB))


async def put(cloud: Cloud, container: str) -> None:
    await cloud.store.put_object(object_name("o", container), body(), lambda _: Draft("a/b", {}))


async def leaked_bytes(operation: Callable[[], Awaitable[None]]) -> int:
    """Return the memory growth from repeating `operation` with garbage collection off."""
    for _ in range(2):  # Warm up one-time allocations.
        await operation()
    gc.collect()
    gc.disable()
    tracemalloc.start()
    try:
        for _ in range(REPEATS):
            await operation()
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
        gc.enable()


@pytest.mark.parametrize("container", ["photos", "coded"])
@pytest.mark.parametrize("trouble", [fill_devices, kill_nodes, pause_nodes])
def test_body_that_cannot_be_stored_is_freed(
    container: str, trouble: Callable[[Cloud], None]
) -> None:
    """The devices are full, down or unresponsive."""

    async def scenario(cloud: Cloud) -> None:
        await put(cloud, container)
        trouble(cloud)

        async def failing_put() -> None:
            try:
                await put(cloud, container)
            except RingstackError:
                await asyncio.sleep(20)  # Let the requests in flight time out.
            else:
                raise AssertionError("it was stored")

        assert await leaked_bytes(failing_put) < LEAKED_BYTES_MAX

    on_cloud(scenario)
