"""A Debian cloud-init image for physical machines, like the distribution's "generic" image.

It differs from `debian_image` in the standard kernel, which has drivers for real hardware, and in
a GPT with boot loaders for BIOS and UEFI.
"""

from __future__ import annotations

import hashlib
import shutil
import struct
import subprocess
import tempfile
from pathlib import Path

from tests.support import tool_install
from tests.support.images import debian_image
from tests.support.images.debian_image import CACHE, LABEL, MIB, SECTOR

PACKAGES = (
    *(name.replace("-cloud-amd64", "-amd64") for name in debian_image.PACKAGES),
    "grub-efi-amd64-bin",
)
UNUSED_MODULES = ("sound", "drivers/gpu", "drivers/media", "drivers/net/wireless")
GRUB_MODULES = ("part_gpt", "ext2", "linux", "normal")
CORE_MIB, ESP_MIB, ROOT_MIB = 1, 2, 10  # The offsets of the partitions.
PARTITIONS = f"""label: gpt
disk1: start={ROOT_MIB}MiB, type=linux
disk14: start={CORE_MIB}MiB, size={ESP_MIB - CORE_MIB}MiB, type=21686148-6449-6E6F-744E-656564454649
disk15: start={ESP_MIB}MiB, size={ROOT_MIB - ESP_MIB}MiB, type=uefi
"""


def image() -> Path:
    """Return the path of the raw image, and build it first unless it is cached."""
    recipe = Path(__file__).read_bytes() + Path(debian_image.__file__).read_bytes()
    cached = CACHE / f"generic-{hashlib.sha256(recipe).hexdigest()[:12]}.raw"
    if not cached.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
            debian_image.copy_root(PACKAGES, Path(scratch) / "root")
            _write_disk(Path(scratch) / "root").rename(cached)
    return cached


def _write_disk(root: Path) -> Path:
    run, disk, esp = tool_install.run, root.with_name("disk"), root.with_name("esp")
    debian_image._configure(root)
    for name in UNUSED_MODULES:
        shutil.rmtree(next(root.glob(f"usr/lib/modules/*/kernel/{name}")))
    grub = ("chroot", root, "grub-mkimage", "-p", "(,gpt1)/boot/grub", *GRUB_MODULES)
    run(*grub, "-O", "i386-pc", "-o", "/boot/core.img", "biosdisk")
    run(*grub, "-O", "x86_64-efi", "-o", "/boot/BOOTX64.EFI", "efi_gop")
    run("mkfs.vfat", "-C", esp, str((ROOT_MIB - ESP_MIB) * 1024))
    run("mmd", "-i", esp, "::/EFI", "::/EFI/BOOT")
    run("mcopy", "-i", esp, root / "boot/BOOTX64.EFI", "::/EFI/BOOT")
    root_mib = int(run("du", "-sm", root).split()[0]) * 11 // 10 + 64
    run("truncate", "-s", f"{ROOT_MIB + root_mib + 2}M", disk)
    subprocess.run(["sfdisk", "-q", "disk"], input=PARTITIONS.encode(), cwd=disk.parent, check=True)
    # Like grub-install, store the sector numbers of the core image in the code that loads it.
    boot_code = bytearray((root / "usr/lib/grub/i386-pc/boot.img").read_bytes()[:440])
    core = bytearray((root / "boot/core.img").read_bytes())
    struct.pack_into("<Q", boot_code, 0x5C, CORE_MIB * MIB // SECTOR)
    struct.pack_into("<Q", core, SECTOR - 12, CORE_MIB * MIB // SECTOR + 1)
    with disk.open("r+b") as file:
        for offset_mib, data in ((0, boot_code), (CORE_MIB, core), (ESP_MIB, esp.read_bytes())):
            file.seek(offset_mib * MIB)
            file.write(data)
    options = ("-q", "-F", "-t", "ext4", "-L", LABEL, "-E", f"offset={ROOT_MIB * MIB},nodiscard")
    run("mke2fs", *options, "-d", root, disk, f"{root_mib}M")
    return disk
