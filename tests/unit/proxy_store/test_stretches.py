"""A little of many blobs at once: what comes is right, and what does not come is told."""

from __future__ import annotations

import random

from core.limits import SUM_BLOCK_BYTES
from objectd import wire
from store.record import StoredObject
from tests.unit.proxy_store.cloud import Cloud, on_cloud

CHANCE = random.Random(4)
BODIES = {f"o{number}": CHANCE.randbytes(50_077) for number in range(9)}


async def stored(cloud: Cloud) -> list[tuple[str, StoredObject]]:
    return [(name, await cloud.put(name, body)) for name, body in BODIES.items()]


def test_many_blobs_cost_a_call_to_each_device() -> None:
    """Across blocks, at the end, twice in one blob; never more than one call to each of the four devices."""

    async def work(cloud: Cloud) -> None:
        end = len(BODIES["o0"])
        wanted, expected = [], []
        for name, found in await stored(cloud):
            for start, length in ((SUM_BLOCK_BYTES - 10, 4096), (end - 5, 5), (0, 1)):
                wanted.append((found, start, length))
                expected.append(BODIES[name][start : start + length])
        assert await cloud.store.read_stretches(wanted) == expected
        calls = [node.server.calls for node in cloud.cluster.nodes if node.server is not None]
        assert max(one.get(wire.GET_STRETCHES, 0) for one in calls) == 1

    on_cloud(work)


def test_what_a_copy_cannot_give_is_left_to_be_read_alone() -> None:
    """Coded blobs, ranges beyond the end, damage: None for these, the others come."""

    async def work(cloud: Cloud) -> None:
        found = dict(await stored(cloud))
        coded = await cloud.put("coded", BODIES["o0"], "coded")
        beyond = (found["o1"], len(BODIES["o1"]) - 5, 6)
        for number in range(4):
            cloud.spoil(number, BODIES["o2"][100:140])
        answers = await cloud.store.read_stretches(
            [(coded, 0, 9), beyond, (found["o2"], 0, 9), (found["o3"], 0, 9)]
        )
        assert answers == [None, None, None, BODIES["o3"][:9]]

    on_cloud(work)


def test_devices_that_do_not_answer_are_not_waited_for() -> None:
    """The ordinary read, which knows all copies, has more patience."""

    async def work(cloud: Cloud) -> None:
        found = await stored(cloud)
        for number in range(4):
            cloud.pause(number)
        began = cloud.loop.now
        assert await cloud.store.read_stretches([(one, 0, 9) for _, one in found]) == [None] * 9
        assert cloud.loop.now - began < 1
        cloud.resume()

    on_cloud(work)
