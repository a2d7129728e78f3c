"""Crash tests at every step of boot, attach, migrate and delete.

Recovery must complete the operation and leak nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from tests.support.compute_harness import ComputeHarness
from tests.unit.computed.crashes import crash_at_each_step

Begin = Callable[[ComputeHarness, str], None]


def machine_count(site: ComputeHarness) -> int:
    return sum(len(fake.machines) for fake in site.fakes.values())


def claimed_vcpus(site: ComputeHarness) -> int:
    body = site.admin("GET", "/os-hypervisors/statistics", version="2.80").body
    return int(body["hypervisor_statistics"]["vcpus_used"])


def check_running(site: ComputeHarness, server_id: str, *, volumes: int = 1) -> None:
    """Assert that a server is active with exactly the expected resources."""
    row = site.show(server_id)
    assert (row["status"], row["OS-EXT-STS:task_state"]) == ("ACTIVE", None), row
    assert machine_count(site) == 1
    assert len(site.volumes.all_volumes) == volumes
    assert [attachment[2] for attachment in site.volumes.attachments.values()] == [
        "attached"
    ] * volumes
    assert len(site.networks.ports) == 1
    assert claimed_vcpus(site) == 1


def check_nothing_leaked(site: ComputeHarness) -> None:
    """Assert that no machine, attachment, port or claim remains."""
    assert machine_count(site) == 0
    assert (site.volumes.attachments, site.networks.ports) == ({}, {})
    assert claimed_vcpus(site) == 0


def delete_server(site: ComputeHarness, server_id: str) -> None:
    site.call("DELETE", f"/servers/{server_id}")
    site.run_until_idle()


def test_boot_recovers_from_a_crash_at_any_step(small: ComputeHarness) -> None:
    def check(name: str) -> None:
        check_running(small, name)
        delete_server(small, name)
        check_nothing_leaked(small)
        assert small.volumes.all_volumes == {}

    assert crash_at_each_step(small, small.begin, check) >= 7


def test_delete_recovers_from_a_crash_at_any_step(small: ComputeHarness) -> None:
    def begin() -> str:
        name = str(small.boot()["id"])
        small.call("DELETE", f"/servers/{name}")
        return name

    def check(name: str) -> None:
        assert small.status(name) == "gone"
        check_nothing_leaked(small)
        assert small.volumes.all_volumes == {}

    assert crash_at_each_step(small, begin, check) >= 3


def test_attach_recovers_from_a_crash_at_any_step(small: ComputeHarness) -> None:
    server_id = str(small.boot()["id"])
    path = f"/servers/{server_id}/os-volume_attachments"
    volume = small.volumes.add()

    def begin() -> str:
        reply = small.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
        assert reply.status == 200, reply
        return server_id

    def check(_: str) -> None:
        check_running(small, server_id, volumes=2)
        small.call("DELETE", f"{path}/{volume.id}")
        small.run_until_idle()
        assert small.volumes.all_volumes[volume.id].status == "available"

    assert crash_at_each_step(small, begin, check) >= 2


@pytest.mark.long
def test_migration_recovers_from_a_crash_at_any_step(small: ComputeHarness) -> None:
    server_id = str(small.boot()["id"])

    def begin() -> str:
        reply = small.call("POST", f"/servers/{server_id}/action", {"migrate": None}, who="admin")
        assert reply.status == 202, reply
        return server_id

    def check(_: str) -> None:
        assert small.status(server_id) == "VERIFY_RESIZE"
        small.act(server_id, "confirmResize", who="admin")
        check_running(small, server_id)

    assert crash_at_each_step(small, begin, check) >= 3


def test_deleting_a_building_server_leaks_nothing(small: ComputeHarness) -> None:
    for step in (1, 3, 5):
        server_id = small.begin()
        small.die_at(step)
        delete_server(small, server_id)
        assert small.status(server_id) == "gone"
        check_nothing_leaked(small)
        assert small.volumes.all_volumes == {}


@pytest.mark.long
def test_boot_on_unresponsive_host_fails_at_the_deadline(
    small: ComputeHarness,
) -> None:
    for api in small.apis.values():
        api.down = True
    server_id = small.begin()
    small.die_at(6)
    small.env.advance(910)
    small.run_until_idle(60)
    row = small.show(server_id)
    assert row["status"] == "ERROR"
    assert "could not be built" in row["fault"]["message"]


def test_boot_fails_early_when_its_host_dies(small: ComputeHarness) -> None:
    """After 30 seconds without a report, the boot fails and releases its resources."""
    for api in small.apis.values():
        api.down = True
    server_id = small.begin()

    async def later() -> None:
        for _ in range(200):
            await asyncio.sleep(0.02)
            if small.steps.count >= 7:
                small.env.advance(4)
                small.service.observed_state_changed.wake(server_id)

    background = small.loop.create_task(later())
    small.run_until_idle(30)
    background.cancel()
    row = small.show(server_id)
    assert row["status"] == "ERROR"
    assert "has not reported for" in row["fault"]["message"]
    check_nothing_leaked(small)
    assert small.volumes.all_volumes == {}


@pytest.mark.parametrize("is_requested", [False, True])
def test_boot_moves_off_a_dead_host_unless_the_host_was_requested(
    small: ComputeHarness, is_requested: bool
) -> None:
    server_id = small.begin(who="admin", host="host1" if is_requested else None)
    dead = small.show(server_id)["OS-EXT-SRV-ATTR:host"]
    alive = next(host for host in small.fakes if host != dead)
    with small.at_work():
        small.wait_for(lambda: small.show(server_id)["OS-EXT-STS:task_state"] == "spawning")
    small.apis[dead].down = True
    small.env.advance(20)
    small.report(alive)
    small.restart_workers()
    if is_requested:
        with small.fast_forward(server_id):
            small.run_until_idle()
        assert small.status(server_id) == "ERROR"
        return
    small.run_until_idle()
    check_running(small, server_id)
    assert small.show(server_id)["OS-EXT-SRV-ATTR:host"] == alive
    (port,) = small.admin("GET", "/ports", prefix="/network/v2.0").body["ports"]
    assert port["binding:host_id"] == alive


def test_hosts_are_not_considered_dead_after_a_suspend(small: ComputeHarness) -> None:
    """No reports arrive while the machine sleeps, so the boot must continue on resume."""
    with small.at_work() as call_hosts:
        server_id = small.begin()
        small.wait_for(lambda: small.show(server_id)["OS-EXT-STS:task_state"] == "spawning")
        small.run(asyncio.sleep(0.1))  # The job is now waiting for its host.
        small.env.advance(800)
        small.service.observed_state_changed.wake(server_id)
        small.run(asyncio.sleep(0.05))
        call_hosts()
        small.rest()
    assert small.status(server_id) == "ACTIVE"
