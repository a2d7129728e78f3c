"""Reads that change counters confirm, on scripted schedules and in random histories.

In each schedule, the reader has cached "old" from the replicas A and B. The record then becomes
outdated, and the reader receives no message about that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from objectd import wire
from sim.cluster import ProxyNode
from sim.injection import inject
from sim.mutant_patches import PATCHES
from sim.mutants import COUNTER_MUTANTS
from sim.run import run_seed
from store.history import versions
from store.record import OBJECTS, Draft
from store.register import batched_read
from store.register.register_types import Register
from tests.sim.ring_change import ACCOUNT, LEAVING, RingChange
from tests.support.virtual_time import World, run


class Scenario(RingChange):
    """The cluster of `RingChange`, with a second proxy that reads through change counters."""

    async def begin_reader(self, *, remote: bool) -> None:
        """Cache "old". With `remote`, replica B is on another machine than the reader."""
        await self.begin()
        self.proxy = ProxyNode(self.cluster, 1)
        self.a, self.b, self.x = map(self.node, (*self.stay, LEAVING))
        self.proxy.local_processes = {self.a.name} if remote else {self.a.name, self.b.name}
        self.proxy.start()
        assert self.proxy.store is not None
        self.reader = self.proxy.store
        await self.put("old")
        handle = await self.reader._containers.read(ACCOUNT, self.key.container)
        self.register: Register = handle.register(self.key.name.encode(), OBJECTS)
        await self.warm()

    async def warm(self) -> None:
        """Read until every pair of replicas has been tried."""
        for _ in range(6):
            assert await self.read() == "old"

    async def read(self) -> str:
        return (await self.reader.get_object(self.key)).inline.decode()

    def isolate(self, first: str, *others: str) -> None:
        for other in others:
            self.cluster.net.block(first, other)
            self.cluster.net.block(other, first)


async def overwrite(scenario: Scenario) -> bool:
    await scenario.put("new")
    return await scenario.read() == "new"


async def overwrite_after_restart(scenario: Scenario) -> bool:
    """Write through X and a restarted A, which has a new table."""
    scenario.a.kill(power_loss=False)
    scenario.a.start()
    scenario.isolate("p0", scenario.b.name)
    await asyncio.sleep(5)
    return await overwrite(scenario)


async def overwrite_after_reopening(scenario: Scenario) -> bool:
    """Write through X and A, whose process has closed and reopened the failed device."""
    failed = scenario.a.device()
    failed.log.failed = OSError("failed")
    await scenario.until(lambda: scenario.a.server.devices.get(scenario.a.number, failed) != failed)
    scenario.isolate("p0", scenario.b.name)
    await asyncio.sleep(5)
    return await overwrite(scenario)


async def overwrite_on_remote_replicas(scenario: Scenario) -> bool:
    """Write through B and X, while only A is on the reader's machine."""
    scenario.isolate("p0", scenario.a.name)
    return await overwrite(scenario)


async def change_ring(scenario: Scenario) -> bool:
    """After a ring change, other replicas may store the next write."""
    scenario.keeper.goal = scenario.goal
    await scenario.until(lambda: scenario.a.epoch.number > 1)
    return scenario.reader.registers.cache.get(scenario.register) is None


async def fence(scenario: Scenario) -> bool:
    """After a fence, the container may be deleted or split, and the name be written elsewhere."""
    await scenario.store.update_container(
        ACCOUNT, scenario.key.container, {versions.ATTRIBUTE: "Enabled"}
    )
    return scenario.reader.registers.cache.get(scenario.register) is None


async def doubt(scenario: Scenario) -> bool:
    """A device in doubt accepts writes, but must not confirm them."""
    scenario.a.device().begin_doubt()
    if scenario.reader.registers.cache.get(scenario.register) is not None:
        return False
    link = scenario.proxy._links.placement.targets[scenario.a.number].link
    return (await link.request(wire.COUNTERS, scenario.a.number, b"")).status == wire.FAILED


async def overwrite_during_the_round(scenario: Scenario) -> bool:
    """Delay the replies to the reader's own accept until "new" has been written."""
    ballot = scenario.a.device().register(*scenario.register[:2]).ballot
    accepts = scenario.a.server.calls[wire.ACCEPT]
    scenario.isolate("p1", scenario.x.name)
    writing = asyncio.ensure_future(
        scenario.reader.put_bytes(scenario.key, b"own", Draft("", {}, etag="e"))
    )
    while scenario.a.server.calls[wire.ACCEPT] == accepts:
        await asyncio.sleep(0.00001)
    scenario.cluster.net.block(scenario.a.name, "p1")
    await scenario.until(
        lambda: scenario.a.device().register(*scenario.register[:2]).ballot > ballot
    )
    await scenario.put("new")
    await asyncio.sleep(0.02)
    scenario.cluster.net.heal()
    await writing
    return await scenario.read() == "new"


async def overwrite_during_a_confirmation(scenario: Scenario) -> bool:
    """Delay the confirmation of "old" until "new" is written and a second read has begun."""
    scenario.isolate("p0", scenario.a.name)
    for node in (scenario.b, scenario.x):
        scenario.cluster.net.block(node.name, "p1")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(batched_read, "HEDGE_S", 60.0)
        first = asyncio.ensure_future(scenario.reader.registers.read(scenario.register))
        await asyncio.sleep(0.02)
    await scenario.put("new")
    second = asyncio.ensure_future(scenario.reader.registers.read(scenario.register))
    await asyncio.sleep(0.001)
    scenario.cluster.net.heal()
    assert (await first).inline == b"old"
    return (await second).inline == b"new"


async def fence_on_remote_replicas(scenario: Scenario) -> bool:
    scenario.isolate("p0", scenario.a.name)
    await fence(scenario)
    return await scenario.reader.registers.batches.read(scenario.register) is None


async def doubt_on_remote_replicas(scenario: Scenario) -> bool:
    for node in (scenario.b, scenario.x):
        node.device().begin_doubt()
    return await scenario.reader.registers.batches.read(scenario.register) is None


REMOTE_SCHEDULES = {
    overwrite_on_remote_replicas,
    overwrite_during_a_confirmation,
    fence_on_remote_replicas,
    doubt_on_remote_replicas,
}
Schedule = Callable[[Scenario], Awaitable[bool]]
SCHEDULES: dict[str, Schedule] = {
    "accept-not-counted": overwrite,
    "table-outlives-process": overwrite_after_restart,
    "close-not-counted": overwrite_after_reopening,
    "minority-watched": overwrite_on_remote_replicas,
    "ring-not-counted": change_ring,
    "fence-not-counted": fence,
    "doubt-not-counted": doubt,
    "sampled-after-replies": overwrite_during_the_round,
    "confirmation-skipped": overwrite_on_remote_replicas,
    "confirmation-reused": overwrite_during_a_confirmation,
    "confirmation-unfenced": fence_on_remote_replicas,
}


def is_correct(schedule: Schedule, broken: frozenset[str]) -> bool:
    async def work(world: World) -> bool:
        scenario = Scenario(world, broken)
        remote = schedule in REMOTE_SCHEDULES
        await scenario.begin_reader(remote=remote)
        cached = scenario.reader.registers.cache.get(scenario.register)
        assert remote or cached is not None
        return await schedule(scenario)

    with inject(PATCHES, broken):
        return run(work)


@pytest.mark.parametrize("mutant", sorted(COUNTER_MUTANTS))
def test_schedule_passes_with_its_rule_and_fails_without(mutant: str) -> None:
    assert is_correct(SCHEDULES[mutant], frozenset())
    assert not is_correct(SCHEDULES[mutant], frozenset({mutant}))


@pytest.mark.parametrize(
    "seeds", [(2,), pytest.param(range(40), marks=pytest.mark.long)], ids=["few", "many"]
)
def test_invariants_hold_with_counters(seeds: range) -> None:
    for seed in seeds:
        outcome = run_seed(seed, counters=True)
        assert not outcome.problem, f"seed {seed}: {outcome.problem}"


def test_random_histories_expose_a_stale_cache() -> None:
    assert run_seed(2, frozenset({"accept-not-counted"}), counters=True).problem


def test_device_in_doubt_confirms_nothing() -> None:
    assert is_correct(doubt_on_remote_replicas, frozenset())
