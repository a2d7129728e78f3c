"""Tests of generating and parsing libvirt domain XML."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lxml import etree
from msgspec.structs import replace

from computed.agent import nbd_connection
from computed.agent.config_drive import decode_files
from computed.agent.domain_xml import (
    HostSettings,
    config_drive_path,
    console_socket,
    device_xml,
    devices_of,
    disk_element,
    domain_xml,
    serial_log,
    serial_socket,
    serialize_xml,
    target_of,
    with_current_paths,
    with_disk,
)
from computed.contract import Disk, Domain, Interface
from computed.guest import image_properties
from core.errors import Corrupt, Refused, Unavailable

HOST_SETTINGS = HostSettings("qemu", "/data/compute/m")
SERVER = "0b6a8f1e-0000-4000-8000-00000000f001"
texts = st.text(st.characters(min_codepoint=32, blacklist_categories=["Cs"], max_codepoint=0xFFFD))


@given(name=texts, export=texts, socket=texts.filter(bool), tap=texts)
def test_names_cannot_inject_xml(name: str, export: str, socket: str, tap: str) -> None:
    """For any name, the XML has the same elements and the name round-trips."""
    disk = Disk("volume-1", "attachment-1", "vda", export, socket, boot_index=0)
    interface = Interface("port-1", "fa:16:3e:00:00:01", tap, 1450)
    xml = domain_xml(Domain(SERVER, name, 64, 1, (disk,), (interface,)), HOST_SETTINGS)
    root = etree.fromstring(xml)
    assert root.findtext("name") == name or not name
    source = root.find("devices/disk/source")
    assert source is not None
    assert source.get("name") == export
    host = source.find("host")
    assert host is not None
    assert host.get("socket") == socket
    assert len(root.findall("devices/disk")) == 1
    assert len(root.findall("devices/interface")) == 1
    assert devices_of(xml) == (("attachment-1",), ("port-1",))


@pytest.mark.parametrize("name", ["a\0b", "a\x01b", "\ud800"])
def test_name_with_invalid_xml_characters_is_rejected(name: str) -> None:
    """The name must not be truncated or escaped into a different one."""
    with pytest.raises((ValueError, UnicodeError)):
        domain_xml(Domain(SERVER, name, 64, 1), HOST_SETTINGS)


def test_disk_element_declares_the_raw_format() -> None:
    """CVE-2026-24708: a guest that writes another format's header must not change the format."""
    element = disk_element(Disk("v", "a", "vdb", "x", "/s"))
    driver = element.find("driver")
    assert driver is not None
    assert driver.get("type") == "raw"
    assert element.find("backingStore") is None


def test_q35_has_spare_ports_for_hotplug() -> None:
    """By default, a q35 machine has only one free slot."""
    machine = Domain(SERVER, "i", 64, 1, machine="q35")
    ports = "devices/controller[@model='pcie-root-port']"
    assert len(etree.fromstring(domain_xml(machine, HOST_SETTINGS)).findall(ports)) > 20
    assert not etree.fromstring(domain_xml(replace(machine, machine="pc"), HOST_SETTINGS)).findall(
        ports
    )


@pytest.mark.parametrize(
    ("properties", "devices", "target"),
    [
        ({}, ["vda"], ("hdd", "ide")),
        ({"hw_disk_bus": "ide"}, ["hda", "hdb", "hdc", "hdd"], ("sdf", "sata")),
        ({"hw_machine_type": "q35"}, ["vda"], ("sdz", "scsi")),
        ({"hw_machine_type": "q35", "os_type": "windows"}, ["vda"], ("sdf", "sata")),
        ({"hw_machine_type": "q35", "hw_disk_bus": "sata"}, ["sda", "sdf"], ("sdz", "sata")),
        ({"hw_cdrom_bus": "usb"}, ["vda"], ("sdz", "usb")),
    ],
)
def test_the_config_drive_is_a_cdrom_in_a_free_slot(
    properties: dict[str, str], devices: list[str], target: tuple[str, str]
) -> None:
    disks = tuple(Disk("v", name, name, "x", "/s") for name in devices)
    domain = Domain(SERVER, "i", 64, 1, disks, config_drive={"a": ""})
    bus, machine = image_properties.cdrom_bus(properties), image_properties.machine(properties)
    xml = domain_xml(replace(domain, config_drive_bus=bus, machine=machine), HOST_SETTINGS)
    drive = etree.fromstring(xml).find("devices/disk[@type='file'][@device='cdrom']/target")
    assert drive is not None
    assert (drive.get("dev"), drive.get("bus")) == target
    assert ("virtio-scsi" in xml) == (bus == "scsi")
    changed = with_disk(xml, Disk("v", "new", target[0], "x", "/s"))
    assert changed.count(f'dev="{target[0]}"') == 1


def test_smbios_identifies_the_cloud_and_the_server() -> None:
    root = etree.fromstring(domain_xml(Domain(SERVER, "i", 64, 1), HOST_SETTINGS))
    entries = {entry.get("name"): entry.text for entry in root.iterfind("sysinfo/system/entry")}
    assert root.find("os/smbios[@mode='sysinfo']") is not None
    assert entries["product"] == "OpenStack Nova"
    assert entries["serial"] == entries["uuid"] == SERVER


def test_the_serial_is_the_whole_volume_id() -> None:
    assert disk_element(Disk(SERVER, "a", "sda", "x", "/s")).findtext("serial") == SERVER


@pytest.mark.parametrize(("local_time", "offset"), [(False, "utc"), (True, "localtime")])
def test_clock_offset(local_time: bool, offset: str) -> None:
    xml = domain_xml(Domain(SERVER, "i", 64, 1, local_time=local_time), HOST_SETTINGS)
    assert f'<clock offset="{offset}"/>' in xml


def test_devices_are_looked_up_by_id() -> None:
    """A lookup returns the element or guest device name, and None for unknown IDs."""
    disks = tuple(Disk("v", f"a{n}", f"vd{n}", "x", "/s") for n in "ab")
    xml = domain_xml(Domain(SERVER, "i", 64, 1, disks), HOST_SETTINGS)
    assert target_of(xml, "ab") == "vdb"
    assert target_of(xml, "ac") is None
    element = device_xml(xml, "disk", "aa")
    assert element is not None
    assert etree.fromstring(element).find("target").get("dev") == "vda"
    assert device_xml(xml, "interface", "aa") is None
    assert serialize_xml(disk_element(disks[0])) in xml


@given(st.text(max_size=200))
def test_invalid_domain_xml_raises_corrupt(text: str) -> None:
    """The inputs are random text and a document that would read a host file."""
    for invalid_xml in (
        text,
        f"<!DOCTYPE x [<!ENTITY e SYSTEM 'file:///etc/passwd'>]><domain>&e;{text}",
    ):
        with pytest.raises(Corrupt):
            devices_of(invalid_xml if not invalid_xml.startswith("<domain") else "<")


def test_remote_and_read_only_disks() -> None:
    """A disk without a socket uses a host and port, and a CD-ROM is read-only."""
    element = disk_element(Disk("v", "a", "sda", "x", host="h", port=10809, kind="cdrom"))
    host, target = element.find("source/host"), element.find("target")
    assert host is not None
    assert (host.get("name"), host.get("port")) == ("h", "10809")
    assert target is not None
    assert target.get("bus") == "sata"
    assert element.find("readonly") is not None


@pytest.mark.parametrize(
    "name", ["../x", "/etc/passwd", "", "a/../../b", "a\nb", "a/b/c/d/e/f", "x" * 65, "a b"]
)
def test_config_drive_rejects_unsafe_file_names(name: str) -> None:
    with pytest.raises(Refused):
        decode_files({name: ""})


def test_config_drive_rejects_content_that_is_not_base64() -> None:
    with pytest.raises(Refused):
        decode_files({"openstack/latest/user_data": "#!/bin/sh"})


class FakeMonitor:
    """Fake QEMU monitor for resize tests, which tracks block nodes and their children."""

    def __init__(self, fails_at: int = 0) -> None:
        self.nodes = {"libvirt-1-storage": None, "libvirt-1-format": "libvirt-1-storage"}
        self.size = 0
        self.fails_at = fails_at
        self.count = 0

    def __call__(self, text: str) -> str:
        import json

        command = json.loads(text)
        self.count += 1
        if self.count == self.fails_at:
            return json.dumps({"error": {"desc": "Connection refused"}})
        arguments = command["arguments"]
        match command["execute"]:
            case "query-block":
                device = {"qdev": "/machine/peripheral/ua-a1/virtio-backend"}
                rows = [{**device, "inserted": {"node-name": "libvirt-1-format"}}, {"qdev": "x"}]
                return json.dumps({"return": rows})
            case "query-named-block-nodes":
                return json.dumps({"return": [{"node-name": name} for name in self.nodes]})
            case "blockdev-add":
                if arguments["node-name"] in self.nodes:
                    return json.dumps({"error": {"desc": "Duplicate nodes"}})
                self.nodes[arguments["node-name"]] = None
            case "blockdev-del":
                if arguments["node-name"] in self.nodes.values():
                    return json.dumps({"error": {"desc": "in use"}})
                del self.nodes[arguments["node-name"]]
            case "blockdev-reopen":
                options = arguments["options"][0]
                self.nodes[options["node-name"]] = options["file"]
            case "block_resize":
                self.size = arguments["size"]
        return json.dumps({"return": {}})


def test_resize_preserves_the_node_names_known_to_libvirt() -> None:
    """This also holds if an earlier attempt left a spare node behind."""
    monitor, disk = FakeMonitor(), Disk("v", "a1", "vda", "x", "/s", size_bytes=7)
    monitor.nodes["libvirt-1-storage" + nbd_connection.TEMPORARY_NODE_SUFFIX] = None
    for _ in range(2):
        nbd_connection.notify_guest(monitor, disk)
        assert monitor.size == 7
        assert monitor.nodes == {
            "libvirt-1-storage": None,
            "libvirt-1-format": "libvirt-1-storage",
        }
    with pytest.raises(Unavailable):
        nbd_connection.notify_guest(monitor, Disk("v", "other", "vda", "x", "/s"))


def test_resize_succeeds_on_retry_after_failing_at_any_step() -> None:
    """The block daemon may restart at any step, leaving the disk on either connection."""
    disk = Disk("v", "a1", "vda", "x", "/s", size_bytes=7)
    nbd_connection.notify_guest(reference := FakeMonitor(), disk)
    for step in range(1, reference.count + 1):
        monitor = FakeMonitor(fails_at=step)
        with pytest.raises(Unavailable):
            nbd_connection.notify_guest(monitor, disk)
        nbd_connection.notify_guest(monitor, disk)
        assert (monitor.size, monitor.nodes) == (7, reference.nodes), step


def test_domain_xml_is_updated_after_the_cloud_is_moved() -> None:
    """Disks get their current addresses, and other files keep their base names."""
    files = [
        path_of(HOST_SETTINGS.directory, SERVER)
        for path_of in (serial_log, serial_socket, console_socket)
    ]
    local_disk, remote_disk = (
        Disk("v", "a1", "vda", "x", "/data/run/nbd/1.sock"),
        Disk("w", "a2", "vdb", "y", "/s"),
    )
    xml = domain_xml(
        Domain(SERVER, "i", 64, 1, (local_disk, remote_disk), config_drive={"a": ""}), HOST_SETTINGS
    )
    assert with_current_paths(xml, (local_disk, remote_disk), files) is None
    moved = HostSettings("qemu", "/srv/data/compute/m")
    moved_files = [path.replace(HOST_SETTINGS.directory, moved.directory) for path in files]
    moved_files.append(config_drive_path(moved.directory, SERVER))
    local_disk = replace(local_disk, unix_socket="/srv/data/run/nbd/1.sock")
    remote_disk = replace(remote_disk, unix_socket="", host="10.0.0.2", port=10809)
    expected = domain_xml(
        Domain(SERVER, "i", 64, 1, (local_disk, remote_disk), config_drive={"a": ""}), moved
    )
    assert with_current_paths(xml, (local_disk, remote_disk), moved_files) == expected


def test_rescue_disk_boots_first() -> None:
    """After its removal, the other disks keep their boot order.

    The positions must be unique for libvirt.
    """
    boot_disks = [
        Disk(f"volume-{n}", f"attachment-{n}", f"vd{'ab'[n]}", "e", boot_index=n) for n in (0, 1)
    ]
    data = Disk("volume-2", "attachment-2", "vdc", "e")
    rescue = Disk("volume-3", "attachment-3", "vdd", "e", boot_index=0)
    xml = domain_xml(Domain(SERVER, "one", 64, 1, (*boot_disks, data)), HOST_SETTINGS)
    for _ in range(2):  # Rescue a second time before the domain is redefined.
        rescued = etree.fromstring(with_disk(xml, rescue))
        orders = {
            disk.findtext("serial"): int(boot.get("order", ""))
            for disk in rescued.iterfind("devices/disk")
            if (boot := disk.find("boot")) is not None
        }
        assert sorted(orders, key=orders.__getitem__) == ["volume-3", "volume-0", "volume-1"]
        assert len(set(orders.values())) == len(orders)
        for disk in rescued.findall("devices/disk"):
            if disk.findtext("serial") == "volume-3":
                disk.getparent().remove(disk)
        xml = serialize_xml(rescued)
    assert [element.get("order") for element in etree.fromstring(xml).iterfind(".//boot")] == [
        "2",
        "3",
    ]
