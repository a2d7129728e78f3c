"""Tests that one unresponsive node delays no request by more than 0.3 s.

This holds even if the remaining replicas differ.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from store.log_objects import StoreObjects
from store.record import Draft, ListQuery
from tests.unit.store.cloud import A, Cloud, object_name, on_cloud
from volume.context import create_context
from volume.contract import BLOCK_BYTES
from volume.keys import MemoryKeys
from volume.manager import StoreVolumes
from volume.tuning import DEFAULT_TUNING

LATENCY_MAX_S = 0.3
NAMES = range(4)
CONTAINERS = ("photos", "coded")
BIG = bytes(40_000)  # Large enough to be stored as fragments.


def test_every_request_completes_without_the_unresponsive_node() -> None:
    """Each node in turn is paused while another node has missed the latest writes."""

    async def scenario(cloud: Cloud) -> None:
        for paused in range(4):
            lagging = (paused + 1) % 4
            cloud.kill(lagging)
            await asyncio.sleep(0.2)
            for container in CONTAINERS:
                for number in NAMES:
                    await cloud.put(f"big{number}", BIG, container)
                    await cloud.put(f"small{number}", b"x", container)
            cloud.cluster.nodes[lagging].start()
            await asyncio.sleep(5)
            cloud.pause(paused)
            for operation in (read, list_all, copy, compose, write, delete):
                for container in CONTAINERS:
                    for number in NAMES:
                        _, took_s = await cloud.timed(operation(cloud, container, number))
                        assert took_s < LATENCY_MAX_S, (operation.__name__, container, paused)
                        # Let the node's slow status expire.
                        await asyncio.sleep(2.5 * (number % 2))
            cloud.resume()
            await asyncio.sleep(5)

    on_cloud(scenario)


async def read(cloud: Cloud, container: str, number: int) -> None:
    assert await cloud.get(f"big{number}", container) == BIG


async def write(cloud: Cloud, container: str, number: int) -> None:
    await cloud.put(f"big{number}", BIG, container)


async def list_all(cloud: Cloud, container: str, number: int) -> None:
    store = cloud.store
    operations: list[Callable[[], Awaitable[Any]]] = [
        lambda: store.list_objects(A, container, ListQuery()),
        lambda: store.get_container(A, container),
        lambda: store.get_account(A),
        lambda: store.list_containers(A, ListQuery()),
    ]
    await operations[number]()


async def copy(cloud: Cloud, container: str, number: int) -> None:
    stored = await cloud.store.get_object(object_name(f"big{number}", container))
    await cloud.store.copy_object(stored, object_name(f"copy{number}", container), Draft("a/b", {}))


async def compose(cloud: Cloud, container: str, number: int) -> None:
    stored = await cloud.store.get_object(object_name(f"big{number}", container))
    draft = Draft("a/b", {}, etag="e")
    destination = object_name(f"both{number}", container)
    await cloud.store.compose_object(destination, [(stored, 0, 30_000), (stored, 0, 9000)], draft)


async def delete(cloud: Cloud, container: str, number: int) -> None:
    await cloud.store.delete_object(object_name(f"copy{number}", container))


def test_volume_is_taken_over_quickly_when_its_machine_dies() -> None:
    """The last writes reached one live replica and the paused one, which must not be awaited."""

    async def scenario(cloud: Cloud) -> None:
        def volumes(number: int) -> StoreVolumes:
            env = cloud.cluster.proxies[number].env
            objects = StoreObjects(cloud.store_of(number))
            return StoreVolumes(create_context(env, objects, MemoryKeys(env), DEFAULT_TUNING))

        for paused in range(4):
            name = f"v{paused}"
            await volumes(0).create(name, 1000 * BLOCK_BYTES)
            disk = await volumes(0).attach(name, "first")

            async def write_on(disk: Any = disk) -> None:
                for number in range(100_000):
                    await disk.write(number % 1000 * BLOCK_BYTES, bytes(BLOCK_BYTES), durable=True)

            cloud.as_proxy(0, write_on)
            await asyncio.sleep(1)
            cloud.pause(paused)
            cloud.cluster.proxies[0].kill()
            new_disk, took_s = await cloud.timed(volumes(1).attach(name, "second"))
            assert took_s < 2 * LATENCY_MAX_S
            cloud.resume()
            await new_disk.close()
            cloud.cluster.proxies[0].start()
            await asyncio.sleep(5)

    on_cloud(scenario)
