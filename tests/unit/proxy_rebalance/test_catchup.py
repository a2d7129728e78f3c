"""Tests for catch-up in a ring with many partitions, most of which are empty."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from objectd import wire
from ring.build import build
from ring.draft import Draft
from store.rebalance.catchup import CatchUp
from store.repair.throttle import Throttle
from tests.support.local_cluster import LocalCluster
from tests.unit.proxy_repair.replicas import ACCOUNT, replicas_match, wait_for_all_replicas

CONTAINER_COUNT = 10


def run(root: Path, scenario: Callable[[LocalCluster], Awaitable[None]]) -> None:
    """Run a scenario in which only the conductor has the joint epoch that drains device 3."""

    async def body() -> None:
        async with LocalCluster(root, part_power=11) as cluster:
            for number in range(CONTAINER_COUNT):
                await cluster.store.create_container(
                    f"{ACCOUNT}{number}", "c", policy="replicated-3", change={}
                )
            await wait_for_all_replicas(cluster)
            first = cluster.epoch
            draft = Draft(first.settings, first.policies, first.devices).without_device(3)
            joint = build(draft, first).joint
            assert joint is not None
            cluster.epoch = joint
            for target in cluster.cluster.targets:
                target.link.on_other_epoch = target.bulk.on_other_epoch = None
            cluster.cluster.install(joint)
            await scenario(cluster)

    asyncio.run(body())


async def install(cluster: LocalCluster, *numbers: int) -> None:
    for number in numbers:
        await cluster.servers[number].ring.install(cluster.epoch)


def catch_up_of(cluster: LocalCluster) -> CatchUp:
    return CatchUp(cluster.cluster, cluster.store.registers, Throttle(1e12))


def test_empty_partitions_cost_no_calls(tmp_path: Path) -> None:
    async def scenario(cluster: LocalCluster) -> None:
        await install(cluster, 0, 1, 2, 3)
        assert not replicas_match(cluster)
        assert await catch_up_of(cluster).run()
        assert replicas_match(cluster)
        calls = sum(server.calls[wire.RANGES] for server in cluster.servers.values())
        assert calls <= 4 * (2 + 2 * CONTAINER_COUNT)

    run(tmp_path, scenario)


def test_empty_partitions_wait_for_a_majority_that_may_vote(tmp_path: Path) -> None:
    """A device with the old ring can still accept writes, and one in doubt may have lost some."""

    async def scenario(cluster: LocalCluster) -> None:
        catch_up = catch_up_of(cluster)
        moving = set(catch_up.waiting)
        await install(cluster, 0, 1)
        assert not await catch_up.run()
        assert catch_up.waiting == moving
        cluster.servers[3].devices[3].begin_doubt()
        await install(cluster, 3)
        assert not await catch_up.run()
        assert catch_up.waiting == moving
        await install(cluster, 2)
        assert await catch_up.run()

    run(tmp_path, scenario)
