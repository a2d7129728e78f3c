"""Actions and reports that cross each other: who comes late undoes nothing, and nobody waits for ever."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from blockd.db import attachments
from computed.agent.fake_hypervisor import Machine
from computed.agent.loop import Agent, Orders
from computed.db import servers
from computed.jobs.server_job import ServerJob
from core.errors import Unavailable
from core.http.server import Request
from core.sql import rows
from core.sql.database import Connection
from tests.support.compute_harness import IMAGE, NETWORK, ComputeHarness
from tests.support.identity_harness import Reply, reply_of


def machine_of(site: ComputeHarness, name: str) -> Machine:
    return next(one.machines[name] for one in site.fakes.values() if name in one.machines)


def test_a_hard_reboot_brings_back_no_disk_that_is_being_detached(small: ComputeHarness) -> None:
    """A guest that lets go of nothing is rebooted for just that reason."""
    name, volume = small.boot()["id"], small.volumes.add()
    path = f"/servers/{name}/os-volume_attachments"
    small.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    small.settle()

    def unplugged() -> bool:
        held = small.volumes.do(lambda db: servers.disks_of(db, name))
        return [one["connection"] for one in held if not one["hidden"]] == [None]

    with small.at_work() as call_hosts:
        assert small.call("DELETE", f"{path}/{volume.id}").status == 202
        small.wait_for(unplugged)
        small.call("POST", f"/servers/{name}/action", {"reboot": {"type": "HARD"}})
        small.run(asyncio.sleep(0.1))
        assert unplugged()
        call_hosts()
        small.rest()
    assert small.status(name) == "ACTIVE"
    assert len(machine_of(small, name).disks) == 1
    assert small.volumes.held[volume.id].status == "available"


def test_a_volume_that_is_being_detached_does_not_go_with_its_server(small: ComputeHarness) -> None:
    """It was to go with it once, and its user has had it taken out before."""
    name, volume = small.boot()["id"], small.volumes.add()
    path = f"/servers/{name}/os-volume_attachments"
    asked = {"volumeId": volume.id, "delete_on_termination": True}
    small.call("POST", path, {"volumeAttachment": asked})
    small.settle()
    assert small.call("DELETE", f"{path}/{volume.id}").status == 202
    assert small.call("DELETE", f"/servers/{name}").status == 204
    small.settle()
    assert {one.id: one.status for one in small.volumes.held.values()} == {volume.id: "available"}


@pytest.mark.parametrize("end", ["delete", "reset"])
def test_an_image_that_is_done_outlives_its_server(small: ComputeHarness, end: str) -> None:
    """Whoever sees it active deletes the server, a moment before the job that made the image has ended."""
    name = small.boot()["id"]
    jobs = servers.JOBS.table.name
    small._execute(
        f"CREATE TRIGGER late BEFORE DELETE ON {jobs} WHEN OLD.kind = 'server.image'"
        " BEGIN SELECT RAISE(ABORT, 'not yet'); END"
    )
    with small.at_work() as call_hosts:
        call_hosts()
        asked = {"createImage": {"name": "kept"}}
        image_id = small.call("POST", f"/servers/{name}/action", asked).body["image_id"]
        small.wait_for(lambda: small.images.held[image_id].status == "active")
    small._execute("DROP TRIGGER late")
    if end == "delete":
        assert small.call("DELETE", f"/servers/{name}").status == 204
    else:
        small.admin("POST", f"/servers/{name}/action", {"os-resetState": {"state": "active"}})
    small.settle()
    assert small.images.held[image_id].status == "active"
    assert small.volumes.snapshots == {}


def test_what_is_detached_while_it_is_attached_is_not_waited_for(small: ComputeHarness) -> None:
    """Its machine never has it, so whatever moves the server would wait for minutes."""
    name, volume = small.boot()["id"], small.volumes.add()
    path, nics = f"/servers/{name}/os-volume_attachments", f"/servers/{name}/os-interface"
    small.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    asked = small.call("POST", nics, {"interfaceAttachment": {"net_id": NETWORK}})
    port_id = asked.body["interfaceAttachment"]["port_id"]
    for one in (f"{path}/{volume.id}", f"{nics}/{port_id}"):
        assert small.call("DELETE", one).status == 202
    waiting = {one["kind"] for one in small.volumes.rows(servers.JOBS.table)}
    assert waiting == {"disk.detach", "nic.detach"}
    small.settle()
    assert small.volumes.held[volume.id].status == "available"
    assert port_id not in small.networks.ports
    assert len(machine_of(small, name).disks) == 1


def test_a_host_that_has_lost_its_memory_reboots_nobody(small: ComputeHarness) -> None:
    """Its data directory was put back to an older copy, say."""
    name = small.boot()["id"]
    small.act(name, "reboot", {"type": "HARD"})
    host, boots = small.show(name)["OS-EXT-SRV-ATTR:host"], machine_of(small, name).boots
    orders = Orders(small.directory / "other.json")
    agent = Agent(host, small.fakes[host], small.apis[host], orders)

    async def live() -> None:
        task = asyncio.create_task(agent.run_for_ever())
        await asyncio.wait([task], timeout=0.3)
        assert agent.observed
        task.cancel()

    small.run(live())
    assert machine_of(small, name).boots == boots


@pytest.mark.parametrize("lost", [True, False])
def test_a_server_starts_with_a_disk_that_had_no_way(small: ComputeHarness, *, lost: bool) -> None:
    """Its node has died, or what was done with it has failed. It never starts without: a machine that has found no disk does not look again."""
    name = small.boot()["id"]
    (held,) = small.volumes.attachments
    table, name_of_row = (attachments.TABLE, held) if lost else (servers.DISKS, "")
    if not lost:
        small.act(name, "os-stop")
        (name_of_row,) = (one["id"] for one in small.volumes.rows(table))
    small.volumes.do(lambda db: rows.update(db, table, name_of_row, {"connection": None}))
    daemon: Any = small.volumes.service.nodes.exports("")
    plain, machine, starts = daemon.open, machine_of(small, name), list[tuple[str, ...]]()

    host = small.fakes[small.show(name)["OS-EXT-SRV-ATTR:host"]]
    host.failing["start"] = Unavailable("Away", "nobody serves the disk")

    async def open_late(*args: Any, **options: Any) -> Any:
        host.failing.clear()
        for _ in range(50):  # in which the host does what it is told
            await asyncio.sleep(0.005)
        starts.append(machine.booted)
        return await plain(*args, **options)

    daemon.open = open_late
    small.act(name, "reboot", {"type": "HARD"})
    assert small.status(name) == "ACTIVE"
    assert [*starts, machine.booted] == [(held,), (held,)]
    (row,) = small.volumes.rows(attachments.TABLE)
    assert row["connection"]["data"]["node"] == "node1"


def test_reports_of_a_host_are_heard_in_order(small: ComputeHarness) -> None:
    """That a machine is off, heard after that it runs, would stop it."""
    name = small.boot()["id"]
    host = small.show(name)["OS-EXT-SRV-ATTR:host"]
    small.act(name, "os-stop")
    stopped = small.agents[host]._told
    assert stopped is not None
    started = replace(stopped.servers[0], power="running", order_done=2)
    running = replace(stopped, servers=(started,))
    plain = small.database.read
    late = asyncio.Event()

    @contextlib.asynccontextmanager
    async def read() -> AsyncIterator[Connection]:
        """The first one takes longer than the next."""
        small.database.read = plain  # type: ignore[method-assign]
        await late.wait()
        async with plain() as db:
            yield db

    def report(told: Any) -> asyncio.Future[Any]:
        sent = {b"host": b"cloud.test", b"x-auth-token": small.token("service").encode()}
        request = Request("POST", f"/compute/host/{host}", "", sent)
        request.body.feed(msgspec.json.encode(told))
        request.body.finish()
        return asyncio.ensure_future(small.app.handle(request))

    async def both() -> list[int]:
        small.database.read = read  # type: ignore[method-assign]
        reports = [report(stopped), report(running)]
        await asyncio.wait(reports, timeout=0.1)
        late.set()
        return [(await one).status for one in reports]

    with small.at_work():
        assert small.call("POST", f"/servers/{name}/action", {"os-start": None}).status == 202
        assert small.run(both()) == [204, 204]
        small.rest()
    assert small.status(name) == "ACTIVE"


@pytest.mark.parametrize("state", ["error", "active"])
def test_a_state_set_by_hand_ends_a_build_and_keeps_nothing(
    small: ComputeHarness, state: str
) -> None:
    """A volume of the user's is free again, and nobody can start what was never built."""
    volume = small.volumes.add()
    disks = [
        {"boot_index": 0, "uuid": IMAGE, "source_type": "image", "destination_type": "local"},
        {"uuid": volume.id, "source_type": "volume", "destination_type": "volume"},
    ]
    name = small.begin(block_device_mapping_v2=disks)
    reset = {"os-resetState": {"state": state}}
    assert small.admin("POST", f"/servers/{name}/action", reset).status == 202
    refused = small.call("POST", f"/servers/{name}/action", {"reboot": {"type": "HARD"}})
    assert refused.status == 409
    small.settle()
    assert small.status(name) == state.upper()
    assert list(small.volumes.held) == [volume.id]
    assert small.volumes.held[volume.id].status == "available"
    assert (small.volumes.attachments, small.networks.ports) == ({}, {})


def test_a_state_set_by_hand_leaves_devices_alone(small: ComputeHarness) -> None:
    """What is being attached is attached."""
    name, volume = small.boot()["id"], small.volumes.add()
    path = f"/servers/{name}/os-volume_attachments"
    small.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    small.act(name, "os-resetState", {"state": "active"}, who="admin")
    assert small.volumes.held[volume.id].status == "in-use"


def test_a_state_set_by_hand_leaves_room_for_one_server(small: ComputeHarness) -> None:
    """Amid a resize, and after one that nobody has confirmed: there is no way back any more for which something would be kept."""
    name = small.boot()["id"]

    def claimed() -> int:
        found = small.admin("GET", "/os-hypervisors/statistics", version="2.80").body
        return int(found["hypervisor_statistics"]["vcpus_used"])

    for settles in (False, True):
        small.call("POST", f"/servers/{name}/action", {"resize": {"flavorRef": "2"}})
        if settles:
            small.settle()
        assert claimed() == 2
        small.act(name, "os-resetState", {"state": "active"}, who="admin")
        assert (small.status(name), claimed()) == ("ACTIVE", 1)
    assert small.show(name)["flavor"]["original_name"] == "f2"


def test_of_two_reboots_the_last_one_counts(small: ComputeHarness) -> None:
    """The first one is not waited for any more, so that nobody gives up in its name what the second one wants."""
    name = small.boot()["id"]
    for kind in ("SOFT", "HARD"):
        asked = {"reboot": {"type": kind}}
        assert small.call("POST", f"/servers/{name}/action", asked).status == 202
    assert small.run(small._pending()) == 1
    small.settle()
    assert small.status(name) == "ACTIVE"
    done = small.call("GET", f"/servers/{name}/os-instance-actions").body["instanceActions"]
    assert [one["message"] for one in done if one["action"] == "reboot"] == [None, "Error"]


def test_a_volume_that_is_opened_late_is_not_served_for_ever(small: ComputeHarness) -> None:
    """Its server was deleted meanwhile, which closed what was not open yet."""
    daemon: Any = small.volumes.service.nodes.exports("")
    plain, asked, late = daemon.open, asyncio.Event(), asyncio.Event()

    async def open_late(*args: Any, **options: Any) -> Any:
        asked.set()
        await late.wait()
        return await plain(*args, **options)

    daemon.open = open_late
    with small.at_work() as call_hosts:
        call_hosts()
        name = small.begin()
        small.run(asked.wait())
        assert small.call("DELETE", f"/servers/{name}").status == 204
        small.wait_for(lambda: "export.close" in small.steps.names)
        late.set()
        small.rest()
        small.wait_for(lambda: "export.opened" in small.steps.names)
        small.wait_for(lambda: not daemon.open_ones)
    assert small.status(name) == "gone"


def test_an_order_that_is_given_meanwhile_is_not_forgotten(small: ComputeHarness) -> None:
    """A volume grows just when a job wants the machine started: the guest hears of both."""
    name = small.boot()["id"]
    plain = small.database.write

    async def order(kind: str) -> None:
        async with plain() as db:
            wish = servers.power_request_columns(await servers.get(db, name), "running", kind)
            await servers.change(db, small.service, name, **wish)

    @contextlib.asynccontextmanager
    async def write() -> AsyncIterator[Connection]:
        """Somebody else comes first."""
        small.database.write = plain  # type: ignore[method-assign]
        await order("resize_disk")
        async with plain() as db:
            yield db

    async def start() -> list[str]:
        work = {"subject_id": name, "kind": "server.power", "parameters": {}}
        small.database.write = write  # type: ignore[method-assign]
        await ServerJob(small.service, work).wish("running", "start")
        async with small.database.read() as db:
            return [one["kind"] for one in (await servers.get(db, name))["orders"]]

    assert small.run(start()) == ["resize_disk", "start"]


def claimed(site: ComputeHarness) -> int:
    found = site.admin("GET", "/os-hypervisors/statistics", version="2.80").body
    return int(found["hypervisor_statistics"]["vcpus_used"])


@pytest.mark.parametrize("resized", [True, False])
def test_a_state_set_by_hand_ends_a_move_and_keeps_one_claim(
    small: ComputeHarness, *, resized: bool
) -> None:
    """Nobody can confirm or revert it any more, and hosts would be full of what nobody has."""
    name = small.boot()["id"]
    asked = {"resize": {"flavorRef": "2"}}
    assert small.call("POST", f"/servers/{name}/action", asked).status == 202
    if resized:
        small.settle()
        assert small.status(name) == "VERIFY_RESIZE"
    assert claimed(small) == 2
    small.act(name, "os-resetState", {"state": "active"}, who="admin")
    assert claimed(small) == 1
    assert small.status(name) == "ACTIVE"
    host = small.show(name)["OS-EXT-SRV-ATTR:host"]
    used = small.admin("GET", "/os-hypervisors/detail", version="2.80").body["hypervisors"]
    assert [one["hypervisor_hostname"] for one in used if one["vcpus_used"]] == [host]
    assert small.act(name, "reboot", {"type": "HARD"}).status == 202
    assert machine_of(small, name).power == "running"


def test_a_reboot_leads_out_of_a_rescue_that_was_ended_by_hand(small: ComputeHarness) -> None:
    """A server whose state says nothing of a rescue cannot be unrescued."""
    name = small.boot()["id"]
    own = machine_of(small, name).domain.disks
    small.act(name, "rescue", {})
    small.act(name, "os-resetState", {"state": "active"}, who="admin")
    small.act(name, "reboot", {"type": "HARD"})
    assert small.status(name) == "ACTIVE"
    assert machine_of(small, name).domain.disks == own
    assert len(small.volumes.held) == 1


def test_a_state_set_by_hand_ends_a_rebuild_and_its_disk(small: ComputeHarness) -> None:
    """It would be plugged in beside the old one at the next start, under the same name, and nothing would start any more."""
    name = small.boot()["id"]
    own = machine_of(small, name).domain.disks
    other = "11111111-0000-4000-8000-000000000002"
    small.images.add(other, name="other", properties={"hw_firmware_type": "uefi"})
    rebuild = {"rebuild": {"imageRef": other}}
    assert small.call("POST", f"/servers/{name}/action", rebuild).status == 202
    small.act(name, "os-resetState", {"state": "active"}, who="admin")
    small.act(name, "reboot", {"type": "HARD"})
    assert small.status(name) == "ACTIVE"
    assert machine_of(small, name).domain.disks == own
    assert machine_of(small, name).domain.firmware == ""
    assert small.show(name)["image"]["id"] == IMAGE
    assert len(small.volumes.held) == 1


@pytest.mark.parametrize("state", ["active", "error"])
def test_a_shelved_server_whose_state_was_set_by_hand_comes_back(
    small: ComputeHarness, state: str
) -> None:
    """On no host nothing else can be done with it, and its disk is all there."""
    name = small.boot()["id"]
    small.act(name, "shelve")
    small.act(name, "os-resetState", {"state": state}, who="admin")
    assert small.act(name, "unshelve").status == 202
    assert small.status(name) == "ACTIVE"
    assert machine_of(small, name).power == "running"
    assert [image.name for image in small.images.held.values()] == ["tiny"]


def boot_together(site: ComputeHarness, *disks: dict[str, Any]) -> list[Reply]:
    """A server for each disk: all requests have looked up what they name before the first one writes."""
    own = {"boot_index": 0, "uuid": IMAGE, "source_type": "image", "destination_type": "local"}
    writer, asked = site.database._writing, list[asyncio.Task[Any]]()
    site.run(writer.__aenter__())
    for disk in disks:
        server = {"name": "one", "flavorRef": "1", "imageRef": IMAGE}
        body = {"server": {**server, "block_device_mapping_v2": [own, disk]}}
        sent = {b"host": b"cloud.test", b"x-auth-token": site.token("demo").encode()}
        sent[b"content-type"] = b"application/json"
        request = Request("POST", "/compute/v2.1/servers", "", sent)
        request.body.feed(msgspec.json.encode(body))
        request.body.finish()
        asked.append(site.loop.create_task(site.app.handle(request)))
        site.wait_for(lambda: sum(map(len, writer._waiting.values())) == len(asked))
    site.run(writer.__aexit__())
    return [reply_of(site.run(one)) for one in asked]


def test_of_two_servers_with_one_volume_the_second_is_refused_at_once(
    small: ComputeHarness,
) -> None:
    """Nothing is left of it, and that it wanted the volume to go with it means nothing."""
    volume = small.volumes.add()
    disk = {"uuid": volume.id, "source_type": "volume", "destination_type": "volume"}
    first, second = boot_together(small, disk, {**disk, "delete_on_termination": True})
    assert (first.status, second.status) == (202, 409)
    small.settle()
    (server,) = small.call("GET", "/servers/detail").body["servers"]
    assert (server["status"], small.volumes.held[volume.id].status) == ("ACTIVE", "in-use")
    assert small.call("DELETE", f"/servers/{server['id']}").status == 204
    small.settle()
    assert {one.id: one.status for one in small.volumes.held.values()} == {volume.id: "available"}
