"""Tests of races between server actions and host reports.

A late operation must not undo a newer one or wait forever.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from blockd.db import attachments
from computed.agent.fake_hypervisor import FakeGuest
from computed.agent.loop import Agent, CommandLog
from computed.db import servers
from computed.jobs.server_job import ServerJob
from core.errors import Unavailable
from core.http.server import Request
from core.sql import rows
from core.sql.database import Connection
from tests.support.services.compute_harness import IMAGE, NETWORK, ComputeHarness
from tests.support.services.identity_harness import Reply, reply_of


def machine_of(harness: ComputeHarness, server_id: str) -> FakeGuest:
    return next(
        hypervisor.machines[server_id]
        for hypervisor in harness.fakes.values()
        if server_id in hypervisor.machines
    )


def test_hard_reboot_does_not_reattach_a_detaching_disk(sqlite_harness: ComputeHarness) -> None:
    """Users reboot a guest precisely because it does not release the disk."""
    server_id, volume = sqlite_harness.boot()["id"], sqlite_harness.volumes.add()
    path = f"/servers/{server_id}/os-volume_attachments"
    sqlite_harness.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    sqlite_harness.run_until_idle()

    def unplugged() -> bool:
        disk_rows = sqlite_harness.volumes.transact(lambda db: servers.get_disks(db, server_id))
        return [disk["connection"] for disk in disk_rows if not disk["hidden"]] == [None]

    with sqlite_harness.at_work() as call_hosts:
        assert sqlite_harness.call("DELETE", f"{path}/{volume.id}").status == 202
        sqlite_harness.wait_for(unplugged)
        sqlite_harness.call("POST", f"/servers/{server_id}/action", {"reboot": {"type": "HARD"}})
        sqlite_harness.run(asyncio.sleep(0.1))
        assert unplugged()
        call_hosts()
        sqlite_harness.wait_for_jobs()
    assert sqlite_harness.status(server_id) == "ACTIVE"
    assert len(machine_of(sqlite_harness, server_id).disks) == 1
    assert sqlite_harness.volumes.all_volumes[volume.id].status == "available"


def test_detaching_volume_is_not_deleted_with_its_server(sqlite_harness: ComputeHarness) -> None:
    """The user's earlier detach overrides `delete_on_termination`."""
    server_id, volume = sqlite_harness.boot()["id"], sqlite_harness.volumes.add()
    path = f"/servers/{server_id}/os-volume_attachments"
    attachment = {"volumeId": volume.id, "delete_on_termination": True}
    sqlite_harness.call("POST", path, {"volumeAttachment": attachment})
    sqlite_harness.run_until_idle()
    assert sqlite_harness.call("DELETE", f"{path}/{volume.id}").status == 202
    assert sqlite_harness.call("DELETE", f"/servers/{server_id}").status == 204
    sqlite_harness.run_until_idle()
    assert {
        remaining.id: remaining.status for remaining in sqlite_harness.volumes.all_volumes.values()
    } == {volume.id: "available"}


@pytest.mark.parametrize("end", ["delete", "reset"])
def test_active_image_survives_deletion_of_its_server(
    sqlite_harness: ComputeHarness, end: str
) -> None:
    """The client sees the image active and deletes the server before the job ends."""
    server_id = sqlite_harness.boot()["id"]
    jobs = servers.JOBS.table.name
    sqlite_harness._execute(
        f"CREATE TRIGGER late BEFORE DELETE ON {jobs} WHEN OLD.kind = 'server.image'"
        " BEGIN SELECT RAISE(ABORT, 'not yet'); END"
    )
    with sqlite_harness.at_work() as call_hosts:
        call_hosts()
        action = {"createImage": {"name": "kept"}}
        image_id = sqlite_harness.call("POST", f"/servers/{server_id}/action", action).body[
            "image_id"
        ]
        sqlite_harness.wait_for(
            lambda: sqlite_harness.images.all_images[image_id].status == "active"
        )
    sqlite_harness._execute("DROP TRIGGER late")
    if end == "delete":
        assert sqlite_harness.call("DELETE", f"/servers/{server_id}").status == 204
    else:
        sqlite_harness.admin(
            "POST", f"/servers/{server_id}/action", {"os-resetState": {"state": "active"}}
        )
    sqlite_harness.run_until_idle()
    assert sqlite_harness.images.all_images[image_id].status == "active"
    assert sqlite_harness.volumes.snapshots == {}


def test_detach_cancels_a_pending_attach(sqlite_harness: ComputeHarness) -> None:
    """The guest never gets the device, so later operations would wait for minutes."""
    server_id, volume = sqlite_harness.boot()["id"], sqlite_harness.volumes.add()
    path, nics = f"/servers/{server_id}/os-volume_attachments", f"/servers/{server_id}/os-interface"
    sqlite_harness.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    reply = sqlite_harness.call("POST", nics, {"interfaceAttachment": {"net_id": NETWORK}})
    port_id = reply.body["interfaceAttachment"]["port_id"]
    for device_path in (f"{path}/{volume.id}", f"{nics}/{port_id}"):
        assert sqlite_harness.call("DELETE", device_path).status == 202
    waiting = {job["kind"] for job in sqlite_harness.volumes.rows(servers.JOBS.table)}
    assert waiting == {"disk.detach", "nic.detach"}
    sqlite_harness.run_until_idle()
    assert sqlite_harness.volumes.all_volumes[volume.id].status == "available"
    assert port_id not in sqlite_harness.networks.ports
    assert len(machine_of(sqlite_harness, server_id).disks) == 1


def test_agent_with_lost_state_does_not_repeat_reboots(sqlite_harness: ComputeHarness) -> None:
    """This can happen when its data directory is restored from an older copy."""
    server_id = sqlite_harness.boot()["id"]
    sqlite_harness.act(server_id, "reboot", {"type": "HARD"})
    host, boots = (
        sqlite_harness.show(server_id)["OS-EXT-SRV-ATTR:host"],
        machine_of(sqlite_harness, server_id).boots,
    )
    commands = CommandLog(sqlite_harness.directory / "other.json")
    agent = Agent(host, sqlite_harness.fakes[host], sqlite_harness.apis[host], commands)

    async def live() -> None:
        task = asyncio.create_task(agent.run_forever())
        await asyncio.wait([task], timeout=0.3)
        assert agent.observed
        task.cancel()

    sqlite_harness.run(live())
    assert machine_of(sqlite_harness, server_id).boots == boots


@pytest.mark.parametrize("lost", [True, False])
def test_server_starts_only_after_its_disk_is_reconnected(
    sqlite_harness: ComputeHarness, *, lost: bool
) -> None:
    """The disk lost its connection through a dead node or a failed operation.

    A guest that boots without its disk does not look for it again.
    """
    server_id = sqlite_harness.boot()["id"]
    (attachment_id,) = sqlite_harness.volumes.attachments
    table, row_id = (attachments.TABLE, attachment_id) if lost else (servers.DISKS, "")
    if not lost:
        sqlite_harness.act(server_id, "os-stop")
        (row_id,) = (disk["id"] for disk in sqlite_harness.volumes.rows(table))
    sqlite_harness.volumes.transact(lambda db: rows.update(db, table, row_id, {"connection": None}))
    daemon: Any = sqlite_harness.volumes.service.nodes.exports("")
    original, machine, starts = (
        daemon.open,
        machine_of(sqlite_harness, server_id),
        list[tuple[str, ...]](),
    )

    host = sqlite_harness.fakes[sqlite_harness.show(server_id)["OS-EXT-SRV-ATTR:host"]]
    host.failing["start"] = Unavailable("Away", "nobody serves the disk")

    async def open_late(*args: Any, **options: Any) -> Any:
        host.failing.clear()
        for _ in range(50):  # Give the host time to act on its desired state.
            await asyncio.sleep(0.005)
        starts.append(machine.boot_disks)
        return await original(*args, **options)

    daemon.open = open_late
    sqlite_harness.act(server_id, "reboot", {"type": "HARD"})
    assert sqlite_harness.status(server_id) == "ACTIVE"
    assert [*starts, machine.boot_disks] == [(attachment_id,), (attachment_id,)]
    (row,) = sqlite_harness.volumes.rows(attachments.TABLE)
    assert row["connection"]["data"]["node"] == "node1"


def test_host_reports_are_processed_in_order(sqlite_harness: ComputeHarness) -> None:
    """Processing an old "stopped" report after "running" would stop the server."""
    server_id = sqlite_harness.boot()["id"]
    host = sqlite_harness.show(server_id)["OS-EXT-SRV-ATTR:host"]
    sqlite_harness.act(server_id, "os-stop")
    stopped = sqlite_harness.agents[host]._last_report
    assert stopped is not None
    started = replace(stopped.servers[0], power="running", command_done=2)
    running = replace(stopped, servers=(started,))
    original = sqlite_harness.database.read
    release = asyncio.Event()

    @contextlib.asynccontextmanager
    async def read() -> AsyncIterator[Connection]:
        """Delay the first read, so that the second report could overtake it."""
        sqlite_harness.database.read = original  # type: ignore[method-assign]
        await release.wait()
        async with original() as db:
            yield db

    def report(host_report: Any) -> asyncio.Future[Any]:
        headers = {
            b"host": b"cloud.test",
            b"x-auth-token": sqlite_harness.token("service").encode(),
        }
        request = Request("POST", f"/compute/host/{host}", "", headers)
        request.body.feed(msgspec.json.encode(host_report))
        request.body.finish()
        return asyncio.ensure_future(sqlite_harness.app.handle(request))

    async def both() -> list[int]:
        sqlite_harness.database.read = read  # type: ignore[method-assign]
        reports = [report(stopped), report(running)]
        await asyncio.wait(reports, timeout=0.1)
        release.set()
        return [(await pending).status for pending in reports]

    with sqlite_harness.at_work():
        assert (
            sqlite_harness.call("POST", f"/servers/{server_id}/action", {"os-start": None}).status
            == 202
        )
        assert sqlite_harness.run(both()) == [204, 204]
        sqlite_harness.wait_for_jobs()
    assert sqlite_harness.status(server_id) == "ACTIVE"


@pytest.mark.parametrize("state", ["error", "active"])
def test_reset_state_cancels_a_build_and_frees_its_resources(
    sqlite_harness: ComputeHarness, state: str
) -> None:
    """The user's volume is available again, and the unbuilt server cannot be started."""
    volume = sqlite_harness.volumes.add()
    disks = [
        {"boot_index": 0, "uuid": IMAGE, "source_type": "image", "destination_type": "local"},
        {"uuid": volume.id, "source_type": "volume", "destination_type": "volume"},
    ]
    server_id = sqlite_harness.begin(block_device_mapping_v2=disks)
    reset = {"os-resetState": {"state": state}}
    assert sqlite_harness.admin("POST", f"/servers/{server_id}/action", reset).status == 202
    refused = sqlite_harness.call(
        "POST", f"/servers/{server_id}/action", {"reboot": {"type": "HARD"}}
    )
    assert refused.status == 409
    sqlite_harness.run_until_idle()
    assert sqlite_harness.status(server_id) == state.upper()
    assert list(sqlite_harness.volumes.all_volumes) == [volume.id]
    assert sqlite_harness.volumes.all_volumes[volume.id].status == "available"
    assert (sqlite_harness.volumes.attachments, sqlite_harness.networks.ports) == ({}, {})


def test_reset_state_does_not_cancel_a_volume_attach(sqlite_harness: ComputeHarness) -> None:
    server_id, volume = sqlite_harness.boot()["id"], sqlite_harness.volumes.add()
    path = f"/servers/{server_id}/os-volume_attachments"
    sqlite_harness.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    sqlite_harness.act(server_id, "os-resetState", {"state": "active"}, who="admin")
    assert sqlite_harness.volumes.all_volumes[volume.id].status == "in-use"


def test_reset_state_leaves_one_claim_after_a_resize(sqlite_harness: ComputeHarness) -> None:
    """During a resize or before its confirmation, a reset makes reverting impossible."""
    server_id = sqlite_harness.boot()["id"]

    def claimed() -> int:
        body = sqlite_harness.admin("GET", "/os-hypervisors/statistics", version="2.80").body
        return int(body["hypervisor_statistics"]["vcpus_used"])

    for settles in (False, True):
        sqlite_harness.call("POST", f"/servers/{server_id}/action", {"resize": {"flavorRef": "2"}})
        if settles:
            sqlite_harness.run_until_idle()
        assert claimed() == 2
        sqlite_harness.act(server_id, "os-resetState", {"state": "active"}, who="admin")
        assert (sqlite_harness.status(server_id), claimed()) == ("ACTIVE", 1)
    assert sqlite_harness.show(server_id)["flavor"]["original_name"] == "f2"


def test_second_reboot_supersedes_the_first(sqlite_harness: ComputeHarness) -> None:
    """The first job ends, so that its timeout cannot undo the second reboot."""
    server_id = sqlite_harness.boot()["id"]
    for kind in ("SOFT", "HARD"):
        action = {"reboot": {"type": kind}}
        assert sqlite_harness.call("POST", f"/servers/{server_id}/action", action).status == 202
    assert sqlite_harness.run(sqlite_harness._pending()) == 1
    sqlite_harness.run_until_idle()
    assert sqlite_harness.status(server_id) == "ACTIVE"
    actions = sqlite_harness.call("GET", f"/servers/{server_id}/os-instance-actions").body[
        "instanceActions"
    ]
    assert [entry["message"] for entry in actions if entry["action"] == "reboot"] == [None, "Error"]


def test_export_opened_after_server_deletion_is_closed(sqlite_harness: ComputeHarness) -> None:
    """The deletion closed the export before the delayed open had completed."""
    daemon: Any = sqlite_harness.volumes.service.nodes.exports("")
    original, open_started, release = daemon.open, asyncio.Event(), asyncio.Event()

    async def open_late(*args: Any, **options: Any) -> Any:
        open_started.set()
        await release.wait()
        return await original(*args, **options)

    daemon.open = open_late
    with sqlite_harness.at_work() as call_hosts:
        call_hosts()
        server_id = sqlite_harness.begin()
        sqlite_harness.run(open_started.wait())
        assert sqlite_harness.call("DELETE", f"/servers/{server_id}").status == 204
        sqlite_harness.wait_for(lambda: "export.close" in sqlite_harness.steps.names)
        release.set()
        sqlite_harness.wait_for_jobs()
        sqlite_harness.wait_for(lambda: "export.opened" in sqlite_harness.steps.names)
        sqlite_harness.wait_for(lambda: not daemon.open_exports)
    assert sqlite_harness.status(server_id) == "gone"


def test_concurrent_power_commands_are_both_kept(sqlite_harness: ComputeHarness) -> None:
    """A disk resize is queued just as a job requests a start; the guest gets both."""
    server_id = sqlite_harness.boot()["id"]
    original = sqlite_harness.database.write

    async def command(kind: str) -> None:
        async with original() as db:
            columns = servers.power_request_columns(
                await servers.get(db, server_id), "running", kind
            )
            await servers.update(db, sqlite_harness.service, server_id, **columns)

    @contextlib.asynccontextmanager
    async def write() -> AsyncIterator[Connection]:
        """Let a competing write commit first."""
        sqlite_harness.database.write = original  # type: ignore[method-assign]
        await command("resize_disk")
        async with original() as db:
            yield db

    async def start() -> list[str]:
        job_row = {"subject_id": server_id, "kind": "server.power", "parameters": {}}
        sqlite_harness.database.write = write  # type: ignore[method-assign]
        await ServerJob(sqlite_harness.service, job_row).request_power_state("running", "start")
        async with sqlite_harness.database.read() as db:
            return [entry["kind"] for entry in (await servers.get(db, server_id))["commands"]]

    assert sqlite_harness.run(start()) == ["resize_disk", "start"]


def claimed_vcpus(harness: ComputeHarness) -> int:
    body = harness.admin("GET", "/os-hypervisors/statistics", version="2.80").body
    return int(body["hypervisor_statistics"]["vcpus_used"])


@pytest.mark.parametrize("resized", [True, False])
def test_reset_state_ends_a_resize_and_keeps_one_claim(
    sqlite_harness: ComputeHarness, *, resized: bool
) -> None:
    """The resize can no longer be confirmed or reverted, so a claim would leak."""
    server_id = sqlite_harness.boot()["id"]
    action = {"resize": {"flavorRef": "2"}}
    assert sqlite_harness.call("POST", f"/servers/{server_id}/action", action).status == 202
    if resized:
        sqlite_harness.run_until_idle()
        assert sqlite_harness.status(server_id) == "VERIFY_RESIZE"
    assert claimed_vcpus(sqlite_harness) == 2
    sqlite_harness.act(server_id, "os-resetState", {"state": "active"}, who="admin")
    assert claimed_vcpus(sqlite_harness) == 1
    assert sqlite_harness.status(server_id) == "ACTIVE"
    host = sqlite_harness.show(server_id)["OS-EXT-SRV-ATTR:host"]
    used = sqlite_harness.admin("GET", "/os-hypervisors/detail", version="2.80").body["hypervisors"]
    assert [
        hypervisor["hypervisor_hostname"] for hypervisor in used if hypervisor["vcpus_used"]
    ] == [host]
    assert sqlite_harness.act(server_id, "reboot", {"type": "HARD"}).status == 202
    assert machine_of(sqlite_harness, server_id).power == "running"


def test_reboot_leaves_rescue_mode_after_reset_state(sqlite_harness: ComputeHarness) -> None:
    """A server that is no longer in the rescued state cannot be unrescued."""
    server_id = sqlite_harness.boot()["id"]
    original_disks = machine_of(sqlite_harness, server_id).domain.disks
    sqlite_harness.act(server_id, "rescue", {})
    sqlite_harness.act(server_id, "os-resetState", {"state": "active"}, who="admin")
    sqlite_harness.act(server_id, "reboot", {"type": "HARD"})
    assert sqlite_harness.status(server_id) == "ACTIVE"
    assert machine_of(sqlite_harness, server_id).domain.disks == original_disks
    assert len(sqlite_harness.volumes.all_volumes) == 1


def test_reset_state_cancels_a_rebuild_and_deletes_its_disk(sqlite_harness: ComputeHarness) -> None:
    """The new disk would share the old one's device name and prevent every start."""
    server_id = sqlite_harness.boot()["id"]
    original_disks = machine_of(sqlite_harness, server_id).domain.disks
    other = "11111111-0000-4000-8000-000000000002"
    sqlite_harness.images.add(other, name="other", properties={"hw_firmware_type": "uefi"})
    rebuild = {"rebuild": {"imageRef": other}}
    assert sqlite_harness.call("POST", f"/servers/{server_id}/action", rebuild).status == 202
    sqlite_harness.act(server_id, "os-resetState", {"state": "active"}, who="admin")
    sqlite_harness.act(server_id, "reboot", {"type": "HARD"})
    assert sqlite_harness.status(server_id) == "ACTIVE"
    assert machine_of(sqlite_harness, server_id).domain.disks == original_disks
    assert machine_of(sqlite_harness, server_id).domain.firmware == ""
    assert sqlite_harness.show(server_id)["image"]["id"] == IMAGE
    assert len(sqlite_harness.volumes.all_volumes) == 1


@pytest.mark.parametrize("state", ["active", "error"])
def test_shelved_server_can_be_unshelved_after_reset_state(
    sqlite_harness: ComputeHarness, state: str
) -> None:
    """Without a host no other action is possible, and its disk is intact."""
    server_id = sqlite_harness.boot()["id"]
    sqlite_harness.act(server_id, "shelve")
    sqlite_harness.act(server_id, "os-resetState", {"state": state}, who="admin")
    assert sqlite_harness.act(server_id, "unshelve").status == 202
    assert sqlite_harness.status(server_id) == "ACTIVE"
    assert machine_of(sqlite_harness, server_id).power == "running"
    assert [image.name for image in sqlite_harness.images.all_images.values()] == ["tiny"]


def boot_concurrently(harness: ComputeHarness, *disks: dict[str, Any]) -> list[Reply]:
    """Create a server per disk, with all lookups done before the first write."""
    root_disk = {
        "boot_index": 0,
        "uuid": IMAGE,
        "source_type": "image",
        "destination_type": "local",
    }
    writer, request_tasks = harness.database._writing, list[asyncio.Task[Any]]()
    harness.run(writer.__aenter__())
    for disk in disks:
        server = {"name": "one", "flavorRef": "1", "imageRef": IMAGE}
        body = {"server": {**server, "block_device_mapping_v2": [root_disk, disk]}}
        headers = {b"host": b"cloud.test", b"x-auth-token": harness.token("demo").encode()}
        headers[b"content-type"] = b"application/json"
        request = Request("POST", "/compute/v2.1/servers", "", headers)
        request.body.feed(msgspec.json.encode(body))
        request.body.finish()
        request_tasks.append(harness.loop.create_task(harness.app.handle(request)))
        harness.wait_for(lambda: sum(map(len, writer._waiting.values())) == len(request_tasks))
    harness.run(writer.__aexit__())
    return [reply_of(harness.run(task)) for task in request_tasks]


def test_second_concurrent_boot_with_same_volume_is_rejected(
    sqlite_harness: ComputeHarness,
) -> None:
    """The rejected server leaves nothing, and its `delete_on_termination` is ignored."""
    volume = sqlite_harness.volumes.add()
    disk = {"uuid": volume.id, "source_type": "volume", "destination_type": "volume"}
    first, second = boot_concurrently(sqlite_harness, disk, {**disk, "delete_on_termination": True})
    assert (first.status, second.status) == (202, 409)
    sqlite_harness.run_until_idle()
    (server,) = sqlite_harness.call("GET", "/servers/detail").body["servers"]
    assert (server["status"], sqlite_harness.volumes.all_volumes[volume.id].status) == (
        "ACTIVE",
        "in-use",
    )
    assert sqlite_harness.call("DELETE", f"/servers/{server['id']}").status == 204
    sqlite_harness.run_until_idle()
    assert {
        remaining.id: remaining.status for remaining in sqlite_harness.volumes.all_volumes.values()
    } == {volume.id: "available"}
