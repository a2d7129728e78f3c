"""Tests of restarting crashed guests and of graceful guest shutdown."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from computed.agent.cleanup import stop_all
from computed.agent.fake_hypervisor import FakeGuest, FakeHypervisor
from computed.agent.loop import BOOT_S, RESTART_BACKOFF_S, CommandLog
from computed.contract import CRASHED, PAUSED, RUNNING, STOPPED, Capacity, Domain
from core.errors import Unavailable
from tests.support.services.agent_harness import AgentHarness
from tests.support.virtual_time import World, run

CAPACITY = Capacity(8, 8192, 100, "QEMU", 7002000, "h1")
DOMAIN = Domain("s1", "instance-00000001", 64, 1)


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[AgentHarness]:
    harness = AgentHarness(tmp_path)
    yield harness
    harness.close()


def boot_with_power(harness: AgentHarness, power: str) -> tuple[str, FakeGuest]:
    """Boot a server, set its machine's power state and reset the call counters."""
    server = harness.boot()["id"]
    machine = harness.fake.machines[server]
    machine.power, machine.boots = power, 0
    harness.fake.verbs.clear()
    return server, machine


@pytest.mark.parametrize(("power", "after"), [(CRASHED, RUNNING), (STOPPED, STOPPED)])
def test_crashed_guest_restarts_but_powered_off_guest_does_not(
    harness: AgentHarness, power: str, after: str
) -> None:
    _, machine = boot_with_power(harness, power)
    harness.start()
    harness.wait(10)
    assert machine.power == after


def test_after_a_power_cut_guests_boot_a_few_at_a_time(harness: AgentHarness) -> None:
    """The limit matters on hosts with emulated CPUs. Every guest starts eventually."""
    harness.boot(min_count=6, max_count=6)
    machines = harness.fake.machines.values()
    for machine in machines:
        machine.power = CRASHED
    harness.start(boots_max=2)
    running = []
    for seconds in (BOOT_S - 0.5, BOOT_S, BOOT_S):
        harness.wait(seconds)
        running.append(sum(guest.power == RUNNING for guest in machines))
    assert running == [2, 4, 6]


def test_repeatedly_crashing_guest_is_restarted_with_backoff(harness: AgentHarness) -> None:
    _, machine = boot_with_power(harness, CRASHED)
    harness.start()
    for _ in range(600):
        harness.wait(1)
        if machine.power == RUNNING:
            machine.power = CRASHED
    assert machine.boots == len(RESTART_BACKOFF_S)


def test_guest_starts_as_soon_as_its_disks_are_available(harness: AgentHarness) -> None:
    """Storage can be slow after a power cut. A failed start does not count as a crash."""
    _, machine = boot_with_power(harness, CRASHED)
    harness.fake.failing["start"] = Unavailable("Away", "the disk is not served yet")
    harness.start()
    harness.wait(90)
    harness.fake.failing.clear()
    harness.wait(6)
    assert machine.power == RUNNING


@pytest.mark.parametrize(("deaf_s", "verb"), [(20, "shutdown"), (1000, "stop")])
def test_shutdown_is_repeated_for_up_to_a_minute(deaf_s: int, verb: str) -> None:
    """A guest that is still booting ignores the power button."""

    async def work(world: World) -> None:
        fake = FakeHypervisor(world.env(), CAPACITY)
        fake.machines["s1"] = FakeGuest(DOMAIN, RUNNING)
        fake.ignores_shutdown = {"s1"}
        asyncio.get_running_loop().call_later(deaf_s, fake.ignores_shutdown.clear)
        start_s = asyncio.get_running_loop().time()
        await stop_all(fake)
        assert asyncio.get_running_loop().time() - start_s < 61
        assert fake.machines["s1"].power == STOPPED
        assert fake.verbs["stop"] == (verb == "stop")

    run(work)


def test_shutdown_error_for_one_guest_does_not_affect_others() -> None:
    """libvirt returns an error for an exiting guest. A paused guest is force-stopped."""

    async def work(world: World) -> None:
        fake = FakeHypervisor(world.env(), CAPACITY)
        fake.machines = {
            "s1": FakeGuest(DOMAIN, RUNNING),
            "s2": FakeGuest(DOMAIN, RUNNING),
            "s3": FakeGuest(DOMAIN, PAUSED),
        }
        fake.failing["shutdown"] = Unavailable("Gone", "Unable to read from monitor")
        asyncio.get_running_loop().call_later(1, fake.failing.clear)
        await stop_all(fake)
        assert {machine.power for machine in fake.machines.values()} == {STOPPED}
        assert fake.verbs == {"shutdown": 2, "stop": 1}

    run(work)


def test_stopped_server_stays_stopped_after_a_power_cut(harness: AgentHarness) -> None:
    """After a power cut, the hypervisor reports the stopped machine as crashed."""
    server, machine = boot_with_power(harness, RUNNING)
    harness.act(server, "os-stop")
    machine.power = CRASHED
    harness.start()
    harness.wait(10)
    assert (harness.reported_state().power, machine.boots) == (STOPPED, 0)


def test_each_stop_gets_a_new_graceful_shutdown(harness: AgentHarness) -> None:
    """A guest that ignored a soft reboot still gets its grace period on a later stop."""
    (server, machine), verbs = boot_with_power(harness, RUNNING), harness.fake.verbs
    harness.fake.ignores_shutdown = {server}
    harness.start()
    for kind in ("SOFT", "HARD"):
        harness.start_action(server, "reboot", {"type": kind})
        harness.wait(5)
    assert (verbs["shutdown"], verbs["stop"]) == (1, 1)
    harness.fake.ignores_shutdown.clear()
    harness.wait(120)
    harness.start_action(server, "os-stop")
    harness.wait(5)
    assert (machine.power, verbs["shutdown"], verbs["stop"]) == (STOPPED, 2, 1)


def test_stop_during_boot_is_graceful(harness: AgentHarness) -> None:
    """The guest misses the first press of the power button."""
    server, machine = boot_with_power(harness, RUNNING)
    harness.fake.ignores_shutdown = {server}
    harness.start()
    harness.start_action(server, "os-stop")
    harness.wait(15)
    harness.fake.ignores_shutdown.clear()
    harness.wait(10)
    assert (machine.power, harness.fake.verbs["stop"]) == (STOPPED, 0)


def test_agent_keeps_working_on_a_full_disk(harness: AgentHarness, tmp_path: Path) -> None:
    """Completed commands are saved once there is space, and none is repeated meanwhile."""
    server, machine = boot_with_power(harness, RUNNING)
    harness.orders_file, harness.line.lost = tmp_path / "state" / "orders.json", {"POST"}
    harness.start()
    harness.start_action(server, "reboot", {"type": "HARD"})
    harness.wait(5)  # The API keeps requesting the reboot.
    harness.line.lost = set()
    harness.wait(2)
    assert (machine.boots, harness.reported_state().command_done) == (1, 2)
    harness.orders_file.parent.mkdir()
    harness.wait(5)
    assert CommandLog(harness.orders_file).done == {server: 2}


def test_grace_period_starts_when_shutdown_is_delivered(harness: AgentHarness) -> None:
    """The guest agent blocks for a minute before the power button is pressed."""

    class Late(FakeHypervisor):
        async def shutdown(self, server_id: str) -> None:
            await asyncio.sleep(60)
            asyncio.get_running_loop().call_later(20, self.obey, server_id)

        def obey(self, server_id: str) -> None:
            self.machines[server_id].power = STOPPED

    server, machine = boot_with_power(harness, RUNNING)
    harness.fake = Late(harness.env, CAPACITY)
    harness.fake.machines[server] = machine
    harness.start()
    harness.start_action(server, "os-stop")
    harness.wait(100)
    assert (machine.power, harness.fake.verbs["stop"]) == (STOPPED, 0)
