"""What becomes of a cloud's ring over the years: it begins small, loses machines, and its keeper is put back to an older copy."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest

from ring.build import build
from sim.cluster import SimCluster, make_draft, ring_device
from sim.faults import quiet
from store.record import BodyDigest, Draft, ObjectName
from tests.support.virtual_time import World, run

ACCOUNT = "AUTH_years"
NAMES = [f"n{number}" for number in range(12)]
SIZE = 20_000  # more than fits into a record


class Years:
    """A cluster of `nodes` machines, a few of its objects, and machines that are not in the ring yet."""

    def __init__(self, world: World, *, nodes: int, spares: int, copies: int = 3) -> None:
        self.cluster = SimCluster(
            world.loop, 5, quiet(), nodes=nodes, spares=spares, proxies=1, copies=copies
        )
        self.cluster.start()
        assert self.cluster.keeper is not None
        self.keeper = self.cluster.keeper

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
        seen = set()
        for name in NAMES:
            found = await store.get_object(ObjectName(ACCOUNT, name, "o"))
            data = b"".join([bytes(piece) async for piece in store.read(found)])
            seen.add(data[: len(data) // SIZE].decode())
        return seen

    def want(self, *numbers: int) -> None:
        devices = tuple(ring_device(number) for number in numbers)
        draft = dataclasses.replace(self.cluster.draft, devices=devices)
        self.keeper.goal = draft.with_all_copies()

    async def until(self, true: Callable[[], bool]) -> None:
        for _ in range(20_000):
            if true():
                return
            await asyncio.sleep(0.01)
        raise AssertionError("it never came to that")

    async def arrive(self) -> None:
        await self.until(lambda: not self.keeper.active and not self.keeper.epoch.joint)
        await asyncio.sleep(5)  # repair gives every new home its pieces


def live(
    story: Callable[[Years], Awaitable[None]], *, nodes: int, spares: int, copies: int = 3
) -> None:
    async def work(world: World) -> None:
        years = Years(world, nodes=nodes, spares=spares, copies=copies)
        await years.create()
        await story(years)

    run(work)


@pytest.mark.parametrize("copies", [1, 2])
def test_a_cloud_that_began_with_few_disks_bears_the_loss_of_any_once_it_has_three(
    copies: int,
) -> None:
    """What was written before, during and after the growth is read and changed without any one of them."""

    async def story(years: Years) -> None:
        await years.put("a")
        years.want(0, 1, 2)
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

    live(story, nodes=copies, spares=3 - copies, copies=copies)


def test_a_lost_disk_is_replaced_although_the_last_change_gave_it_its_data() -> None:
    """The third copies lay on it, and nothing can be moved there any more."""

    async def story(years: Years) -> None:
        await years.put("a")
        for number in range(14):  # of each partition more than may be missing
            await years.put("a", f"o{number}")
        years.want(0, 1, 2)
        await years.arrive()
        years.cluster.nodes[2].kill(power_loss=True)
        years.want(0, 1, 3)
        await years.arrive()
        assert {one.id for one in years.keeper.epoch.devices} == {0, 1, 3}
        assert await years.get() == {"a"}

    live(story, nodes=2, spares=2, copies=2)


def test_growth_that_cannot_end_is_turned_back() -> None:
    """The third machine dies while it learns: the first two go on with their two copies."""

    async def story(years: Years) -> None:
        await years.put("a")
        years.cluster.nodes[2].kill(power_loss=True)
        years.want(0, 1, 2)
        await years.until(lambda: years.keeper.epoch.joint)
        await years.put("b")
        years.keeper.goal = years.cluster.draft
        years.keeper.turning_back = True
        await years.arrive()
        assert years.keeper.epoch.index_replicas == 2
        assert {one.id for one in years.keeper.epoch.devices} == {0, 1}
        assert await years.get() == {"b"}
        await years.put("c")

    live(story, nodes=2, spares=1, copies=2)


def test_a_keeper_that_was_put_back_to_an_older_copy_decides_nothing_by_it() -> None:
    """It had a change under way then: the ring stays as it has become, and nothing is moved back."""

    async def story(years: Years) -> None:
        await years.put("a")
        first = years.keeper.epoch
        years.want(0, 1, 2, 4)
        old = years.keeper.goal
        await years.arrive()
        years.want(1, 2, 3, 4)
        await years.arrive()
        newest = years.keeper.epoch
        made = list(years.keeper.made)
        years.keeper.kill()
        years.keeper.epoch, years.keeper.goal = first, old
        years.keeper.start()
        await asyncio.sleep(20)
        assert years.keeper.epoch.number == newest.number
        assert years.keeper.goal is None
        assert years.keeper.made == made
        assert {one.epoch.number for one in years.cluster.nodes[1:5]} == {newest.number}
        assert await years.get() == {"a"}

    live(story, nodes=4, spares=1)


def test_two_of_five_machines_are_lost_and_the_others_go_on() -> None:
    """Many records have no majority left. What is left of each is what counts; the lost ones come back as new ones."""

    async def story(years: Years) -> None:
        await years.put("a")
        await asyncio.sleep(3)  # every replica has it
        for number in (0, 1):
            years.cluster.nodes[number].kill(power_loss=True)
        before = years.keeper.epoch
        assert before.without_majority({0}) == 0
        assert before.without_majority({0, 1}) > 0
        years.keeper.epoch = before.going_on_without({0, 1})
        await asyncio.sleep(3)
        assert await years.get() == {"a"}
        await years.put("b")
        for number in (0, 1):
            years.cluster.nodes[number].start()
        await asyncio.sleep(3)
        assert await years.get() == {"b"}
        years.want(2, 3, 4)
        await years.arrive()
        assert not years.keeper.epoch.lost
        years.want(0, 1, 2, 3, 4)
        await years.arrive()
        for number in (2, 3, 4):
            years.cluster.nodes[number].kill(power_loss=True)
            assert await years.get() == {"b"}
            years.cluster.nodes[number].start()
            await asyncio.sleep(3)

    live(story, nodes=5, spares=1)


def test_one_of_two_disks_is_lost_and_the_other_goes_on() -> None:
    """It has no majority, but it has everything."""

    async def story(years: Years) -> None:
        await years.put("a")
        await asyncio.sleep(3)
        years.cluster.nodes[0].wipe()
        years.keeper.epoch = years.keeper.epoch.going_on_without({0})
        await asyncio.sleep(3)
        assert await years.get() == {"a"}
        years.want(1, 2)
        await years.arrive()
        years.cluster.nodes[1].kill(power_loss=True)
        years.cluster.nodes[1].start()
        await asyncio.sleep(3)
        assert await years.get() == {"a"}
        assert {one.id for one in years.keeper.epoch.devices} == {1, 2}

    live(story, nodes=2, spares=1, copies=2)


def test_what_is_left_goes_on_although_one_of_it_is_in_doubt() -> None:
    """It waits for a disk that is lost, to learn from it: until it is said that nothing more will come from there."""

    async def story(years: Years) -> None:
        await years.put("a")
        await asyncio.sleep(3)
        years.cluster.nodes[0].wipe()
        years.cluster.nodes[1].device().begin_doubt()
        await asyncio.sleep(10)
        assert years.cluster.nodes[1].device().state.doubt
        years.keeper.epoch = years.keeper.epoch.going_on_without({0})
        await years.until(lambda: not years.cluster.nodes[1].device().state.doubt)
        assert await years.get() == {"a"}
        years.want(1, 2, 3)
        await years.arrive()
        assert await years.get() == {"a"}

    live(story, nodes=3, spares=1)


def test_of_two_machines_one_may_go() -> None:
    """The one that was there first holds a majority of every record."""
    devices = tuple(
        dataclasses.replace(ring_device(number), node=f"m{number // 3}") for number in range(6)
    )
    draft = make_draft(6)
    epoch = build(dataclasses.replace(draft, devices=devices), None).epoch
    assert epoch.without_majority({3, 4, 5}) == 0
    assert epoch.without_majority({0, 1, 2}) == epoch.part_count
