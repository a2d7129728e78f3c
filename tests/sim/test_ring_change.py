"""Scripted ring change schedules that random histories rarely produce.

In each, device X leaves a range's replica set {A, B, X} and device D joins. Disabling the named
rule must expose a fault that the correct code never shows.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest

from core.errors import NotFound
from objectd import wire
from ring.build import build
from sim.cluster import ObjectNode, PrimaryNode, SimCluster, ring_device
from sim.faults import no_faults
from sim.mutants import SCHEDULED
from store import names
from store.cluster_store import ClusterStore
from store.record import OBJECTS, BodyDigest, Draft, ObjectName
from store.repair.peers import call_for_body
from store.repair.resync import resync_device
from store.repair.throttle import Throttle
from tests.sim.test_exactly_once import HISTORIES
from tests.support.virtual_time import World, run

ACCOUNT = "AUTH_story"
LEAVING, JOINING = 3, 4


class Story:
    """A cluster of four devices and a spare, with a container that moves from X to D."""

    def __init__(self, world: World, broken: frozenset[str]) -> None:
        self.cluster = SimCluster(
            world.loop, 5, no_faults(), nodes=4, spares=1, proxies=1, broken=broken, repairing=False
        )
        target_devices = tuple(ring_device(number) for number in (0, 1, 2, JOINING))
        self.goal = dataclasses.replace(self.cluster.draft, devices=target_devices)
        self.key = ObjectName(ACCOUNT, "?", "name")
        self.stay: list[int] = []  # Devices A and B.

    @property
    def keeper(self) -> PrimaryNode:
        assert self.cluster.primary is not None
        return self.cluster.primary

    @property
    def store(self) -> ClusterStore:
        store = self.cluster.proxies[0].store
        assert store is not None
        return store

    async def begin(self) -> None:
        """Start the cluster and find a container whose range moves from X to D."""
        self.cluster.start()
        joint = build(self.goal, self.cluster.epoch).joint
        assert joint is not None
        for number in range(100):
            container = f"c{number}"
            await self.store.create_container(ACCOUNT, container, policy=None, change={})
            record = await self.store.get_container(ACCOUNT, container)
            range_id = names.container_range(record.incarnation, OBJECTS)
            sets = joint.index_sets(joint.partition(range_id))
            ids = [{device.id for device in members} for members in sets]
            if len(sets) == 2 and ids[1] - ids[0] == {LEAVING} and ids[0] - ids[1] == {JOINING}:
                self.key = self.key._replace(container=container)
                self.stay = sorted(ids[0] & ids[1])
                return
        raise AssertionError("no range moves from X to D")

    async def put(self, text: str) -> None:
        async def body() -> AsyncIterator[bytes]:
            yield text.encode()

        def draft(digest: BodyDigest) -> Draft:
            del digest
            return Draft("text/plain", {})

        await self.store.put_object(self.key, body(), draft)

    async def get(self) -> str | None:
        try:
            record = await self.store.get_object(self.key)
        except NotFound:
            return None
        return b"".join([bytes(piece) async for piece in self.store.read(record)]).decode()

    def node(self, number: int) -> ObjectNode:
        return self.cluster.nodes[number]

    async def until(self, true: Callable[[], bool]) -> None:
        for _ in range(20_000):
            if true():
                return
            await asyncio.sleep(0.01)
        raise AssertionError("it never came to that")

    async def reach_goal(self, goal: Any) -> None:
        self.keeper.goal = goal
        await self.until(lambda: not self.keeper.active and not self.keeper.epoch.joint)


Plot = Callable[[Story], Awaitable[tuple[str | None, str | None]]]


async def a_write_while_joint(story: Story) -> tuple[str | None, str | None]:
    """Write through X while B is down, then read from B and D.

    Returns:
        The expected value and the value that was read.
    """
    await story.put("old")
    primary = story.keeper
    primary.goal = story.goal
    await story.until(
        lambda: bool(primary.progress and primary.progress.joint and not primary.progress.waiting)
    )
    primary.paused = True
    a, b = story.stay
    story.node(b).kill(power_loss=False)
    await story.put("new")
    story.node(b).start()
    primary.paused = False
    await story.until(lambda: story.node(b).epoch.number >= 3)
    story.node(a).kill(power_loss=False)
    return "new", await story.get()


async def a_disk_that_comes_back(story: Story) -> tuple[str | None, str | None]:
    """Run `a_replica_that_comes_back` with only X's disk down.

    Its machine has followed the ring changes meanwhile.
    """
    return await a_replica_that_comes_back(story, machine_follows=True)


async def a_replica_that_comes_back(
    story: Story, *, machine_follows: bool = False
) -> tuple[str | None, str | None]:
    """Let X rejoin with an object that was deleted and reclaimed while X was down and removed."""
    await story.put("risen")
    story.node(LEAVING).kill(power_loss=False)
    await story.reach_goal(story.goal)
    await story.store.delete_object(story.key)
    await asyncio.sleep(1)
    done = await story.cluster.proxies[0].reclaim(-60_000_000)
    assert done.names
    without_d = tuple(ring_device(number) for number in (0, 1, 2, LEAVING))
    story.keeper.goal = dataclasses.replace(story.goal, devices=without_d)
    await story.until(lambda: story.keeper.epoch.joint)
    if machine_follows:
        story.node(LEAVING).epoch = story.keeper.epoch
    story.node(LEAVING).start()
    while story.keeper.active:
        # Repair also purges the ranges that have left D.
        await story.cluster.proxies[0].repair()
        await asyncio.sleep(0.3)
    a, _ = story.stay
    story.node(a).kill(power_loss=False)
    return None, await story.get()


async def a_joiner_under_a_floor(story: Story) -> tuple[str | None, str | None]:
    """Check that D learns older records and blobs despite reclaims and sweeps.

    Repair never runs here, so D holds only the data that it received before the joint phase ended.
    """
    text = "kept " * 10_000
    a, b = story.stay
    story.node(b).kill(power_loss=False)
    await story.put(text)  # Stored only on A and X.
    story.node(b).start()
    # B does not vote until any promise that it may have made has expired.
    await asyncio.sleep(5)
    other = story.key._replace(name="other")
    story.key, key = other, story.key
    await story.put("gone")
    await story.store.delete_object(other)
    story.key = key
    await asyncio.sleep(1)
    proxy = story.cluster.proxies[0]
    assert (await proxy.reclaim(-60_000_000)).names
    for _ in range(3):
        assert not (await proxy.sweep()).problem
    story.keeper.goal = story.goal
    await story.until(lambda: story.node(b).epoch.number >= 3)
    story.node(a).kill(power_loss=False)
    story.node(LEAVING).kill(power_loss=False)
    return text, await story.get()


async def put_back(node: ObjectNode, copy: dict[str, bytearray]) -> None:
    """Restart a device from an older copy of its disk and mark it as in doubt."""
    node.kill(power_loss=True)
    node.disk_state.files = copy
    node.start()
    await asyncio.sleep(1)
    node.device().begin_doubt()


def copy_of(node: ObjectNode) -> dict[str, bytearray]:
    return {path: bytearray(data) for path, data in node.disk_state.files.items()}


async def a_teacher_in_doubt(story: Story) -> tuple[str | None, str | None]:
    """Let D learn from the old replicas while A is in doubt and X is down.

    Only A and X stored the object, and A has lost it.
    """
    a, b = map(story.node, story.stay)
    old = copy_of(a)
    b.kill(power_loss=False)
    await story.put("kept")
    b.start()
    await asyncio.sleep(3)
    await put_back(a, old)
    story.node(LEAVING).kill(power_loss=False)
    story.keeper.goal = story.goal
    await asyncio.sleep(30)
    story.node(LEAVING).start()
    while story.keeper.active:
        await story.cluster.proxies[0].repair()
        await asyncio.sleep(0.3)
    return "kept", await story.get()


async def a_joiner_that_knows_nothing_yet(story: Story) -> tuple[str | None, str | None]:
    """Let A relearn while it matches X and D, none of which has the object.

    Only A and B stored it, A has lost it, and D has only the range's fence.
    """
    a, b = map(story.node, story.stay)
    store, links = story.store, story.cluster.proxies[0]._links
    assert links is not None
    record = await store.get_container(ACCOUNT, story.key.container)
    fence = wire.Fence(names.container_range(record.incarnation, OBJECTS), 1, wire.ANY_CONFIG)

    async def send_fence(*devices: int) -> None:
        for number in devices:
            link = links.placement.targets[number].link
            await call_for_body(link, wire.FENCE, number, wire.encode(fence))

    await send_fence(*story.stay, LEAVING)
    old = copy_of(a)
    story.node(LEAVING).kill(power_loss=False)
    await story.put("kept")
    story.node(LEAVING).start()
    await asyncio.sleep(3)
    story.keeper.goal = story.goal
    await story.until(lambda: story.keeper.epoch.joint)
    story.keeper.kill()
    links.install(story.keeper.epoch)
    await asyncio.sleep(1)
    await send_fence(JOINING)
    await put_back(a, old)
    while a.device().state.doubt:
        await resync_device(links, store.registers, Throttle(), links.placement.targets[a.number])
        await asyncio.sleep(1)
    b.kill(power_loss=False)
    return "kept", await story.get()


PLOTS: dict[str, Plot] = {
    "no-joint-majority": a_write_while_joint,
}


def run_plot(plot: Plot, broken: frozenset[str]) -> tuple[str | None, str | None]:
    async def work(world: World) -> tuple[str | None, str | None]:
        story = Story(world, broken)
        await story.begin()
        return await plot(story)

    return run(work)


def test_every_scheduled_mutant_has_a_schedule() -> None:
    assert PLOTS.keys() | HISTORIES.keys() == SCHEDULED.keys()


@pytest.mark.parametrize(
    "plot",
    [
        *PLOTS.values(),
        a_replica_that_comes_back,
        a_disk_that_comes_back,
        a_joiner_under_a_floor,
        a_teacher_in_doubt,
        a_joiner_that_knows_nothing_yet,
    ],
)
def test_ring_change_preserves_invariants_on_hard_schedules(plot: Plot) -> None:
    """Acknowledged writes are readable, and deleted objects stay deleted."""
    expected, actual = run_plot(plot, frozenset())
    assert actual == expected


@pytest.mark.parametrize("mutant", sorted(PLOTS))
def test_disabled_rule_breaks_its_schedule(mutant: str) -> None:
    """Without the rule, the same schedule produces a wrong read."""
    expected, actual = run_plot(PLOTS[mutant], frozenset({mutant}))
    assert actual != expected


def test_hung_device_does_not_delay_its_own_removal() -> None:
    """The device keeps its connections but never replies. Only the first partition waits for it."""

    async def work(world: World) -> float:
        story = Story(world, frozenset())
        await story.begin()
        await story.put("kept")
        net, hung = story.cluster.net, story.node(LEAVING).name
        for other in ("p0", "k0", *(node.name for node in story.cluster.nodes)):
            if other != hung:
                net.block(other, hung)
                net.block(hung, other)
        began_s = world.loop.time()
        story.keeper.goal = story.goal
        await story.until(lambda: story.keeper.epoch.number >= 3)
        took_s = world.loop.time() - began_s
        assert await story.get() == "kept"
        return took_s

    assert run(work) < 45
