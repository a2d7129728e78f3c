"""Tests that hosts delete a guest or disk only when the API explicitly requests it."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from computed.contract import ABSENT, RUNNING, STOPPED, HostReport, Observed
from computed.db import hosts
from computed.hostsync import desired_state, sent_state
from computed.tables import metadata
from core.sql import rows
from tests.support.compute_harness import ComputeHarness


def back_up_database(site: ComputeHarness) -> dict[str, list[dict[str, Any]]]:
    """Return all rows of the compute service, as a database backup would hold them."""

    async def read() -> dict[str, list[dict[str, Any]]]:
        async with site.database.read() as db:
            return {
                table.name: await rows.fetch_all(db, sa.select(table))
                for table in metadata.sorted_tables
            }

    backup: dict[str, list[dict[str, Any]]] = site.run(read())
    return backup


def restore_database(site: ComputeHarness, snapshot: dict[str, list[dict[str, Any]]]) -> None:
    async def write() -> None:
        async with site.database.write() as db:
            for table in reversed(metadata.sorted_tables):
                await db.execute(sa.delete(table))
            for table in metadata.sorted_tables:
                await rows.insert_all(db, table, snapshot[table.name])

    site.run(write())


def test_database_restore_removes_nothing_from_guests(small: ComputeHarness) -> None:
    """A server and a disk created after the backup survive.

    The operator sees the unknown guest, and servers in the backup can still be deleted.
    """
    old = small.boot()["id"]
    snapshot = back_up_database(small)
    volume = small.volumes.add(size_gb=3)
    body = {"volumeAttachment": {"volumeId": volume.id}}
    assert small.call("POST", f"/servers/{old}/os-volume_attachments", body).status == 200
    new = small.boot()["id"]
    machines = {name: fake.machines for fake in small.fakes.values() for name in fake.machines}
    assert len(machines[old][old].disks) == 2
    restore_database(small, snapshot)
    assert small.status(new) == "gone"
    for name in small.agents:
        small.report(name)
    small.run_until_idle()
    assert machines[new][new].power == RUNNING
    assert len(machines[old][old].disks) == 2

    async def unknown_guests() -> list[str]:
        async with small.database.read() as db:
            return [name for row in await hosts.list_all(db) for name in row["unknown_guests"]]

    assert small.run(unknown_guests()) == [new]
    assert small.call("DELETE", f"/servers/{old}").status == 204
    small.run_until_idle()
    assert old not in machines[old]
    assert new in machines[new]


def test_guest_that_reappears_after_its_deletion_is_removed(small: ComputeHarness) -> None:
    """A hypervisor can finish a call late, after the agent that made it has been replaced."""
    name = small.boot(networks="none")["id"]
    host = small.show(name)["OS-EXT-SRV-ATTR:host"]
    assert small.call("DELETE", f"/servers/{name}").status == 204
    small.run_until_idle()

    async def desired_after(*guests: Observed) -> list[tuple[str, str]]:
        version = (await desired_state.prepare_to_send(small.service, host)).version
        await small.apis[host].report(
            HostReport(version, await small.fakes[host].capacity(), guests)
        )
        desired = await desired_state.prepare_to_send(small.service, host)
        return [(server.server_id, server.power) for server in desired.servers]

    assert small.run(desired_after()) == []
    assert small.run(desired_after(Observed(name, RUNNING))) == [(name, ABSENT)]
    assert small.run(desired_after()) == []


def test_device_that_reappears_after_its_detach_is_removed(small: ComputeHarness) -> None:
    """A late attach call must be undone, but the removal orders must not grow without limit."""
    name = small.boot(networks="none")["id"]
    host = small.show(name)["OS-EXT-SRV-ATTR:host"]
    hypervisor, volume = small.fakes[host], small.volumes.add(size_gb=1)
    guest, path = hypervisor.machines[name], f"/servers/{name}/os-volume_attachments"
    [root_disk] = guest.disks
    for _ in range(sent_state.REMOVED_DEVICES_MAX + 2):
        assert small.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}}).status == 200
        small.run_until_idle()
        [disk] = (disk for key, disk in guest.disks.items() if key != root_disk)
        assert small.call("DELETE", f"{path}/{volume.id}").status == 202
        small.run_until_idle()
    [server] = small.run(desired_state.prepare_to_send(small.service, host)).servers
    assert len(server.gone) == sent_state.REMOVED_DEVICES_MAX
    guest.disks[disk.attachment_id] = disk
    small.run(small.agents[host].reconcile_once())
    small.begin()  # Start other work, so that `run_until_idle` has a job to wait for.
    small.run_until_idle()
    assert list(guest.disks) == [root_disk]


def test_servers_stop_and_start_after_a_database_restore(small: ComputeHarness) -> None:
    """The hosts have already executed commands with higher IDs than those in the backup."""
    name = small.boot()["id"]
    machines = small.fakes[small.show(name)["OS-EXT-SRV-ATTR:host"]].machines
    snapshot = back_up_database(small)
    for _ in range(3):
        small.act(name, "reboot", {"type": "HARD"})
    restore_database(small, snapshot)
    for host in small.agents:
        small.report(host)
    for action, power in (("os-stop", STOPPED), ("os-start", RUNNING)):
        assert small.act(name, action).status == 202
        assert machines[name].power == power


def test_returning_host_receives_pending_deletions(small: ComputeHarness) -> None:
    """The server is deleted while its host is offline.

    The deletion stays pending until the host returns, and is removed once executed.
    """
    name = small.boot()["id"]
    host = small.show(name)["OS-EXT-SRV-ATTR:host"]
    machines = small.fakes[host].machines
    small.apis[host].down = True
    assert small.call("DELETE", f"/servers/{name}").status == 204
    with small.fast_forward(name):  # Advance until the host is considered lost.
        small.run_until_idle()
    assert small.status(name) == "gone"
    assert machines[name].power == RUNNING
    small.apis[host].down = False

    async def remembered() -> dict[str, set[str]]:
        async with small.database.read() as db:
            return await sent_state.load_for_host(db, host)

    assert list(small.run(remembered())) == [name]
    small.report(host)  # Otherwise the host counts as down, and no build job is added.
    small.begin()  # Start other work, so that `run_until_idle` has a job to wait for.
    small.run_until_idle()
    assert name not in machines
    small.begin()
    small.run_until_idle()
    assert name not in small.run(remembered())


def test_only_the_affected_host_is_woken_by_a_change(small: ComputeHarness) -> None:
    """This matters with many hosts, because each poll reads a host's whole state."""
    feeds = {host: small.service.desired_state_changed.of(host) for host in small.fakes}
    before = {host: feed.mark for host, feed in feeds.items()}
    server_host = small.boot()["OS-EXT-SRV-ATTR:host"]
    assert [host for host, feed in feeds.items() if feed.mark > before[host]] == [server_host]
