"""Variants of the tiny guest image for physical machines."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from ringstack.image_builder import image as guest_image
from ringstack.image_builder.archive import archive, program
from tests.support import tool_install
from tests.support.tool_install import run

EFI_LOADER = Path("/usr/lib/systemd/boot/efi/systemd-bootx64.efi")
DISKLESS_INIT = rb"""#!/bin/sh
export PATH=/bin:/usr/sbin
mkdir -p /dev/pts /root/.ssh
mount -t devpts pts /dev/pts
syslogd -O /dev/console
modprobe isofs
mount -t iso9660 -o ro "$(findfs LABEL=config-2)" /mnt
grep -o 'ssh-ed25519 [^"\\]*' /mnt/openstack/latest/meta_data.json >/root/.ssh/authorized_keys
/usr/sbin/dropbear -R -E
while :; do sleep 3600; done
"""


def uefi_guest(directory: Path) -> Path:
    """Return a raw copy of the guest image that also boots in UEFI mode."""
    tool_install.debian(lambda: set() if EFI_LOADER.exists() else {"systemd-boot-efi"})
    disk, entry = directory / "uefi-guest.raw", directory / "guest.conf"
    shutil.copyfile(guest_image.ensure_image(), disk)
    entry.write_text(f"linux /vmlinuz\ninitrd /initrd.gz\noptions {guest_image.COMMAND_LINE}\n")
    partition = ("-i", f"{disk}@@1M")
    guest_image.run("mmd", *partition, "::/EFI", "::/EFI/BOOT", "::/loader", "::/loader/entries")
    guest_image.run("mcopy", *partition, EFI_LOADER, "::/EFI/BOOT/BOOTX64.EFI")
    guest_image.run("mcopy", *partition, entry, "::/loader/entries")
    return disk


def diskless_root(directory: Path) -> Path:
    """Return an ext4 image without a kernel, whose init authorizes the config drive's SSH key."""
    root, disk = directory / "root", directory / "root.raw"
    root.mkdir()
    contents = archive([*guest_image.system_entries(), program("sbin/init", DISKLESS_INIT)])
    subprocess.run(["busybox", "cpio", "-id"], input=contents, cwd=root, check=True)
    run("mke2fs", "-q", "-t", "ext4", "-d", root, disk, "64M")
    return disk
