"""Scripted ring change schedules that random histories rarely produce.

In each, device X leaves a range's replica set {A, B, X} and device D joins. Disabling the named
rule must expose a fault that the correct code never shows.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable

import pytest

from objectd import wire
from sim.cluster import ObjectNode, ring_device
from sim.injection import inject
from sim.mutant_patches import PATCHES
from sim.mutants import MUTANTS, SCHEDULED
from store import names
from store.record import OBJECTS
from store.repair.peers import call_for_body
from store.repair.resync import resync_device
from store.repair.throttle import Throttle
from tests.sim.exactly_once_histories import HISTORIES
from tests.sim.merge_histories import HISTORIES as MERGE_HISTORIES
from tests.sim.ring_change import ACCOUNT, JOINING, LEAVING, RingChange
from tests.sim.split_histories import HISTORIES as SPLIT_HISTORIES
from tests.sim.version_page_histories import HISTORIES as PAGE_HISTORIES
from tests.support.virtual_time import World, run

Schedule = Callable[[RingChange], Awaitable[tuple[str | None, str | None]]]


async def write_during_joint_epoch(scenario: RingChange) -> tuple[str | None, str | None]:
    """Write through X while B is down, then read from B and D.

    Returns:
        The expected value and the value that was read.
    """
    await scenario.put("old")
    primary = scenario.keeper
    primary.goal = scenario.goal
    await scenario.until(
        lambda: bool(primary.progress and primary.progress.joint and not primary.progress.waiting)
    )
    primary.paused = True
    a, b = scenario.stay
    scenario.node(b).kill(power_loss=False)
    await scenario.put("new")
    scenario.node(b).start()
    primary.paused = False
    await scenario.until(lambda: scenario.node(b).epoch.number >= 3)
    scenario.node(a).kill(power_loss=False)
    return "new", await scenario.get()


async def stale_disk_rejoins(scenario: RingChange) -> tuple[str | None, str | None]:
    """Run `stale_replica_rejoins` with only X's disk down.

    Its machine has followed the ring changes meanwhile.
    """
    return await stale_replica_rejoins(scenario, machine_follows=True)


async def stale_replica_rejoins(
    scenario: RingChange, *, machine_follows: bool = False
) -> tuple[str | None, str | None]:
    """Let X rejoin with an object that was deleted and reclaimed while X was down and removed."""
    await scenario.put("risen")
    scenario.node(LEAVING).kill(power_loss=False)
    await scenario.reach_goal(scenario.goal)
    await scenario.store.delete_object(scenario.key)
    await asyncio.sleep(1)
    done = await scenario.cluster.proxies[0].reclaim(-60_000_000)
    assert done.names
    without_d = tuple(ring_device(number) for number in (0, 1, 2, LEAVING))
    scenario.keeper.goal = dataclasses.replace(scenario.goal, devices=without_d)
    await scenario.until(lambda: scenario.keeper.epoch.joint)
    if machine_follows:
        scenario.node(LEAVING).epoch = scenario.keeper.epoch
    scenario.node(LEAVING).start()
    while scenario.keeper.active:
        # Repair also purges the ranges that have left D.
        await scenario.cluster.proxies[0].repair()
        await asyncio.sleep(0.3)
    a, _ = scenario.stay
    scenario.node(a).kill(power_loss=False)
    return None, await scenario.get()


async def join_after_reclaim_and_sweep(scenario: RingChange) -> tuple[str | None, str | None]:
    """Check that D learns older records and blobs despite reclaims and sweeps.

    Repair never runs here, so D holds only the data that it received before the joint phase ended.
    """
    text = "kept " * 10_000
    a, b = scenario.stay
    scenario.node(b).kill(power_loss=False)
    await scenario.put(text)  # Stored only on A and X.
    scenario.node(b).start()
    # B does not vote until any promise that it may have made has expired.
    await asyncio.sleep(5)
    other = scenario.key._replace(name="other")
    scenario.key, key = other, scenario.key
    await scenario.put("gone")
    await scenario.store.delete_object(other)
    scenario.key = key
    await asyncio.sleep(1)
    proxy = scenario.cluster.proxies[0]
    assert (await proxy.reclaim(-60_000_000)).names
    for _ in range(3):
        assert not (await proxy.sweep()).problem
    scenario.keeper.goal = scenario.goal
    await scenario.until(lambda: scenario.node(b).epoch.number >= 3)
    scenario.node(a).kill(power_loss=False)
    scenario.node(LEAVING).kill(power_loss=False)
    return text, await scenario.get()


async def restore_in_doubt(node: ObjectNode, copy: dict[str, bytearray]) -> None:
    """Restart a device from an older copy of its disk and mark it as in doubt."""
    node.kill(power_loss=True)
    node.disk_state.files = copy
    node.start()
    await asyncio.sleep(1)
    node.device().begin_doubt()


def copy_disk(node: ObjectNode) -> dict[str, bytearray]:
    return {path: bytearray(data) for path, data in node.disk_state.files.items()}


async def join_while_source_is_in_doubt(scenario: RingChange) -> tuple[str | None, str | None]:
    """Let D learn from the old replicas while A is in doubt and X is down.

    Only A and X stored the object, and A has lost it.
    """
    a, b = map(scenario.node, scenario.stay)
    old = copy_disk(a)
    b.kill(power_loss=False)
    await scenario.put("kept")
    b.start()
    await asyncio.sleep(3)
    await restore_in_doubt(a, old)
    scenario.node(LEAVING).kill(power_loss=False)
    scenario.keeper.goal = scenario.goal
    await asyncio.sleep(30)
    scenario.node(LEAVING).start()
    while scenario.keeper.active:
        await scenario.cluster.proxies[0].repair()
        await asyncio.sleep(0.3)
    return "kept", await scenario.get()


async def relearn_while_joiner_is_empty(scenario: RingChange) -> tuple[str | None, str | None]:
    """Let A relearn while it matches X and D, none of which has the object.

    Only A and B stored it, A has lost it, and D has only the range's fence.
    """
    a, b = map(scenario.node, scenario.stay)
    store, links = scenario.store, scenario.cluster.proxies[0]._links
    assert links is not None
    record = await store.get_container(ACCOUNT, scenario.key.container)
    fence = wire.Fence(names.container_range(record.incarnation, OBJECTS), 1, wire.ANY_CONFIG)

    async def send_fence(*devices: int) -> None:
        for number in devices:
            link = links.placement.targets[number].link
            await call_for_body(link, wire.FENCE, number, wire.encode(fence))

    await send_fence(*scenario.stay, LEAVING)
    old = copy_disk(a)
    scenario.node(LEAVING).kill(power_loss=False)
    await scenario.put("kept")
    scenario.node(LEAVING).start()
    await asyncio.sleep(3)
    scenario.keeper.goal = scenario.goal
    await scenario.until(lambda: scenario.keeper.epoch.joint)
    scenario.keeper.kill()
    links.install(scenario.keeper.epoch)
    await asyncio.sleep(1)
    await send_fence(JOINING)
    await restore_in_doubt(a, old)
    while a.device().state.doubt:
        await resync_device(links, store.registers, Throttle(), links.placement.targets[a.number])
        await asyncio.sleep(1)
    b.kill(power_loss=False)
    return "kept", await scenario.get()


SCHEDULES: dict[str, Schedule] = {
    "no-joint-majority": write_during_joint_epoch,
}


def run_schedule(schedule: Schedule, broken: frozenset[str]) -> tuple[str | None, str | None]:
    async def work(world: World) -> tuple[str | None, str | None]:
        scenario = RingChange(world, broken)
        await scenario.begin()
        return await schedule(scenario)

    with inject(PATCHES, broken):
        return run(work)


def test_every_scheduled_mutant_has_a_schedule() -> None:
    scripted = {*SCHEDULES, *HISTORIES, *PAGE_HISTORIES, *dict(SPLIT_HISTORIES + MERGE_HISTORIES)}
    assert scripted - MUTANTS.keys() == SCHEDULED.keys()


@pytest.mark.parametrize(
    "plot",
    [
        *SCHEDULES.values(),
        stale_replica_rejoins,
        stale_disk_rejoins,
        join_after_reclaim_and_sweep,
        join_while_source_is_in_doubt,
        relearn_while_joiner_is_empty,
    ],
)
def test_ring_change_preserves_invariants_on_hard_schedules(plot: Schedule) -> None:
    """Acknowledged writes are readable, and deleted objects stay deleted."""
    expected, actual = run_schedule(plot, frozenset())
    assert actual == expected


@pytest.mark.parametrize("mutant", sorted(SCHEDULES))
def test_disabled_rule_breaks_its_schedule(mutant: str) -> None:
    """Without the rule, the same schedule produces a wrong read."""
    expected, actual = run_schedule(SCHEDULES[mutant], frozenset({mutant}))
    assert actual != expected


def test_hung_device_does_not_delay_its_own_removal() -> None:
    """The device keeps its connections but never replies. Only the first partition waits for it."""

    async def work(world: World) -> float:
        scenario = RingChange(world, frozenset())
        await scenario.begin()
        await scenario.put("kept")
        net, hung = scenario.cluster.net, scenario.node(LEAVING).name
        for other in ("p0", "k0", *(node.name for node in scenario.cluster.nodes)):
            if other != hung:
                net.block(other, hung)
                net.block(hung, other)
        started_s = world.loop.time()
        scenario.keeper.goal = scenario.goal
        await scenario.until(lambda: scenario.keeper.epoch.number >= 3)
        elapsed_s = world.loop.time() - started_s
        assert await scenario.get() == "kept"
        return elapsed_s

    assert run(work) < 45
