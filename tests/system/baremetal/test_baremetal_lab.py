"""Emulated machines from enrolment to cleaning, with real controllers, firmware and clients."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.images import small_images
from tests.support.labs.engine_cloud import until
from tests.support.labs.metal_lab import BOOT_TIMEOUT_S, MetalLab, client_directory, metal_lab

pytestmark = [pytest.mark.slow, pytest.mark.long]
MARKER = "data-of-the-previous-project"
MARKER_SECTOR = 1_500_000  # Beyond the image, and far from both partition tables.
WRITE_MARKER = f"echo {MARKER} | dd of=/dev/vda seek={MARKER_SECTOR} conv=fsync"
SMALL_DISK = "--disk-gib=1"  # Cleaning reads the whole disk.
WAIT = f"--wait={BOOT_TIMEOUT_S}"


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MetalLab]:
    with metal_lab(tmp_path_factory.mktemp("lab")) as cloud:
        yield cloud


def has_marker(lab: MetalLab, name: str) -> bool:
    with Path(lab.machines()[name]["disk"]).open("rb") as disk:
        disk.seek(MARKER_SECTOR * 512)
        return MARKER.encode() in disk.read(512)


def lab_processes(lab: MetalLab) -> str:
    command = ["pgrep", "--list-full", "--full", str(lab.data / "lab")]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


@pytest.mark.parametrize(
    ("driver", "firmware"), [("redfish", "bios"), ("ipmi", "bios"), ("redfish", "uefi")]
)
def test_node_is_inspected_deployed_and_erased(lab: MetalLab, driver: str, firmware: str) -> None:
    image = "guest"
    if firmware == "uefi":
        image = "uefi-guest"
        lab.command(
            "image", "import", str(small_images.uefi_guest(lab.data.parent)), "--name", image
        )
    name = lab.add_machine(f"--driver={driver}", f"--firmware={firmware}", SMALL_DISK, enroll=False)

    def node(*arguments: str) -> str:
        return lab.openstack("baremetal", "node", *arguments)

    node("manage", name, WAIT)
    node("inspect", name, WAIT)
    inventory = json.loads(node("inventory", "save", name))["inventory"]
    assert inventory["boot"]["current_boot_mode"] == firmware
    assert [disk["size"] for disk in inventory["disks"]] == [1 << 30]
    record = json.loads(node("show", name, "--format=json"))
    assert record["driver_info"][f"{driver}_password"] == "******"
    assert 600 < record["properties"]["memory_mb"] <= 768
    node("provide", name, WAIT)
    node("set", name, f"--instance-info=image_source={image}")
    node("deploy", name, f"--config-drive={json.dumps(lab.config_drive())}", WAIT)
    lab.ssh(name, WRITE_MARKER)
    assert has_marker(lab, name)

    # An active machine that boots from the network must start its own system.
    # virtualbmc hides the disk then, and OVMF tries other network protocols for three minutes.
    if (driver, firmware) == ("redfish", "bios"):
        node("boot", "device", "set", name, "pxe", "--persistent")
        node("reboot", name)
        until(lambda: not lab.node(name)["target_power_state"], "the reboot")
        lab.ssh(name, "true")
        assert has_marker(lab, name)

    node("undeploy", name, WAIT)
    assert not has_marker(lab, name)
    machine = lab.machines()[name]
    assert (machine["state"], machine["power"], machine["address"]) == ("available", "off", "")


def test_virtual_media_boots_the_ramdisk(lab: MetalLab) -> None:
    name = lab.add_machine("--hardware=sata")
    lab.patch(name, "/boot_interface", "redfish-virtual-media")
    for verb in "manage", "inspect":
        lab.provision(name, verb)
        lab.wait_for(name, "manageable")
    assert lab.node(name)["properties"]["cpu_arch"] == "x86_64"


def test_server_occupies_a_node_until_it_is_cleaned(lab: MetalLab) -> None:
    name = lab.add_machine(SMALL_DISK)
    lab.patch(name, "/resource_class", "single")
    lab.make_available(name)
    resources = ("CUSTOM_SINGLE=1", "VCPU=0", "MEMORY_MB=0", "DISK_GB=0")
    properties = (f"--property=resources:{resource}" for resource in resources)
    lab.openstack("flavor", "create", "metal", "--ram=768", "--disk=1", *properties)
    lab.openstack("keypair", "create", "key", f"--public-key={lab.key}.pub")
    create = ("server", "create", "--flavor=metal", "--image=guest", "--network=lab", "--wait")
    lab.openstack(*create, "--key-name=key", "first")
    assert lab.ssh(name, "hostname").strip() == "first"
    lab.ssh(name, WRITE_MARKER)
    assert has_marker(lab, name)

    assert lab.run(client_directory() / "openstack", *create, "second", check=False).returncode
    second = json.loads(lab.openstack("server", "show", "second", "--format=json"))
    assert "No valid host" in second["fault"]["message"]
    with pytest.raises(AssertionError, match="openstack server delete"):
        lab.command("baremetal", "lab", "stop")

    lab.openstack("server", "delete", "--wait", "first", "second")
    assert lab.wait_for(name, "available")["instance_uuid"] is None
    assert not has_marker(lab, name)


def test_lab_stops_with_the_cloud_resumes_and_is_deleted(lab: MetalLab) -> None:
    name = lab.add_machine("--driver=ipmi")
    lab.provision(name, "manage")
    lab.wait_for(name, "manageable")
    lab.openstack("baremetal", "node", "power", "on", name)
    until(lambda: lab.machines()[name]["power"] == "on", "the power-on")
    lab.down()
    assert not lab_processes(lab)
    assert lab.machines()[name]["controller"] == "stopped"

    lab.up(guests=True)
    lab.command("baremetal", "lab", "start")
    lab.provision(name, "inspect")
    lab.wait_for(name, "inspect wait")
    lab.command("baremetal", "lab", "stop")
    assert not lab_processes(lab)
    assert not (lab.data / "lab").exists()
    assert lab.call("GET", "/baremetal/v1/nodes")["nodes"] == []
    assert lab.call("GET", "/network/v2.0/networks?name=lab")["networks"] == []
    lab.command("check", "cloud")
