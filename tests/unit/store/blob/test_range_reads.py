"""Tests of batched range reads, which return correct data or None for each range."""

from __future__ import annotations

import random

from core.limits import SUM_BLOCK_BYTES
from objectd import wire
from store.record import StoredObject
from tests.unit.store.cloud import Cloud, on_cloud

RNG = random.Random(4)
BODIES = {f"o{number}": RNG.randbytes(50_077) for number in range(9)}


async def store_objects(cloud: Cloud) -> list[tuple[str, StoredObject]]:
    return [(name, await cloud.put(name, body)) for name, body in BODIES.items()]


def test_batched_read_makes_one_call_per_device() -> None:
    """The ranges cross checksum blocks, reach the end and repeat within one blob."""

    async def scenario(cloud: Cloud) -> None:
        end = len(BODIES["o0"])
        ranges, expected = [], []
        for name, stored_object in await store_objects(cloud):
            for start, length in ((SUM_BLOCK_BYTES - 10, 4096), (end - 5, 5), (0, 1)):
                ranges.append((stored_object, start, length))
                expected.append(BODIES[name][start : start + length])
        assert await cloud.store.read_byte_ranges(ranges) == expected
        calls = [node.server.calls for node in cloud.cluster.nodes if node.server is not None]
        assert max(counts.get(wire.GET_BYTE_RANGES, 0) for counts in calls) == 1

    on_cloud(scenario)


def test_unreadable_ranges_give_none_and_others_succeed() -> None:
    """Erasure-coded blobs, ranges past the end and corrupt data need an ordinary read."""

    async def scenario(cloud: Cloud) -> None:
        objects = dict(await store_objects(cloud))
        coded = await cloud.put("coded", BODIES["o0"], "coded")
        beyond = (objects["o1"], len(BODIES["o1"]) - 5, 6)
        for number in range(4):
            cloud.corrupt(number, BODIES["o2"][100:140])
        results = await cloud.store.read_byte_ranges(
            [(coded, 0, 9), beyond, (objects["o2"], 0, 9), (objects["o3"], 0, 9)]
        )
        assert results == [None, None, None, BODIES["o3"][:9]]

    on_cloud(scenario)


def test_batched_read_does_not_wait_for_unresponsive_devices() -> None:
    """The caller falls back to an ordinary read, which waits longer and tries all replicas."""

    async def scenario(cloud: Cloud) -> None:
        objects = await store_objects(cloud)
        for number in range(4):
            cloud.pause(number)
        started_s = cloud.loop.now
        assert (
            await cloud.store.read_byte_ranges(
                [(stored_object, 0, 9) for _, stored_object in objects]
            )
            == [None] * 9
        )
        assert cloud.loop.now - started_s < 1
        cloud.resume()

    on_cloud(scenario)
