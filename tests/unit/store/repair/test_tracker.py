"""Tests for repair by one agent per node, which compares only changed, shared partitions."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path

import pytest

from objectd import wire
from store.rebalance.measure import measure
from store.record import Extent, ObjectName
from store.repair import blobs
from store.repair.agent import PassResult, run_repair_pass
from store.repair.plan import plan_piece_repair
from store.repair.sharing import SharedPartitions
from store.repair.tables import fetch_all
from store.repair.throttle import Throttle
from store.repair.tracker import TableTracker
from tests.support.local_cluster import LocalCluster
from tests.unit.store.repair.replicas import (
    ACCOUNT,
    CONTAINERS,
    UNLIMITED_BYTES_S,
    body_of,
    create_containers,
    draft,
    drop,
    pieces,
)

NODES = 8
IDLE = PassResult(0, 0, 0, complete=True)


class Nodes:
    """A cluster in which each device is a node with its own repair agent."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.trackers = {number: TableTracker() for number in range(NODES)}

    async def put(self, container: str, name: str = "o") -> Extent:
        body = pieces(body_of(container, 100_000))
        stored = await self.cluster.store.put_object(
            ObjectName(ACCOUNT, container, name), body, draft
        )
        return stored.record.manifest[0]

    async def run_pass(self, number: int) -> PassResult:
        return await run_repair_pass(
            self.cluster.cluster,
            self.cluster.store,
            Throttle(UNLIMITED_BYTES_S),
            {number},
            tracker=self.trackers[number],
        )

    async def run_passes(self, numbers: Iterable[int] = range(NODES)) -> list[PassResult]:
        return [await self.run_pass(number) for number in numbers]

    async def settle(self) -> None:
        """Run passes until the complete tables of all devices match the ring."""
        links = self.cluster.cluster
        for _ in range(10):
            assert await links.wait_up(5)
            results = await self.run_passes()
            if (
                set(results) == {IDLE}
                and measure(links.epoch, await fetch_all(links.targets)).settled
            ):
                return
        raise AssertionError("repair did not converge")

    def primaries(self, extent: Extent) -> list[int]:
        links = self.cluster.cluster
        targets = links.blob_targets(extent.blob, links.policies[extent.policy])
        return [target.device for target in targets]

    def calls(self, operation: int) -> dict[int, int]:
        servers = self.cluster.servers
        return {number: server.calls.get(operation, 0) for number, server in servers.items()}


def run(root: Path, scenario: Callable[[Nodes], Awaitable[None]]) -> None:
    async def body() -> None:
        async with LocalCluster(root, NODES, part_power=3) as cluster:
            await create_containers(cluster)
            await scenario(Nodes(cluster))

    asyncio.run(body())


def test_idle_pass_queries_only_peers_and_fetches_no_rows(tmp_path: Path) -> None:
    async def scenario(nodes: Nodes) -> None:
        await nodes.put("plain")
        await nodes.settle()
        await nodes.run_passes()
        changes, rows = nodes.calls(wire.CHANGED_TALLIES), nodes.calls(wire.TALLIES)
        assert await nodes.run_pass(0) == IDLE
        assert nodes.calls(wire.TALLIES) == rows
        queried = {
            n for n, count in nodes.calls(wire.CHANGED_TALLIES).items() if count > changes[n]
        }
        assert queried == {0, *SharedPartitions(nodes.cluster.epoch, {0}).peers}
        assert len(queried) < NODES

    run(tmp_path, scenario)


@pytest.mark.parametrize(("wiped", "batched"), [(False, False), (False, True), (True, True)])
def test_device_that_was_down_is_refilled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, wiped: bool, batched: bool
) -> None:
    """The other agents have consumed all changes by the time that the device returns."""
    if batched:
        monkeypatch.setattr(blobs, "BATCHING_TASKS_MIN", 1)
        monkeypatch.setattr(blobs, "BLOBS_PAGE", 4)  # Some partitions do not fit in a batch.

    async def scenario(nodes: Nodes) -> None:
        absent = nodes.primaries(await nodes.put("plain"))[0]
        await nodes.settle()
        await nodes.cluster.stop(absent)
        for container in CONTAINERS:
            for number in range(6):
                await nodes.put(container, f"o{number}")
        assert not (await nodes.run_passes())[absent].complete
        if wiped:
            shutil.rmtree(tmp_path / f"d{absent}")
        await nodes.cluster.start(absent)
        await nodes.settle()

    run(tmp_path, scenario)


@pytest.mark.parametrize("container", ["plain", "coded"])
def test_handoff_delivers_pieces_that_no_primary_has(tmp_path: Path, container: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        extent = await nodes.put(container)
        await nodes.settle()
        primaries, targets = nodes.primaries(extent), nodes.cluster.cluster.placement.targets
        handoff = next(number for number in range(NODES) if number not in primaries)
        for position, primary in enumerate(primaries):
            piece = position if container == "coded" else 0
            await nodes.cluster.store.blobs.copy_piece(
                extent, piece, [targets[primary]], targets[handoff]
            )
            await drop(targets[primary], extent.blob, piece)
        assert await nodes.run_passes(primaries) == [IDLE] * 3
        result = await nodes.run_pass(handoff)
        assert (result.blobs, result.handoffs) == (3, 3 if container == "coded" else 1)
        await nodes.settle()

    run(tmp_path, scenario)


def test_loss_is_repaired_when_an_unchanged_holder_becomes_reachable(tmp_path: Path) -> None:
    async def scenario(nodes: Nodes) -> None:
        extent = await nodes.put("plain")
        await nodes.settle()
        first, second, holder = nodes.primaries(extent)
        for number in (first, second):
            await drop(nodes.cluster.cluster.placement.targets[number], extent.blob, 0)
        served = nodes.cluster.servers[holder].devices
        device = served.pop(holder)
        assert await nodes.run_pass(first) == PassResult(0, 0, 0, complete=False)
        served[holder] = device
        assert (await nodes.run_pass(first)).blobs == 1

    run(tmp_path, scenario)


def test_postponed_work_is_retried_without_a_further_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def time_out(*_: object) -> None:
        raise TimeoutError

    async def scenario(nodes: Nodes) -> None:
        extent = await nodes.put("plain")
        await nodes.settle()
        first = nodes.primaries(extent)[0]
        await drop(nodes.cluster.cluster.placement.targets[first], extent.blob, 0)
        with monkeypatch.context() as patch:
            patch.setattr(type(nodes.cluster.store.blobs), "copy_piece", time_out)
            assert (await nodes.run_pass(first)).postponed == 1
        assert (await nodes.run_pass(first)).blobs == 1

    run(tmp_path, scenario)


def test_batched_release_keeps_pieces_that_a_primary_lacks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blobs, "BATCHING_TASKS_MIN", 1)

    async def scenario(nodes: Nodes) -> None:
        links, store = nodes.cluster.cluster, nodes.cluster.store
        extents = [await nodes.put("plain", f"o{number}") for number in range(24)]
        await nodes.settle()
        strays = [extent for extent in extents if 0 not in nodes.primaries(extent)]
        for number, extent in enumerate(strays):
            primary = links.placement.targets[nodes.primaries(extent)[number % 3]]
            await store.blobs.copy_piece(extent, 0, [primary], links.placement.targets[0])
            if number % 2:
                await drop(primary, extent.blob, 0)
        _, releases = plan_piece_repair(links.epoch, await fetch_all(links.targets), [0])
        repair = blobs.BlobRepair(links, store.blobs, Throttle(UNLIMITED_BYTES_S))
        assert await repair.release_handoffs(releases)
        device = nodes.cluster.servers[0].devices[0]
        assert [extent for extent in strays if device.blob(extent.blob, 0)] == strays[1::2]

    run(tmp_path, scenario)


def test_unfinished_work_of_a_removed_device_is_dropped(tmp_path: Path) -> None:
    """On a single machine, the pass that empties a device precedes its removal from the ring."""

    async def scenario(nodes: Nodes) -> None:
        await nodes.put("plain")
        tracker, placement = TableTracker(), nodes.cluster.cluster.placement
        tracker.compare_again(NODES, 0, 0)
        assert (await tracker.fetch(placement, set(range(NODES)))).complete

    run(tmp_path, scenario)
