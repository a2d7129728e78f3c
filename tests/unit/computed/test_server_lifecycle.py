"""Tests of the server lifecycle, from API request to hypervisor."""

from __future__ import annotations

from typing import Any

import pytest

from computed.db import servers
from computed.states import status_of
from core.errors import Refused
from tests.support.services.compute_harness import IMAGE, NETWORK, ComputeHarness


def power_states(harness: ComputeHarness) -> dict[str, str]:
    return {
        name: machine.power
        for fake in harness.fakes.values()
        for name, machine in fake.machines.items()
    }


def test_server_boot_and_delete_leak_no_resources(
    harness: ComputeHarness,
) -> None:
    """Boot creates a hidden volume, attachment, port and claim. Delete frees them."""
    row = harness.boot(metadata={"a": "b"}, tags=["t"])
    assert row["status"] == "ACTIVE"
    assert row["addresses"]["private"][0]["addr"] == "10.0.0.2"
    assert row["os-extended-volumes:volumes_attached"] == []
    assert power_states(harness) == {row["id"]: "running"}
    assert [attachment[2] for attachment in harness.volumes.attachments.values()] == ["attached"]
    usage = harness.admin("GET", "/os-hypervisors/statistics", version="2.80").body
    assert usage["hypervisor_statistics"]["vcpus_used"] == 1
    assert harness.call("DELETE", f"/servers/{row['id']}").status == 204
    harness.run_until_idle()
    assert harness.status(row["id"]) == "gone"
    assert power_states(harness) == {}
    assert (harness.volumes.all_volumes, harness.volumes.attachments, harness.networks.ports) == (
        {},
        {},
        {},
    )
    usage = harness.admin("GET", "/os-hypervisors/statistics", version="2.80").body
    assert usage["hypervisor_statistics"]["vcpus_used"] == 0


def test_power_actions_change_the_status(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot()["id"]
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
        assert sqlite_harness.act(name, action, body).status == 202, action
        assert sqlite_harness.status(name) == status, action
    machine = next(
        fake.machines[name] for fake in sqlite_harness.fakes.values() if name in fake.machines
    )
    assert machine.boots == 4
    refused = sqlite_harness.act(name, "os-start")
    assert refused.status == 409
    assert "vm_state active" in refused.body["conflictingRequest"]["message"]


def test_guest_that_powers_off_is_shutoff_and_stays_off(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot()["id"]
    fake = next(fake for fake in sqlite_harness.fakes.values() if name in fake.machines)
    fake.machines[name].power = "stopped"
    host = sqlite_harness.show(name)["OS-EXT-SRV-ATTR:host"]
    sqlite_harness.run(sqlite_harness.agents[host].reconcile_once())
    assert sqlite_harness.status(name) == "SHUTOFF"
    sqlite_harness.run(sqlite_harness.agents[host].reconcile_once())
    assert fake.machines[name].power == "stopped"


def test_no_valid_host_fault_explains_each_hosts_shortfall(sqlite_harness: ComputeHarness) -> None:
    sizes = {"name": "big", "id": "9", "ram": 65536, "vcpus": 2, "disk": 1}
    sqlite_harness.admin("POST", "/flavors", {"flavor": sizes})
    sqlite_harness.admin("PUT", f"/os-quota-sets/{'d' * 32}", {"quota_set": {"ram": -1}})
    row = sqlite_harness.boot(flavorRef="9")
    assert row["status"] == "ERROR"
    assert "host1: 65536 MB of RAM exceed the host's per-server maximum" in row["fault"]["message"]
    assert sqlite_harness.networks.ports == {}
    explanation = sqlite_harness.call(
        "GET", f"/why/{row['id']}", who="service", prefix="/compute"
    ).body
    assert {reason["filter"] for reason in explanation["reasons"]} == {"room"}


def test_address_exhaustion_releases_all_resources(harness: ComputeHarness) -> None:
    harness.networks.fill()
    row = harness.boot()
    assert row["status"] == "ERROR"
    assert "No more IP addresses" in row["fault"]["message"]
    assert (harness.volumes.all_volumes, harness.volumes.attachments, harness.networks.ports) == (
        {},
        {},
        {},
    )
    assert power_states(harness) == {}


def test_volume_attach_and_detach(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot()["id"]
    volume = sqlite_harness.volumes.add(size_gb=3)
    path = f"/servers/{name}/os-volume_attachments"
    reply = sqlite_harness.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    assert reply.status == 200
    assert reply.body["volumeAttachment"]["device"] == "/dev/vdb"
    sqlite_harness.run_until_idle()
    assert sqlite_harness.volumes.all_volumes[volume.id].status == "in-use"
    fake = next(fake for fake in sqlite_harness.fakes.values() if name in fake.machines)
    assert len(fake.machines[name].disks) == 2
    assert sqlite_harness.call("DELETE", f"{path}/{volume.id}").status == 202
    sqlite_harness.run_until_idle()
    assert sqlite_harness.volumes.all_volumes[volume.id].status == "available"
    assert len(fake.machines[name].disks) == 1


def test_interface_attach_and_detach(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot()["id"]
    path = f"/servers/{name}/os-interface"
    reply = sqlite_harness.call("POST", path, {"interfaceAttachment": {"net_id": NETWORK}})
    assert reply.status == 200
    sqlite_harness.run_until_idle()
    assert len(sqlite_harness.show(name)["addresses"]["private"]) == 2
    port_id = reply.body["interfaceAttachment"]["port_id"]
    assert sqlite_harness.call("DELETE", f"{path}/{port_id}").status == 202
    sqlite_harness.run_until_idle()
    assert port_id not in sqlite_harness.networks.ports
    assert len(sqlite_harness.show(name)["addresses"]["private"]) == 1


def test_resize_can_be_reverted_until_confirmed(harness: ComputeHarness) -> None:
    name = harness.boot()["id"]
    assert harness.act(name, "resize", {"flavorRef": "2"}).status == 202
    assert harness.status(name) == "VERIFY_RESIZE"

    def claimed() -> int:
        body = harness.admin("GET", "/os-hypervisors/statistics", version="2.80").body
        return int(body["hypervisor_statistics"]["vcpus_used"])

    assert claimed() == 2
    assert harness.act(name, "revertResize").status == 202
    assert harness.show(name)["flavor"]["original_name"] == "f1"
    assert claimed() == 1
    harness.act(name, "resize", {"flavorRef": "2"})
    assert harness.act(name, "confirmResize").status == 204
    assert harness.status(name) == "ACTIVE"
    assert claimed() == 1
    assert len(power_states(harness)) == 1


def test_a_larger_flavor_enlarges_the_disk(sqlite_harness: ComputeHarness) -> None:
    """The disk keeps its larger size after the resize is reverted."""
    sizes = {"name": "large", "id": "9", "ram": 64, "vcpus": 1, "disk": 7}
    sqlite_harness.admin("POST", "/flavors", {"flavor": sizes})
    name = sqlite_harness.boot()["id"]
    sqlite_harness.act(name, "resize", {"flavorRef": "9"})
    assert sqlite_harness.status(name) == "VERIFY_RESIZE"
    assert [volume.size_gb for volume in sqlite_harness.volumes.all_volumes.values()] == [7]
    sqlite_harness.act(name, "revertResize")
    assert sqlite_harness.status(name) == "ACTIVE"
    assert [volume.size_gb for volume in sqlite_harness.volumes.all_volumes.values()] == [7]


def test_resize_provides_the_flavors_ephemeral_and_swap_disks(
    sqlite_harness: ComputeHarness,
) -> None:
    """Existing disks grow, missing ones are created, and none is duplicated."""
    for flavor_id, ephemeral, swap in (("7", 1, 0), ("8", 3, 512), ("9", 2, 0)):
        sizes = {"name": flavor_id, "id": flavor_id, "ram": 64, "vcpus": 1, "disk": 1}
        sizes |= {"OS-FLV-EXT-DATA:ephemeral": ephemeral, "swap": swap}
        sqlite_harness.admin("POST", "/flavors", {"flavor": sizes})
    name = sqlite_harness.boot(flavorRef="7")["id"]

    def disk_state() -> tuple[list[int], int]:
        machine = next(
            fake.machines[name] for fake in sqlite_harness.fakes.values() if name in fake.machines
        )
        return sorted(
            volume.size_gb for volume in sqlite_harness.volumes.all_volumes.values()
        ), len(machine.disks)

    assert disk_state() == ([1, 1], 2)
    for _ in range(2):
        sqlite_harness.act(name, "resize", {"flavorRef": "8"})
        assert sqlite_harness.status(name) == "VERIFY_RESIZE"
        assert disk_state() == ([1, 1, 3], 3)
        sqlite_harness.act(name, "revertResize")
        assert (sqlite_harness.status(name), disk_state()) == ("ACTIVE", ([1, 1, 3], 3))
    sqlite_harness.act(name, "resize", {"flavorRef": "8"})
    sqlite_harness.act(name, "confirmResize")
    assert sqlite_harness.act(name, "resize", {"flavorRef": "9"}).status == 400


@pytest.mark.parametrize("fields", [None, {"host": None}])
def test_a_cold_migration_moves_a_server_and_copies_no_disk(
    sqlite_harness: ComputeHarness, fields: Any
) -> None:
    row = sqlite_harness.boot()
    name, before = row["id"], row["OS-EXT-SRV-ATTR:host"]
    volumes = set(sqlite_harness.volumes.all_volumes)
    assert sqlite_harness.act(name, "migrate", fields, who="admin").status == 202
    assert sqlite_harness.show(name)["OS-EXT-SRV-ATTR:host"] != before
    listed = sqlite_harness.admin("GET", f"/os-services?host={before}&binary=nova-compute").body[
        "services"
    ]
    service = f"/os-services/{listed[0]['id']}"
    # The source host is still needed for a revert.
    assert sqlite_harness.admin("DELETE", service).status == 409
    assert sqlite_harness.act(name, "confirmResize", who="admin").status == 204
    assert set(sqlite_harness.volumes.all_volumes) == volumes
    assert name not in sqlite_harness.fakes[before].machines


def test_rescue_and_unrescue(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot()["id"]
    assert sqlite_harness.act(name, "rescue", {}).status == 200
    assert sqlite_harness.status(name) == "RESCUE"
    fake = next(fake for fake in sqlite_harness.fakes.values() if name in fake.machines)
    booted = [disk for disk in fake.machines[name].domain.disks if disk.boot_index == 0]
    assert len(fake.machines[name].domain.disks) == 2
    assert len(booted) == 1
    assert sqlite_harness.act(name, "unrescue").status == 202
    assert sqlite_harness.status(name) == "ACTIVE"
    assert len(sqlite_harness.volumes.all_volumes) == 1


def test_rebuild_replaces_the_disk_and_keeps_the_port(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot()["id"]
    before, ports = set(sqlite_harness.volumes.all_volumes), set(sqlite_harness.networks.ports)
    assert sqlite_harness.act(name, "rebuild", {"imageRef": IMAGE, "name": "new"}).status == 202
    row = sqlite_harness.show(name)
    assert (row["status"], row["name"]) == ("ACTIVE", "new")
    assert not before & set(sqlite_harness.volumes.all_volumes)
    assert len(sqlite_harness.volumes.all_volumes) == 1
    assert set(sqlite_harness.networks.ports) == ports


def test_virtual_hardware_follows_image_properties(sqlite_harness: ComputeHarness) -> None:
    """A rebuild applies the new image's properties, and rejects unsupported ones."""
    old, unsupported_image = (f"11111111-0000-4000-8000-{n:012}" for n in (3, 4))
    sqlite_harness.images.add(
        old, name="old", properties={"hw_disk_bus": "sata", "hw_vif_model": "e1000"}
    )
    sqlite_harness.images.add(unsupported_image, name="odd", properties={"hw_disk_bus": "xen"})
    name = sqlite_harness.boot(imageRef=old)["id"]

    def hardware() -> tuple[str, str, str, str]:
        (machine,) = [
            fake.machines[name] for fake in sqlite_harness.fakes.values() if name in fake.machines
        ]
        (disk,), (card,) = machine.domain.disks, machine.domain.interfaces
        root = sqlite_harness.show(name)["OS-EXT-SRV-ATTR:root_device_name"]
        return disk.bus, disk.device, card.model, root

    assert hardware() == ("sata", "sda", "e1000", "/dev/sda")
    assert sqlite_harness.act(name, "rebuild", {"imageRef": IMAGE}).status == 202
    sqlite_harness.run_until_idle()
    assert hardware() == ("virtio", "vda", "virtio", "/dev/vda")
    reply = sqlite_harness.call(
        "POST", f"/servers/{name}/action", {"rebuild": {"imageRef": unsupported_image}}
    )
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
def test_unsupported_hardware_properties_are_rejected_immediately(
    sqlite_harness: ComputeHarness, properties: dict[str, str]
) -> None:
    """Otherwise the build would retry for 15 minutes or silently ignore a property."""
    name, unsupported_image = sqlite_harness.boot()["id"], "11111111-0000-4000-8000-000000000003"
    sqlite_harness.images.add(unsupported_image, name="odd", properties=properties)
    disk = {
        "source_type": "image",
        "destination_type": "volume",
        "uuid": unsupported_image,
        "boot_index": 0,
    }
    body = {"name": "odd", "flavorRef": "1", "networks": "none"}
    mapping = [{**disk, "volume_size": 1}]
    for source, path, request_body in (
        ("image", "/servers", {"server": {**body, "imageRef": unsupported_image}}),
        ("volume", "/servers", {"server": {**body, "block_device_mapping_v2": mapping}}),
        ("rebuild", f"/servers/{name}/action", {"rebuild": {"imageRef": unsupported_image}}),
    ):
        assert sqlite_harness.call("POST", path, request_body).status == 400, source
    if "hw_machine_type" not in properties:
        rescue = {"rescue": {"rescue_image_ref": unsupported_image}}
        assert sqlite_harness.call("POST", f"/servers/{name}/action", rescue).status == 400


def test_failed_rebuild_keeps_the_original_hardware(sqlite_harness: ComputeHarness) -> None:
    """The old disk must not be booted with the new image's firmware."""
    name, other = sqlite_harness.boot()["id"], "11111111-0000-4000-8000-000000000002"
    sqlite_harness.images.add(other, name="other", properties={"hw_firmware_type": "uefi"})
    sqlite_harness.call("POST", f"/servers/{name}/action", {"rebuild": {"imageRef": other}})
    assert sqlite_harness.show(name)["image"]["id"] == other
    sqlite_harness.images.change(other, status="deactivated")
    sqlite_harness.run_until_idle()
    assert (sqlite_harness.status(name), sqlite_harness.show(name)["image"]["id"]) == (
        "ERROR",
        IMAGE,
    )
    sqlite_harness.act(name, "reboot", {"type": "HARD"})
    assert sqlite_harness.status(name) == "ACTIVE"
    (machine,) = [
        fake.machines[name] for fake in sqlite_harness.fakes.values() if name in fake.machines
    ]
    assert machine.domain.firmware == ""


def test_shelve_offloads_the_server_and_unshelve_restores_it(harness: ComputeHarness) -> None:
    name = harness.boot()["id"]
    assert harness.act(name, "shelve").status == 202
    row = harness.show(name)
    assert (row["status"], row["OS-EXT-SRV-ATTR:host"]) == ("SHELVED_OFFLOADED", None)
    assert power_states(harness) == {}
    assert [image.name for image in harness.images.all_images.values()] == ["tiny", "one-shelved"]
    assert harness.act(name, "unshelve", None, version="2.60").status == 202
    assert harness.status(name) == "ACTIVE"
    assert [image.name for image in harness.images.all_images.values()] == ["tiny"]


def test_deleting_a_shelved_server_deletes_its_image(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot()["id"]
    sqlite_harness.act(name, "shelve")
    sqlite_harness.call("DELETE", f"/servers/{name}")
    sqlite_harness.run_until_idle()
    assert sqlite_harness.status(name) == "gone"
    assert [image.name for image in sqlite_harness.images.all_images.values()] == ["tiny"]
    assert sqlite_harness.volumes.all_volumes == {}


def test_create_image_activates_image_and_deletes_snapshot(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot()["id"]
    reply = sqlite_harness.act(name, "createImage", {"name": "kept"})
    assert reply.status == 202
    assert sqlite_harness.images.all_images[reply.body["image_id"]].status == "active"
    assert sqlite_harness.volumes.snapshots == {}
    assert sqlite_harness.status(name) == "ACTIVE"


def test_protected_backup_and_shelve_images_are_kept(sqlite_harness: ComputeHarness) -> None:
    """Backup rotation skips a protected image, and unshelve does not delete one."""
    name = sqlite_harness.boot()["id"]

    def back_up() -> str:
        backup_args = {"name": "kept", "backup_type": "daily", "rotation": 1}
        return str(sqlite_harness.act(name, "createBackup", backup_args).body["image_id"])

    first = back_up()
    sqlite_harness.images.change(first, protected=True)
    second, third = back_up(), back_up()
    assert sqlite_harness.images.all_images.keys() & {first, second, third} == {first, third}
    sqlite_harness.act(name, "shelve")
    shelved = next(
        image.id
        for image in sqlite_harness.images.all_images.values()
        if image.name == "one-shelved"
    )
    sqlite_harness.images.change(shelved, protected=True)
    sqlite_harness.act(name, "unshelve", None, version="2.60")
    assert sqlite_harness.status(name) == "ACTIVE"
    assert shelved in sqlite_harness.images.all_images


def test_server_with_error_extending_volume_can_migrate(
    sqlite_harness: ComputeHarness,
) -> None:
    """The volume is unchanged by the failure, and a resize retries the extension."""
    name, volume = sqlite_harness.boot()["id"], sqlite_harness.volumes.add()
    path = f"/servers/{name}/os-volume_attachments"
    sqlite_harness.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    sqlite_harness.run_until_idle()
    for volume_id in sqlite_harness.volumes.all_volumes:
        sqlite_harness.volumes.change(volume_id, status="error_extending")
    sqlite_harness.act(name, "migrate", None, who="admin")
    assert sqlite_harness.status(name) == "VERIFY_RESIZE"
    sqlite_harness.act(name, "confirmResize", who="admin")
    sqlite_harness.act(name, "resize", {"flavorRef": "2"})
    assert sqlite_harness.status(name) == "VERIFY_RESIZE"
    assert sorted(volume.size_gb for volume in sqlite_harness.volumes.all_volumes.values()) == [
        1,
        2,
    ]


def raise_refused(*_: object) -> Any:
    """Raise Refused, like a block daemon that is temporarily broken."""
    raise Refused("Broken", "the daemon cannot")


def test_server_can_be_imaged_and_shelved_after_failed_resize(
    sqlite_harness: ComputeHarness,
) -> None:
    """The root disk is intact, and the user cannot reset the hidden volume's status."""
    name = sqlite_harness.boot()["id"]
    daemon: Any = sqlite_harness.volumes.service.nodes.exports("")
    daemon.resize = raise_refused
    sqlite_harness.act(name, "resize", {"flavorRef": "2"})
    assert sqlite_harness.status(name) == "ERROR"
    sqlite_harness.act(name, "reboot", {"type": "HARD"})
    image_id = sqlite_harness.act(name, "createImage", {"name": "saved"}).body["image_id"]
    assert sqlite_harness.images.all_images[image_id].status == "active"
    sqlite_harness.act(name, "shelve")
    assert sqlite_harness.status(name) == "SHELVED_OFFLOADED"


def boot_and_fail_migration(harness: ComputeHarness, **attributes: Any) -> str:
    """Return the ID of a server whose migration failed after it left its source host."""
    name: str = harness.boot(**attributes)["id"]
    harness.steps.meanwhile["export.close"] = raise_refused
    harness.act(name, "migrate", who="admin")
    assert (harness.status(name), power_states(harness)) == ("ERROR", {})
    return name


@pytest.mark.parametrize("on_volume", [False, True])
@pytest.mark.parametrize(
    ("action", "key", "end"),
    [("rescue", "rescue_image_ref", "RESCUE"), ("rebuild", "imageRef", "ACTIVE")],
)
def test_server_can_be_rescued_or_rebuilt_after_failed_migration(
    sqlite_harness: ComputeHarness, action: str, key: str, end: str, *, on_volume: bool
) -> None:
    """It starts with all of its disks on the destination, which has no machine yet."""
    root = {"boot_index": 0, "uuid": IMAGE, "source_type": "image", "destination_type": "local"}
    if on_volume:
        root |= {"destination_type": "volume", "volume_size": 1}
    data = {
        "uuid": sqlite_harness.volumes.add().id,
        "source_type": "volume",
        "destination_type": "volume",
    }
    image = None if on_volume else IMAGE
    name = boot_and_fail_migration(
        sqlite_harness, imageRef=image, block_device_mapping_v2=[root, data]
    )
    sqlite_harness.act(name, action, {key: IMAGE})
    assert (sqlite_harness.status(name), power_states(sqlite_harness)) == (end, {name: "running"})
    host = sqlite_harness.show(name)["OS-EXT-SRV-ATTR:host"]
    assert {disk["connection"]["at"] for disk in sqlite_harness.volumes.rows(servers.DISKS)} == {
        host
    }


def test_server_can_attach_and_shelve_after_failed_migration(
    sqlite_harness: ComputeHarness,
) -> None:
    """Once stopped, it behaves like any stopped server, although it has no machine."""
    name, volume = boot_and_fail_migration(sqlite_harness), sqlite_harness.volumes.add()
    sqlite_harness.act(name, "os-stop")
    attachment = {"volumeAttachment": {"volumeId": volume.id}}
    assert (
        sqlite_harness.call("POST", f"/servers/{name}/os-volume_attachments", attachment).status
        == 200
    )
    sqlite_harness.run_until_idle()
    assert sqlite_harness.volumes.all_volumes[volume.id].status == "in-use"
    sqlite_harness.act(name, "shelve")
    assert [image.status for image in sqlite_harness.images.all_images.values()] == [
        "active",
        "active",
    ]
    sqlite_harness.act(name, "unshelve")
    assert sqlite_harness.status(name) == "ACTIVE"


def test_server_is_evacuated_from_a_dead_host(sqlite_harness: ComputeHarness) -> None:
    row = sqlite_harness.boot()
    name, dead = row["id"], row["OS-EXT-SRV-ATTR:host"]
    refused = sqlite_harness.act(name, "evacuate", {}, who="admin", version="2.90")
    assert refused.status == 400
    sqlite_harness.apis[dead].down = True
    sqlite_harness.env.advance(20)
    alive = next(host for host in sqlite_harness.fakes if host != dead)
    sqlite_harness.report(alive)
    assert sqlite_harness.act(name, "evacuate", {}, who="admin", version="2.90").status == 200
    row = sqlite_harness.show(name)
    assert (row["status"], row["OS-EXT-SRV-ATTR:host"]) == ("ACTIVE", alive)


def test_address_is_not_reused_if_deleted_during_evacuation(
    sqlite_harness: ComputeHarness,
) -> None:
    """The unreachable source host may still run a machine with that address."""
    row = sqlite_harness.boot()
    name, dead = row["id"], row["OS-EXT-SRV-ATTR:host"]
    agent = {"version": "", "tunnel_address": "192.0.2.1"}
    assert (
        sqlite_harness.call("POST", f"/host/{dead}", agent, who="service", prefix="/network").status
        == 204
    )
    sqlite_harness.apis[dead].down = True
    sqlite_harness.env.advance(20)
    sqlite_harness.report(next(host for host in sqlite_harness.fakes if host != dead))
    assert sqlite_harness.admin("POST", f"/servers/{name}/action", {"evacuate": {}}).status == 200
    assert sqlite_harness.call("DELETE", f"/servers/{name}").status == 204
    sqlite_harness.run_until_idle()
    assert (sqlite_harness.status(name), power_states(sqlite_harness)) == (
        "gone",
        {name: "running"},
    )
    assert sqlite_harness.networks.add().addresses[0][1] != row["addresses"]["private"][0]["addr"]


def test_shelved_servers_port_is_unbound(sqlite_harness: ComputeHarness) -> None:
    """The port keeps its server and address, and is bound again on unshelve."""
    row = sqlite_harness.boot()
    name = row["id"]

    def bound() -> tuple[str, str]:
        (port,) = sqlite_harness.admin("GET", "/ports", prefix="/network/v2.0").body["ports"]
        return port["device_id"], port["binding:host_id"]

    sqlite_harness.act(name, "shelve")
    assert (sqlite_harness.status(name), bound()) == ("SHELVED_OFFLOADED", (name, ""))
    sqlite_harness.act(name, "unshelve")
    after = sqlite_harness.show(name)
    assert (bound(), after["addresses"]) == (
        (name, after["OS-EXT-SRV-ATTR:host"]),
        row["addresses"],
    )


@pytest.mark.parametrize(("action", "body"), [("createImage", {"name": "i"}), ("shelve", None)])
def test_failed_image_creation_leaves_no_snapshot(
    sqlite_harness: ComputeHarness, action: str, body: object
) -> None:
    """This also holds if the failing attempt is the one that took the snapshot."""
    name = sqlite_harness.boot()["id"]
    assert sqlite_harness.call("POST", f"/servers/{name}/action", {action: body}).status == 202
    (image,) = sqlite_harness.images.all_images.keys() - {IMAGE}
    assert sqlite_harness.call("DELETE", f"/images/{image}", prefix="/image/v2").status == 204
    sqlite_harness.run_until_idle()
    assert sqlite_harness.volumes.snapshots == {}


def test_building_server_counts_against_the_quota(sqlite_harness: ComputeHarness) -> None:
    sqlite_harness.admin("PUT", f"/os-quota-sets/{'d' * 32}", {"quota_set": {"instances": 1}})
    sqlite_harness.begin()
    body = {"server": {"name": "b", "flavorRef": "1", "imageRef": IMAGE, "networks": "none"}}
    refused = sqlite_harness.call("POST", "/servers", body)
    assert refused.status == 403
    assert "Quota exceeded for instances" in refused.body["forbidden"]["message"]


def test_server_group_member_quota_is_enforced(sqlite_harness: ComputeHarness) -> None:
    """The quota also applies to servers created in a single request."""
    sqlite_harness.admin(
        "PUT", f"/os-quota-sets/{'d' * 32}", {"quota_set": {"server_group_members": 1}}
    )
    body = {"server_group": {"name": "few", "policy": "affinity"}}
    group = sqlite_harness.call("POST", "/os-server-groups", body).body["server_group"]["id"]
    server = {"name": "b", "flavorRef": "1", "imageRef": IMAGE, "networks": "none", "min_count": 2}
    request_body = {"server": server, "os:scheduler_hints": {"group": group}}
    assert sqlite_harness.call("POST", "/servers", request_body).status == 403


def test_affinity_and_anti_affinity(sqlite_harness: ComputeHarness) -> None:
    group_ids = {}
    for policy in ("affinity", "anti-affinity"):
        body = {"server_group": {"name": policy, "policy": policy}}
        group_ids[policy] = sqlite_harness.call("POST", "/os-server-groups", body).body[
            "server_group"
        ]["id"]
    together = [sqlite_harness.boot(hints={"group": group_ids["affinity"]}) for _ in range(2)]
    assert len({row["OS-EXT-SRV-ATTR:host"] for row in together}) == 1
    apart = [sqlite_harness.boot(hints={"group": group_ids["anti-affinity"]}) for _ in range(3)]
    assert len({row["OS-EXT-SRV-ATTR:host"] for row in apart[:2]}) == 2
    assert "servers in the anti-affinity group" in apart[2]["fault"]["message"]


def test_unscheduled_server_is_deleted_synchronously(harness: ComputeHarness) -> None:
    """A polling client would otherwise mistake its ERROR status for a failed delete."""
    sizes = {"name": "huge", "id": "9", "ram": 900_000, "vcpus": 1, "disk": 1}
    harness.admin("POST", "/flavors", {"flavor": sizes})
    harness.admin("PUT", f"/os-quota-sets/{'d' * 32}", {"quota_set": {"ram": -1}})
    for action in ("DELETE", "forceDelete"):
        name = harness.begin(flavorRef="9")
        assert harness.status(name) == "ERROR"
        if action == "DELETE":
            assert harness.call("DELETE", f"/servers/{name}").status == 204
        else:
            reply = harness.call("POST", f"/servers/{name}/action", {action: None})
            assert reply.status == 202
        assert harness.status(name) == "gone"
    actions = harness.call("GET", f"/servers/{name}/os-instance-actions").body["instanceActions"]
    assert [entry["action"] for entry in actions] == ["delete", "create"]


def test_status_stays_transitional_until_the_action_ends(sqlite_harness: ComputeHarness) -> None:
    """Clients poll for the final status, so no intermediate step may show it."""
    name = sqlite_harness.boot()["id"]
    sqlite_harness.watch()
    for action, body, transitional_status, after in (
        ("rebuild", {"imageRef": IMAGE}, "REBUILD", "ACTIVE"),
        ("resize", {"flavorRef": "2"}, "RESIZE", "VERIFY_RESIZE"),
        ("revertResize", None, "REVERT_RESIZE", "ACTIVE"),
    ):
        assert sqlite_harness.act(name, action, body).status == 202
        steps = [
            (state, task) for state, task in sqlite_harness.recorded_states() if task is not None
        ]
        assert {status_of(*step) for step in steps} == {transitional_status}, steps
        assert sqlite_harness.status(name) == after


def test_server_shows_current_security_groups_and_network_names(
    sqlite_harness: ComputeHarness,
) -> None:
    """These can change through the Networking API without involving Compute."""
    name = sqlite_harness.boot()["id"]
    assert sqlite_harness.show(name)["security_groups"] == [{"name": "default"}]
    prefix = "/network/v2.0"
    group = {"security_group": {"name": "web"}}
    created_group = sqlite_harness.call("POST", "/security-groups", group, prefix=prefix).body[
        "security_group"
    ]
    (port_id,) = sqlite_harness.networks.ports
    body = {"port": {"security_groups": [created_group["id"]]}}
    assert sqlite_harness.call("PUT", f"/ports/{port_id}", body, prefix=prefix).status == 200
    renamed = {"network": {"name": "renamed"}}
    assert sqlite_harness.admin("PUT", f"/networks/{NETWORK}", renamed, prefix=prefix).status == 200
    server = sqlite_harness.show(name)
    assert server["security_groups"] == [{"name": "web"}]
    assert list(server["addresses"]) == ["renamed"]
    assert list(sqlite_harness.call("GET", f"/servers/{name}/ips").body["addresses"]) == ["renamed"]


def test_reboot_deadline_includes_the_images_shutdown_timeout(
    sqlite_harness: ComputeHarness,
) -> None:
    """A reboot that times out while the guest shuts down would leave it off."""
    slow = "11111111-0000-4000-8000-000000000002"
    sqlite_harness.images.add(slow, name="slow", properties={"os_shutdown_timeout": "900"})
    name = sqlite_harness.boot(imageRef=slow)["id"]
    action = {"reboot": {"type": "SOFT"}}
    assert sqlite_harness.call("POST", f"/servers/{name}/action", action).status == 202
    (job,) = sqlite_harness.volumes.rows(servers.JOBS.table)
    assert job["deadline_us"] - job["created_us"] > 900_000_000
    sqlite_harness.run_until_idle()
    assert sqlite_harness.status(name) == "ACTIVE"


def test_guest_sees_an_extended_volume(sqlite_harness: ComputeHarness) -> None:
    """No Compute request is needed, and an instance action is recorded."""
    name, volume = sqlite_harness.boot()["id"], sqlite_harness.volumes.add()
    path = f"/servers/{name}/os-volume_attachments"
    sqlite_harness.call("POST", path, {"volumeAttachment": {"volumeId": volume.id}})
    sqlite_harness.run_until_idle()
    block_storage = sqlite_harness.volumes
    block_storage.transact(
        lambda db: block_storage.api.extend(db, block_storage.demo, volume.id, 3)
    )
    sqlite_harness.run_until_idle()
    machine = next(
        fake.machines[name] for fake in sqlite_harness.fakes.values() if name in fake.machines
    )
    assert sorted(disk.size_bytes >> 30 for disk in machine.disks.values()) == [1, 3]
    actions_path = f"/servers/{name}/os-instance-actions"
    newest = sqlite_harness.call("GET", actions_path).body["instanceActions"][0]
    assert newest["action"] == "extend_volume"
    assert sqlite_harness.call("GET", f"{actions_path}/{newest['request_id']}").status == 200
