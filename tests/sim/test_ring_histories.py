"""Long-term ring histories: growth, lost machines and a restored primary node."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest

from ring.build import build
from sim.cluster import SimCluster, build_draft, ring_device
from sim.faults import no_faults
from store.record import BodyDigest, Draft, ObjectName
from tests.support.virtual_time import World, run

ACCOUNT = "AUTH_years"
NAMES = [f"n{number}" for number in range(12)]
SIZE = 20_000  # Too large to be stored inline in a record.


class RingHistory:
    """A cluster of `nodes` machines with a few objects, and spares outside the ring."""

    def __init__(self, world: World, *, nodes: int, spares: int, copies: int = 3) -> None:
        self.cluster = SimCluster(
            world.loop, 5, no_faults(), nodes=nodes, spares=spares, proxies=1, copies=copies
        )
        self.cluster.start()
        assert self.cluster.primary is not None
        self.keeper = self.cluster.primary

    async def create(self) -> None:
        store = self.cluster.proxies[0].store
        assert store is not None
        for name in NAMES:
            await store.create_container(ACCOUNT, name, policy=None, change={})

    async def put(self, text: str, name: str = "o") -> None:
        store = self.cluster.proxies[0].store
        assert store is not None

        async def body() -> AsyncIterator[bytes]:
            yield text.encode() * SIZE

        def draft(digest: BodyDigest) -> Draft:
            del digest
            return Draft("text/plain", {})

        for container in NAMES:
            await store.put_object(ObjectName(ACCOUNT, container, name), body(), draft)

    async def get(self) -> set[str]:
        store = self.cluster.proxies[0].store
        assert store is not None
        contents = set()
        for name in NAMES:
            record = await store.get_object(ObjectName(ACCOUNT, name, "o"))
            data = b"".join([bytes(piece) async for piece in store.read(record)])
            contents.add(data[: len(data) // SIZE].decode())
        return contents

    def set_target(self, *numbers: int) -> None:
        devices = tuple(ring_device(number) for number in numbers)
        draft = dataclasses.replace(self.cluster.draft, devices=devices)
        self.keeper.goal = draft.with_max_replicas()

    async def until(self, condition: Callable[[], bool]) -> None:
        for _ in range(20_000):
            if condition():
                return
            await asyncio.sleep(0.01)
        raise AssertionError("it never came to that")

    async def arrive(self) -> None:
        await self.until(lambda: not self.keeper.active and not self.keeper.epoch.joint)
        await asyncio.sleep(5)  # Let repair copy the data to its new primary devices.


def run_history(
    story: Callable[[RingHistory], Awaitable[None]], *, nodes: int, spares: int, copies: int = 3
) -> None:
    async def work(world: World) -> None:
        history = RingHistory(world, nodes=nodes, spares=spares, copies=copies)
        await history.create()
        await story(history)

    run(work)


@pytest.mark.parametrize("copies", [1, 2])
def test_cluster_grown_to_three_disks_survives_the_loss_of_any(
    copies: int,
) -> None:
    """Objects written before, during and after growth stay readable and writable."""

    async def story(years: RingHistory) -> None:
        await years.put("a")
        years.set_target(0, 1, 2)
        await years.until(lambda: years.keeper.epoch.joint)
        await years.put("b")
        await years.arrive()
        assert years.keeper.epoch.index_replicas == years.keeper.epoch.default_policy.width == 3
        for number in range(3):
            years.cluster.nodes[number].kill(power_loss=True)
            assert await years.get() == {"b" if number == 0 else f"c{number - 1}"}
            await years.put(f"c{number}")
            years.cluster.nodes[number].start()
            await asyncio.sleep(5)

    run_history(story, nodes=copies, spares=3 - copies, copies=copies)


def test_lost_disk_is_replaced_after_it_just_received_data() -> None:
    """The disk held the third copies, and no more data can be moved to it."""

    async def story(years: RingHistory) -> None:
        await years.put("a")
        # More objects per partition than the number allowed to be missing.
        for number in range(14):
            await years.put("a", f"o{number}")
        years.set_target(0, 1, 2)
        await years.arrive()
        years.cluster.nodes[2].kill(power_loss=True)
        years.set_target(0, 1, 3)
        await years.arrive()
        assert {device.id for device in years.keeper.epoch.devices} == {0, 1, 3}
        assert await years.get() == {"a"}

    run_history(story, nodes=2, spares=2, copies=2)


def test_growth_that_cannot_finish_is_rolled_back() -> None:
    """The third machine dies while joining, and the first two continue with two copies."""

    async def story(years: RingHistory) -> None:
        await years.put("a")
        years.cluster.nodes[2].kill(power_loss=True)
        years.set_target(0, 1, 2)
        await years.until(lambda: years.keeper.epoch.joint)
        await years.put("b")
        years.keeper.goal = years.cluster.draft
        years.keeper.aborting = True
        await years.arrive()
        assert years.keeper.epoch.index_replicas == 2
        assert {device.id for device in years.keeper.epoch.devices} == {0, 1}
        assert await years.get() == {"b"}
        await years.put("c")

    run_history(story, nodes=2, spares=1, copies=2)


def test_restored_primary_does_not_act_on_its_stale_state() -> None:
    """The backup had a ring change in progress, but the current ring must stay unchanged."""

    async def story(years: RingHistory) -> None:
        await years.put("a")
        first = years.keeper.epoch
        years.set_target(0, 1, 2, 4)
        old = years.keeper.goal
        await years.arrive()
        years.set_target(1, 2, 3, 4)
        await years.arrive()
        newest = years.keeper.epoch
        created_epochs = list(years.keeper.published)
        years.keeper.kill()
        years.keeper.epoch, years.keeper.goal = first, old
        years.keeper.start()
        await asyncio.sleep(20)
        assert years.keeper.epoch.number == newest.number
        assert years.keeper.goal is None
        assert years.keeper.published == created_epochs
        assert {node.epoch.number for node in years.cluster.nodes[1:5]} == {newest.number}
        assert await years.get() == {"a"}

    run_history(story, nodes=4, spares=1)


def test_cluster_continues_after_losing_two_of_five_machines() -> None:
    """Many records lose their majority, so the surviving replicas become authoritative.

    The lost machines later rejoin as new ones.
    """

    async def story(years: RingHistory) -> None:
        await years.put("a")
        await asyncio.sleep(3)  # Let every replica receive the write.
        for number in (0, 1):
            years.cluster.nodes[number].kill(power_loss=True)
        before = years.keeper.epoch
        assert before.count_without_majority({0}) == 0
        assert before.count_without_majority({0, 1}) > 0
        years.keeper.epoch = before.with_lost_devices({0, 1})
        await asyncio.sleep(3)
        assert await years.get() == {"a"}
        await years.put("b")
        for number in (0, 1):
            years.cluster.nodes[number].start()
        await asyncio.sleep(3)
        assert await years.get() == {"b"}
        years.set_target(2, 3, 4)
        await years.arrive()
        assert not years.keeper.epoch.lost
        years.set_target(0, 1, 2, 3, 4)
        await years.arrive()
        for number in (2, 3, 4):
            years.cluster.nodes[number].kill(power_loss=True)
            assert await years.get() == {"b"}
            years.cluster.nodes[number].start()
            await asyncio.sleep(3)

    run_history(story, nodes=5, spares=1)


def test_cluster_continues_after_losing_one_of_two_disks() -> None:
    """The remaining disk has no majority, but it has all the data."""

    async def story(years: RingHistory) -> None:
        await years.put("a")
        await asyncio.sleep(3)
        years.cluster.nodes[0].wipe()
        years.keeper.epoch = years.keeper.epoch.with_lost_devices({0})
        await asyncio.sleep(3)
        assert await years.get() == {"a"}
        years.set_target(1, 2)
        await years.arrive()
        years.cluster.nodes[1].kill(power_loss=True)
        years.cluster.nodes[1].start()
        await asyncio.sleep(3)
        assert await years.get() == {"a"}
        assert {device.id for device in years.keeper.epoch.devices} == {1, 2}

    run_history(story, nodes=2, spares=1, copies=2)


def test_survivors_continue_although_one_is_in_doubt() -> None:
    """The device waits to relearn from a lost disk until that disk is declared lost."""

    async def story(years: RingHistory) -> None:
        await years.put("a")
        await asyncio.sleep(3)
        years.cluster.nodes[0].wipe()
        years.cluster.nodes[1].device().begin_doubt()
        await asyncio.sleep(10)
        assert years.cluster.nodes[1].device().state.doubt
        years.keeper.epoch = years.keeper.epoch.with_lost_devices({0})
        await years.until(lambda: not years.cluster.nodes[1].device().state.doubt)
        assert await years.get() == {"a"}
        years.set_target(1, 2, 3)
        await years.arrive()
        assert await years.get() == {"a"}

    run_history(story, nodes=3, spares=1)


def test_two_machine_cluster_tolerates_losing_the_second() -> None:
    """The first machine holds a majority of every record's replicas."""
    devices = tuple(
        dataclasses.replace(ring_device(number), node=f"m{number // 3}") for number in range(6)
    )
    draft = build_draft(6)
    epoch = build(dataclasses.replace(draft, devices=devices), None).epoch
    assert epoch.count_without_majority({3, 4, 5}) == 0
    assert epoch.count_without_majority({0, 1, 2}) == epoch.part_count
