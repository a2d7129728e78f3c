"""Tests that operations in progress use one ring epoch throughout a ring change."""

from __future__ import annotations

import asyncio
import dataclasses

from ring.build import build_all
from ring.epoch import Epoch
from store.repair.blobs import BlobRepair
from store.repair.plan import plan_piece_repair
from store.repair.tables import fetch_all
from store.repair.throttle import Throttle
from tests.unit.store.cloud import REPLICATED, Cloud, object_name, on_cloud


def epoch_without(cloud: Cloud, number: int) -> Epoch:
    """Return the ring epoch after a device has been removed."""
    draft = cloud.cluster.draft
    remaining = tuple(device for device in draft.devices if device.id != number)
    return build_all(dataclasses.replace(draft, devices=remaining), cloud.cluster.epoch)[-1].epoch


def test_upload_continues_when_its_handoff_leaves_the_ring() -> None:
    """One primary is down, and another primary and the first handoff are paused.

    The second handoff is removed before it is needed, and must act like an unresponsive device.
    """

    async def scenario(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        blob = b"b" * 16
        _, down, paused = (target.device for target in links.blob_targets(blob, REPLICATED))
        first, second = (target.device for target in links.blob_handoffs(blob, REPLICATED))
        cloud.kill(down)
        cloud.pause(paused)
        cloud.pause(first)
        writing = asyncio.create_task(cloud.store.blobs.write(REPLICATED, bytes(16), b"x", blob))
        # Shortly after this, the paused primary's piece is redirected too.
        await asyncio.sleep(0.1)
        assert links.install(epoch_without(cloud, second))
        await asyncio.sleep(3)
        assert not writing.done()
        cloud.resume()
        await writing
        await asyncio.sleep(1)
        assert paused in cloud.copies(blob)

    on_cloud(scenario, nodes=5)


def test_handoffs_come_from_the_epoch_at_lookup_time() -> None:
    """This holds even if the first handoff is consumed only after the ring has changed."""

    async def scenario(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        blob = b"b" * 16
        primaries = links.blob_targets(blob, REPLICATED)
        handoffs = links.blob_handoffs(blob, REPLICATED)
        (removed,) = {node.number for node in cloud.cluster.nodes} - {
            target.device for target in primaries
        }
        links.install(epoch_without(cloud, removed))
        assert [target.device for target in handoffs] == [removed]

    on_cloud(scenario)


def test_repair_pass_finishes_with_its_starting_epoch() -> None:
    """A device is removed while its pieces are restored. The pass must not use the new ring."""

    async def scenario(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        cloud.kill(0)
        for number in range(6):
            await cloud.put(f"o{number}", bytes(20_000), "coded")
        cloud.cluster.nodes[0].start()
        await asyncio.sleep(3)
        tables = await fetch_all(links.targets)
        fills, releases = plan_piece_repair(links.epoch, tables, [0, 1, 2, 3])
        assert fills
        assert releases
        repair = BlobRepair(links, cloud.store.blobs, Throttle())
        links.install(epoch_without(cloud, 0))
        await repair.fill(fills)
        await repair.release_handoffs(releases)
        assert not repair.handoffs_released  # The ring change makes the old placement obsolete.
        assert await cloud.get("o1", "coded") == bytes(20_000)
        await cloud.store.delete_object(object_name("o1", "coded"))

    on_cloud(scenario)
