"""Generation and parsing of libvirt domain XML. Pure.

The format is described in libvirt's formatdomain.html.

The alias of each hot-pluggable device is `ua-` plus its attachment or port ID. The hypervisor
therefore records the attached devices, and no separate state is needed. Values are set through the
XML API and never interpolated, so names cannot inject markup.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from lxml import etree

from computed.contract import Disk, Domain, Interface
from core.errors import Corrupt
from core.runtime.private_users import GUEST_USERS, private_user

ALIAS_PREFIX = "ua-"
RECONNECT_S = 60  # Seconds that disk requests wait for a restarting block daemon.
MACHINE_TYPES = frozenset({"pc", "q35"})
SOCKET_NAME_CHARS = 12  # Characters of the server ID used in socket names.
PCIE_ROOT_PORTS = 28  # PCIe root ports on q35, as many as fit next to the built-in devices.
KIB_PER_MIB = 1024
QEMU_NAMESPACE = "http://libvirt.org/schemas/domain/qemu/1.0"
UNALIGNED_MEMORY = "unaligned-ram"  # The ID of a QEMU memory backend.
UNALIGNED_KIB = 8
UEFI = "uefi"
NVRAM_SUFFIX = ".nvram"  # Suffix of the file that holds a guest's UEFI variables.
GUEST_AGENT_CHANNEL = "org.qemu.guest_agent.0"  # The standard channel name of the QEMU guest agent.
# Nova's SMBIOS values. cloud-init disables itself unless the product name identifies a cloud.
SMBIOS_SYSTEM = {
    "manufacturer": "OpenStack Foundation",
    "product": "OpenStack Nova",
    "version": "Ringstack",
    "family": "Virtual Machine",
}


class Firmware(NamedTuple):
    """Paths of the UEFI firmware code and of the template for its variables."""

    code: str
    variables: str


OVMF = Firmware("/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd")


class HostSettings(NamedTuple):
    """Host settings that apply to every guest."""

    virt_type: str  # Either "kvm" or "qemu".
    directory: str  # Directory for sockets, logs and config drives.
    machine: str = "pc"
    uefi: Firmware = OVMF
    is_clustered: bool = False  # Guests may be live-migrated.


class Devices(NamedTuple):
    """The disks and interfaces of a domain, identified by their aliases."""

    disks: tuple[str, ...]  # Attachment IDs.
    interfaces: tuple[str, ...]  # Port IDs.


def guest_user(server_id: str) -> int:
    """Return the user ID and group ID of a server's QEMU process."""
    return private_user(GUEST_USERS, server_id)


def console_socket(directory: str, server_id: str) -> str:
    """Return the path of the VNC socket of a guest that an earlier release has started."""
    return f"{directory}/{server_id[:SOCKET_NAME_CHARS]}.vnc"


def serial_socket(directory: str, server_id: str) -> str:
    """Return the path of a guest's serial console socket.

    The name uses only a prefix of the server ID, because Unix socket paths have at most 107 bytes.
    """
    return f"{directory}/{server_id[:SOCKET_NAME_CHARS]}.tty"


def serial_log(directory: str, server_id: str) -> str:
    """Return the path of a guest's serial console log."""
    return f"{directory}/{server_id}.log"


def config_drive_path(directory: str, server_id: str) -> str:
    """Return the path of a guest's config drive image."""
    return f"{directory}/{server_id}.config"


def variables_path(directory: str, server_id: str) -> str:
    """Return the path of a guest's UEFI variables file."""
    return f"{directory}/{server_id}{NVRAM_SUFFIX}"


def domain_xml(domain: Domain, host_settings: HostSettings) -> str:
    """Return the complete domain XML of a guest."""
    root = etree.Element("domain", type=host_settings.virt_type)
    _add_text(root, "name", domain.name)
    _add_text(root, "uuid", domain.server_id)
    _add_text(root, "memory", str(domain.memory_mb * KIB_PER_MIB), unit="KiB")
    _add_text(root, "vcpu", str(domain.vcpus))
    root.append(_sysinfo(domain.server_id))
    system = etree.SubElement(root, "os")
    _add_text(system, "type", "hvm", arch="x86_64", machine=machine_type_of(domain, host_settings))
    etree.SubElement(system, "smbios", mode="sysinfo")
    if domain.firmware == UEFI:
        _add_text(system, "loader", host_settings.uefi.code, readonly="yes", type="pflash")
        path = variables_path(host_settings.directory, domain.server_id)
        _add_text(system, "nvram", path, template=host_settings.uefi.variables)
    features = etree.SubElement(root, "features")
    etree.SubElement(features, "acpi")
    etree.SubElement(features, "apic")
    _add_cpu(root, host_settings.virt_type)
    etree.SubElement(root, "clock", offset="localtime" if domain.local_time else "utc")
    for name, action in (
        ("on_poweroff", "destroy"),
        ("on_reboot", "restart"),
        ("on_crash", "destroy"),
    ):
        _add_text(root, name, action)
    _add_devices(etree.SubElement(root, "devices"), domain, host_settings)
    if host_settings.is_clustered and host_settings.virt_type == "qemu":
        root.append(_unaligned_memory(domain))
    return contained(serialize_xml(root))


def contained(xml: str) -> str:
    """Return domain XML with which QEMU runs as the guest's own user.

    libvirt gives that user the guest's files, and a directory for the VNC socket.
    """
    root = parse_xml(xml)
    for element in root.findall("seclabel"):
        root.remove(element)
    label = etree.SubElement(root, "seclabel", type="static", model="dac", relabel="yes")
    _add_text(label, "label", _label_of(root))
    for element in root.xpath("devices/graphics | devices/graphics/listen"):
        element.attrib.pop("socket", None)
    return serialize_xml(root)


def is_contained(xml: str) -> bool:
    """Return True if a domain's QEMU runs as the guest's own user."""
    root = parse_xml(xml)
    return bool(root.findtext("seclabel[@model='dac']/label") == _label_of(root))


def _label_of(root: etree._Element) -> str:
    user = guest_user(root.findtext("uuid", ""))
    return f"+{user}:+{user}"


def disk_sockets(xml: str) -> list[str]:
    """Return the paths of the Unix sockets of a domain's disks."""
    return [str(path) for path in parse_xml(xml).xpath("devices/disk/source/host/@socket")]


def _unaligned_memory(domain: Domain) -> etree._Element:
    """Return the QEMU options that make live migration safe under software emulation.

    If the size of the memory is a multiple of 256 KiB, QEMU before 9.0 misses some writes of an
    emulated CPU during a migration, which corrupts the guest. libvirt rounds every size to 1 MiB.
    """
    size = f"{domain.memory_mb * KIB_PER_MIB + UNALIGNED_KIB}k"
    element = etree.Element(f"{{{QEMU_NAMESPACE}}}commandline", nsmap={"qemu": QEMU_NAMESPACE})
    for argument in (
        *("-object", f"memory-backend-ram,id={UNALIGNED_MEMORY},size={size}"),
        *("-machine", f"memory-backend={UNALIGNED_MEMORY}", "-m", size),
    ):
        etree.SubElement(element, f"{{{QEMU_NAMESPACE}}}arg", value=argument)
    return element


def can_run_while_copied(xml: str) -> bool:
    """Return False for an emulated guest that lacks the options of `_unaligned_memory`."""
    root = parse_xml(xml)
    return root.get("type") != "qemu" or root.find(f"{{{QEMU_NAMESPACE}}}commandline") is not None


def machine_type_of(domain: Domain, host_settings: HostSettings) -> str:
    """Return a guest's machine type, falling back to the host's default."""
    return domain.machine if domain.machine in MACHINE_TYPES else host_settings.machine


def _add_text(parent: etree._Element, name: str, text: str, **attributes: str) -> None:
    etree.SubElement(parent, name, attributes).text = text


def _sysinfo(server_id: str) -> etree._Element:
    sysinfo = etree.Element("sysinfo", type="smbios")
    system = etree.SubElement(sysinfo, "system")
    for name, text in {**SMBIOS_SYSTEM, "serial": server_id, "uuid": server_id}.items():
        etree.SubElement(system, "entry", name=name).text = text
    return sysinfo


def _add_cpu(root: etree._Element, virt_type: str) -> None:
    if virt_type == "kvm":
        etree.SubElement(root, "cpu", mode="host-passthrough", check="none", migratable="on")
        return
    processor = etree.SubElement(root, "cpu", mode="maximum", check="none")
    etree.SubElement(
        processor, "feature", policy="disable", name="la57"
    )  # Five-level paging is expensive under software emulation.


def _add_devices(devices: etree._Element, domain: Domain, host_settings: HostSettings) -> None:
    if (
        machine_type_of(domain, host_settings) == "q35"
    ):  # Without spare root ports, q35 has no slots for hot-plugged devices.
        for index, model in enumerate(("pcie-root", *("pcie-root-port",) * PCIE_ROOT_PORTS)):
            etree.SubElement(devices, "controller", type="pci", model=model, index=str(index))
    scsi_drive = domain.config_drive and domain.config_drive_bus == "scsi"
    if scsi_drive or any(disk.bus == "scsi" for disk in domain.disks):
        etree.SubElement(devices, "controller", type="scsi", model="virtio-scsi")
    for disk in domain.disks:
        devices.append(disk_element(disk))
    if domain.config_drive:
        devices.append(_config_drive(domain, host_settings))
    for interface in domain.interfaces:
        devices.append(interface_element(interface))
    serial = etree.SubElement(devices, "serial", type="unix")
    etree.SubElement(
        serial, "source", mode="bind", path=serial_socket(host_settings.directory, domain.server_id)
    )
    etree.SubElement(
        serial, "log", file=serial_log(host_settings.directory, domain.server_id), append="on"
    )
    if domain.guest_agent:
        channel = etree.SubElement(devices, "channel", type="unix")
        etree.SubElement(channel, "source", mode="bind")
        etree.SubElement(channel, "target", type="virtio", name=GUEST_AGENT_CHANNEL)
    etree.SubElement(etree.SubElement(devices, "video"), "model", type="vga")
    graphics = etree.SubElement(devices, "graphics", type="vnc")
    etree.SubElement(graphics, "listen", type="socket")
    etree.SubElement(devices, "input", type="tablet", bus="usb")
    random = etree.SubElement(devices, "rng", model="virtio")
    _add_text(random, "backend", "/dev/urandom", model="random")
    balloon = etree.SubElement(devices, "memballoon", model="virtio")
    # The period is in seconds. Without it, the guest reports no memory statistics.
    etree.SubElement(balloon, "stats", period="10")


def disk_element(disk: Disk) -> etree._Element:
    """Return the XML element for a disk that is backed by an NBD export."""
    element = etree.Element(
        "disk", type="network", device="cdrom" if disk.kind == "cdrom" else "disk"
    )
    # Never probe the format from guest-written data (CVE-2026-24708).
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
    _add_text(element, "serial", disk.volume_id[: disk.serial_chars])
    etree.SubElement(element, "alias", name=ALIAS_PREFIX + disk.attachment_id)
    return element


def interface_element(interface: Interface) -> etree._Element:
    """Return the XML element for an interface on a tap created by the network agent."""
    element = etree.Element("interface", type="ethernet")
    etree.SubElement(element, "mac", address=interface.mac)
    etree.SubElement(element, "target", dev=interface.tap, managed="no")
    etree.SubElement(element, "model", type=interface.model)
    if interface.mtu:
        etree.SubElement(element, "mtu", size=str(interface.mtu))
    etree.SubElement(element, "alias", name=ALIAS_PREFIX + interface.port_id)
    return element


def _config_drive(domain: Domain, host_settings: HostSettings) -> etree._Element:
    """Return the XML element that attaches the config drive as a CD-ROM.

    A CD-ROM does not use up a disk device name, such as `vdb`, in the guest.
    """
    element = etree.Element("disk", type="file", device="cdrom")
    etree.SubElement(element, "driver", name="qemu", type="raw")
    etree.SubElement(
        element, "source", file=config_drive_path(host_settings.directory, domain.server_id)
    )
    bus, used = domain.config_drive_bus, {disk.device for disk in domain.disks}
    if bus == "ide" and ("hdd" in used or machine_type_of(domain, host_settings) == "q35"):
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


def serialize_xml(element: etree._Element) -> str:
    """Serialize an XML element to a string for libvirt."""
    return str(etree.tostring(element, encoding="unicode"))


def parse_xml(xml: str) -> etree._Element:
    """Parse domain XML without resolving entities, or raise Corrupt."""
    parser = etree.XMLParser(resolve_entities=False, no_network=True)
    try:
        return etree.fromstring(xml, parser)
    except etree.XMLSyntaxError as error:
        raise Corrupt("BadXml", f"the domain XML is invalid: {error}") from None


def devices_of(xml: str) -> Devices:
    """Return the devices of a domain, or raise Corrupt if its XML is invalid."""
    root = parse_xml(xml)
    return Devices(_aliases(root, "devices/disk"), _aliases(root, "devices/interface"))


def device_xml(xml: str, kind: str, alias: str) -> str | None:
    """Return the XML of a domain's `disk` or `interface` device by alias, or None."""
    for element in parse_xml(xml).iterfind(f"devices/{kind}"):
        alias_element = element.find("alias")
        if alias_element is not None and alias_element.get("name") == ALIAS_PREFIX + alias:
            return serialize_xml(element)
    return None


def disks_without_reconnect(xml: str) -> list[Disk]:
    """Return the NBD disks of a domain whose reconnect delay libvirt has dropped.

    Each result has only the fields that identify the disk and describe its connection.
    """
    disks = []
    for element in parse_xml(xml).iterfind("devices/disk"):
        source = element.find("source[@protocol='nbd']")
        if source is None or source.find("reconnect") is not None:
            continue
        disks.append(
            Disk(
                volume_id="",
                attachment_id=element.xpath("string(alias/@name)").removeprefix(ALIAS_PREFIX),
                device=element.xpath("string(target/@dev)"),
                export=source.get("name", ""),
                unix_socket=source.xpath("string(host/@socket)"),
                host=source.xpath("string(host/@name)"),
                port=int(source.xpath("string(host/@port)") or 0),
                read_only=element.find("readonly") is not None,
            )
        )
    return disks


def with_disk(xml: str, disk: Disk) -> str:
    """Return domain XML with a disk added.

    The `os/boot` element, which libvirt adds when no device is bootable, is removed.

    If the disk takes another disk's boot position, as a rescue disk does, the other disks move
    after it.
    """
    root = parse_xml(xml)
    orders = [
        (boot_element, int(boot_element.get("order", "0")))
        for boot_element in root.iterfind("devices/disk/boot")
    ]
    if disk.boot_index + 1 in {order for _, order in orders}:
        for boot_element, order in orders:
            boot_element.set("order", str(order + (order > disk.boot_index)))
    for element in root.iterfind("os/boot"):
        element.getparent().remove(element)
    devices = root.find("devices")
    if devices is None:
        raise Corrupt("BadXml", "the domain XML has no devices element")
    # A disk may need the config drive's slot. The next start defines the drive in another one.
    for target in devices.findall("disk[@type='file']/target"):
        if target.get("dev") == disk.device:
            devices.remove(target.getparent())
    devices.append(disk_element(disk))
    return serialize_xml(root)


def _export_address(source: etree._Element) -> list[dict[str, str]]:
    """Return the attributes that define the address of a disk's export."""
    return [dict(element.items()) for element in (source, *source.iterfind("host"))]


def with_current_paths(xml: str, disks: Iterable[Disk], files: Iterable[str]) -> str | None:
    """Return domain XML updated to the export addresses of `disks` and the paths in `files`.

    Return None if the XML is already up to date. Each path in `files` replaces the paths with the
    same base name, because the data directory may have been moved.
    """
    root, changed = parse_xml(xml), False
    current_sources = {
        ALIAS_PREFIX + disk.attachment_id: disk_element(disk).find("source") for disk in disks
    }
    for element in root.iterfind("devices/disk"):
        alias, old_source = element.find("alias"), element.find("source")
        source = None if alias is None else current_sources.get(alias.get("name", ""))
        if (
            source is not None
            and old_source is not None
            and _export_address(source) != _export_address(old_source)
        ):
            element.replace(old_source, source)
            changed = True
    paths = {file_path.rpartition("/")[2]: file_path for file_path in files}
    for element in root.iter("source", "log"):
        for name, value in element.items():
            path = paths.get(str(value).rpartition("/")[2], value)
            if path != value:
                element.set(name, path)
                changed = True
    for element in root.iter("nvram"):
        path = paths.get(str(element.text).rpartition("/")[2], element.text)
        changed |= path != element.text
        element.text = path
    return serialize_xml(root) if changed else None


def target_of(xml: str, alias: str) -> str | None:
    """Return the target device of a domain's disk, such as `vda`, or None."""
    element = device_xml(xml, "disk", alias)
    if element is None:
        return None
    target = parse_xml(element).find("target")
    return None if target is None else target.get("dev")


def _aliases(root: etree._Element, path: str) -> tuple[str, ...]:
    alias_elements = (element.find("alias") for element in root.iterfind(path))
    names = (
        alias_element.get("name", "")
        for alias_element in alias_elements
        if alias_element is not None
    )
    return tuple(name.removeprefix(ALIAS_PREFIX) for name in names if name.startswith(ALIAS_PREFIX))
