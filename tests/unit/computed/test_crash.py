"""Crash tests at every step of boot, attach, migrate and delete.

Recovery must complete the operation and leak nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from tests.support.services.compute_harness import ComputeHarness
from tests.unit.computed.crashes import crash_at_each_step

Begin = Callable[[ComputeHarness, str], None]


def machine_count(harness: ComputeHarness) -> int:
    return sum(len(fake.machines) for fake in harness.fakes.values())


def claimed_vcpus(harness: ComputeHarness) -> int:
    body = harness.admin("GET", "/os-hypervisors/statistics", version="2.80").body
    return int(body["hypervisor_statistics"]["vcpus_used"])


def check_running(harness: ComputeHarness, server_id: str, *, volumes: int = 1) -> None:
    """Assert that a server is active with exactly the expected resources."""
    row = harness.show(server_id)
    assert (row["status"], row["OS-EXT-STS:task_state"]) == ("ACTIVE", None), row
    assert machine_count(harness) == 1
    assert len(harness.volumes.all_volumes) == volumes
    assert [attachment[2] for attachment in harness.volumes.attachments.values()] == [
        "attached"
    ] * volumes
    assert len(harness.networks.ports) == 1
    assert claimed_vcpus(harness) == 1


def check_nothing_leaked(harness: ComputeHarness) -> None:
    """Assert that no machine, attachment, port or claim remains."""
    assert machine_count(harness) == 0
    assert (harness.volumes.attachments, harness.networks.ports) == ({}, {})
    assert claimed_vcpus(harness) == 0


def delete_server(harness: ComputeHarness, server_id: str) -> None:
    harness.call("DELETE", f"/servers/{server_id}")
    harness.run_until_idle()


def test_boot_recovers_from_a_crash_at_any_step(sqlite_harness: ComputeHarness) -> None:
    def check(name: str) -> None:
        check_running(sqlite_harness, name)
        delete_server(sqlite_harness, name)
        check_nothing_leaked(sqlite_harness)
        assert sqlite_harness.volumes.all_volumes == {}

    assert crash_at_each_step(sqlite_harness, sqlite_harness.begin, check) >= 7


def test_delete_recovers_from_a_crash_at_any_step(sqlite_harness: ComputeHarness) -> None:
    def begin() -> str:
        name = str(sqlite_harness.boot()["id"])
        sqlite_harness.call("DELETE", f"/servers/{name}")
        return name

    def check(name: str) -> None:
        assert sqlite_harness.status(name) == "gone"
        check_nothing_leaked(sqlite_harness)
        assert sqlite_harness.volumes.all_volumes == {}

    assert crash_at_each_step(sqlite_harness, begin, check) >= 3


def test_attach_recovers_from_a_crash_at_any_step(sqlite_harness: ComputeHarness) -> None:
    server_id = str(sqlite_harness.boot()["id"])
    path = f"/servers/{server_id}/os-volume_attachments"
    volume = sqlite_harness.volumes.add()

    def begin() -> str:
        reply = sqlite_harness.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
        assert reply.status == 200, reply
        return server_id

    def check(_: str) -> None:
        check_running(sqlite_harness, server_id, volumes=2)
        sqlite_harness.call("DELETE", f"{path}/{volume.id}")
        sqlite_harness.run_until_idle()
        assert sqlite_harness.volumes.all_volumes[volume.id].status == "available"

    assert crash_at_each_step(sqlite_harness, begin, check) >= 2


@pytest.mark.long
def test_migration_recovers_from_a_crash_at_any_step(sqlite_harness: ComputeHarness) -> None:
    server_id = str(sqlite_harness.boot()["id"])

    def begin() -> str:
        reply = sqlite_harness.call(
            "POST", f"/servers/{server_id}/action", {"migrate": None}, who="admin"
        )
        assert reply.status == 202, reply
        return server_id

    def check(_: str) -> None:
        assert sqlite_harness.status(server_id) == "VERIFY_RESIZE"
        sqlite_harness.act(server_id, "confirmResize", who="admin")
        check_running(sqlite_harness, server_id)

    assert crash_at_each_step(sqlite_harness, begin, check) >= 3


def test_deleting_a_building_server_leaks_nothing(sqlite_harness: ComputeHarness) -> None:
    for step in (1, 3, 5):
        server_id = sqlite_harness.begin()
        sqlite_harness.die_at(step)
        delete_server(sqlite_harness, server_id)
        assert sqlite_harness.status(server_id) == "gone"
        check_nothing_leaked(sqlite_harness)
        assert sqlite_harness.volumes.all_volumes == {}


@pytest.mark.long
def test_boot_on_unresponsive_host_fails_at_the_deadline(
    sqlite_harness: ComputeHarness,
) -> None:
    for api in sqlite_harness.apis.values():
        api.down = True
    server_id = sqlite_harness.begin()
    sqlite_harness.die_at(6)
    sqlite_harness.env.advance(910)
    sqlite_harness.run_until_idle(60)
    row = sqlite_harness.show(server_id)
    assert row["status"] == "ERROR"
    assert "could not be built" in row["fault"]["message"]


def test_boot_fails_early_when_its_host_dies(sqlite_harness: ComputeHarness) -> None:
    """After 30 seconds without a report, the boot fails and releases its resources."""
    for api in sqlite_harness.apis.values():
        api.down = True
    server_id = sqlite_harness.begin()

    async def later() -> None:
        for _ in range(200):
            await asyncio.sleep(0.02)
            if sqlite_harness.steps.count >= 7:
                sqlite_harness.env.advance(4)
                sqlite_harness.service.observed_state_changed.wake(server_id)

    background = sqlite_harness.loop.create_task(later())
    sqlite_harness.run_until_idle(30)
    background.cancel()
    row = sqlite_harness.show(server_id)
    assert row["status"] == "ERROR"
    assert "has not reported for" in row["fault"]["message"]
    check_nothing_leaked(sqlite_harness)
    assert sqlite_harness.volumes.all_volumes == {}


@pytest.mark.parametrize("is_requested", [False, True])
def test_boot_moves_off_a_dead_host_unless_the_host_was_requested(
    sqlite_harness: ComputeHarness, is_requested: bool
) -> None:
    server_id = sqlite_harness.begin(who="admin", host="host1" if is_requested else None)
    dead = sqlite_harness.show(server_id)["OS-EXT-SRV-ATTR:host"]
    alive = next(host for host in sqlite_harness.fakes if host != dead)
    with sqlite_harness.at_work():
        sqlite_harness.wait_for(
            lambda: sqlite_harness.show(server_id)["OS-EXT-STS:task_state"] == "spawning"
        )
    sqlite_harness.apis[dead].down = True
    sqlite_harness.env.advance(20)
    sqlite_harness.report(alive)
    sqlite_harness.restart_workers()
    if is_requested:
        with sqlite_harness.fast_forward(server_id):
            sqlite_harness.run_until_idle()
        assert sqlite_harness.status(server_id) == "ERROR"
        return
    sqlite_harness.run_until_idle()
    check_running(sqlite_harness, server_id)
    assert sqlite_harness.show(server_id)["OS-EXT-SRV-ATTR:host"] == alive
    (port,) = sqlite_harness.admin("GET", "/ports", prefix="/network/v2.0").body["ports"]
    assert port["binding:host_id"] == alive


def test_hosts_are_not_considered_dead_after_a_suspend(sqlite_harness: ComputeHarness) -> None:
    """No reports arrive while the machine sleeps, so the boot must continue on resume."""
    with sqlite_harness.at_work() as call_hosts:
        server_id = sqlite_harness.begin()
        sqlite_harness.wait_for(
            lambda: sqlite_harness.show(server_id)["OS-EXT-STS:task_state"] == "spawning"
        )
        sqlite_harness.run(asyncio.sleep(0.1))  # The job is now waiting for its host.
        sqlite_harness.env.advance(800)
        sqlite_harness.service.observed_state_changed.wake(server_id)
        sqlite_harness.run(asyncio.sleep(0.05))
        call_hosts()
        sqlite_harness.wait_for_jobs()
    assert sqlite_harness.status(server_id) == "ACTIVE"
