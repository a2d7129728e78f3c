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
from tests.support.agent_harness import AgentHarness
from tests.support.virtual_time import World, run

CAPACITY = Capacity(8, 8192, 100, "QEMU", 7002000, "h1")
DOMAIN = Domain("s1", "instance-00000001", 64, 1)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[AgentHarness]:
    site = AgentHarness(tmp_path)
    yield site
    site.close()


def boot_with_power(site: AgentHarness, power: str) -> tuple[str, FakeGuest]:
    """Boot a server, set its machine's power state and reset the call counters."""
    server = site.boot()["id"]
    machine = site.fake.machines[server]
    machine.power, machine.boots = power, 0
    site.fake.verbs.clear()
    return server, machine


@pytest.mark.parametrize(("power", "after"), [(CRASHED, RUNNING), (STOPPED, STOPPED)])
def test_crashed_guest_restarts_but_powered_off_guest_does_not(
    site: AgentHarness, power: str, after: str
) -> None:
    _, machine = boot_with_power(site, power)
    site.start()
    site.wait(10)
    assert machine.power == after


def test_after_a_power_cut_guests_boot_a_few_at_a_time(site: AgentHarness) -> None:
    """The limit matters on hosts with emulated CPUs. Every guest starts eventually."""
    site.boot(min_count=6, max_count=6)
    machines = site.fake.machines.values()
    for machine in machines:
        machine.power = CRASHED
    site.start(boots_max=2)
    running = []
    for seconds in (BOOT_S - 0.5, BOOT_S, BOOT_S):
        site.wait(seconds)
        running.append(sum(guest.power == RUNNING for guest in machines))
    assert running == [2, 4, 6]


def test_repeatedly_crashing_guest_is_restarted_with_backoff(site: AgentHarness) -> None:
    _, machine = boot_with_power(site, CRASHED)
    site.start()
    for _ in range(600):
        site.wait(1)
        if machine.power == RUNNING:
            machine.power = CRASHED
    assert machine.boots == len(RESTART_BACKOFF_S)


def test_guest_starts_as_soon_as_its_disks_are_available(site: AgentHarness) -> None:
    """Storage can be slow after a power cut. A failed start does not count as a crash."""
    _, machine = boot_with_power(site, CRASHED)
    site.fake.failing["start"] = Unavailable("Away", "the disk is not served yet")
    site.start()
    site.wait(90)
    site.fake.failing.clear()
    site.wait(6)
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


def test_stopped_server_stays_stopped_after_a_power_cut(site: AgentHarness) -> None:
    """After a power cut, the hypervisor reports the stopped machine as crashed."""
    server, machine = boot_with_power(site, RUNNING)
    site.act(server, "os-stop")
    machine.power = CRASHED
    site.start()
    site.wait(10)
    assert (site.told().power, machine.boots) == (STOPPED, 0)


def test_each_stop_gets_a_new_graceful_shutdown(site: AgentHarness) -> None:
    """A guest that ignored a soft reboot still gets its grace period on a later stop."""
    (server, machine), verbs = boot_with_power(site, RUNNING), site.fake.verbs
    site.fake.ignores_shutdown = {server}
    site.start()
    for kind in ("SOFT", "HARD"):
        site.start_action(server, "reboot", {"type": kind})
        site.wait(5)
    assert (verbs["shutdown"], verbs["stop"]) == (1, 1)
    site.fake.ignores_shutdown.clear()
    site.wait(120)
    site.start_action(server, "os-stop")
    site.wait(5)
    assert (machine.power, verbs["shutdown"], verbs["stop"]) == (STOPPED, 2, 1)


def test_stop_during_boot_is_graceful(site: AgentHarness) -> None:
    """The guest misses the first press of the power button."""
    server, machine = boot_with_power(site, RUNNING)
    site.fake.ignores_shutdown = {server}
    site.start()
    site.start_action(server, "os-stop")
    site.wait(15)
    site.fake.ignores_shutdown.clear()
    site.wait(10)
    assert (machine.power, site.fake.verbs["stop"]) == (STOPPED, 0)


def test_agent_keeps_working_on_a_full_disk(site: AgentHarness, tmp_path: Path) -> None:
    """Completed commands are saved once there is space, and none is repeated meanwhile."""
    server, machine = boot_with_power(site, RUNNING)
    site.orders_file, site.line.lost = tmp_path / "state" / "orders.json", {"POST"}
    site.start()
    site.start_action(server, "reboot", {"type": "HARD"})
    site.wait(5)  # The API keeps requesting the reboot.
    site.line.lost = set()
    site.wait(2)
    assert (machine.boots, site.told().command_done) == (1, 2)
    site.orders_file.parent.mkdir()
    site.wait(5)
    assert CommandLog(site.orders_file).done == {server: 2}


def test_grace_period_starts_when_shutdown_is_delivered(site: AgentHarness) -> None:
    """The guest agent blocks for a minute before the power button is pressed."""

    class Late(FakeHypervisor):
        async def shutdown(self, server_id: str) -> None:
            await asyncio.sleep(60)
            asyncio.get_running_loop().call_later(20, self.obey, server_id)

        def obey(self, server_id: str) -> None:
            self.machines[server_id].power = STOPPED

    server, machine = boot_with_power(site, RUNNING)
    site.fake = Late(site.env, CAPACITY)
    site.fake.machines[server] = machine
    site.start()
    site.start_action(server, "os-stop")
    site.wait(100)
    assert (machine.power, site.fake.verbs["stop"]) == (STOPPED, 0)
