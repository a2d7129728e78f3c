"""A ring that changes under work that has begun: what it looks up stays of one ring."""

from __future__ import annotations

import asyncio
import dataclasses

from ring.build import build_all
from ring.epoch import Epoch
from store.repair.blobs import BlobRepair
from store.repair.plan import piece_work
from store.repair.tables import fetch_all
from store.repair.throttle import Throttle
from tests.unit.proxy_store.cloud import REPLICATED, Cloud, on_cloud, where


def without(cloud: Cloud, number: int) -> Epoch:
    """The ring after a device has been removed."""
    draft = cloud.cluster.draft
    wanted = tuple(one for one in draft.devices if one.id != number)
    return build_all(dataclasses.replace(draft, devices=wanted), cloud.cluster.epoch)[-1].epoch


def test_an_upload_goes_on_when_its_hand_off_leaves_the_ring() -> None:
    """One home of its pieces is down and another silent, as is the first stand-in; before the second one is wanted that
    is removed: a device that answers nothing, and no more."""

    async def work(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        blob = b"b" * 16
        _, down, silent = (one.device for one in links.blob_targets(blob, REPLICATED))
        first, second = (one.device for one in links.blob_handoffs(blob, REPLICATED))
        cloud.kill(down)
        cloud.pause(silent)
        cloud.pause(first)
        writing = asyncio.create_task(cloud.store.blobs.write(REPLICATED, bytes(16), b"x", blob))
        await asyncio.sleep(0.1)  # a moment later the silent one's piece goes elsewhere too
        assert links.install(without(cloud, second))
        await asyncio.sleep(3)
        assert not writing.done()
        cloud.resume()
        await writing
        await asyncio.sleep(1)
        assert silent in cloud.copies(blob)

    on_cloud(work, nodes=5)


def test_hand_offs_are_those_of_the_ring_they_were_asked_of() -> None:
    """Also when the first of them is wanted only after the ring has changed."""

    async def work(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        blob = b"b" * 16
        homes = links.blob_targets(blob, REPLICATED)
        others = links.blob_handoffs(blob, REPLICATED)
        (gone,) = {node.number for node in cloud.cluster.nodes} - {one.device for one in homes}
        links.install(without(cloud, gone))
        assert [one.device for one in others] == [gone]

    on_cloud(work)


def test_a_pass_of_the_repair_ends_by_the_ring_it_began_with() -> None:
    """A device whose pieces are being restored is removed: nothing is looked up in the ring without it."""

    async def work(cloud: Cloud) -> None:
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        cloud.kill(0)
        for number in range(6):
            await cloud.put(f"o{number}", bytes(20_000), "coded")
        cloud.cluster.nodes[0].start()
        await asyncio.sleep(3)
        tables = await fetch_all(links.targets)
        fills, gives = piece_work(links.epoch, tables, [0, 1, 2, 3])
        assert fills
        assert gives
        repair = BlobRepair(links, cloud.store.blobs, Throttle())
        links.install(without(cloud, 0))
        await repair.fill(fills)
        await repair.give(gives)
        assert not repair.taken_home  # where it belongs is another question now
        assert await cloud.get("o1", "coded") == bytes(20_000)
        await cloud.store.delete_object(where("o1", "coded"))

    on_cloud(work)
