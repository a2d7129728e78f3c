"""The life of a server, from the request to the machine and back, on both databases."""

from __future__ import annotations

from typing import Any

import pytest

from computed.db import servers
from computed.states import status_of
from core.errors import Refused
from tests.support.compute_harness import IMAGE, NETWORK, ComputeHarness


def machines(site: ComputeHarness) -> dict[str, str]:
    return {
        name: machine.power
        for fake in site.fakes.values()
        for name, machine in fake.machines.items()
    }


def test_a_server_boots_with_its_own_disk_and_a_port_and_leaves_nothing(
    site: ComputeHarness,
) -> None:
    """Volume, attachment, port and claim are made, shown or hidden, and given back."""
    row = site.boot(metadata={"a": "b"}, tags=["t"])
    assert row["status"] == "ACTIVE"
    assert row["addresses"]["private"][0]["addr"] == "10.0.0.2"
    assert row["os-extended-volumes:volumes_attached"] == []
    assert machines(site) == {row["id"]: "running"}
    assert [one[2] for one in site.volumes.attachments.values()] == ["attached"]
    usage = site.admin("GET", "/os-hypervisors/statistics", version="2.80").body
    assert usage["hypervisor_statistics"]["vcpus_used"] == 1
    assert site.call("DELETE", f"/servers/{row['id']}").status == 204
    site.settle()
    assert site.status(row["id"]) == "gone"
    assert machines(site) == {}
    assert (site.volumes.held, site.volumes.attachments, site.networks.ports) == ({}, {}, {})
    usage = site.admin("GET", "/os-hypervisors/statistics", version="2.80").body
    assert usage["hypervisor_statistics"]["vcpus_used"] == 0


def test_power_goes_where_it_is_told(small: ComputeHarness) -> None:
    name = small.boot()["id"]
    for action, body, status in (
        ("os-stop", None, "SHUTOFF"),
        ("os-start", None, "ACTIVE"),
        ("pause", None, "PAUSED"),
        ("unpause", None, "ACTIVE"),
        ("suspend", None, "SUSPENDED"),
        ("resume", None, "ACTIVE"),
        ("reboot", {"type": "SOFT"}, "ACTIVE"),
        ("reboot", {"type": "HARD"}, "ACTIVE"),
    ):
        assert small.act(name, action, body).status == 202, action
        assert small.status(name) == status, action
    machine = next(fake.machines[name] for fake in small.fakes.values() if name in fake.machines)
    assert machine.boots == 4
    refused = small.act(name, "os-start")
    assert refused.status == 409
    assert "vm_state active" in refused.body["conflictingRequest"]["message"]


def test_a_guest_that_powers_itself_off_is_shown_so_and_stays_off(small: ComputeHarness) -> None:
    name = small.boot()["id"]
    fake = next(fake for fake in small.fakes.values() if name in fake.machines)
    fake.machines[name].power = "stopped"
    host = small.show(name)["OS-EXT-SRV-ATTR:host"]
    small.run(small.agents[host].act())
    assert small.status(name) == "SHUTOFF"
    small.run(small.agents[host].act())
    assert fake.machines[name].power == "stopped"


def test_no_valid_host_tells_which_host_lacked_how_much(small: ComputeHarness) -> None:
    sizes = {"name": "big", "id": "9", "ram": 65536, "vcpus": 2, "disk": 1}
    small.admin("POST", "/flavors", {"flavor": sizes})
    small.admin("PUT", f"/os-quota-sets/{'d' * 32}", {"quota_set": {"ram": -1}})
    row = small.boot(flavorRef="9")
    assert row["status"] == "ERROR"
    assert (
        "host1: 65536 MB of RAM are more than one server may have there" in row["fault"]["message"]
    )
    assert small.networks.ports == {}
    why = small.call("GET", f"/why/{row['id']}", who="service", prefix="/compute").body
    assert {one["filter"] for one in why["reasons"]} == {"room"}


def test_no_address_left_gives_everything_back(site: ComputeHarness) -> None:
    site.networks.fill()
    row = site.boot()
    assert row["status"] == "ERROR"
    assert "No more IP addresses" in row["fault"]["message"]
    assert (site.volumes.held, site.volumes.attachments, site.networks.ports) == ({}, {}, {})
    assert machines(site) == {}


def test_a_volume_is_plugged_in_and_out(small: ComputeHarness) -> None:
    name = small.boot()["id"]
    volume = small.volumes.add(size_gb=3)
    path = f"/servers/{name}/os-volume_attachments"
    reply = small.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    assert reply.status == 200
    assert reply.body["volumeAttachment"]["device"] == "/dev/vdb"
    small.settle()
    assert small.volumes.held[volume.id].status == "in-use"
    fake = next(fake for fake in small.fakes.values() if name in fake.machines)
    assert len(fake.machines[name].disks) == 2
    assert small.call("DELETE", f"{path}/{volume.id}").status == 202
    small.settle()
    assert small.volumes.held[volume.id].status == "available"
    assert len(fake.machines[name].disks) == 1


def test_an_interface_is_plugged_in_and_out(small: ComputeHarness) -> None:
    name = small.boot()["id"]
    path = f"/servers/{name}/os-interface"
    reply = small.call("POST", path, {"interfaceAttachment": {"net_id": NETWORK}})
    assert reply.status == 200
    small.settle()
    assert len(small.show(name)["addresses"]["private"]) == 2
    port_id = reply.body["interfaceAttachment"]["port_id"]
    assert small.call("DELETE", f"{path}/{port_id}").status == 202
    small.settle()
    assert port_id not in small.networks.ports
    assert len(small.show(name)["addresses"]["private"]) == 1


def test_a_resize_keeps_the_way_back_until_it_is_confirmed(site: ComputeHarness) -> None:
    name = site.boot()["id"]
    assert site.act(name, "resize", {"flavorRef": "2"}).status == 202
    assert site.status(name) == "VERIFY_RESIZE"

    def claimed() -> int:
        found = site.admin("GET", "/os-hypervisors/statistics", version="2.80").body
        return int(found["hypervisor_statistics"]["vcpus_used"])

    assert claimed() == 2
    assert site.act(name, "revertResize").status == 202
    assert site.show(name)["flavor"]["original_name"] == "f1"
    assert claimed() == 1
    site.act(name, "resize", {"flavorRef": "2"})
    assert site.act(name, "confirmResize").status == 204
    assert site.status(name) == "ACTIVE"
    assert claimed() == 1
    assert len(machines(site)) == 1


def test_a_larger_flavor_enlarges_the_disk(small: ComputeHarness) -> None:
    """Which stays as large when the way back is taken."""
    sizes = {"name": "large", "id": "9", "ram": 64, "vcpus": 1, "disk": 7}
    small.admin("POST", "/flavors", {"flavor": sizes})
    name = small.boot()["id"]
    small.act(name, "resize", {"flavorRef": "9"})
    assert small.status(name) == "VERIFY_RESIZE"
    assert [one.size_gb for one in small.volumes.held.values()] == [7]
    small.act(name, "revertResize")
    assert small.status(name) == "ACTIVE"
    assert [one.size_gb for one in small.volumes.held.values()] == [7]


def test_a_larger_flavor_brings_the_disks_that_it_promises(small: ComputeHarness) -> None:
    """Beside the root: those that are there grow, others come, and none is made twice."""
    for flavor_id, ephemeral, swap in (("7", 1, 0), ("8", 3, 512), ("9", 2, 0)):
        sizes = {"name": flavor_id, "id": flavor_id, "ram": 64, "vcpus": 1, "disk": 1}
        sizes |= {"OS-FLV-EXT-DATA:ephemeral": ephemeral, "swap": swap}
        small.admin("POST", "/flavors", {"flavor": sizes})
    name = small.boot(flavorRef="7")["id"]

    def held() -> tuple[list[int], int]:
        machine = next(one.machines[name] for one in small.fakes.values() if name in one.machines)
        return sorted(one.size_gb for one in small.volumes.held.values()), len(machine.disks)

    assert held() == ([1, 1], 2)
    for _ in range(2):
        small.act(name, "resize", {"flavorRef": "8"})
        assert small.status(name) == "VERIFY_RESIZE"
        assert held() == ([1, 1, 3], 3)
        small.act(name, "revertResize")
        assert (small.status(name), held()) == ("ACTIVE", ([1, 1, 3], 3))
    small.act(name, "resize", {"flavorRef": "8"})
    small.act(name, "confirmResize")
    assert small.act(name, "resize", {"flavorRef": "9"}).status == 400


@pytest.mark.parametrize("given", [None, {"host": None}])
def test_a_cold_migration_moves_a_server_and_copies_no_disk(
    small: ComputeHarness, given: Any
) -> None:
    row = small.boot()
    name, before = row["id"], row["OS-EXT-SRV-ATTR:host"]
    volumes = set(small.volumes.held)
    assert small.act(name, "migrate", given, who="admin").status == 202
    assert small.show(name)["OS-EXT-SRV-ATTR:host"] != before
    listed = small.admin("GET", f"/os-services?host={before}&binary=nova-compute").body["services"]
    service = f"/os-services/{listed[0]['id']}"
    assert small.admin("DELETE", service).status == 409  # there is a way back to it
    assert small.act(name, "confirmResize", who="admin").status == 204
    assert set(small.volumes.held) == volumes
    assert name not in small.fakes[before].machines


def test_rescue_and_back(small: ComputeHarness) -> None:
    name = small.boot()["id"]
    assert small.act(name, "rescue", {}).status == 200
    assert small.status(name) == "RESCUE"
    fake = next(fake for fake in small.fakes.values() if name in fake.machines)
    booted = [disk for disk in fake.machines[name].domain.disks if disk.boot_index == 0]
    assert len(fake.machines[name].domain.disks) == 2
    assert len(booted) == 1
    assert small.act(name, "unrescue").status == 202
    assert small.status(name) == "ACTIVE"
    assert len(small.volumes.held) == 1


def test_a_rebuild_gives_a_fresh_disk_and_keeps_the_port(small: ComputeHarness) -> None:
    name = small.boot()["id"]
    before, ports = set(small.volumes.held), set(small.networks.ports)
    assert small.act(name, "rebuild", {"imageRef": IMAGE, "name": "new"}).status == 202
    row = small.show(name)
    assert (row["status"], row["name"]) == ("ACTIVE", "new")
    assert not before & set(small.volumes.held)
    assert len(small.volumes.held) == 1
    assert set(small.networks.ports) == ports


def test_a_machine_has_the_hardware_that_its_image_has_drivers_for(small: ComputeHarness) -> None:
    """And another one after a rebuild; what no machine has is refused."""
    old, odd = (f"11111111-0000-4000-8000-{n:012}" for n in (3, 4))
    small.images.add(old, name="old", properties={"hw_disk_bus": "sata", "hw_vif_model": "e1000"})
    small.images.add(odd, name="odd", properties={"hw_disk_bus": "xen"})
    name = small.boot(imageRef=old)["id"]

    def hardware() -> tuple[str, str, str, str]:
        (one,) = [fake.machines[name] for fake in small.fakes.values() if name in fake.machines]
        (disk,), (card,) = one.domain.disks, one.domain.interfaces
        root = small.show(name)["OS-EXT-SRV-ATTR:root_device_name"]
        return disk.bus, disk.device, card.model, root

    assert hardware() == ("sata", "sda", "e1000", "/dev/sda")
    assert small.act(name, "rebuild", {"imageRef": IMAGE}).status == 202
    small.settle()
    assert hardware() == ("virtio", "vda", "virtio", "/dev/vda")
    reply = small.call("POST", f"/servers/{name}/action", {"rebuild": {"imageRef": odd}})
    assert reply.status == 400
    assert "hw_disk_bus=xen" in str(reply.body)


@pytest.mark.parametrize(
    "properties",
    [
        {"hw_disk_bus": "xen"},
        {"hw_machine_type": "q35", "hw_disk_bus": "ide"},
        {"hw_machine_type": "virt"},
        {"hw_architecture": "aarch64"},
        {"os_secure_boot": "required"},
        {"hw_mem_encryption": "True"},
        {"hw_vif_model": "'/><x>"},
    ],
)
def test_hardware_that_no_machine_has_is_refused_at_once(
    small: ComputeHarness, properties: dict[str, str]
) -> None:
    """At every way to a machine: it would be tried for a quarter of an hour, or be less than was asked for."""
    name, odd = small.boot()["id"], "11111111-0000-4000-8000-000000000003"
    small.images.add(odd, name="odd", properties=properties)
    disk = {"source_type": "image", "destination_type": "volume", "uuid": odd, "boot_index": 0}
    body = {"name": "odd", "flavorRef": "1", "networks": "none"}
    mapping = [{**disk, "volume_size": 1}]
    for way, path, asked in (
        ("image", "/servers", {"server": {**body, "imageRef": odd}}),
        ("volume", "/servers", {"server": {**body, "block_device_mapping_v2": mapping}}),
        ("rebuild", f"/servers/{name}/action", {"rebuild": {"imageRef": odd}}),
    ):
        assert small.call("POST", path, asked).status == 400, way
    if "hw_machine_type" not in properties:
        rescue = {"rescue": {"rescue_image_ref": odd}}
        assert small.call("POST", f"/servers/{name}/action", rescue).status == 400


def test_a_rebuild_that_fails_leaves_the_machine_that_its_disk_needs(small: ComputeHarness) -> None:
    """Not one with the firmware that the other image asks for."""
    name, other = small.boot()["id"], "11111111-0000-4000-8000-000000000002"
    small.images.add(other, name="other", properties={"hw_firmware_type": "uefi"})
    small.call("POST", f"/servers/{name}/action", {"rebuild": {"imageRef": other}})
    assert small.show(name)["image"]["id"] == other
    small.images.change(other, status="deactivated")
    small.settle()
    assert (small.status(name), small.show(name)["image"]["id"]) == ("ERROR", IMAGE)
    small.act(name, "reboot", {"type": "HARD"})
    assert small.status(name) == "ACTIVE"
    (machine,) = [one.machines[name] for one in small.fakes.values() if name in one.machines]
    assert machine.domain.firmware == ""


def test_shelved_servers_are_on_no_host_and_come_back(site: ComputeHarness) -> None:
    name = site.boot()["id"]
    assert site.act(name, "shelve").status == 202
    row = site.show(name)
    assert (row["status"], row["OS-EXT-SRV-ATTR:host"]) == ("SHELVED_OFFLOADED", None)
    assert machines(site) == {}
    assert [image.name for image in site.images.held.values()] == ["tiny", "one-shelved"]
    assert site.act(name, "unshelve", None, version="2.60").status == 202
    assert site.status(name) == "ACTIVE"
    assert [image.name for image in site.images.held.values()] == ["tiny"]


def test_a_shelved_server_goes_with_its_image(small: ComputeHarness) -> None:
    name = small.boot()["id"]
    small.act(name, "shelve")
    small.call("DELETE", f"/servers/{name}")
    small.settle()
    assert small.status(name) == "gone"
    assert [image.name for image in small.images.held.values()] == ["tiny"]
    assert small.volumes.held == {}


def test_an_image_of_a_server_is_filled_and_its_snapshot_goes(small: ComputeHarness) -> None:
    name = small.boot()["id"]
    reply = small.act(name, "createImage", {"name": "kept"})
    assert reply.status == 202
    assert small.images.held[reply.body["image_id"]].status == "active"
    assert small.volumes.snapshots == {}
    assert small.status(name) == "ACTIVE"


def test_an_image_that_is_protected_outlives_what_it_was_made_for(small: ComputeHarness) -> None:
    """The rota of backups takes the next one, and a server that comes back leaves its image where it is."""
    name = small.boot()["id"]

    def back_up() -> str:
        asked = {"name": "kept", "backup_type": "daily", "rotation": 1}
        return str(small.act(name, "createBackup", asked).body["image_id"])

    first = back_up()
    small.images.change(first, protected=True)
    second, third = back_up(), back_up()
    assert small.images.held.keys() & {first, second, third} == {first, third}
    small.act(name, "shelve")
    shelved = next(one.id for one in small.images.held.values() if one.name == "one-shelved")
    small.images.change(shelved, protected=True)
    small.act(name, "unshelve", None, version="2.60")
    assert small.status(name) == "ACTIVE"
    assert shelved in small.images.held


def test_a_volume_that_could_not_be_enlarged_goes_where_its_server_goes(
    small: ComputeHarness,
) -> None:
    """It is what it was; one that the flavor promises larger is tried again."""
    name, volume = small.boot()["id"], small.volumes.add()
    path = f"/servers/{name}/os-volume_attachments"
    small.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    small.settle()
    for one in small.volumes.held:
        small.volumes.change(one, status="error_extending")
    small.act(name, "migrate", None, who="admin")
    assert small.status(name) == "VERIFY_RESIZE"
    small.act(name, "confirmResize", who="admin")
    small.act(name, "resize", {"flavorRef": "2"})
    assert small.status(name) == "VERIFY_RESIZE"
    assert sorted(one.size_gb for one in small.volumes.held.values()) == [1, 2]


def refuse(*_: object) -> Any:
    """What a block daemon does that is of no use for a while."""
    raise Refused("Broken", "the daemon cannot")


def test_a_server_that_could_not_be_resized_can_be_saved_and_shelved(small: ComputeHarness) -> None:
    """Its own disk is what it was, and its user, who does not see it, could take no mark from it."""
    name = small.boot()["id"]
    daemon: Any = small.volumes.service.nodes.exports("")
    daemon.resize = refuse
    small.act(name, "resize", {"flavorRef": "2"})
    assert small.status(name) == "ERROR"
    small.act(name, "reboot", {"type": "HARD"})
    image_id = small.act(name, "createImage", {"name": "saved"}).body["image_id"]
    assert small.images.held[image_id].status == "active"
    small.act(name, "shelve")
    assert small.status(name) == "SHELVED_OFFLOADED"


def stranded(site: ComputeHarness, **attributes: Any) -> str:
    """A server that has left one host and never came to the next."""
    name: str = site.boot(**attributes)["id"]
    site.steps.meanwhile["export.close"] = refuse
    site.act(name, "migrate", who="admin")
    assert (site.status(name), machines(site)) == ("ERROR", {})
    return name


@pytest.mark.parametrize("on_volume", [False, True])
@pytest.mark.parametrize(
    ("action", "key", "end"),
    [("rescue", "rescue_image_ref", "RESCUE"), ("rebuild", "imageRef", "ACTIVE")],
)
def test_a_server_whose_move_has_failed_is_rescued_and_rebuilt(
    small: ComputeHarness, action: str, key: str, end: str, *, on_volume: bool
) -> None:
    """On the host that it was to go to, which has not heard of it yet, and with all of its disks."""
    root = {"boot_index": 0, "uuid": IMAGE, "source_type": "image", "destination_type": "local"}
    if on_volume:
        root |= {"destination_type": "volume", "volume_size": 1}
    data = {"uuid": small.volumes.add().id, "source_type": "volume", "destination_type": "volume"}
    image = None if on_volume else IMAGE
    name = stranded(small, imageRef=image, block_device_mapping_v2=[root, data])
    small.act(name, action, {key: IMAGE})
    assert (small.status(name), machines(small)) == (end, {name: "running"})
    host = small.show(name)["OS-EXT-SRV-ATTR:host"]
    assert {one["connection"]["at"] for one in small.volumes.rows(servers.DISKS)} == {host}


def test_a_server_whose_move_has_failed_takes_volumes_and_is_shelved(small: ComputeHarness) -> None:
    """Once it has been stopped, it is as any other that is off, though it has no machine."""
    name, volume = stranded(small), small.volumes.add()
    small.act(name, "os-stop")
    asked = {"volumeAttachment": {"volumeId": volume.id}}
    assert small.call("POST", f"/servers/{name}/os-volume_attachments", asked).status == 200
    small.settle()
    assert small.volumes.held[volume.id].status == "in-use"
    small.act(name, "shelve")
    assert [one.status for one in small.images.held.values()] == ["active", "active"]
    small.act(name, "unshelve")
    assert small.status(name) == "ACTIVE"


def test_a_server_is_evacuated_from_a_host_that_died(small: ComputeHarness) -> None:
    row = small.boot()
    name, dead = row["id"], row["OS-EXT-SRV-ATTR:host"]
    refused = small.act(name, "evacuate", {}, who="admin", version="2.90")
    assert refused.status == 400
    small.apis[dead].down = True
    small.env.advance(20)
    alive = next(host for host in small.fakes if host != dead)
    small.report(alive)
    assert small.act(name, "evacuate", {}, who="admin", version="2.90").status == 200
    row = small.show(name)
    assert (row["status"], row["OS-EXT-SRV-ATTR:host"]) == ("ACTIVE", alive)


def test_an_address_rests_for_the_dead_host_of_a_server_that_is_deleted_on_its_way(
    small: ComputeHarness,
) -> None:
    """The host that it was to be evacuated to has no machine with that port; the one that is cut off may."""
    row = small.boot()
    name, dead = row["id"], row["OS-EXT-SRV-ATTR:host"]
    agent = {"version": "", "tunnel_address": "192.0.2.1"}
    assert (
        small.call("POST", f"/host/{dead}", agent, who="service", prefix="/network").status == 204
    )
    small.apis[dead].down = True
    small.env.advance(20)
    small.report(next(host for host in small.fakes if host != dead))
    assert small.admin("POST", f"/servers/{name}/action", {"evacuate": {}}).status == 200
    assert small.call("DELETE", f"/servers/{name}").status == 204
    small.settle()
    assert (small.status(name), machines(small)) == ("gone", {name: "running"})
    assert small.networks.add().addresses[0][1] != row["addresses"]["private"][0]["addr"]


def test_the_port_of_a_shelved_server_is_on_no_host(small: ComputeHarness) -> None:
    """It stays the server's, with its address, and comes to the next host with it."""
    row = small.boot()
    name = row["id"]

    def bound() -> tuple[str, str]:
        (port,) = small.admin("GET", "/ports", prefix="/network/v2.0").body["ports"]
        return port["device_id"], port["binding:host_id"]

    small.act(name, "shelve")
    assert (small.status(name), bound()) == ("SHELVED_OFFLOADED", (name, ""))
    small.act(name, "unshelve")
    after = small.show(name)
    assert (bound(), after["addresses"]) == (
        (name, after["OS-EXT-SRV-ATTR:host"]),
        row["addresses"],
    )


@pytest.mark.parametrize(("action", "body"), [("createImage", {"name": "i"}), ("shelve", None)])
def test_an_image_that_comes_to_nothing_leaves_no_snapshot(
    small: ComputeHarness, action: str, body: object
) -> None:
    """Also when the attempt that fails is the one that has taken it."""
    name = small.boot()["id"]
    assert small.call("POST", f"/servers/{name}/action", {action: body}).status == 202
    (image,) = small.images.held.keys() - {IMAGE}
    assert small.call("DELETE", f"/images/{image}", prefix="/image/v2").status == 204
    small.settle()
    assert small.volumes.snapshots == {}


def test_two_requests_cannot_both_take_the_last_of_a_quota(small: ComputeHarness) -> None:
    small.admin("PUT", f"/os-quota-sets/{'d' * 32}", {"quota_set": {"instances": 1}})
    small.begin()
    body = {"server": {"name": "b", "flavorRef": "1", "imageRef": IMAGE, "networks": "none"}}
    refused = small.call("POST", "/servers", body)
    assert refused.status == 403
    assert "Quota exceeded for instances" in refused.body["forbidden"]["message"]


def test_a_group_has_no_more_members_than_it_may(small: ComputeHarness) -> None:
    """Also when they are asked for together."""
    small.admin("PUT", f"/os-quota-sets/{'d' * 32}", {"quota_set": {"server_group_members": 1}})
    body = {"server_group": {"name": "few", "policy": "affinity"}}
    group = small.call("POST", "/os-server-groups", body).body["server_group"]["id"]
    given = {"name": "b", "flavorRef": "1", "imageRef": IMAGE, "networks": "none", "min_count": 2}
    asked = {"server": given, "os:scheduler_hints": {"group": group}}
    assert small.call("POST", "/servers", asked).status == 403


def test_affinity_and_its_opposite(small: ComputeHarness) -> None:
    made = {}
    for policy in ("affinity", "anti-affinity"):
        body = {"server_group": {"name": policy, "policy": policy}}
        made[policy] = small.call("POST", "/os-server-groups", body).body["server_group"]["id"]
    together = [small.boot(hints={"group": made["affinity"]}) for _ in range(2)]
    assert len({row["OS-EXT-SRV-ATTR:host"] for row in together}) == 1
    apart = [small.boot(hints={"group": made["anti-affinity"]}) for _ in range(3)]
    assert len({row["OS-EXT-SRV-ATTR:host"] for row in apart[:2]}) == 2
    assert "of its group are there already" in apart[2]["fault"]["message"]


def test_a_server_that_never_had_a_host_is_gone_when_that_is_answered(site: ComputeHarness) -> None:
    """Programs that wait for its end would take the error that it was in for a removal that failed."""
    sizes = {"name": "huge", "id": "9", "ram": 900_000, "vcpus": 1, "disk": 1}
    site.admin("POST", "/flavors", {"flavor": sizes})
    site.admin("PUT", f"/os-quota-sets/{'d' * 32}", {"quota_set": {"ram": -1}})
    for action in ("DELETE", "forceDelete"):
        name = site.begin(flavorRef="9")
        assert site.status(name) == "ERROR"
        if action == "DELETE":
            assert site.call("DELETE", f"/servers/{name}").status == 204
        else:
            reply = site.call("POST", f"/servers/{name}/action", {action: None})
            assert reply.status == 202
        assert site.status(name) == "gone"
    done = site.call("GET", f"/servers/{name}/os-instance-actions").body["instanceActions"]
    assert [one["action"] for one in done] == ["delete", "create"]


def test_no_step_of_an_action_looks_like_its_end(small: ComputeHarness) -> None:
    """Clients wait for a status: until nothing is being done any more, it is the action's own."""
    name = small.boot()["id"]
    small.watch()
    for action, body, meanwhile, after in (
        ("rebuild", {"imageRef": IMAGE}, "REBUILD", "ACTIVE"),
        ("resize", {"flavorRef": "2"}, "RESIZE", "VERIFY_RESIZE"),
        ("revertResize", None, "REVERT_RESIZE", "ACTIVE"),
    ):
        assert small.act(name, action, body).status == 202
        steps = [(state, task) for state, task in small.seen() if task is not None]
        assert {status_of(*step) for step in steps} == {meanwhile}, steps
        assert small.status(name) == after


def test_a_server_shows_what_its_ports_and_networks_are_now(small: ComputeHarness) -> None:
    """Not what they were when it was made: groups are changed, and networks renamed, by Networking alone."""
    name = small.boot()["id"]
    assert small.show(name)["security_groups"] == [{"name": "default"}]
    prefix = "/network/v2.0"
    group = {"security_group": {"name": "web"}}
    made = small.call("POST", "/security-groups", group, prefix=prefix).body["security_group"]
    (port_id,) = small.networks.ports
    body = {"port": {"security_groups": [made["id"]]}}
    assert small.call("PUT", f"/ports/{port_id}", body, prefix=prefix).status == 200
    renamed = {"network": {"name": "renamed"}}
    assert small.admin("PUT", f"/networks/{NETWORK}", renamed, prefix=prefix).status == 200
    shown = small.show(name)
    assert shown["security_groups"] == [{"name": "web"}]
    assert list(shown["addresses"]) == ["renamed"]
    assert list(small.call("GET", f"/servers/{name}/ips").body["addresses"]) == ["renamed"]


def test_an_action_gives_a_guest_the_time_that_its_image_says(small: ComputeHarness) -> None:
    """A reboot that is given up while the guest is still going down leaves it off."""
    slow = "11111111-0000-4000-8000-000000000002"
    small.images.add(slow, name="slow", properties={"os_shutdown_timeout": "900"})
    name = small.boot(imageRef=slow)["id"]
    asked = {"reboot": {"type": "SOFT"}}
    assert small.call("POST", f"/servers/{name}/action", asked).status == 202
    (job,) = small.volumes.rows(servers.JOBS.table)
    assert job["deadline_us"] - job["created_us"] > 900_000_000
    small.settle()
    assert small.status(name) == "ACTIVE"


def test_a_guest_hears_that_its_volume_has_grown(small: ComputeHarness) -> None:
    """Without anybody asking Compute; the record of it is found like any other."""
    name, volume = small.boot()["id"], small.volumes.add()
    path = f"/servers/{name}/os-volume_attachments"
    small.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    small.settle()
    below = small.volumes
    below.do(lambda db: below.api.extend(db, below.demo, volume.id, 3))
    small.settle()
    machine = next(one.machines[name] for one in small.fakes.values() if name in one.machines)
    assert sorted(disk.size_bytes >> 30 for disk in machine.disks.values()) == [1, 3]
    top = f"/servers/{name}/os-instance-actions"
    newest = small.call("GET", top).body["instanceActions"][0]
    assert newest["action"] == "extend_volume"
    assert small.call("GET", f"{top}/{newest['request_id']}").status == 200
