"""A simulated cluster for `ringstack fsck` to check."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from objectd.device import Device
from ringstack.fsck.checker import Checker
from ringstack.fsck.findings import Report
from store.cluster_store import ClusterStore
from store.record import ObjectName
from tests.support.local_cluster import LocalCluster
from tests.unit.store.repair.replicas import draft, pieces, repair

ACCOUNT = "AUTH_fsck"
BODY = bytes(range(251)) * 400
SMALL = b"a small body"


async def fill(store: ClusterStore) -> None:
    for container, policy in (("plain", "replicated-3"), ("coded", "erasure-2-1")):
        await store.create_container(ACCOUNT, container, policy=policy, change={})
        for number in range(4):
            for name, body in ((f"large{number}", BODY), (f"small{number}", SMALL)):
                await store.put_object(ObjectName(ACCOUNT, container, name), pieces(body), draft)
        await store.delete_object(ObjectName(ACCOUNT, container, "large3"))


async def check(cluster: LocalCluster, *, deep: bool = False) -> Report:
    ignore_progress = lambda phase, done, total: None  # noqa: E731
    return await Checker(cluster.cluster, ignore_progress, deep=deep, again_s=0.02).run()


def on_cluster(root: Path, scenario: Callable[[LocalCluster], Awaitable[None]]) -> None:
    async def body() -> None:
        async with LocalCluster(root) as cluster:
            await fill(cluster.store)
            cluster.store.reaper._queue.clear()
            await repair(cluster)
            await scenario(cluster)

    asyncio.run(body())


async def range_of(cluster: LocalCluster, container: str) -> bytes:
    return (await cluster.store._containers.read(ACCOUNT, container)).range_id("objects")


async def extent_of(cluster: LocalCluster, container: str, name: str):
    stored_object = await cluster.store.get_object(ObjectName(ACCOUNT, container, name))
    return stored_object.record.manifest[0]


def device(cluster: LocalCluster, number: int) -> Device:
    return cluster.servers[number].devices[number]
