"""A device that has lost some of its memory takes part in no decision before it has learned all of it again."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

import pytest

from core.errors import NotFound, Unavailable
from objectd import wire
from sim.cluster import ObjectNode
from store.cluster import Target
from store.repair import resync
from store.repair.agent import heal
from store.repair.throttle import Throttle
from tests.unit.proxy_store.cloud import Cloud, on_cloud, where

NAMES = [f"photo {number:02}" for number in range(20)]


async def learn_all(cloud: Cloud, *nodes: ObjectNode) -> None:
    """It begins once nobody waits for their earlier answers any more."""
    for _ in range(12):
        await cloud.cluster.proxies[0].repair()
        await asyncio.sleep(5)
    assert not any(node.device().state.doubt for node in nodes)


Spoil = Callable[[Cloud, ObjectNode], Awaitable[int]]  # returns how many registers it held before


def held(node: ObjectNode) -> int:
    return node.device().register_count


def holders_of(cloud: Cloud, name: str) -> list[ObjectNode]:
    text = name.encode()
    return [
        node
        for node in cloud.cluster.nodes
        if any(text in data for data in node.platter.segments())
    ]


async def lose_a_sector(cloud: Cloud, node: ObjectNode) -> int:
    """In the middle of what was synced long ago; the index is made again after a power loss."""
    del cloud
    [data] = node.platter.segments()
    at, before = data.find(b"photo 07"), held(node)
    node.kill(power_loss=True)
    data[at - 100 : at + 412] = bytes(512)
    return before


async def put_back_an_older_copy(cloud: Cloud, node: ObjectNode) -> int:
    """From before anything was written."""
    copy = {path: bytearray(data) for path, data in node.platter.files.items()}
    for name in NAMES:
        await cloud.put(f"{name} again", b"x")
    await asyncio.sleep(1)
    before = held(node)
    node.kill(power_loss=True)
    node.platter.files = copy
    return before


@pytest.mark.parametrize("spoil", [lose_a_sector, put_back_an_older_copy])
def test_what_a_device_forgot_is_learned_before_it_votes(spoil: Spoil) -> None:
    """Meanwhile the others answer, and nothing that was acknowledged is missing for a moment."""

    async def work(cloud: Cloud) -> None:
        for name in NAMES:
            await cloud.put(name, name.encode())
        await asyncio.sleep(1)
        node, other = holders_of(cloud, "photo 07")[:2]
        before = await spoil(cloud, node)
        node.start()
        await asyncio.sleep(1)
        assert node.device().state.doubt
        assert held(node) < before
        await cloud.put("while in doubt", b"new")
        for name in NAMES:
            assert await cloud.get(name) == name.encode()
        await learn_all(cloud, node)
        other.kill(power_loss=False)
        for name in NAMES:
            assert await cloud.get(name) == name.encode()
        assert await cloud.get("while in doubt") == b"new"

    on_cloud(work)


def test_what_all_others_have_forgotten_does_not_come_back() -> None:
    """A deleted object is on an older copy alone."""

    async def work(cloud: Cloud) -> None:
        await cloud.put("risen", b"from the dead")
        await asyncio.sleep(1)
        node = cloud.cluster.nodes[0]
        copy = {path: bytearray(data) for path, data in node.platter.files.items()}
        await cloud.store.delete_object(where("risen"))
        await asyncio.sleep(1)
        assert (await cloud.cluster.proxies[0].reclaim(-60_000_000)).names
        node.kill(power_loss=True)
        node.platter.files = copy
        node.start()
        await asyncio.sleep(1)
        await learn_all(cloud, node)
        for other in cloud.cluster.nodes[1:3]:
            other.kill(power_loss=False)
            with pytest.raises(NotFound):
                await cloud.get("risen")
            other.start()
            await asyncio.sleep(3)

    on_cloud(work)


@pytest.mark.parametrize("repaired", [True, False])
def test_a_machine_that_was_put_back_whole_is_recognised_by_the_others(*, repaired: bool) -> None:
    """Its notes are as old as its device, so it knows nothing of it. What was deleted since, and forgotten, stays away."""

    async def work(cloud: Cloud) -> None:
        for name in NAMES:
            await cloud.put(name, b"x")
        await asyncio.sleep(1)
        node = next(
            node
            for node in cloud.cluster.nodes
            if any(b"photo 07" in data for data in node.platter.segments())
        )
        copy = {path: bytearray(data) for path, data in node.platter.files.items()}
        for name in NAMES:
            await cloud.store.delete_object(where(name))
        await asyncio.sleep(1)
        assert (await cloud.cluster.proxies[0].reclaim(-60_000_000)).names
        node.kill(power_loss=True)
        node.platter.files = copy
        node.start()
        await asyncio.sleep(10)
        for _ in range(4 * repaired):
            await cloud.cluster.proxies[0].repair()
        for name in NAMES:
            with pytest.raises(NotFound):
                await cloud.get(name)
        await learn_all(cloud, node)
        assert node.device().state.opened > 1

    on_cloud(work)


async def spoil_body(node: ObjectNode, body: bytes) -> None:
    """A record that was written long ago cannot be read any more; that it was there is known."""
    node.kill(power_loss=True)
    for data in node.platter.segments():
        at = data.find(body)
        if at >= 0:
            data[at : at + len(body)] = bytes(len(body))
    node.start()
    await asyncio.sleep(1)
    assert node.device().status().damaged == 1


@pytest.mark.parametrize("away", [True, False])
def test_an_unreadable_record_is_healed_by_the_only_one_who_has_it(*, away: bool) -> None:
    """The third replica is away, or is an older copy, which waits for that record before it decides about any other."""

    async def work(cloud: Cloud) -> None:
        await cloud.put("name", b"long ago")
        await asyncio.sleep(1)
        one, other, third = (
            node
            for node in cloud.cluster.nodes
            if any(b"long ago" in data for data in node.platter.segments())
        )
        copy = {path: bytearray(data) for path, data in third.platter.files.items()}
        await cloud.put("name", b"the newest")
        await cloud.put("last", b"9")
        await asyncio.sleep(1)
        third.kill(power_loss=True)
        await spoil_body(one, b"the newest")
        if not away:
            third.platter.files = copy
            third.start()
            await asyncio.sleep(1)
            third.device().begin_doubt()
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        for _ in range(6):
            await cloud.cluster.proxies[0].repair()
            await heal(links, cloud.store, Throttle())
            await asyncio.sleep(5)
        assert one.device().status().damaged == 0
        assert await cloud.get("name") == b"the newest"
        if not away:
            assert third.device().state.doubt == 0
            other.kill(power_loss=False)
            assert await cloud.get("name") == b"the newest"

    on_cloud(work)


def spoil_record(node: ObjectNode, name: str) -> None:
    """A place that can be told from a torn write, because something was written behind it."""
    [data] = node.platter.segments()
    at = data.find(name.encode())
    data[at - 30 : at + 30] = bytes(60)


async def harm_two_disks(cloud: Cloud) -> tuple[ObjectNode, ObjectNode]:
    """A power cut: the second has forgotten "scarce", which nobody but the first has. Both are down, the third replica is up."""
    await cloud.put("first", b"1")
    await asyncio.sleep(1)
    one, other, away = (
        node
        for node in cloud.cluster.nodes
        if any(b"first" in data for data in node.platter.segments())
    )
    away.kill(power_loss=False)
    await cloud.put("scarce", b"of two")
    await cloud.put("last", b"9")
    await asyncio.sleep(1)
    one.kill(power_loss=True)
    other.kill(power_loss=True)
    spoil_record(one, "first")
    spoil_record(other, "scarce")
    away.start()
    return one, other


def test_what_one_of_several_in_doubt_still_holds_is_kept() -> None:
    """One of them has forgotten what nobody but the other has."""

    async def work(cloud: Cloud) -> None:
        one, other = await harm_two_disks(cloud)
        one.start()
        other.start()
        await asyncio.sleep(3)
        assert one.device().state.doubt
        assert other.device().state.doubt
        await learn_all(cloud, one, other)
        assert await cloud.get("scarce") == b"of two"

    on_cloud(work)


def test_who_did_not_say_whether_he_is_in_doubt_is_asked_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The other disk is still being opened when the first one asks, and there when it compares."""

    async def work(cloud: Cloud) -> None:
        one, other = await harm_two_disks(cloud)
        one.start()
        await asyncio.sleep(3)
        ask = resync._doubts

        async def late(target: Target) -> dict[int, int]:
            try:
                return await ask(target)
            finally:
                if target.device == other.number and not other.up:
                    other.start()
                    await asyncio.sleep(1)

        monkeypatch.setattr(resync, "_doubts", late)
        await learn_all(cloud, one, other)
        assert await cloud.get("scarce") == b"of two"

    on_cloud(work)


def test_an_answer_from_before_counts_only_while_the_device_is_in_doubt() -> None:
    """A device stores a record and forgets it. The second copy is still on its way when the device has learned what the others hold."""

    async def work(cloud: Cloud) -> None:
        await cloud.put("name", b"old")
        await asyncio.sleep(1)
        one, slow, away = holders_of(cloud, "name")
        copy = one.platter.copy()
        proxy = cloud.cluster.proxies[1]
        away.kill(power_loss=False)
        assert slow.server is not None
        asked = slow.server.calls.get(wire.PREPARE, 0)
        writing = cloud.as_proxy(1, lambda: cloud.put("name", b"new", store=cloud.store_of(1)))
        while slow.server.calls.get(wire.PREPARE, 0) == asked:
            await asyncio.sleep(0.0001)
        # its promise is given, the record comes late
        cloud.cluster.net.block(proxy.name, slow.name)
        await asyncio.sleep(1)
        one.put_back(copy)
        one.start()
        away.start()
        await asyncio.sleep(1)
        one.device().begin_doubt()
        await cloud.cluster.proxies[0].repair()
        cloud.cluster.net.heal()
        done, _ = await asyncio.wait([writing], timeout=25)
        if done and writing.exception() is None:
            slow.kill(power_loss=False)
            with contextlib.suppress(Unavailable):  # nothing wrong is said
                assert await cloud.get("name") == b"new"

    on_cloud(work)
