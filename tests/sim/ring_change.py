"""A simulated cluster whose ring changes one step at a time."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Callable
from typing import Any

from core.errors import NotFound
from ring.build import build
from sim.cluster import ObjectNode, PrimaryNode, SimCluster, ring_device
from sim.faults import no_faults
from store import names
from store.cluster_store import ClusterStore
from store.record import OBJECTS, BodyDigest, Draft, ObjectName
from tests.support.virtual_time import World

ACCOUNT = "AUTH_story"
LEAVING, JOINING = 3, 4


class RingChange:
    """A cluster of four devices and a spare, with a container that moves from X to D."""

    def __init__(self, world: World, broken: frozenset[str]) -> None:
        self.cluster = SimCluster(
            world.loop, 5, no_faults(), nodes=4, spares=1, proxies=1, broken=broken, repairing=False
        )
        target_devices = tuple(ring_device(number) for number in (0, 1, 2, JOINING))
        self.goal = dataclasses.replace(self.cluster.draft, devices=target_devices)
        self.key = ObjectName(ACCOUNT, "?", "name")
        self.stay: list[int] = []  # Devices A and B.

    @property
    def keeper(self) -> PrimaryNode:
        assert self.cluster.primary is not None
        return self.cluster.primary

    @property
    def store(self) -> ClusterStore:
        store = self.cluster.proxies[0].store
        assert store is not None
        return store

    async def begin(self) -> None:
        """Start the cluster and find a container whose range moves from X to D."""
        self.cluster.start()
        joint = build(self.goal, self.cluster.epoch).joint
        assert joint is not None
        for number in range(100):
            container = f"c{number}"
            await self.store.create_container(ACCOUNT, container, policy=None, change={})
            record = await self.store.get_container(ACCOUNT, container)
            range_id = names.container_range(record.incarnation, OBJECTS)
            sets = joint.index_sets(joint.partition(range_id))
            ids = [{device.id for device in members} for members in sets]
            if len(sets) == 2 and ids[1] - ids[0] == {LEAVING} and ids[0] - ids[1] == {JOINING}:
                self.key = self.key._replace(container=container)
                self.stay = sorted(ids[0] & ids[1])
                return
        raise AssertionError("no range moves from X to D")

    async def put(self, text: str) -> None:
        async def body() -> AsyncIterator[bytes]:
            yield text.encode()

        def draft(digest: BodyDigest) -> Draft:
            del digest
            return Draft("text/plain", {})

        await self.store.put_object(self.key, body(), draft)

    async def get(self) -> str | None:
        try:
            record = await self.store.get_object(self.key)
        except NotFound:
            return None
        return b"".join([bytes(piece) async for piece in self.store.read(record)]).decode()

    def node(self, number: int) -> ObjectNode:
        return self.cluster.nodes[number]

    async def until(self, condition: Callable[[], bool]) -> None:
        for _ in range(20_000):
            if condition():
                return
            await asyncio.sleep(0.01)
        raise AssertionError("it never came to that")

    async def reach_goal(self, goal: Any) -> None:
        self.keeper.goal = goal
        await self.until(lambda: not self.keeper.active and not self.keeper.epoch.joint)
