"""Tests of tombstone reclamation, which needs all replicas and allows name reuse."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from core.ballot import clock_of
from core.errors import NotFound, UnknownOutcome
from objectd import maintenance_wire, wire
from store import envelope as envelopes
from store.record import ObjectName
from store.register.mutation_attempt import Attempt
from store.repair.throttle import Throttle
from store.sweep.tombstones import MAX_BALLOT, ReclaimResult, TombstoneSweep
from tests.support.local_cluster import LocalCluster
from tests.unit.store.repair.replicas import create_containers, draft, pieces, repair

ACCOUNT = "AUTH_repair"
ANY_AGE_US = -60_000_000  # A negative age also selects new tombstones.
NAMES = [f"o{number}" for number in range(20)]


def tombstone_count(cluster: LocalCluster) -> int:
    """Count the tombstones on all devices."""
    count = 0
    for number, server in cluster.servers.items():
        device = server.devices[number]
        for range_id in device.ranges():
            count += len(
                device.reclaim.tombstones(
                    maintenance_wire.TombstonesCall(range_id, wire.ANY_CONFIG, b"", MAX_BALLOT)
                ).rows
            )
    return count


async def write_and_delete(cluster: LocalCluster, *, keep: int = 5) -> None:
    for name in NAMES:
        object_name = ObjectName(ACCOUNT, "plain", name)
        await cluster.store.put_object(object_name, pieces(b"body of " + name.encode()), draft)
    for name in NAMES[keep:]:
        await cluster.store.delete_object(ObjectName(ACCOUNT, "plain", name))


async def sweep(cluster: LocalCluster, older_than_us: int = ANY_AGE_US) -> ReclaimResult:
    return await TombstoneSweep(
        cluster.cluster, Throttle(1e12), older_than_us=older_than_us
    ).run_pass()


def run(root: Path, scenario) -> None:
    async def body() -> None:
        async with LocalCluster(root) as cluster:
            await create_containers(cluster)
            await scenario(cluster)

    asyncio.run(body())


def test_old_tombstones_are_reclaimed_and_names_are_reusable(tmp_path: Path) -> None:
    """Reclamation survives a restart of every device. Young tombstones stay."""

    async def scenario(cluster: LocalCluster) -> None:
        await write_and_delete(cluster)
        await repair(cluster)
        assert await sweep(cluster, 3_600_000_000) == ReclaimResult(0, complete=True)
        assert tombstone_count(cluster) == 45
        assert await sweep(cluster) == ReclaimResult(15, complete=True)
        assert tombstone_count(cluster) == 0
        for number in range(4):
            await cluster.stop(number)
            await cluster.start(number)
        assert await cluster.cluster.wait_up(5)
        assert tombstone_count(cluster) == 0
        info = await cluster.store.count_container(ACCOUNT, "plain")
        assert info.object_count == 5
        with pytest.raises(NotFound):
            await cluster.store.get_object(ObjectName(ACCOUNT, "plain", NAMES[-1]))
        object_name = ObjectName(ACCOUNT, "plain", NAMES[-1])
        await cluster.store.put_object(object_name, pieces(b"again"), draft)
        assert (await cluster.store.get_object(object_name)).record.size == 5
        await repair(cluster)
        assert (await repair(cluster)).registers == 0

    run(tmp_path, scenario)


def test_unavailable_or_lagging_replica_blocks_reclamation(tmp_path: Path) -> None:
    """That replica may still hold the records that the tombstones deleted."""

    async def scenario(cluster: LocalCluster) -> None:
        handle = await cluster.store._containers.read(ACCOUNT, "plain")
        stopped = cluster.cluster.index_replicas(handle.range_id("objects")).targets[1].device
        await cluster.stop(stopped)
        await write_and_delete(cluster)
        assert await sweep(cluster) == ReclaimResult(0, complete=False)
        assert tombstone_count(cluster) == 30
        await cluster.start(stopped)
        assert await cluster.cluster.wait_up(5)
        await repair(cluster)
        assert (await sweep(cluster)).names == 15
        assert tombstone_count(cluster) == 0

    run(tmp_path, scenario)


def test_account_and_container_records_are_not_reclaimed(tmp_path: Path) -> None:
    """An account's record is unlisted like a tombstone, but it must stay."""

    async def scenario(cluster: LocalCluster) -> None:
        await cluster.store.update_account(ACCOUNT, {"meta:colour": "green"})
        await cluster.store.create_container(ACCOUNT, "old", policy=None, change={})
        await cluster.store.delete_container(ACCOUNT, "old")
        await repair(cluster)
        assert (await sweep(cluster)).names == 1
        info = await cluster.store.get_account(ACCOUNT)
        assert info.record.attributes == {"meta:colour": "green"}
        assert info.container_count == 3

    run(tmp_path, scenario)


def test_request_outcome_is_unknown_below_the_tombstone_floor(tmp_path: Path) -> None:
    """Its record may have existed and been reclaimed, even if the name was written since."""

    async def scenario(cluster: LocalCluster) -> None:
        await write_and_delete(cluster)
        await repair(cluster)
        await sweep(cluster)
        devices = [server.devices[number] for number, server in cluster.servers.items()]
        floor = max(
            device.stats(range_id).floor for device in devices for range_id in device.ranges()
        )
        attempt = Attempt(wire.WANT_META)
        attempt.sent, attempt.request_id = True, floor
        registers = cluster.store.registers
        parent = envelopes.with_floor(envelopes.EMPTY, floor)
        with pytest.raises(UnknownOutcome):
            registers._already_applied(parent, attempt)
        child = envelopes.child_envelope(parent, MAX_BALLOT, b"\xc0")
        with pytest.raises(UnknownOutcome):
            registers._already_applied(child, attempt)
        assert clock_of(floor) > 0

    run(tmp_path, scenario)
