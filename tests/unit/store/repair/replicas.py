"""Operations that damage, repair and compare the replicas of a simulated cluster."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator

from objectd import maintenance_wire, wire
from store.cluster import Target
from store.record import BodyDigest, Draft
from store.repair.agent import PassResult, run_repair_pass
from store.repair.throttle import Throttle
from tests.support.local_cluster import LocalCluster

ACCOUNT = "AUTH_repair"
CONTAINERS = {"plain": "replicated-3", "coded": "erasure-2-1", "zfec": "zfec-2-1"}
UNLIMITED_BYTES_S = 1e12


def body_of(container: str, size: int) -> bytes:
    return random.Random(f"{container}/{size}").randbytes(size)


async def pieces(body: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(body), 100_000):
        yield body[start : start + 100_000]


def draft(digest: BodyDigest) -> Draft:
    del digest
    return Draft("application/octet-stream", {})


async def create_containers(cluster: LocalCluster) -> None:
    for container, policy in CONTAINERS.items():
        await cluster.store.create_container(ACCOUNT, container, policy=policy, change={})


async def repair(cluster: LocalCluster) -> PassResult:
    """Run repair passes until one is complete, and return the summed results.

    A pass can be incomplete while links are still recovering from a restart.
    """
    registers = blobs = handoffs = 0
    for _ in range(5):
        assert await cluster.cluster.wait_up(5)
        result = await run_repair_pass(cluster.cluster, cluster.store, Throttle(UNLIMITED_BYTES_S))
        registers, blobs = registers + result.registers, blobs + result.blobs
        handoffs += result.handoffs
        if result.complete:
            return PassResult(registers, blobs, handoffs, complete=True)
    raise AssertionError("no pass was complete")


def replicas_match(cluster: LocalCluster) -> bool:
    devices = {number: server.devices[number] for number, server in cluster.servers.items()}
    for range_id in {
        stored_range for device in devices.values() for stored_range in device.ranges()
    }:
        replicas = cluster.epoch.primaries(cluster.epoch.partition(range_id), 3)
        if len({devices[replica.id].stats(range_id).digest for replica in replicas}) != 1:
            return False
    return True


async def wait_for_all_replicas(cluster: LocalCluster) -> None:
    """Wait for the third replica, because a write returns once a majority has it."""
    async with asyncio.timeout(20):
        while not replicas_match(cluster):
            await asyncio.sleep(0.001)


async def drop(target: Target, blob: bytes, fragment: int) -> None:
    head = wire.encode(maintenance_wire.DropPieces([(blob, fragment)]))
    assert (await target.bulk.request(wire.DROP_PIECES, target.device, head)).status == wire.OK
