"""Tests for catch-up in a ring with many partitions, most of which are empty."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from core.errors import NotFound, UnknownOutcome
from objectd import wire
from ring.build import build, build_all
from ring.draft import Draft
from store.cluster import Cluster
from store.cluster_store import ClusterStore
from store.rebalance.catchup import CatchUp
from store.record import ObjectName
from store.repair.throttle import Throttle
from store.sweep.orphans import OrphanSweep
from tests.support.local_cluster import KEY, LocalCluster, ring_of, wait_for_replies
from tests.unit.store.repair.replicas import (
    ACCOUNT,
    create_containers,
    draft,
    replicas_match,
    wait_for_all_replicas,
)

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
            goal = Draft(first.settings, first.policies, first.devices).without_device(3)
            joint = build(goal, first).joint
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


@asynccontextmanager
async def new_process(cluster: LocalCluster) -> AsyncIterator[Cluster]:
    """Yield a client that has not seen any sweep generation."""
    client = Cluster(cluster.env, cluster.epoch, KEY)
    client.start()
    try:
        assert await client.wait_up(60)
        yield client
    finally:
        client.close()


@pytest.mark.parametrize("part_power", [2, 8], ids=["each-partition", "survey"])
def test_swept_upload_is_rejected_after_every_replica_was_replaced(
    tmp_path: Path, part_power: int
) -> None:
    """Only catch-up can tell the new devices that the sweeps have happened."""

    async def slow_body(cluster: LocalCluster, goal: Draft) -> AsyncIterator[bytes]:
        yield bytes(4 << 20)
        async with new_process(cluster) as client, asyncio.timeout(60):
            while not (await OrphanSweep(client, Throttle(1e12)).run_pass()).dropped:
                await wait_for_replies(cluster.cluster)
        changes = build_all(goal, cluster.epoch)
        for epoch in [step for change in changes for step in (change.joint, change.epoch) if step]:
            cluster.epoch = epoch
            await install(cluster, *cluster.servers)
            cluster.cluster.install(epoch)
            async with new_process(cluster) as client:
                assert await CatchUp(client, ClusterStore(client).registers, Throttle(1e12)).run()
        assert await cluster.cluster.wait_up(60)

    async def scenario() -> None:
        cluster = LocalCluster(tmp_path, 6, part_power=part_power)
        goal = Draft(cluster.epoch.settings, cluster.epoch.policies, cluster.epoch.devices[3:])
        cluster.epoch = ring_of(cluster.addresses[:3], part_power=part_power)
        cluster.cluster = Cluster(cluster.env, cluster.epoch, KEY)
        cluster.store = ClusterStore(cluster.cluster)
        async with cluster:
            await create_containers(cluster)
            await wait_for_all_replicas(cluster)
            name = ObjectName(ACCOUNT, "plain", "slow")
            with pytest.raises(UnknownOutcome, match="upload it again"):
                await cluster.store.put_object(name, slow_body(cluster, goal), draft)
            with pytest.raises(NotFound):
                await cluster.store.get_object(name)

    asyncio.run(scenario())
