"""A machine as libvirt's domain XML, and what a domain's XML says it has. Pure.

Every device that comes and goes carries who it is as its alias (`ua-` and the id of the attachment or the port), so the
hypervisor itself knows what is plugged in and nothing has to be remembered beside it. Text is set as text of elements,
never pasted: whatever a name contains, it stays a name. Format: libvirt's formatdomain.html.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from lxml import etree

from computed.contract import Disk, Domain, Interface
from core.errors import Corrupt

ALIAS = "ua-"
RECONNECT_S = 60  # how long a disk's requests wait for a block daemon that starts again
MACHINES = frozenset({"pc", "q35"})
NAME_BYTES = 12  # of a server's id, in the names of its sockets
PORTS = 28  # for devices of a q35, as many as fit beside its own
KIB_PER_MIB = 1024
UEFI = "uefi"
VARIABLES = ".nvram"  # ends the name of a file with what a machine's UEFI remembers
AGENT = "org.qemu.guest_agent.0"  # where QEMU's guest agent listens, by its own convention
# Nova's SMBIOS values. cloud-init disables itself unless the product name identifies a cloud.
SMBIOS_SYSTEM = {
    "manufacturer": "OpenStack Foundation",
    "product": "OpenStack Nova",
    "version": "Ringstack",
    "family": "Virtual Machine",
}


class Firmware(NamedTuple):
    """UEFI for machines: its code, and what the variables of each begin as."""

    code: str
    variables: str


OVMF = Firmware("/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd")


class Surroundings(NamedTuple):
    """What the host gives each of its machines."""

    kind: str  # kvm or qemu
    directory: str  # where sockets, logs and config drives are
    machine: str = "pc"
    uefi: Firmware = OVMF


class Devices(NamedTuple):
    """What a domain has, by alias."""

    disks: tuple[str, ...]  # attachment ids
    interfaces: tuple[str, ...]  # port ids


def console_socket(directory: str, server_id: str) -> str:
    """The VNC server of a machine. Short, because a socket's name has 107 bytes at most."""
    return f"{directory}/{server_id[:NAME_BYTES]}.vnc"


def serial_socket(directory: str, server_id: str) -> str:
    """The serial line of a machine."""
    return f"{directory}/{server_id[:NAME_BYTES]}.tty"


def serial_log(directory: str, server_id: str) -> str:
    """What a machine wrote to its serial line."""
    return f"{directory}/{server_id}.log"


def config_drive_path(directory: str, server_id: str) -> str:
    """The config drive of a machine."""
    return f"{directory}/{server_id}.config"


def variables_path(directory: str, server_id: str) -> str:
    """What a machine's UEFI remembers."""
    return f"{directory}/{server_id}{VARIABLES}"


def domain_xml(domain: Domain, around: Surroundings) -> str:
    """The whole definition."""
    root = etree.Element("domain", type=around.kind)
    _text(root, "name", domain.name)
    _text(root, "uuid", domain.server_id)
    _text(root, "memory", str(domain.memory_mb * KIB_PER_MIB), unit="KiB")
    _text(root, "vcpu", str(domain.vcpus))
    root.append(_sysinfo(domain.server_id))
    system = etree.SubElement(root, "os")
    _text(system, "type", "hvm", arch="x86_64", machine=machine_of(domain, around))
    etree.SubElement(system, "smbios", mode="sysinfo")
    if domain.firmware == UEFI:
        _text(system, "loader", around.uefi.code, readonly="yes", type="pflash")
        path = variables_path(around.directory, domain.server_id)
        _text(system, "nvram", path, template=around.uefi.variables)
    features = etree.SubElement(root, "features")
    etree.SubElement(features, "acpi")
    etree.SubElement(features, "apic")
    _processor(root, around.kind)
    etree.SubElement(root, "clock", offset="localtime" if domain.local_time else "utc")
    for name, action in (
        ("on_poweroff", "destroy"),
        ("on_reboot", "restart"),
        ("on_crash", "destroy"),
    ):
        _text(root, name, action)
    _devices(etree.SubElement(root, "devices"), domain, around)
    return text_of(root)


def machine_of(domain: Domain, around: Surroundings) -> str:
    """The chipset of a machine."""
    return domain.machine if domain.machine in MACHINES else around.machine


def _text(parent: etree._Element, name: str, text: str, **attributes: str) -> None:
    etree.SubElement(parent, name, attributes).text = text


def _sysinfo(server_id: str) -> etree._Element:
    sysinfo = etree.Element("sysinfo", type="smbios")
    system = etree.SubElement(sysinfo, "system")
    for name, text in {**SMBIOS_SYSTEM, "serial": server_id, "uuid": server_id}.items():
        etree.SubElement(system, "entry", name=name).text = text
    return sysinfo


def _processor(root: etree._Element, kind: str) -> None:
    if kind == "kvm":
        etree.SubElement(root, "cpu", mode="host-passthrough", check="none", migratable="on")
        return
    processor = etree.SubElement(root, "cpu", mode="maximum", check="none")
    etree.SubElement(
        processor, "feature", policy="disable", name="la57"
    )  # costs software emulation much


def _devices(devices: etree._Element, domain: Domain, around: Surroundings) -> None:
    if (
        machine_of(domain, around) == "q35"
    ):  # which has no room for what is plugged in later without them
        for at, model in enumerate(("pcie-root", *("pcie-root-port",) * PORTS)):
            etree.SubElement(devices, "controller", type="pci", model=model, index=str(at))
    scsi_drive = domain.config_drive and domain.config_drive_bus == "scsi"
    if scsi_drive or any(disk.bus == "scsi" for disk in domain.disks):
        etree.SubElement(devices, "controller", type="scsi", model="virtio-scsi")
    for disk in domain.disks:
        devices.append(disk_element(disk))
    if domain.config_drive:
        devices.append(_config_drive(domain, around))
    for interface in domain.interfaces:
        devices.append(interface_element(interface))
    serial = etree.SubElement(devices, "serial", type="unix")
    etree.SubElement(
        serial, "source", mode="bind", path=serial_socket(around.directory, domain.server_id)
    )
    etree.SubElement(
        serial, "log", file=serial_log(around.directory, domain.server_id), append="on"
    )
    if domain.guest_agent:
        channel = etree.SubElement(devices, "channel", type="unix")
        etree.SubElement(channel, "source", mode="bind")
        etree.SubElement(channel, "target", type="virtio", name=AGENT)
    etree.SubElement(etree.SubElement(devices, "video"), "model", type="vga")
    graphics = etree.SubElement(devices, "graphics", type="vnc")
    path = console_socket(around.directory, domain.server_id)
    etree.SubElement(graphics, "listen", type="socket", socket=path)
    etree.SubElement(devices, "input", type="tablet", bus="usb")
    random = etree.SubElement(devices, "rng", model="virtio")
    _text(random, "backend", "/dev/urandom", model="random")
    balloon = etree.SubElement(devices, "memballoon", model="virtio")
    etree.SubElement(balloon, "stats", period="10")  # s; without it a guest tells nothing


def disk_element(disk: Disk) -> etree._Element:
    """A disk that is an NBD export."""
    element = etree.Element(
        "disk", type="network", device="cdrom" if disk.kind == "cdrom" else "disk"
    )
    # the format is never guessed from what a guest has written (CVE-2026-24708)
    etree.SubElement(
        element, "driver", name="qemu", type="raw", cache="none", io="threads", discard="unmap"
    )
    source = etree.SubElement(element, "source", protocol="nbd", name=disk.export)
    if disk.unix_socket:
        etree.SubElement(source, "host", transport="unix", socket=disk.unix_socket)
    else:
        etree.SubElement(source, "host", name=disk.host, port=str(disk.port))
    etree.SubElement(source, "reconnect", delay=str(RECONNECT_S))
    bus = "sata" if (disk.kind, disk.bus) == ("cdrom", "virtio") else disk.bus
    etree.SubElement(element, "target", dev=disk.device, bus=bus)
    if disk.boot_index >= 0:
        etree.SubElement(element, "boot", order=str(disk.boot_index + 1))
    if disk.read_only or disk.kind == "cdrom":
        etree.SubElement(element, "readonly")
    # Guests see at most 20 characters, except on SCSI and USB.
    _text(element, "serial", disk.volume_id[: disk.serial_chars])
    etree.SubElement(element, "alias", name=ALIAS + disk.attachment_id)
    return element


def interface_element(interface: Interface) -> etree._Element:
    """An interface whose tap the network agent has made."""
    element = etree.Element("interface", type="ethernet")
    etree.SubElement(element, "mac", address=interface.mac)
    etree.SubElement(element, "target", dev=interface.tap, managed="no")
    etree.SubElement(element, "model", type=interface.model)
    if interface.mtu:
        etree.SubElement(element, "mtu", size=str(interface.mtu))
    etree.SubElement(element, "alias", name=ALIAS + interface.port_id)
    return element


def _config_drive(domain: Domain, around: Surroundings) -> etree._Element:
    """Return the config drive as a CD-ROM, so that it takes no disk name in the guest."""
    element = etree.Element("disk", type="file", device="cdrom")
    etree.SubElement(element, "driver", name="qemu", type="raw")
    etree.SubElement(element, "source", file=config_drive_path(around.directory, domain.server_id))
    bus, used = domain.config_drive_bus, {disk.device for disk in domain.disks}
    if bus == "ide" and ("hdd" in used or machine_of(domain, around) == "q35"):
        bus = "sata"
    # libvirt derives the slot from the name; hdd and sdf are the last of the first controller.
    name = {"ide": "hdd", "sata": "sdf"}.get(bus, "sdz")
    etree.SubElement(element, "target", dev="sdz" if name in used else name, bus=bus)
    if bus == "scsi":  # Disks use target 0.
        etree.SubElement(
            element, "address", type="drive", controller="0", bus="0", target="1", unit="0"
        )
    etree.SubElement(element, "readonly")
    return element


def text_of(element: etree._Element) -> str:
    """An element as libvirt takes it."""
    return str(etree.tostring(element, encoding="unicode"))


def _parsed(xml: str) -> etree._Element:
    parser = etree.XMLParser(resolve_entities=False, no_network=True)
    try:
        return etree.fromstring(xml, parser)
    except etree.XMLSyntaxError as error:
        raise Corrupt("BadXml", f"the hypervisor's description cannot be read: {error}") from None


def devices_of(xml: str) -> Devices:
    """What a domain has. Raises Corrupt."""
    root = _parsed(xml)
    return Devices(_aliases(root, "devices/disk"), _aliases(root, "devices/interface"))


def device_xml(xml: str, kind: str, alias: str) -> str | None:
    """The element of a device (`disk` or `interface`) of a domain, or None."""
    for element in _parsed(xml).iterfind(f"devices/{kind}"):
        found = element.find("alias")
        if found is not None and found.get("name") == ALIAS + alias:
            return text_of(element)
    return None


def with_disk(xml: str, disk: Disk) -> str:
    """A description with one more disk. What libvirt adds when nothing is booted from (`os/boot`) goes.

    Where the disk is booted from in place of another, as that of a rescue is, the others come after it.
    """
    root = _parsed(xml)
    orders = [(one, int(one.get("order", "0"))) for one in root.iterfind("devices/disk/boot")]
    if disk.boot_index + 1 in {order for _, order in orders}:
        for one, order in orders:
            one.set("order", str(order + (order > disk.boot_index)))
    for element in root.iterfind("os/boot"):
        element.getparent().remove(element)
    devices = root.find("devices")
    if devices is None:
        raise Corrupt("BadXml", "the hypervisor's description has no devices")
    # A disk may need the config drive's slot. The next start defines the drive in another one.
    for target in devices.findall("disk[@type='file']/target"):
        if target.get("dev") == disk.device:
            devices.remove(target.getparent())
    devices.append(disk_element(disk))
    return text_of(root)


def _way(source: etree._Element) -> list[dict[str, str]]:
    """How a disk's export is reached."""
    return [dict(one.items()) for one in (source, *source.iterfind("host"))]


def as_now(xml: str, disks: Iterable[Disk], files: Iterable[str]) -> str | None:
    """A description with its disks reached as they are now, and its files where they are; None when nothing has changed.

    Files are known by their names: the cloud's directory may have been moved.
    """
    root, changed = _parsed(xml), False
    now = {ALIAS + one.attachment_id: disk_element(one).find("source") for one in disks}
    for element in root.iterfind("devices/disk"):
        alias, before = element.find("alias"), element.find("source")
        source = None if alias is None else now.get(alias.get("name", ""))
        if source is not None and before is not None and _way(source) != _way(before):
            element.replace(before, source)
            changed = True
    paths = {one.rpartition("/")[2]: one for one in files}
    for element in root.iter("source", "log", "graphics", "listen"):
        for name, value in element.items():
            path = paths.get(str(value).rpartition("/")[2], value)
            if path != value:
                element.set(name, path)
                changed = True
    for element in root.iter("nvram"):
        path = paths.get(str(element.text).rpartition("/")[2], element.text)
        changed |= path != element.text
        element.text = path
    return text_of(root) if changed else None


def target_of(xml: str, alias: str) -> str | None:
    """The device (`vda`) of a disk of a domain, or None."""
    element = device_xml(xml, "disk", alias)
    if element is None:
        return None
    target = _parsed(element).find("target")
    return None if target is None else target.get("dev")


def _aliases(root: etree._Element, path: str) -> tuple[str, ...]:
    found = (element.find("alias") for element in root.iterfind(path))
    names = (one.get("name", "") for one in found if one is not None)
    return tuple(name.removeprefix(ALIAS) for name in names if name.startswith(ALIAS))
