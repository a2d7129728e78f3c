"""Interpretation of the image properties that describe a guest. Pure.

They cover the guest agent, administrator name, shutdown timeout, and disk and network drivers.

The properties are those that the Image API documents for QEMU: `hw_disk_bus`, `hw_firmware_type`,
`hw_machine_type`, `hw_qemu_guest_agent`, `hw_vif_model`, `os_admin_user`, `os_type` and
`os_shutdown_timeout`. Their values are untrusted, including on volumes.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from computed.tables.server import ServerRow

TRUE_VALUES = frozenset({"yes", "y", "true", "t", "1", "on"})
SHUTDOWN_TIMEOUT_S = 60
DEFAULT_BUS = "virtio"  # Default for disks and interfaces.
CDROM_BUSES = ("ide", "sata", "scsi", "usb")
FALSE_VALUES = ("false", "no", "0", "off")
X86 = ("x86_64", "amd64", "i686", "i386")
HARDWARE: Mapping[
    str, tuple[str, ...]
] = {  # Supported values of each property; the first is the default.
    "architecture": X86,
    "hw_architecture": X86,
    "hw_cdrom_bus": (*CDROM_BUSES, DEFAULT_BUS),
    "hw_disk_bus": (DEFAULT_BUS, "scsi", "sata", "ide", "usb"),
    "hw_firmware_type": ("bios", "uefi"),
    # Reject the server rather than silently omit the requested protection.
    "hw_mem_encryption": FALSE_VALUES,
    "hw_scsi_model": ("virtio-scsi",),
    "hw_tpm_version": ("",),
    "hw_vif_model": (DEFAULT_BUS, "e1000", "e1000e", "ne2k_pci", "pcnet", "rtl8139"),
    "os_secure_boot": ("disabled", "optional"),
}
MACHINE_TYPE_PATTERN = re.compile(
    r"(?:pc-)?(q35|i440fx|pc)(?:-[0-9.]{1,8})?"
)  # Any version is accepted, and the host's version is used.
PC, Q35 = "pc", "q35"
IDE_MAX = 4  # IDE disks on a `pc` machine; `q35` has none.


def unsupported_hardware(properties: Mapping[str, str]) -> str:
    """Return the first unsupported property as `name=value`, or an empty string."""
    machine_type = properties.get("hw_machine_type")
    if machine_type and not MACHINE_TYPE_PATTERN.fullmatch(str(machine_type)):
        return f"hw_machine_type={machine_type}"
    requested = (
        (name, properties.get(name) or supported[0], supported)
        for name, supported in HARDWARE.items()
    )
    return next(
        (
            f"{name}={value}"
            for name, value, supported in requested
            if str(value).lower() not in supported
        ),
        "",
    )


def _hardware(properties: Mapping[str, str], name: str) -> str:
    """Return a hardware property's value if it is supported, otherwise the default.

    Servers created before validation existed may have unsupported values.
    """
    value, supported = str(properties.get(name) or "").lower(), HARDWARE[name]
    return value if value in supported else supported[0]


def disk_bus(properties: Mapping[str, str]) -> str:
    """Return the default bus for a guest's disks."""
    return _hardware(properties, "hw_disk_bus")


def cdrom_bus(properties: Mapping[str, str]) -> str:
    """Return the bus for the config drive and other CD-ROMs.

    Nova's defaults are IDE on `pc` and SATA on `q35`. Debian's cloud kernel has no SATA driver, so
    a `q35` guest with virtio disks gets virtio-scsi instead, unless it runs Windows.
    """
    bus = _hardware(properties, "hw_cdrom_bus")
    if bus == DEFAULT_BUS:  # virtio-blk has no CD-ROMs, but virtio-scsi does.
        return "scsi"
    if bus != "ide" or machine(properties) == PC:
        return bus
    has_virtio = disk_bus(properties) in {DEFAULT_BUS, "scsi"} and not is_windows(properties)
    return "scsi" if has_virtio else "sata"


def is_windows(properties: Mapping[str, str]) -> bool:
    """Return True if the image property `os_type` is `windows`."""
    return str(properties.get("os_type", "")).lower() == "windows"


def interface_model(properties: Mapping[str, str]) -> str:
    """Return the guest's network card model."""
    return _hardware(properties, "hw_vif_model")


def has_uefi(properties: Mapping[str, str]) -> bool:
    """Return True if the guest boots with UEFI."""
    return _hardware(properties, "hw_firmware_type") == "uefi"


def machine(properties: Mapping[str, str]) -> str:
    """Return the guest's chipset, `pc` or `q35`."""
    match = MACHINE_TYPE_PATTERN.fullmatch(str(properties.get("hw_machine_type") or PC))
    return Q35 if match and match[1] == Q35 else PC


def too_many_ide(properties: Mapping[str, str], buses: Iterable[str]) -> bool:
    """Return True if `buses` has more IDE disks than the machine type supports."""
    limit = 0 if machine(properties) == Q35 else IDE_MAX
    return sum(bus == "ide" for bus in buses) > limit


def has_agent(server: ServerRow) -> bool:
    """Return True if the server's image declares a QEMU guest agent."""
    value = str(server["image"].get("properties", {}).get("hw_qemu_guest_agent", ""))
    return value.lower() in TRUE_VALUES


def requires_quiesce(server: ServerRow) -> bool:
    """Return True if the image property `os_require_quiesce` is set."""
    value = server["image"].get("properties", {}).get("os_require_quiesce", "")
    return str(value).lower() in TRUE_VALUES


def shutdown_timeout_s(server: ServerRow) -> int:
    """Return the number of seconds that a guest may take to shut down."""
    value = str(server["image"].get("properties", {}).get("os_shutdown_timeout", ""))
    return int(value) if value.isdecimal() and len(value) < 5 else SHUTDOWN_TIMEOUT_S


def admin_user(server: ServerRow) -> str:
    """Return the name of the guest account whose password `changePassword` sets."""
    properties = server["image"].get("properties", {})
    default = "Administrator" if properties.get("os_type") == "windows" else "root"
    return str(properties.get("os_admin_user") or default)
