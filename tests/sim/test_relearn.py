"""A device that has lost data must not vote until it has relearned everything.

Until then the device is *in doubt*; see "Devices in doubt" in docs/internals/repair.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
from collections.abc import Awaitable, Callable

import pytest

from core.errors import NotFound, Unavailable
from objectd import wire
from sim.cluster import ObjectNode
from store.cluster import Target
from store.repair import resync
from store.repair.agent import heal
from store.repair.throttle import Throttle
from tests.unit.store.cloud import Cloud, object_name, on_cloud

NAMES = [f"photo {number:02}" for number in range(20)]


async def repair_until_relearned(cloud: Cloud, *nodes: ObjectNode) -> None:
    """Run repair until no node is in doubt.

    Relearning starts only after the nodes' earlier replies have timed out.
    """
    for _ in range(12):
        await cloud.cluster.proxies[0].repair()
        await asyncio.sleep(5)
    assert not any(node.device().state.doubt for node in nodes)


# Returns the number of registers that the node held before.
Damage = Callable[[Cloud, ObjectNode], Awaitable[int]]


def register_count(node: ObjectNode) -> int:
    return node.device().register_count


def holders_of(cloud: Cloud, name: str) -> list[ObjectNode]:
    text = name.encode()
    return [
        node
        for node in cloud.cluster.nodes
        if any(text in data for data in node.disk_state.segments())
    ]


async def lose_a_sector(cloud: Cloud, node: ObjectNode) -> int:
    """Zero a sector of long-synced data and cut power, forcing an index rebuild."""
    del cloud
    [data] = node.disk_state.segments()
    at, before = data.find(b"photo 07"), register_count(node)
    node.kill(power_loss=True)
    data[at - 100 : at + 412] = bytes(512)
    return before


async def restore_older_copy(cloud: Cloud, node: ObjectNode) -> int:
    """Restore the disk from a copy taken before the latest writes."""
    copy = {path: bytearray(data) for path, data in node.disk_state.files.items()}
    for name in NAMES:
        await cloud.put(f"{name} again", b"x")
    await asyncio.sleep(1)
    before = register_count(node)
    node.kill(power_loss=True)
    node.disk_state.files = copy
    return before


@pytest.mark.parametrize("spoil", [lose_a_sector, restore_older_copy])
def test_device_relearns_lost_records_before_voting(spoil: Damage) -> None:
    """The other replicas serve meanwhile, so acknowledged data is never missing."""

    async def work(cloud: Cloud) -> None:
        for name in NAMES:
            await cloud.put(name, name.encode())
        await asyncio.sleep(1)
        node, other = holders_of(cloud, "photo 07")[:2]
        before = await spoil(cloud, node)
        node.start()
        await asyncio.sleep(1)
        assert node.device().state.doubt
        assert register_count(node) < before
        await cloud.put("while in doubt", b"new")
        for name in NAMES:
            assert await cloud.get(name) == name.encode()
        await repair_until_relearned(cloud, node)
        other.kill(power_loss=False)
        for name in NAMES:
            assert await cloud.get(name) == name.encode()
        assert await cloud.get("while in doubt") == b"new"

    on_cloud(work)


def test_repair_reports_no_progress_on_a_read_only_device() -> None:
    """Progress shortens the pause between passes, so the passes would never rest."""

    async def work(cloud: Cloud) -> None:
        await cloud.put("photo 07", b"old")
        await asyncio.sleep(1)
        holders_of(cloud, "photo 07")[0].disk_state.write_errno = errno.EIO
        for name in NAMES:
            await cloud.put(name, b"new")
        await asyncio.sleep(1)
        result = await cloud.cluster.proxies[0].repair()
        assert (result.registers, result.complete) == (0, False)

    on_cloud(work)


def test_restored_disk_does_not_resurrect_a_deleted_object() -> None:
    """The object's tombstone was reclaimed, and only the old disk copy still has it."""

    async def work(cloud: Cloud) -> None:
        await cloud.put("risen", b"from the dead")
        await asyncio.sleep(1)
        node = cloud.cluster.nodes[0]
        copy = {path: bytearray(data) for path, data in node.disk_state.files.items()}
        await cloud.store.delete_object(object_name("risen"))
        await asyncio.sleep(1)
        assert (await cloud.cluster.proxies[0].reclaim(-60_000_000)).names
        node.kill(power_loss=True)
        node.disk_state.files = copy
        node.start()
        await asyncio.sleep(1)
        await repair_until_relearned(cloud, node)
        for other in cloud.cluster.nodes[1:3]:
            other.kill(power_loss=False)
            with pytest.raises(NotFound):
                await cloud.get("risen")
            other.start()
            await asyncio.sleep(3)

    on_cloud(work)


@pytest.mark.parametrize("repaired", [True, False])
def test_peers_detect_a_machine_restored_from_backup(*, repaired: bool) -> None:
    """The machine's own state is as old as its device, so it cannot detect the restore.

    Objects deleted and reclaimed since must stay deleted.
    """

    async def work(cloud: Cloud) -> None:
        for name in NAMES:
            await cloud.put(name, b"x")
        await asyncio.sleep(1)
        node = next(
            node
            for node in cloud.cluster.nodes
            if any(b"photo 07" in data for data in node.disk_state.segments())
        )
        copy = {path: bytearray(data) for path, data in node.disk_state.files.items()}
        for name in NAMES:
            await cloud.store.delete_object(object_name(name))
        await asyncio.sleep(1)
        assert (await cloud.cluster.proxies[0].reclaim(-60_000_000)).names
        node.kill(power_loss=True)
        node.disk_state.files = copy
        node.start()
        await asyncio.sleep(10)
        for _ in range(4 * repaired):
            await cloud.cluster.proxies[0].repair()
        for name in NAMES:
            with pytest.raises(NotFound):
                await cloud.get(name)
        await repair_until_relearned(cloud, node)
        assert node.device().state.opened > 1

    on_cloud(work)


async def corrupt_body(node: ObjectNode, body: bytes) -> None:
    """Corrupt an old record's body, so that the device knows of it but cannot read it."""
    node.kill(power_loss=True)
    for data in node.disk_state.segments():
        at = data.find(body)
        if at >= 0:
            data[at : at + len(body)] = bytes(len(body))
    node.start()
    await asyncio.sleep(1)
    assert node.device().status().damaged == 1


@pytest.mark.parametrize("away", [True, False])
def test_unreadable_record_is_healed_from_the_only_good_replica(*, away: bool) -> None:
    """The third replica is down, or is an old copy in doubt that needs this record.

    In the second case it cannot vote on anything until the record is healed.
    """

    async def work(cloud: Cloud) -> None:
        await cloud.put("name", b"long ago")
        await asyncio.sleep(1)
        damaged_node, other, third = (
            node
            for node in cloud.cluster.nodes
            if any(b"long ago" in data for data in node.disk_state.segments())
        )
        copy = {path: bytearray(data) for path, data in third.disk_state.files.items()}
        await cloud.put("name", b"the newest")
        await cloud.put("last", b"9")
        await asyncio.sleep(1)
        third.kill(power_loss=True)
        await corrupt_body(damaged_node, b"the newest")
        if not away:
            third.disk_state.files = copy
            third.start()
            await asyncio.sleep(1)
            third.device().begin_doubt()
        links = cloud.cluster.proxies[0]._links
        assert links is not None
        for _ in range(6):
            await cloud.cluster.proxies[0].repair()
            await heal(links, cloud.store, Throttle())
            await asyncio.sleep(5)
        assert damaged_node.device().status().damaged == 0
        assert await cloud.get("name") == b"the newest"
        if not away:
            assert third.device().state.doubt == 0
            other.kill(power_loss=False)
            assert await cloud.get("name") == b"the newest"

    on_cloud(work)


def corrupt_record(node: ObjectNode, name: str) -> None:
    """Corrupt a record that has later data after it, so it is not a torn write."""
    [data] = node.disk_state.segments()
    at = data.find(name.encode())
    data[at - 30 : at + 30] = bytes(60)


async def corrupt_two_disks(cloud: Cloud) -> tuple[ObjectNode, ObjectNode]:
    """Cut power to two nodes and corrupt a different record on each.

    The second loses "scarce", which only the first still has. Both are left down, and the third
    replica is up.
    """
    await cloud.put("first", b"1")
    await asyncio.sleep(1)
    first_node, other, third = (
        node
        for node in cloud.cluster.nodes
        if any(b"first" in data for data in node.disk_state.segments())
    )
    third.kill(power_loss=False)
    await cloud.put("scarce", b"of two")
    await cloud.put("last", b"9")
    await asyncio.sleep(1)
    first_node.kill(power_loss=True)
    other.kill(power_loss=True)
    corrupt_record(first_node, "first")
    corrupt_record(other, "scarce")
    third.start()
    return first_node, other


def test_record_held_only_by_a_device_in_doubt_survives() -> None:
    """Two devices are in doubt, and one has lost a record that only the other holds."""

    async def work(cloud: Cloud) -> None:
        first_node, other = await corrupt_two_disks(cloud)
        first_node.start()
        other.start()
        await asyncio.sleep(3)
        assert first_node.device().state.doubt
        assert other.device().state.doubt
        await repair_until_relearned(cloud, first_node, other)
        assert await cloud.get("scarce") == b"of two"

    on_cloud(work)


def test_peer_with_unknown_doubt_state_is_queried_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The second disk is still opening at the doubt query, but is up for the comparison."""

    async def work(cloud: Cloud) -> None:
        first_node, other = await corrupt_two_disks(cloud)
        first_node.start()
        await asyncio.sleep(3)
        query_doubts = resync._fetch_doubts

        async def late(target: Target) -> dict[int, int]:
            try:
                return await query_doubts(target)
            finally:
                if target.device == other.number and not other.up:
                    other.start()
                    await asyncio.sleep(1)

        monkeypatch.setattr(resync, "_fetch_doubts", late)
        await repair_until_relearned(cloud, first_node, other)
        assert await cloud.get("scarce") == b"of two"

    on_cloud(work)


def test_earlier_ack_counts_only_while_the_device_is_in_doubt() -> None:
    """A device acknowledges a record and then loses it.

    The second copy is still in flight when that device finishes relearning.
    """

    async def work(cloud: Cloud) -> None:
        await cloud.put("name", b"old")
        await asyncio.sleep(1)
        restored_node, slow, third = holders_of(cloud, "name")
        copy = restored_node.disk_state.copy()
        proxy = cloud.cluster.proxies[1]
        third.kill(power_loss=False)
        assert slow.server is not None
        prepare_count = slow.server.calls.get(wire.PREPARE, 0)
        writing = cloud.as_proxy(1, lambda: cloud.put("name", b"new", store=cloud.store_of(1)))
        while slow.server.calls.get(wire.PREPARE, 0) == prepare_count:
            await asyncio.sleep(0.0001)
        # The slow node has promised; delay the record itself.
        cloud.cluster.net.block(proxy.name, slow.name)
        await asyncio.sleep(1)
        restored_node.restore_copy(copy)
        restored_node.start()
        third.start()
        await asyncio.sleep(1)
        restored_node.device().begin_doubt()
        await cloud.cluster.proxies[0].repair()
        cloud.cluster.net.heal()
        done, _ = await asyncio.wait([writing], timeout=25)
        if done and writing.exception() is None:
            slow.kill(power_loss=False)
            # Being unavailable is acceptable, but a stale read is not.
            with contextlib.suppress(Unavailable):
                assert await cloud.get("name") == b"new"

    on_cloud(work)
