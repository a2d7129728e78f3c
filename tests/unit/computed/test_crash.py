"""Crash tests at every step of boot, attach, migrate and delete.

Recovery must complete the operation and leak nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from tests.support.compute_harness import ComputeHarness

STEPS_MAX = 40
Begin = Callable[[ComputeHarness, str], None]


def machine_count(site: ComputeHarness) -> int:
    return sum(len(fake.machines) for fake in site.fakes.values())


def claims(site: ComputeHarness) -> int:
    body = site.admin("GET", "/os-hypervisors/statistics", version="2.80").body
    return int(body["hypervisor_statistics"]["vcpus_used"])


def check_running(site: ComputeHarness, name: str, *, volumes: int = 1) -> None:
    """Assert that a server is active with exactly the expected resources."""
    row = site.show(name)
    assert (row["status"], row["OS-EXT-STS:task_state"]) == ("ACTIVE", None), row
    assert machine_count(site) == 1
    assert len(site.volumes.all_volumes) == volumes
    assert [attachment[2] for attachment in site.volumes.attachments.values()] == [
        "attached"
    ] * volumes
    assert len(site.networks.ports) == 1
    assert claims(site) == 1


def check_nothing(site: ComputeHarness) -> None:
    """Assert that no machine, attachment, port or claim remains."""
    assert machine_count(site) == 0
    assert (site.volumes.attachments, site.networks.ports) == ({}, {})
    assert claims(site) == 0


def each_step(site: ComputeHarness, begin: Callable[[], str], check: Callable[[str], None]) -> int:
    """Crash at each step in turn, recover and check; return the number of steps."""
    for step in range(1, STEPS_MAX):
        name = begin()
        died = site.die_at(step)
        site.run_until_idle()
        check(name)
        if not died:
            return step - 1
    raise AssertionError("there is no end")


def remove(site: ComputeHarness, name: str) -> None:
    site.call("DELETE", f"/servers/{name}")
    site.run_until_idle()


def test_boot_recovers_from_a_crash_at_any_step(small: ComputeHarness) -> None:
    def check(name: str) -> None:
        check_running(small, name)
        remove(small, name)
        check_nothing(small)
        assert small.volumes.all_volumes == {}

    assert each_step(small, small.begin, check) >= 7


def test_delete_recovers_from_a_crash_at_any_step(small: ComputeHarness) -> None:
    def begin() -> str:
        name = str(small.boot()["id"])
        small.call("DELETE", f"/servers/{name}")
        return name

    def check(name: str) -> None:
        assert small.status(name) == "gone"
        check_nothing(small)
        assert small.volumes.all_volumes == {}

    assert each_step(small, begin, check) >= 3


def test_attach_recovers_from_a_crash_at_any_step(small: ComputeHarness) -> None:
    name = str(small.boot()["id"])
    path = f"/servers/{name}/os-volume_attachments"
    volume = small.volumes.add()

    def begin() -> str:
        reply = small.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
        assert reply.status == 200, reply
        return name

    def check(_: str) -> None:
        check_running(small, name, volumes=2)
        small.call("DELETE", f"{path}/{volume.id}")
        small.run_until_idle()
        assert small.volumes.all_volumes[volume.id].status == "available"

    assert each_step(small, begin, check) >= 2


@pytest.mark.long
def test_migration_recovers_from_a_crash_at_any_step(small: ComputeHarness) -> None:
    name = str(small.boot()["id"])

    def begin() -> str:
        reply = small.call("POST", f"/servers/{name}/action", {"migrate": None}, who="admin")
        assert reply.status == 202, reply
        return name

    def check(_: str) -> None:
        assert small.status(name) == "VERIFY_RESIZE"
        small.act(name, "confirmResize", who="admin")
        check_running(small, name)

    assert each_step(small, begin, check) >= 3


def test_deleting_a_building_server_leaks_nothing(small: ComputeHarness) -> None:
    for step in (1, 3, 5):
        name = small.begin()
        small.die_at(step)
        remove(small, name)
        assert small.status(name) == "gone"
        check_nothing(small)
        assert small.volumes.all_volumes == {}


@pytest.mark.long
def test_boot_on_unresponsive_host_fails_at_the_deadline(
    small: ComputeHarness,
) -> None:
    for api in small.apis.values():
        api.down = True
    name = small.begin()
    small.die_at(6)
    small.env.advance(910)
    small.run_until_idle(60)
    row = small.show(name)
    assert row["status"] == "ERROR"
    assert "could not be built" in row["fault"]["message"]


def test_boot_fails_early_when_its_host_dies(small: ComputeHarness) -> None:
    """After 30 seconds without a report, the boot fails and releases its resources."""
    for api in small.apis.values():
        api.down = True
    name = small.begin()

    async def later() -> None:
        for _ in range(200):
            await asyncio.sleep(0.02)
            if small.steps.count >= 7:
                small.env.advance(4)
                small.service.observed_state_changed.wake(name)

    background = small.loop.create_task(later())
    small.run_until_idle(30)
    background.cancel()
    row = small.show(name)
    assert row["status"] == "ERROR"
    assert "has not reported for" in row["fault"]["message"]
    check_nothing(small)
    assert small.volumes.all_volumes == {}


def test_hosts_are_not_considered_dead_after_a_suspend(small: ComputeHarness) -> None:
    """No reports arrive while the machine sleeps, so the boot must continue on resume."""
    with small.at_work() as call_hosts:
        name = small.begin()
        small.wait_for(lambda: small.show(name)["OS-EXT-STS:task_state"] == "spawning")
        small.run(asyncio.sleep(0.1))  # The job is now waiting for its host.
        small.env.advance(800)
        small.service.observed_state_changed.wake(name)
        small.run(asyncio.sleep(0.05))
        call_hosts()
        small.rest()
    assert small.status(name) == "ACTIVE"
