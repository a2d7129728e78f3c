"""Tests that repair does not scan a continuously written range on every pass.

The replicas of such a range differ at almost every moment.
"""

from __future__ import annotations

import asyncio
import hashlib
import math
from itertools import permutations

from objectd import wire
from sim.cluster import SimCluster
from sim.faults import no_faults
from store.record import Draft, ObjectName
from tests.support.virtual_time import World, run

ACCOUNT, CONTAINER = "AUTH_repair", "written"
EMPTY = Draft("text/plain", {}, etag=hashlib.md5(b"").hexdigest())
PASSES = 20  # The replicas happen to agree in some passes.


class Scenario:
    """Scenario with three devices, a container that they all hold, and a writer."""

    def __init__(self, world: World) -> None:
        self.cluster = SimCluster(world.loop, 3, no_faults(), nodes=3, proxies=1, repairing=False)
        self.proxy = self.cluster.proxies[0]
        self._number = 0

    async def write(self, count: int) -> None:
        assert self.proxy.store is not None
        for _ in range(count):
            self._number += 1
            object_name = ObjectName(ACCOUNT, CONTAINER, f"{self._number:06}")
            await self.proxy.store.put_bytes(object_name, b"", EMPTY)

    async def miss_some(self) -> None:
        """Write objects while the third device is down, then restart it."""
        self.cluster.nodes[2].kill(power_loss=False)
        await self.write(20)
        self.cluster.nodes[2].start()
        await asyncio.sleep(5)

    def listings(self) -> int:
        servers = [node.server for node in self.cluster.nodes]
        return sum(server.calls.get(wire.LIST, 0) for server in servers if server is not None)


def test_comparison_of_continuously_written_range_is_deferred() -> None:
    """A range is compared immediately after an outage.

    It is compared again only when writes stop or some time has passed.
    """

    async def work(world: World) -> None:
        scenario = Scenario(world)
        scenario.cluster.start()
        store = scenario.proxy.store
        assert store is not None
        await store.create_container(ACCOUNT, CONTAINER, policy=None, change={})
        await scenario.miss_some()
        writer = asyncio.ensure_future(scenario.write(100_000))
        assert (await scenario.proxy.repair()).registers >= 20
        ranges = {range_id for _, _, range_id in scenario.proxy.compared}
        devices = [device.id for device in scenario.cluster.epoch.devices]
        deferred = {
            (device, peer, range_id): math.inf
            for device, peer in permutations(devices, 2)
            for range_id in ranges
        }
        before = scenario.listings()
        scenario.proxy.compared.update(deferred)
        for _ in range(PASSES):
            await scenario.proxy.repair()
        assert scenario.listings() == before
        for _ in range(PASSES):
            scenario.proxy.compared.clear()
            await scenario.proxy.repair()
        assert scenario.listings() > before
        writer.cancel()

        await scenario.miss_some()
        scenario.proxy.compared.update(deferred)
        assert (await scenario.proxy.repair()).registers >= 20

    run(work)
