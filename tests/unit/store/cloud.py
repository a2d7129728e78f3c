"""Fault-free simulated cluster for tests that inject one failure at a time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from sim.cluster import POLICIES, SimCluster
from sim.faults import no_faults
from sim.injection import inject
from sim.loop import SimLoop
from sim.mutant_patches import PATCHES
from store.cluster_store import ClusterStore
from store.record import Draft, ObjectName, StoredObject
from store.shards import ShardLimits

A, C = "AUTH_test", "photos"
REPLICATED, ERASURE = POLICIES


def object_name(name: str, container: str = C) -> ObjectName:
    return ObjectName(A, container, name)


async def pieces(data: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(data), 100_000):
        yield data[start : start + 100_000]


def now_s(cloud: Cloud) -> int:
    """Return the first proxy's wall clock time in whole seconds."""
    return cloud.cluster.proxies[0].env.wall_us() // 1_000_000


class Cloud:
    """Simulated cluster with two proxies and, by default, four nodes.

    `store` is the first proxy's store.
    """

    def __init__(
        self, loop: SimLoop, seed: int = 1, broken: frozenset[str] = frozenset(), nodes: int = 4
    ) -> None:
        self.loop = loop
        self.cluster = SimCluster(
            loop, seed, no_faults(), nodes=nodes, broken=broken, repairing=False
        )

    async def start(self) -> Cloud:
        self.cluster.start()
        for proxy in self.cluster.proxies:
            assert proxy._links is not None
            assert await proxy._links.wait_up(5)
        await self.store.create_container(A, C, policy=REPLICATED.name, change={})
        await self.store.create_container(A, "coded", policy=ERASURE.name, change={})
        return self

    @property
    def store(self) -> ClusterStore:
        return self.store_of(0)

    def store_of(self, number: int) -> ClusterStore:
        store = self.cluster.proxies[number].store
        assert store is not None
        return store

    def as_proxy(self, number: int, work: Callable[[], Awaitable[Any]]) -> asyncio.Task[Any]:
        """Run a coroutine as a proxy's task, so that it dies with the proxy."""
        name = self.cluster.proxies[number].name
        task: asyncio.Task[Any] = self.loop.run_as(name, lambda: self.loop.create_task(work()))
        return task

    def pause(self, number: int) -> None:
        """Simulate a stopped node, whose connections stay open but carry no traffic."""
        for proxy in self.cluster.proxies:
            self.cluster.net.block(proxy.name, f"o{number}")
            self.cluster.net.block(f"o{number}", proxy.name)

    def resume(self) -> None:
        self.cluster.net.heal()

    def kill(self, number: int) -> None:
        self.cluster.nodes[number].kill(power_loss=False)

    def fill(self, number: int, *, leave_bytes: int = 0) -> None:
        disk_state = self.cluster.nodes[number].disk_state
        disk_state.capacity_bytes = disk_state.used_bytes() + leave_bytes
        self.cluster.nodes[number].device().status()

    def copies(self, blob: bytes) -> list[int]:
        """Return the nodes that hold a piece of a blob."""
        return [
            node.number
            for node in self.cluster.nodes
            if node.up and any(node.device().blob(blob, n) for n in range(3))
        ]

    def corrupt(self, number: int, needle: bytes) -> int:
        """Flip a bit in every occurrence of `needle` on a node's disk and return the count."""
        count = 0
        for data in self.cluster.nodes[number].disk_state.segments():
            at = data.find(needle)
            while at >= 0:
                data[at] ^= 0x40
                count += 1
                at = data.find(needle, at + 1)
        return count

    async def put(
        self, name: str, data: bytes, container: str = C, store: Any = None
    ) -> StoredObject:
        target = store or self.store
        return await target.put_object(
            object_name(name, container), pieces(data), lambda _: Draft("a/b", {})
        )

    async def get(self, name: str, container: str = C, store: Any = None) -> bytes:
        target = store or self.store
        stored = await target.get_object(object_name(name, container))
        return b"".join([bytes(piece) async for piece in target.read(stored)])

    async def timed(self, work: Awaitable[Any]) -> tuple[Any, float]:
        """Return an awaitable's result and the virtual seconds that it took."""
        started_s = self.loop.now
        result = await work
        return result, self.loop.now - started_s


def on_cloud(
    scenario: Callable[[Cloud], Awaitable[Any]],
    seed: int = 1,
    broken: frozenset[str] = frozenset(),
    nodes: int = 4,
    shard_limits: ShardLimits | None = None,
) -> Any:
    """Run `work(cloud)` in virtual time and assert that no background task failed."""
    loop = SimLoop()
    asyncio.set_event_loop(loop)
    try:

        async def main() -> Any:
            cloud = Cloud(loop, seed, broken, nodes)
            cloud.cluster.shard_limits = shard_limits
            return await scenario(await cloud.start())

        with inject(PATCHES, broken):
            result = loop.run_until_complete(main())
        assert not loop.failures, loop.failures[0]
        return result
    finally:
        with contextlib.suppress(asyncio.CancelledError):
            loop.shut_down()
        asyncio.set_event_loop(None)
