"""What an image says of the guest in it: whether an agent listens there, who its administrator is, how long it takes to end, which disks and interfaces it has drivers for. Pure.

The properties are those that the Image API documents for QEMU (`hw_disk_bus`, `hw_firmware_type`, `hw_machine_type`, `hw_qemu_guest_agent`,
`hw_vif_model`, `os_admin_user`, `os_type`, `os_shutdown_timeout`). Anybody may have written them, also on a volume.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from core.sql.rows import Row

YES = frozenset({"yes", "y", "true", "t", "1", "on"})
STOP_S = 60
USUAL = "virtio"  # of disks and interfaces
CDROM_BUSES = ("ide", "sata", "scsi", "usb")
NO = ("false", "no", "0", "off")
X86 = ("x86_64", "amd64", "i686", "i386")
HARDWARE: Mapping[
    str, tuple[str, ...]
] = {  # what is built, and first what is meant when nothing is said
    "architecture": X86,
    "hw_architecture": X86,
    "hw_cdrom_bus": (*CDROM_BUSES, USUAL),
    "hw_disk_bus": (USUAL, "scsi", "sata", "ide", "usb"),
    "hw_firmware_type": ("bios", "uefi"),
    "hw_mem_encryption": NO,  # who asks for protection gets it, or no server
    "hw_scsi_model": ("virtio-scsi",),
    "hw_tpm_version": ("",),
    "hw_vif_model": (USUAL, "e1000", "e1000e", "ne2k_pci", "pcnet", "rtl8139"),
    "os_secure_boot": ("disabled", "optional"),
}
MACHINES = re.compile(
    r"(?:pc-)?(q35|i440fx|pc)(?:-[0-9.]{1,8})?"
)  # of any version: the host's is taken
PC, Q35 = "pc", "q35"
IDE_MAX = 4  # disks of a `pc`; a `q35` has none


def unknown_hardware(properties: Mapping[str, Any]) -> str:
    """What an image asks for that no machine has, as `name=value`; empty when it asks for nothing such."""
    told = properties.get("hw_machine_type")
    if told and not MACHINES.fullmatch(str(told)):
        return f"hw_machine_type={told}"
    asked = ((name, properties.get(name) or known[0], known) for name, known in HARDWARE.items())
    return next(
        (f"{name}={value}" for name, value, known in asked if str(value).lower() not in known), ""
    )


def _hardware(properties: Mapping[str, Any], name: str) -> str:
    """What is built of a kind of hardware; the usual one for a server from before others were refused."""
    told, known = str(properties.get(name) or "").lower(), HARDWARE[name]
    return told if told in known else known[0]


def disk_bus(properties: Mapping[str, Any]) -> str:
    """How disks of a machine are plugged in that are not said to be otherwise."""
    return _hardware(properties, "hw_disk_bus")


def cdrom_bus(properties: Mapping[str, Any]) -> str:
    """Return the bus for the config drive and other CD-ROMs.

    Nova's defaults are IDE on `pc` and SATA on `q35`. Debian's cloud kernel has no SATA driver,
    so a `q35` guest with virtio disks gets virtio-scsi instead, unless it runs Windows.
    """
    bus = _hardware(properties, "hw_cdrom_bus")
    if bus == USUAL:  # virtio-blk has no CD-ROMs, but virtio-scsi does.
        return "scsi"
    if bus != "ide" or machine(properties) == PC:
        return bus
    has_virtio = disk_bus(properties) in {USUAL, "scsi"} and not is_windows(properties)
    return "scsi" if has_virtio else "sata"


def is_windows(properties: Mapping[str, Any]) -> bool:
    """Return True if the image property `os_type` is `windows`."""
    return str(properties.get("os_type", "")).lower() == "windows"


def interface_model(properties: Mapping[str, Any]) -> str:
    """Which network card a machine has."""
    return _hardware(properties, "hw_vif_model")


def has_uefi(properties: Mapping[str, Any]) -> bool:
    """Whether it begins with UEFI."""
    return _hardware(properties, "hw_firmware_type") == "uefi"


def machine(properties: Mapping[str, Any]) -> str:
    """Its chipset: `pc` or `q35`."""
    found = MACHINES.fullmatch(str(properties.get("hw_machine_type") or PC))
    return Q35 if found and found[1] == Q35 else PC


def too_many_ide(properties: Mapping[str, Any], buses: Iterable[str]) -> bool:
    """Whether a machine has no room for disks on these buses."""
    most = 0 if machine(properties) == Q35 else IDE_MAX
    return sum(bus == "ide" for bus in buses) > most


def has_agent(server: Row) -> bool:
    """Whether a QEMU guest agent is promised."""
    told = str(server["image"].get("properties", {}).get("hw_qemu_guest_agent", ""))
    return told.lower() in YES


def requires_quiesce(server: Row) -> bool:
    """Return True if the image property `os_require_quiesce` is set."""
    value = server["image"].get("properties", {}).get("os_require_quiesce", "")
    return str(value).lower() in YES


def stop_s(server: Row) -> int:
    """How long a guest may take to power itself off."""
    told = str(server["image"].get("properties", {}).get("os_shutdown_timeout", ""))
    return int(told) if told.isdecimal() and len(told) < 5 else STOP_S


def administrator(server: Row) -> str:
    """Whose password `changePassword` sets."""
    properties = server["image"].get("properties", {})
    usual = "Administrator" if properties.get("os_type") == "windows" else "root"
    return str(properties.get("os_admin_user") or usual)
