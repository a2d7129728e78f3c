"""Tests that hosts delete a guest or disk only when the API explicitly requests it."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from computed.contract import ABSENT, RUNNING, STOPPED, HostReport, Observed
from computed.db import hosts
from computed.hostsync import desired_state, sent_state
from computed.tables import metadata
from core.sql import rows
from tests.support.services.compute_harness import ComputeHarness


def back_up_database(harness: ComputeHarness) -> dict[str, list[dict[str, Any]]]:
    """Return all rows of the compute service, as a database backup would hold them."""

    async def read() -> dict[str, list[dict[str, Any]]]:
        async with harness.database.read() as db:
            return {
                table.name: await rows.fetch_all(db, sa.select(table))
                for table in metadata.sorted_tables
            }

    backup: dict[str, list[dict[str, Any]]] = harness.run(read())
    return backup


def restore_database(harness: ComputeHarness, snapshot: dict[str, list[dict[str, Any]]]) -> None:
    async def write() -> None:
        async with harness.database.write() as db:
            for table in reversed(metadata.sorted_tables):
                await db.execute(sa.delete(table))
            for table in metadata.sorted_tables:
                await rows.insert_all(db, table, snapshot[table.name])

    harness.run(write())


def test_database_restore_removes_nothing_from_guests(sqlite_harness: ComputeHarness) -> None:
    """A server and a disk created after the backup survive.

    The operator sees the unknown guest, and servers in the backup can still be deleted.
    """
    old = sqlite_harness.boot()["id"]
    snapshot = back_up_database(sqlite_harness)
    volume = sqlite_harness.volumes.add(size_gb=3)
    body = {"volumeAttachment": {"volumeId": volume.id}}
    assert sqlite_harness.call("POST", f"/servers/{old}/os-volume_attachments", body).status == 200
    new = sqlite_harness.boot()["id"]
    machines = {
        name: fake.machines for fake in sqlite_harness.fakes.values() for name in fake.machines
    }
    assert len(machines[old][old].disks) == 2
    restore_database(sqlite_harness, snapshot)
    assert sqlite_harness.status(new) == "gone"
    for name in sqlite_harness.agents:
        sqlite_harness.report(name)
    sqlite_harness.run_until_idle()
    assert machines[new][new].power == RUNNING
    assert len(machines[old][old].disks) == 2

    async def unknown_guests() -> list[str]:
        async with sqlite_harness.database.read() as db:
            return [name for row in await hosts.list_all(db) for name in row["unknown_guests"]]

    assert sqlite_harness.run(unknown_guests()) == [new]
    assert sqlite_harness.call("DELETE", f"/servers/{old}").status == 204
    sqlite_harness.run_until_idle()
    assert old not in machines[old]
    assert new in machines[new]


def test_guest_that_reappears_after_its_deletion_is_removed(sqlite_harness: ComputeHarness) -> None:
    """A hypervisor can finish a call late, after the agent that made it has been replaced."""
    name = sqlite_harness.boot(networks="none")["id"]
    host = sqlite_harness.show(name)["OS-EXT-SRV-ATTR:host"]
    assert sqlite_harness.call("DELETE", f"/servers/{name}").status == 204
    sqlite_harness.run_until_idle()

    async def desired_after(*guests: Observed) -> list[tuple[str, str]]:
        version = (await desired_state.prepare_to_send(sqlite_harness.service, host)).version
        await sqlite_harness.apis[host].report(
            HostReport(version, await sqlite_harness.fakes[host].capacity(), guests)
        )
        desired = await desired_state.prepare_to_send(sqlite_harness.service, host)
        return [(server.server_id, server.power) for server in desired.servers]

    assert sqlite_harness.run(desired_after()) == []
    assert sqlite_harness.run(desired_after(Observed(name, RUNNING))) == [(name, ABSENT)]
    assert sqlite_harness.run(desired_after()) == []


def test_device_that_reappears_after_its_detach_is_removed(sqlite_harness: ComputeHarness) -> None:
    """A late attach call must be undone, but the removal orders must not grow without limit."""
    name = sqlite_harness.boot(networks="none")["id"]
    host = sqlite_harness.show(name)["OS-EXT-SRV-ATTR:host"]
    hypervisor, volume = sqlite_harness.fakes[host], sqlite_harness.volumes.add(size_gb=1)
    guest, path = hypervisor.machines[name], f"/servers/{name}/os-volume_attachments"
    [root_disk] = guest.disks
    for _ in range(sent_state.REMOVED_DEVICES_MAX + 2):
        assert (
            sqlite_harness.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}}).status
            == 200
        )
        sqlite_harness.run_until_idle()
        [disk] = (disk for key, disk in guest.disks.items() if key != root_disk)
        assert sqlite_harness.call("DELETE", f"{path}/{volume.id}").status == 202
        sqlite_harness.run_until_idle()
    [server] = sqlite_harness.run(
        desired_state.prepare_to_send(sqlite_harness.service, host)
    ).servers
    assert len(server.gone) == sent_state.REMOVED_DEVICES_MAX
    guest.disks[disk.attachment_id] = disk
    sqlite_harness.run(sqlite_harness.agents[host].reconcile_once())
    sqlite_harness.begin()  # Start other work, so that `run_until_idle` has a job to wait for.
    sqlite_harness.run_until_idle()
    assert list(guest.disks) == [root_disk]


def test_servers_stop_and_start_after_a_database_restore(sqlite_harness: ComputeHarness) -> None:
    """The hosts have already executed commands with higher IDs than those in the backup."""
    name = sqlite_harness.boot()["id"]
    machines = sqlite_harness.fakes[sqlite_harness.show(name)["OS-EXT-SRV-ATTR:host"]].machines
    snapshot = back_up_database(sqlite_harness)
    for _ in range(3):
        sqlite_harness.act(name, "reboot", {"type": "HARD"})
    restore_database(sqlite_harness, snapshot)
    for host in sqlite_harness.agents:
        sqlite_harness.report(host)
    for action, power in (("os-stop", STOPPED), ("os-start", RUNNING)):
        assert sqlite_harness.act(name, action).status == 202
        assert machines[name].power == power


def test_returning_host_receives_pending_deletions(sqlite_harness: ComputeHarness) -> None:
    """The server is deleted while its host is offline.

    The deletion stays pending until the host returns, and is removed once executed.
    """
    name = sqlite_harness.boot()["id"]
    host = sqlite_harness.show(name)["OS-EXT-SRV-ATTR:host"]
    machines = sqlite_harness.fakes[host].machines
    sqlite_harness.apis[host].down = True
    assert sqlite_harness.call("DELETE", f"/servers/{name}").status == 204
    with sqlite_harness.fast_forward(name):  # Advance until the host is considered lost.
        sqlite_harness.run_until_idle()
    assert sqlite_harness.status(name) == "gone"
    assert machines[name].power == RUNNING
    sqlite_harness.apis[host].down = False

    async def remembered() -> dict[str, set[str]]:
        async with sqlite_harness.database.read() as db:
            return await sent_state.load_for_host(db, host)

    assert list(sqlite_harness.run(remembered())) == [name]
    sqlite_harness.report(host)  # Otherwise the host counts as down, and no build job is added.
    sqlite_harness.begin()  # Start other work, so that `run_until_idle` has a job to wait for.
    sqlite_harness.run_until_idle()
    assert name not in machines
    sqlite_harness.begin()
    sqlite_harness.run_until_idle()
    assert name not in sqlite_harness.run(remembered())


def test_only_the_affected_host_is_woken_by_a_change(sqlite_harness: ComputeHarness) -> None:
    """This matters with many hosts, because each poll reads a host's whole state."""
    feeds = {
        host: sqlite_harness.service.desired_state_changed.of(host) for host in sqlite_harness.fakes
    }
    before = {host: feed.mark for host, feed in feeds.items()}
    server_host = sqlite_harness.boot()["OS-EXT-SRV-ATTR:host"]
    assert [host for host, feed in feeds.items() if feed.mark > before[host]] == [server_host]
