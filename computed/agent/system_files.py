"""Detection of the firmware, libvirt driver and account, which differ between distributions."""

from __future__ import annotations

import pwd
from pathlib import Path

from computed.agent.domain_xml import OVMF, Firmware

# Raw images without Secure Boot. A guest's saved variables fit only the build that created them,
# so the order must not change.
UEFI_BUILDS = (
    OVMF,
    Firmware("/usr/share/edk2/ovmf/OVMF_CODE.fd", "/usr/share/edk2/ovmf/OVMF_VARS.fd"),
    Firmware("/usr/share/edk2/x64/OVMF_CODE.4m.fd", "/usr/share/edk2/x64/OVMF_VARS.4m.fd"),
)
LIBRARY_DIRECTORIES = ("/usr/lib/x86_64-linux-gnu", "/usr/lib64", "/usr/lib")
QEMU_DRIVER = "libvirt/connection-driver/libvirt_driver_qemu.so"
QEMU_ACCOUNTS = ("libvirt-qemu", "qemu")


def uefi_firmware() -> Firmware | None:
    """Return the installed UEFI firmware for guests, or None."""
    installed = (build for build in UEFI_BUILDS if all(Path(path).exists() for path in build))
    return next(installed, None)


def has_qemu_driver() -> bool:
    """Return True if libvirt's QEMU driver is installed."""
    return any(Path(directory, QEMU_DRIVER).exists() for directory in LIBRARY_DIRECTORIES)


def qemu_account() -> str | None:
    """Return the account under which libvirt probes QEMU's capabilities, or None if none exists."""
    names = {entry.pw_name for entry in pwd.getpwall()}
    return next((name for name in QEMU_ACCOUNTS if name in names), None)
